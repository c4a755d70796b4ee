//! The encodings of replies and of the data types' parameters in the [codec](kontiki_types::codec).

use bytes::Bytes;
use kontiki_types::codec::{DecodeError, Field, Reader, VERSION, decode, tagged};
use kontiki_types::put_varint;

use crate::collection::list::End;
use crate::collection::pages::PageLocation;
use crate::collection::stream::{Id, Keep};
use crate::position::ScanPosition;
use crate::{BadBytes, Kind, Reply};

/// Decodes an unversioned value, which must span all of `bytes`. `what` names it in errors.
pub fn decode_exact<T: Field>(bytes: &Bytes, what: &str) -> Result<T, BadBytes> {
    let mut reader = Reader::new(bytes);
    let value = T::take(&mut reader);
    let value = value.map_err(|error| BadBytes::new(format!("{what}: {error}")))?;
    if !reader.is_empty() {
        return Err(BadBytes::new(format!("{what}: too long")));
    }
    Ok(value)
}

/// The tag of [`Reply::Bulk`].
const BULK: u8 = 4;

/// Common simple strings, encoded by their index. Append only.
const SIMPLE: [&str; 6] = ["PONG", "QUEUED", "string", "none", "RESET", "OK"];

impl Reply {
    /// Appends the encoded reply to `out`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.push(VERSION);
        self.put(out);
    }

    /// Like [`Reply::encode`], but returns the content of a bulk string instead of appending it.
    pub fn encode_head(&self, out: &mut Vec<u8>) -> Option<&Bytes> {
        let Self::Bulk(bytes) = self else {
            self.encode(out);
            return None;
        };
        out.extend([VERSION, BULK]);
        put_varint(out, bytes.len() as u64);
        Some(bytes)
    }

    /// Decodes a reply written by [`Reply::encode`], which must span all of `bytes`. Strings are
    /// slices of `bytes`.
    ///
    /// # Errors
    /// Returns a [`DecodeError`] for any malformed input.
    pub fn decode(bytes: &Bytes) -> Result<Self, DecodeError> {
        decode(bytes)
    }
}

impl Field for Reply {
    fn put(&self, out: &mut Vec<u8>) {
        match self {
            Self::Ok => out.push(0),
            Self::Nil => out.push(1),
            Self::NilArray => out.push(2),
            Self::Integer(number) => put_tagged(out, 3, number),
            Self::Bulk(bytes) => put_tagged(out, BULK, bytes),
            Self::Error(text) => put_tagged(out, 5, text),
            Self::Simple(text) => match SIMPLE.iter().position(|known| known == text) {
                Some(position) => out.extend([6, position as u8]),
                None => put_tagged(out, 7, &Bytes::from_static(text.as_bytes())),
            },
            Self::Status(text) => put_tagged(out, 7, text),
            Self::Array(elements) => {
                put_tagged(out, 8, &(elements.len() as u64));
                for element in elements {
                    match element {
                        // Saves a recursive call for most replies of a run.
                        Self::Ok => out.push(0),
                        element => element.put(out),
                    }
                }
            }
            Self::Set(elements) => put_tagged(out, 9, elements),
            Self::Map(pairs) => put_tagged(out, 10, pairs),
            Self::Verbatim(text) => put_tagged(out, 11, text),
            Self::Pairs(pairs) => put_tagged(out, 12, pairs),
            Self::Double(number) => put_tagged(out, 13, number),
            Self::Keyed(pairs) => put_tagged(out, 14, pairs),
            Self::Boolean(value) => put_tagged(out, 15, value),
            Self::BigNumber(digits) => put_tagged(out, 16, digits),
            Self::Decimal(digits) => put_tagged(out, 17, digits),
        }
    }

    fn take(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        reader.nested(|reader| {
            Ok(match reader.byte()? {
                0 => Self::Ok,
                1 => Self::Nil,
                2 => Self::NilArray,
                3 => Self::Integer(Field::take(reader)?),
                BULK => Self::Bulk(Field::take(reader)?),
                5 => Self::Error(Field::take(reader)?),
                6 => {
                    let tag = reader.byte()?;
                    let unknown = DecodeError::UnknownTag { what: "simple string", tag };
                    Self::Simple(SIMPLE.get(usize::from(tag)).ok_or(unknown)?)
                }
                7 => Self::Status(Field::take(reader)?),
                8 => Self::Array(Field::take(reader)?),
                9 => Self::Set(Field::take(reader)?),
                10 => Self::Map(Field::take(reader)?),
                11 => Self::Verbatim(Field::take(reader)?),
                12 => Self::Pairs(Field::take(reader)?),
                // Scripts of cluster version 2 could log NaN as their reply.
                13 => Self::Double(reader.f64()?),
                14 => Self::Keyed(Field::take(reader)?),
                15 => Self::Boolean(Field::take(reader)?),
                16 => Self::BigNumber(Field::take(reader)?),
                17 => Self::Decimal(Field::take(reader)?),
                tag => return Err(DecodeError::UnknownTag { what: "reply", tag }),
            })
        })
    }
}

fn put_tagged(out: &mut Vec<u8>, tag: u8, field: &impl Field) {
    out.push(tag);
    field.put(out);
}

impl Field for ScanPosition {
    fn put(&self, out: &mut Vec<u8>) {
        self.cursor().put(out);
    }

    fn take(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self::from_cursor(reader.varint()?))
    }
}

impl Field for Kind {
    fn put(&self, out: &mut Vec<u8>) {
        out.push(self.byte());
    }

    fn take(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Self::from_byte(reader.byte()?).map_err(|_| DecodeError::Invalid { what: "kind of value" })
    }
}

impl Field for Id {
    fn put(&self, out: &mut Vec<u8>) {
        self.ms().put(out);
        self.seq().put(out);
    }

    fn take(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self::new(u64::take(reader)?, u64::take(reader)?))
    }
}

impl Field for PageLocation {
    fn put(&self, out: &mut Vec<u8>) {
        (self.generation, self.edition).put(out);
    }

    fn take(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Field::take(reader).map(|(generation, edition)| Self { generation, edition })
    }
}

tagged!(End, "end of a list", { 0 => Left {} 1 => Right {} });
tagged!(Keep, "trim", { 0 => Last { count } 1 => From { id } });
