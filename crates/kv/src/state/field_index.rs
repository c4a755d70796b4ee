//! The rows of the expiry index for hashes with expiring fields.
//!
//! A hash has at most two such *field rows*, however many fields expire: one at its earliest
//! deadline, and one at the time when its last field takes the key with it. Each precedes the next,
//! and both precede the row for the key's own expiry. Only field rows have a value.

use bytes::Bytes;
use kontiki_types::LogTime;
use kontiki_values::Row;
use kontiki_values::collection::field_expiry::FieldExpiry;

/// A field row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FieldRow {
    pub(crate) due: LogTime,
    /// The time until which this is the latest row that says that the key is gone: the key's own
    /// expiry or `u64::MAX`. It is 0 if other fields outlive the row.
    hides_until: u64,
}

impl FieldRow {
    /// Returns the field rows of a key with this expiry and these deadlines.
    pub(crate) fn all(
        expires: Option<LogTime>,
        FieldExpiry { first, last }: FieldExpiry,
    ) -> impl Iterator<Item = Self> {
        let expires = expires.unwrap_or(LogTime(u64::MAX));
        let first = (first < last.min(expires)).then_some(Self { due: first, hides_until: 0 });
        let last = (last < expires).then_some(Self { due: last, hides_until: expires.0 });
        first.into_iter().chain(last)
    }

    pub(crate) fn value(self) -> Bytes {
        Bytes::copy_from_slice(&self.hides_until.to_be_bytes())
    }
}

/// Returns whether a value in the expiry index is that of a field row.
pub(crate) fn is_field_row(value: &Row) -> bool {
    value.weight() > 0
}

/// Returns whether a row that is due at `now` stands for an expired key. Exactly one row of each
/// such key does.
pub(crate) fn counts_as_expired_key(value: &Row, now: LogTime) -> bool {
    value.to_bytes().first_chunk().is_none_or(|until| now.0 < u64::from_be_bytes(*until))
}
