//! The row format of the script cache.

use bytes::Bytes;
use kontiki_values::Row;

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

/// Encodes a script's row.
pub(crate) fn row(text: &Bytes, is_loaded: bool) -> Bytes {
    [&[if is_loaded { LOADED } else { EVALUATED }], &text[..]].concat().into()
}
