//! Hash encodings with per-field expiry (Redis 7.4, Valkey 9).
//!
//! Redis keeps such an encoding after the last expiry is removed, so the fields must be inspected
//! to see whether any of them expires.

use bytes::Bytes;

use super::compact::CompactEncoding;
use super::{Reader, types};
use crate::BadBytes;

/// Reads the fields and values of a hash. Returns `None` if any field has an expiry.
pub(super) fn read(
    reader: &mut Reader,
    value_type: u8,
) -> Result<Option<Vec<(Bytes, Bytes)>>, BadBytes> {
    if matches!(value_type, types::HASH_TTL | types::HASH_TTL_LIST_PACK) {
        // The earliest expiry. It is stale after HPERSIST.
        reader.take(8)?;
    }
    let (mut fields, mut expires) = (Vec::new(), false);
    match value_type {
        // Field, value, expiry (-1 for none).
        types::VALKEY_HASH_TTL if reader.is_valkey() => {
            for _ in 0..reader.length()? {
                fields.push((reader.string()?, reader.string()?));
                expires |= i64::from_le_bytes(reader.array()?) != -1;
            }
        }
        // Expiry (0 for none), field, value.
        types::HASH_TTL | types::HASH_TTL_PRERELEASE => {
            for _ in 0..reader.length()? {
                expires |= reader.length()? != 0;
                fields.push((reader.string()?, reader.string()?));
            }
        }
        // A listpack of field, value, expiry (0 for none).
        _ => {
            let elements = reader.compact_elements(CompactEncoding::ListPack)?;
            let (triples, []) = elements.as_chunks::<3>() else {
                return Err(BadBytes::new("RDB: hash field without a value or an expiry"));
            };
            for [field, value, time] in triples {
                expires |= **time != *b"0";
                fields.push((field.clone(), value.clone()));
            }
        }
    }
    Ok((!expires).then_some(fields))
}
