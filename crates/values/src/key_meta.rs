//! The metadata that decides a key's visibility and its rows in the expiry index.

use kontiki_types::LogTime;

use crate::collection::field_expiry::FieldExpiry;
use crate::collection::pages::PageLocation;
use crate::layout::{self, Header};
use crate::{BadBytes, Kind};

/// A data row's [`Header`], with the summary of its value's field deadlines.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyMeta {
    /// The value's type.
    pub kind: Kind,
    /// The key's own expiry, if any.
    pub expires: Option<LogTime>,
    /// The stored version.
    pub version: u64,
    /// The location of the pages, for a paged collection.
    pub location: Option<PageLocation>,
    /// The deadlines of a hash's fields.
    pub fields: FieldExpiry,
}

impl KeyMeta {
    #[inline(always)]
    pub(crate) fn new(header: Header, fields: FieldExpiry) -> Self {
        let Header { kind, expires, version, location } = header;
        Self { kind, expires, version, location, fields }
    }

    /// Decodes the start of a data row.
    #[inline]
    pub fn read(row: &[u8]) -> Result<Self, BadBytes> {
        let header = layout::read_header(row)?;
        let fields = match header.kind {
            Kind::Hash => FieldExpiry::read(Kind::Hash, &row[layout::value_offset(row)..]),
            _ => None,
        };
        Ok(Self::new(header, fields.unwrap_or(FieldExpiry::NONE)))
    }

    /// Returns the row's header.
    #[inline]
    pub fn header(&self) -> Header {
        let Self { kind, expires, version, location, .. } = *self;
        Header { kind, expires, version, location }
    }

    /// Returns when the key disappears: at its own expiry, or with its last field.
    #[inline]
    pub fn end(&self) -> Option<LogTime> {
        if self.ends_with_last_field() { Some(self.fields.last) } else { self.expires }
    }

    /// Returns whether all fields expire before the key itself would.
    #[inline]
    pub fn ends_with_last_field(&self) -> bool {
        self.fields.last.0 < self.expires.map_or(u64::MAX, |at| at.0)
    }

    /// Returns whether the key has disappeared at `now`.
    #[inline]
    pub fn is_expired(&self, now: LogTime) -> bool {
        self.expires.is_some_and(|at| at <= now) || self.fields.are_all_expired(now)
    }
}
