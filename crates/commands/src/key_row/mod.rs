//! The export format of keys, used by views, backups and bulk loading.

pub(crate) mod elements;
mod rdb_export;

use bytes::Bytes;
use kontiki_types::LogTime;
use kontiki_values::collection::stream::Stream;
use kontiki_values::collection::{Collection, STORED_BYTES_MAX, Typed};
use kontiki_values::{Kind, Value};

use crate::KEY_BYTES_MAX;
use crate::command::{MAX_VALUE_BYTES, Write};

pub use rdb_export::RdbExport;

/// The size of the parts that a large collection is split into. Each part must fit into a log
/// entry.
const PART_BYTES: usize = 1 << 20;

/// An exported key, or one part of a large collection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyRow {
    /// The key.
    pub key: Bytes,
    /// The value's type.
    pub kind: Kind,
    /// The raw bytes of a string, or the row encoding of a collection or of one part of it.
    pub value: Bytes,
    /// The number of elements in the collection's earlier parts.
    pub before: u64,
    /// The expiry, in log time; `None` if the key is persistent.
    pub expires: Option<LogTime>,
}

/// The flag in the type byte that marks every part of a collection but the first.
const LATER_PART: u8 = 0x80;

impl KeyRow {
    /// Exports a key as one row, or as several for a large collection.
    pub fn of(key: &Bytes, value: &Value, expires: Option<LogTime>) -> Vec<Self> {
        let (mut rows, mut next) = (Vec::new(), Some(0));
        while let Some(before) = next {
            let (encoding, next_part) = restorable_part(value, before);
            let (kind, key) = (value.kind(), key.clone());
            rows.push(Self { key, kind, value: encoding, before, expires });
            next = next_part;
        }
        rows
    }

    /// Returns why a key or value exceeds the store's size limits, or `None` if it fits.
    pub fn size_limit_error(key: &[u8], value: &Value) -> Option<String> {
        let (what, bytes, bytes_max) = match value {
            _ if key.len() > KEY_BYTES_MAX => ("key", key.len(), KEY_BYTES_MAX),
            Value::String(bytes) => ("string", bytes.len(), MAX_VALUE_BYTES),
            Value::Encoded(..) => return None,
            Value::Collection(collection)
                if matches!(collection.kind(), Kind::List | Kind::Stream) =>
            {
                return None;
            }
            Value::Collection(collection) => {
                (collection.kind().name(), collection.bytes(), STORED_BYTES_MAX)
            }
        };
        (bytes > bytes_max)
            .then(|| format!("a {what} of {bytes} bytes; at most {bytes_max} are possible"))
    }

    /// Returns the type byte and value in the format used on the wire and in files.
    ///
    /// The type byte is 0 for a string. A later part of a collection has the top bit set, and its
    /// value starts with the number of preceding elements (8 bytes).
    pub fn packed(&self) -> (u8, Bytes) {
        let value = self.value.clone();
        match self.kind {
            Kind::String => (0, value),
            kind if self.before == 0 => (kind.byte(), value),
            kind => {
                let value = [&self.before.to_be_bytes()[..], &value].concat();
                (kind.byte() | LATER_PART, value.into())
            }
        }
    }

    /// Returns the write that imports the output of [`KeyRow::packed`]. `expires` is in
    /// milliseconds of log time, or 0 for none. Returns `None` for a string or for malformed input.
    pub fn unpacked(key: &Bytes, kind: u8, value: &Bytes, expires: u64) -> Option<Write> {
        let value_kind = Kind::of_row(kind & !LATER_PART).filter(|kind| *kind != Kind::String)?;
        let (before, encoding) = match kind & LATER_PART {
            0 => (0, value.clone()),
            _ => (u64::from_be_bytes(*value.first_chunk()?), value.slice(8..)),
        };
        Some(Write::PutEncoded { key: key.clone(), kind: value_kind, encoding, expires, before })
    }
}

/// Returns the part of a value that follows its first `before` elements, and the `before` of the
/// next part, if there is one. The part will be added to a stored collection. Each member of a
/// sorted set then modifies another page, so its parts are smaller.
pub fn restorable_part(value: &Value, before: u64) -> (Bytes, Option<u64>) {
    const MEMBERS_MAX: usize = 1024;
    let bytes = match value {
        Value::Collection(set) if set.kind() == Kind::SortedSet => {
            MEMBERS_MAX * set.bytes().div_ceil(set.elements().max(1))
        }
        _ => PART_BYTES,
    };
    let (part, next) = export_bytes(value, before, bytes.min(PART_BYTES));
    // The part may be loaded into a store below cluster version 5.
    if value.kind() == Kind::Stream
        && before == 0
        && let Ok(stream) = Stream::take(&part)
    {
        let mut portable = Vec::new();
        stream.without_active_times().put(&mut portable);
        return (portable.into(), next);
    }
    (part, next)
}

fn export_bytes(value: &Value, before: u64, bytes_max: usize) -> (Bytes, Option<u64>) {
    let Value::Collection(collection) = value else { return (value.to_bytes(), None) };
    let mut encoding = Vec::new();
    let next = collection.put_part(before as usize, bytes_max, &mut encoding);
    (encoding.into(), next.map(|next| next as u64))
}
