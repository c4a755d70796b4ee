//! A row together with its key.
//!
//! Cache misses dominate the time of a lookup, so a small row shares one allocation with its key and
//! its reference count. Reading it copies the value.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;

use crate::encoding::copy_bytes;
use crate::layout::{self, Header};
use crate::{BadBytes, KeyMeta, Kind, Row, RowRef, Value};

/// The size of the largest packed row, with its key. No row this small is kept decoded, unless it
/// has pages.
const PACKED_BYTES_MAX: usize = 512;

/// The bytes before a packed key: its length, and whether a row follows.
const PACKED_PREFIX: usize = 2;

/// A row key with its row or tombstone. Cloning is cheap.
#[derive(Clone, Debug)]
pub struct KeyedRow(Repr);

#[derive(Clone, Debug)]
enum Repr {
    Packed(Arc<[u8]>),
    Separate(Arc<Separate>),
}

#[derive(Debug)]
struct Separate {
    key: Bytes,
    row: Option<Row>,
    weight: usize,
    /// See [`KeyedRow::cardinality`].
    cardinality: OnceLock<Option<u64>>,
}

impl KeyedRow {
    /// Pairs a key with a row, or with a tombstone for `None`.
    pub fn new(key: &[u8], row: Option<Row>) -> Self {
        let packed = match &row {
            None => Self::pack(key, None),
            Some(Row::Bytes(row)) => Self::pack(key, Some((&[], row))),
            Some(_) => None,
        };
        packed.unwrap_or_else(|| {
            let (key, weight) = (Bytes::copy_from_slice(key), row.as_ref().map_or(0, Row::weight));
            Self(Repr::Separate(Arc::new(Separate {
                key,
                row,
                weight,
                cardinality: OnceLock::new(),
            })))
        })
    }

    /// Builds a data row, like [`Row::of`].
    pub fn of(key: &[u8], header: Header, value: &Value) -> Self {
        let packed = match (value, header.location) {
            (Value::String(bytes) | Value::Encoded(_, bytes), None) => {
                Self::pack(key, Some((&layout::short_header(header), bytes)))
            }
            _ => None,
        };
        packed.unwrap_or_else(|| Self::new(key, Some(Row::of(header, value))))
    }

    #[inline]
    fn pack(key: &[u8], row: Option<(&[u8], &[u8])>) -> Option<Self> {
        let (header, value) = row.unwrap_or_default();
        let prefix: [u8; PACKED_PREFIX] = [key.len().try_into().ok()?, row.is_some().into()];
        let (mut buffer, mut length) = ([0; PACKED_BYTES_MAX], 0);
        for part in [&prefix, key, header, value] {
            buffer.get_mut(length..length + part.len())?.copy_from_slice(part);
            length += part.len();
        }
        Some(Self(Repr::Packed(buffer[..length].into())))
    }

    /// Returns the row key.
    #[inline]
    pub fn key(&self) -> &[u8] {
        match &self.0 {
            Repr::Packed(bytes) => &bytes[PACKED_PREFIX..][..usize::from(bytes[0])],
            Repr::Separate(separate) => &separate.key,
        }
    }

    /// Loads the row into the CPU's caches, or only its key and header if it is not packed.
    #[inline]
    pub fn warm(&self) {
        let bytes: &[u8] = match &self.0 {
            Repr::Packed(bytes) => bytes,
            Repr::Separate(separate) => {
                if let Some(Row::Bytes(row)) = &separate.row {
                    std::hint::black_box(row.first().copied());
                }
                &separate.key
            }
        };
        let byte = |at: usize| bytes.get(at).copied().unwrap_or(0);
        std::hint::black_box(byte(0) ^ byte(bytes.len() / 2) ^ byte(bytes.len().wrapping_sub(1)));
    }

    /// Returns whether the key has no row.
    #[inline]
    pub fn is_tombstone(&self) -> bool {
        match &self.0 {
            Repr::Packed(bytes) => bytes[1] == 0,
            Repr::Separate(separate) => separate.row.is_none(),
        }
    }

    /// Returns the bytes of a packed row, or none for any other.
    #[inline]
    fn packed(&self) -> &[u8] {
        match &self.0 {
            Repr::Packed(bytes) => &bytes[PACKED_PREFIX + usize::from(bytes[0])..],
            Repr::Separate(_) => &[],
        }
    }

    /// Returns the row if it is large or decoded.
    #[inline]
    pub fn unpacked(&self) -> Option<&Row> {
        match &self.0 {
            Repr::Packed(_) => None,
            Repr::Separate(separate) => separate.row.as_ref(),
        }
    }

    /// Returns whether this is a [`Row::Collection`].
    #[inline]
    pub fn is_decoded(&self) -> bool {
        matches!(self.unpacked(), Some(Row::Collection(_)))
    }

    /// Returns the row if it is not packed, and this was the last reference to it.
    pub fn into_unshared(self) -> Option<Row> {
        let Repr::Separate(separate) = self.0 else { return None };
        Arc::into_inner(separate)?.row
    }

    /// Borrows the row.
    #[inline]
    pub fn row(&self) -> RowRef<'_> {
        match self.unpacked() {
            Some(row) => RowRef::Shared(row),
            None if self.is_tombstone() => RowRef::Tombstone,
            None => RowRef::Bytes(self.packed()),
        }
    }

    /// Returns the row, or `None` for a tombstone.
    pub fn to_row(&self) -> Option<Row> {
        self.row().to_row()
    }

    /// Returns the cardinality of the HyperLogLog in the row. A large row calls `count` only once.
    pub fn cardinality(&self, count: impl FnOnce() -> Option<u64>) -> Option<u64> {
        match &self.0 {
            Repr::Packed(_) => count(),
            Repr::Separate(separate) => *separate.cardinality.get_or_init(count),
        }
    }

    /// Returns the row key in a buffer of its own, which does not keep the row alive.
    pub fn to_key(&self) -> Bytes {
        match &self.0 {
            Repr::Packed(_) => copy_bytes(self.key()),
            Repr::Separate(separate) => separate.key.clone(),
        }
    }

    /// Returns the key and the row.
    pub fn to_pair(&self) -> (Bytes, Option<Row>) {
        (self.to_key(), self.to_row())
    }

    /// Returns the row's [`Row::weight`], or 0 for a tombstone.
    #[inline]
    pub fn weight(&self) -> usize {
        match &self.0 {
            Repr::Packed(_) => self.packed().len(),
            Repr::Separate(separate) => separate.weight,
        }
    }

    /// Returns the metadata in a data row.
    #[inline]
    pub fn meta(&self) -> Result<KeyMeta, BadBytes> {
        self.unpacked().map_or_else(|| KeyMeta::read(self.packed()), Row::meta)
    }

    /// Returns the value in a data row.
    #[inline(always)]
    pub fn value(&self, kind: Kind) -> Value {
        if let Some(row) = self.unpacked() {
            return row.value(kind);
        }
        let row = self.packed();
        let bytes = copy_bytes(&row[layout::value_offset(row)..]);
        if kind == Kind::String { Value::String(bytes) } else { Value::Encoded(kind, bytes) }
    }
}
