//! Serialization of values in the plain RDB encodings.

use super::writer::{put_length, put_string};
use super::{field_expiry, stream, types};
use crate::Rules;
use crate::collection::Typed;
use crate::collection::expiring_hash::ExpiringHash;
use crate::collection::field_expiry::FieldExpiry;
use crate::collection::list::List;
use crate::collection::set::Set;
use crate::collection::sorted_set::SortedSet;
use crate::collection::stream::Stream;
use crate::{BadBytes, Kind, Value};

/// Encodes the type and body of a value.
pub(super) fn encode_value(value: &Value, rules: Rules) -> Result<Vec<u8>, BadBytes> {
    let mut out = Vec::new();
    match value.kind() {
        Kind::String => {
            out.push(types::STRING);
            put_string(&mut out, &value.to_bytes());
        }
        Kind::List => {
            let list = downcast::<List>(value)?;
            put_header(&mut out, types::LIST, list.len());
            list.cloned().for_each(|element| put_string(&mut out, &element));
        }
        Kind::Set => {
            let set = downcast::<Set>(value)?;
            put_header(&mut out, types::SET, set.len());
            set.iter().for_each(|member| put_string(&mut out, &member));
        }
        Kind::Hash if value.field_expiry() != FieldExpiry::NONE => {
            field_expiry::put(downcast(value)?, &mut out);
        }
        Kind::Hash => {
            let hash = downcast::<ExpiringHash>(value)?.into_plain();
            put_header(&mut out, types::HASH, hash.0.len());
            for text in hash.0.cloned().flat_map(|(field, value)| [field, value]) {
                put_string(&mut out, &text);
            }
        }
        Kind::SortedSet => {
            let set = downcast::<SortedSet>(value)?;
            put_header(&mut out, types::SORTED_SET, set.len());
            // Write in descending order, so that Redis inserts each member at the head of its
            // skiplist, which is fast.
            set.for_each_descending(|member| {
                put_string(&mut out, &member.name);
                out.extend_from_slice(&member.score.to_le_bytes());
            });
        }
        Kind::Stream => {
            out.push(types::STREAM_2);
            stream::put(&downcast::<Stream>(value)?, rules, &mut out);
        }
    }
    Ok(out)
}

fn downcast<C: Typed>(value: &Value) -> Result<C, BadBytes> {
    value.typed().unwrap_or_else(|| Err(BadBytes::new("unexpected value type")))
}

fn put_header(out: &mut Vec<u8>, value_type: u8, count: usize) {
    out.push(value_type);
    put_length(out, count as u64);
}
