//! Helpers for building replies.

use bytes::Bytes;
use kontiki_types::split_key;
use kontiki_values::Reply;

/// Converts a length to an integer reply. Lengths are far below `i64::MAX`.
pub(crate) fn length(bytes: usize) -> Reply {
    Reply::Integer(bytes.cast_signed() as i64)
}

/// Strips the database prefix from a stored key.
pub(crate) fn key_name(key: &Bytes) -> Bytes {
    key.slice_ref(split_key(key).1)
}
