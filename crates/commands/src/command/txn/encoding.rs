//! The encoding of transaction records in rows and replies.

use bytes::Bytes;
use kontiki_types::codec::{Field, Reader};
use kontiki_values::{BadBytes, Reply};

pub(crate) fn encode_reply(field: &impl Field) -> Reply {
    Reply::Bulk(encode_field(field))
}

/// Encodes a field. [`decode_field`] decodes it.
pub fn encode_field(field: &impl Field) -> Bytes {
    let mut bytes = Vec::new();
    field.put(&mut bytes);
    bytes.into()
}

pub(crate) fn decode_reply<T: Field>(reply: &Reply) -> Result<T, BadBytes> {
    match reply {
        Reply::Bulk(bytes) => decode_field(bytes),
        _ => Err(BadBytes::new("cross-group transaction: unexpected reply")),
    }
}

/// Decodes a field that spans all of `bytes`.
pub fn decode_field<T: Field>(bytes: &Bytes) -> Result<T, BadBytes> {
    let mut reader = Reader::new(bytes);
    let value = T::take(&mut reader)
        .map_err(|error| BadBytes::new(format!("cross-group transaction: {error}")))?;
    if reader.is_empty() {
        Ok(value)
    } else {
        Err(BadBytes::new("cross-group transaction: trailing bytes"))
    }
}
