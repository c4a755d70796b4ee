//! The row format of the script cache.

use bytes::Bytes;
use kontiki_values::Row;
use kontiki_values::encoding::Cursor;
use kontiki_values::{BadBytes, layout};

/// The first byte of a script's row, which gives its origin: `SCRIPT LOAD`, or only `EVAL`.
pub(crate) const LOADED: u8 = 1;
pub(crate) const EVALUATED: u8 = 2;

/// The maximum number of scripts cached only by `EVAL`. Must be the same on all replicas.
pub(crate) const EVALUATED_MAX: usize = 500;

/// The length of an item in the LRU list: a SHA-1 in hexadecimal.
pub(crate) const SHA1_BYTES: usize = 40;

/// Returns whether the script in this row was cached only by `EVAL`.
pub(crate) fn is_evictable(row: &[u8]) -> bool {
    row.first() != Some(&LOADED)
}

/// Returns whether a script is so near the front of the LRU list that its use need not be logged.
pub(crate) fn is_recent(list: &[u8], sha1: &[u8]) -> bool {
    list.chunks(SHA1_BYTES).take(EVALUATED_MAX / 5).any(|listed| listed == sha1)
}

/// Returns the source text in a script's row.
pub(crate) fn text(row: Option<Row>) -> Option<Bytes> {
    let row = row?.into_bytes();
    (!row.is_empty()).then(|| row.slice(1..))
}

/// Returns what a script counts toward the limit of `SCRIPT LOAD`.
pub(crate) fn charge(text: &[u8]) -> u64 {
    const ROW_OVERHEAD: u64 = 256;
    ROW_OVERHEAD + text.len() as u64
}

/// Encodes a script's row.
pub(crate) fn row(text: &Bytes, is_loaded: bool) -> Bytes {
    [&[if is_loaded { LOADED } else { EVALUATED }], &text[..]].concat().into()
}

/// The state of the script cache, which has a row from cluster version 5 on.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ScriptCache {
    /// The number of flushes. The scripts of earlier generations are invisible.
    pub(crate) generation: u64,
    /// The charges for the scripts that `SCRIPT LOAD` has added.
    pub(crate) loaded_bytes: u64,
    /// Whether earlier generations may still have rows.
    pub(crate) has_garbage: bool,
}

impl ScriptCache {
    pub(crate) fn decode(row: Option<Row>) -> Result<Self, BadBytes> {
        let Some(row) = row.map(Row::into_bytes) else { return Ok(Self::default()) };
        let mut row = Cursor::new(&row);
        Ok(Self { generation: row.u64()?, loaded_bytes: row.u64()?, has_garbage: row.u8()? > 0 })
    }

    pub(crate) fn encode(self) -> Vec<u8> {
        [
            &self.generation.to_be_bytes()[..],
            &self.loaded_bytes.to_be_bytes(),
            &[self.has_garbage.into()],
        ]
        .concat()
    }

    /// Returns the row key of a script.
    pub(crate) fn key(self, sha1: &[u8]) -> Bytes {
        layout::script_in(self.generation, sha1)
    }
}
