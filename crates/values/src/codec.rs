//! The log codec: the binary encoding of commands and replies in log entries and completion
//! records.
//!
//! ```text
//! command := version (1 byte, VERSION) · kind
//! kind    := tag (1 byte) · fields in declaration order
//! number  := LEB128; signed numbers are zigzag encoded
//! bytes   := length (number) · that many bytes
//! list    := count (number) · that many elements
//! option  := 0 | 1 · element
//! ```
//!
//! Tags are permanent: a kind whose encoding changes gets a new tag. An unknown version or tag is
//! an error that names it, so replicas of different releases never apply an entry differently.
//!
//! Decoding is zero-copy. It accepts exactly the encoder's output, except for overlong varints, and
//! never trusts a list's count for a large allocation.

use crate::collection::pages::PageLocation;
use bytes::Bytes;
use kontiki_types::{
    ByteReader, ClientId, GroupId, Index, LogTime, Seq, Slot, VarintError, put_varint,
};
use thiserror::Error;

use crate::collection::list::End;
use crate::collection::stream::{Id, Keep};
use crate::position::ScanPosition;
use crate::{BadBytes, Kind, Reply};

/// The current version of the encoding.
pub const VERSION: u8 = 1;

/// The maximum nesting depth. A script may return over a hundred nested arrays.
const MAX_DEPTH: u8 = 128;

/// The maximum number of list elements to preallocate.
const RESERVED_ELEMENTS_MAX: u64 = 64;

/// An error decoding a command or reply.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum DecodeError {
    /// The encoding has an unsupported version.
    #[error("version {found} of the command format is not known here, only {VERSION}")]
    UnknownVersion {
        /// The version byte.
        found: u8,
    },
    /// An unknown enum tag.
    #[error("unknown {what} {tag}")]
    UnknownTag {
        /// The name of the enum.
        what: &'static str,
        /// The tag.
        tag: u8,
    },
    /// The input ends within a field.
    #[error("the bytes end within a field")]
    Truncated,
    /// The input continues after the last field.
    #[error("{count} bytes follow the last field")]
    Trailing {
        /// The number of trailing bytes.
        count: usize,
    },
    /// A varint overflows 64 bits.
    #[error("a number does not fit 64 bits")]
    NumberTooLarge,
    /// A field's value is invalid for its type.
    #[error("not a valid {what}")]
    Invalid {
        /// The type of the field.
        what: &'static str,
    },
    /// Values exceed the maximum nesting depth.
    #[error("values nest too deeply")]
    TooDeep,
}

/// The tag of [`Reply::Bulk`].
const BULK: u8 = 4;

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

/// Decodes a version byte and a value, which must span all of `bytes`.
pub fn decode<T: Field>(bytes: &Bytes) -> Result<T, DecodeError> {
    let mut reader = Reader::new(bytes);
    match reader.byte()? {
        VERSION => {}
        found => return Err(DecodeError::UnknownVersion { found }),
    }
    let value = T::take(&mut reader)?;
    match reader.input.remaining().len() {
        0 => Ok(value),
        count => Err(DecodeError::Trailing { count }),
    }
}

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

/// A zero-copy decoder over a buffer.
pub struct Reader<'a> {
    bytes: &'a Bytes,
    /// A reader over `bytes`.
    input: ByteReader<'a>,
    depth: u8,
}

impl<'a> Reader<'a> {
    /// Creates a reader at the start of `bytes`.
    #[inline]
    pub fn new(bytes: &'a Bytes) -> Self {
        Self { bytes, input: ByteReader::new(bytes), depth: 0 }
    }

    /// Reads one byte.
    #[inline]
    pub fn byte(&mut self) -> Result<u8, DecodeError> {
        self.input.u8().ok_or(DecodeError::Truncated)
    }

    /// Returns the next byte without consuming it.
    #[inline]
    pub fn peek(&self) -> Option<u8> {
        self.input.remaining().first().copied()
    }

    /// Returns whether all input has been read.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.input.is_empty()
    }

    #[inline]
    fn varint(&mut self) -> Result<u64, DecodeError> {
        let (length, number) = match *self.input.remaining() {
            [low @ ..0x80, ..] => (1, u64::from(low)),
            [low, high @ ..0x80, ..] => (2, u64::from(high) << 7 | u64::from(low & 0x7f)),
            _ => return self.long_varint(),
        };
        self.input.take(length);
        Ok(number)
    }

    #[inline(never)]
    fn long_varint(&mut self) -> Result<u64, DecodeError> {
        self.input.varint().map_err(|error| match error {
            VarintError::Truncated => DecodeError::Truncated,
            VarintError::Overflow => DecodeError::NumberTooLarge,
        })
    }

    /// Reads `length` bytes as a slice of the input.
    #[inline(always)]
    pub fn slice(&mut self, length: u64) -> Result<Bytes, DecodeError> {
        let start = self.input.position();
        let length = usize::try_from(length).unwrap_or(usize::MAX);
        self.input.take(length).ok_or(DecodeError::Truncated)?;
        Ok(self.bytes.slice(start..start + length))
    }

    /// Decodes a nested value with `take`, enforcing the maximum depth.
    pub fn nested<T>(
        &mut self,
        take: impl FnOnce(&mut Self) -> Result<T, DecodeError>,
    ) -> Result<T, DecodeError> {
        if self.depth == MAX_DEPTH {
            return Err(DecodeError::TooDeep);
        }
        self.depth += 1;
        let value = take(self);
        self.depth -= 1;
        value
    }
}

/// A type that the log codec can encode.
pub trait Field: Sized {
    /// Appends the encoded value to `out`.
    fn put(&self, out: &mut Vec<u8>);
    /// Decodes a value from `reader`.
    fn take(reader: &mut Reader<'_>) -> Result<Self, DecodeError>;
}

impl Field for u64 {
    fn put(&self, out: &mut Vec<u8>) {
        put_varint(out, *self);
    }

    fn take(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        reader.varint()
    }
}

impl Field for i64 {
    fn put(&self, out: &mut Vec<u8>) {
        (((*self << 1) ^ (*self >> 63)) as u64).put(out);
    }

    fn take(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let zigzag = reader.varint()?;
        Ok((zigzag >> 1) as i64 ^ -((zigzag & 1) as i64))
    }
}

impl Field for bool {
    #[inline]
    fn put(&self, out: &mut Vec<u8>) {
        out.push(u8::from(*self));
    }

    #[inline]
    fn take(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        match reader.byte()? {
            0 => Ok(false),
            1 => Ok(true),
            _ => Err(DecodeError::Invalid { what: "truth value" }),
        }
    }
}

impl Field for u8 {
    #[inline]
    fn put(&self, out: &mut Vec<u8>) {
        out.push(*self);
    }

    #[inline]
    fn take(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        reader.byte()
    }
}

/// A box counts as one level of nesting, which bounds recursive types.
impl<T: Field> Field for Box<T> {
    fn put(&self, out: &mut Vec<u8>) {
        T::put(self, out);
    }

    fn take(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        reader.nested(T::take).map(Self::new)
    }
}

/// Encoded as big-endian IEEE 754 bits. NaN is rejected.
impl Field for f64 {
    fn put(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.to_bits().to_be_bytes());
    }

    fn take(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let number = take_any_f64(reader)?;
        if number.is_nan() { Err(DecodeError::Invalid { what: "number" }) } else { Ok(number) }
    }
}

/// Decodes a floating-point number that may be NaN.
fn take_any_f64(reader: &mut Reader<'_>) -> Result<f64, DecodeError> {
    reader.input.u64_be().map(f64::from_bits).ok_or(DecodeError::Truncated)
}

impl Field for Bytes {
    #[inline]
    fn put(&self, out: &mut Vec<u8>) {
        if self.len() > 64 << 10 {
            // Without room for the following fields, a reallocation would copy the bytes again.
            out.reserve(self.len() + (1 << 10));
        }
        put_varint(out, self.len() as u64);
        out.extend_from_slice(self);
    }

    fn take(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let length = reader.varint()?;
        reader.slice(length)
    }
}

impl<T: Field> Field for Option<T> {
    fn put(&self, out: &mut Vec<u8>) {
        self.is_some().put(out);
        if let Some(value) = self {
            value.put(out);
        }
    }

    fn take(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(if bool::take(reader)? { Some(T::take(reader)?) } else { None })
    }
}

impl<A: Field, B: Field> Field for (A, B) {
    fn put(&self, out: &mut Vec<u8>) {
        self.0.put(out);
        self.1.put(out);
    }

    fn take(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok((A::take(reader)?, B::take(reader)?))
    }
}

impl<T: Field> Field for Vec<T> {
    fn put(&self, out: &mut Vec<u8>) {
        (self.len() as u64).put(out);
        for element in self {
            element.put(out);
        }
    }

    fn take(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let count = reader.varint()?;
        let mut elements = Self::with_capacity(count.min(RESERVED_ELEMENTS_MAX) as usize);
        for _ in 0..count {
            // Every element takes at least one byte, so a bogus count runs into the end of the
            // input.
            elements.push(T::take(reader)?);
        }
        Ok(elements)
    }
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

impl Field for LogTime {
    fn put(&self, out: &mut Vec<u8>) {
        self.0.put(out);
    }

    fn take(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        reader.varint().map(Self)
    }
}

impl Field for ClientId {
    fn put(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.to_bytes());
    }

    fn take(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let mut bytes = [0; Self::BYTES];
        for byte in &mut bytes {
            *byte = reader.byte()?;
        }
        Ok(Self::from_bytes(&bytes))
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

impl Field for Slot {
    fn put(&self, out: &mut Vec<u8>) {
        u64::from(self.get()).put(out);
    }

    fn take(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let slot = u16::try_from(reader.varint()?).ok().and_then(Self::new);
        slot.ok_or(DecodeError::Invalid { what: "slot" })
    }
}

/// Implements `Field` for integer newtypes.
macro_rules! numbers {
    ($($type:ident)*) => {$(
        impl Field for $type {
            fn put(&self, out: &mut Vec<u8>) {
                self.0.put(out);
            }

            fn take(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
                Ok(Self(Field::take(reader)?))
            }
        }
    )*};
}

numbers!(Index Seq);

impl Field for GroupId {
    fn put(&self, out: &mut Vec<u8>) {
        u64::from(self.0).put(out);
    }

    fn take(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self(u32::try_from(u64::take(reader)?).unwrap_or(u32::MAX)))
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

/// Implements `Field` for a struct, encoding the listed fields in order.
#[macro_export]
macro_rules! fields {
    ($type:ident { $($field:ident),* }) => {
        impl $crate::codec::Field for $type {
            fn put(&self, out: &mut Vec<u8>) {
                $($crate::codec::Field::put(&self.$field, out);)*
            }

            fn take(
                reader: &mut $crate::codec::Reader<'_>,
            ) -> Result<Self, $crate::codec::DecodeError> {
                Ok(Self { $($field: $crate::codec::Field::take(reader)?),* })
            }
        }
    };
}

/// Implements `Field` for an enum, encoding a tag and then the variant's listed fields in order.
///
/// Fields of tuple variants are named by position. The `else` clause names one more variant, whose
/// commands have their own tags, and a function that looks up their decoders.
#[macro_export]
macro_rules! tagged {
    (
        $type:ident, $what:literal,
        { $($tag:literal => $variant:ident { $($field:tt $(: $name:ident)?),* })* }
        $(else $other:ident $look_up:path)?
    ) => {
        impl $crate::codec::Field for $type {
            fn put(&self, out: &mut Vec<u8>) {
                match self {
                    $($crate::tagged!(@pattern $variant { $($field $(: $name)?),* }) => {
                        out.push($tag);
                        $($crate::codec::Field::put(
                            $crate::tagged!(@name $field $(: $name)?),
                            out,
                        );)*
                    })*
                    $(Self::$other(command) => command.put(out),)?
                }
            }

            fn take(
                reader: &mut $crate::codec::Reader<'_>,
            ) -> Result<Self, $crate::codec::DecodeError> {
                Ok(match reader.byte()? {
                    $($tag => Self::$variant {
                        $($field: $crate::codec::Field::take(reader)?),*
                    },)*
                    tag => {
                        $(if let Some(take) = $look_up(tag) {
                            return take(reader);
                        })?
                        return Err($crate::codec::DecodeError::UnknownTag { what: $what, tag });
                    }
                })
            }
        }
    };
    (@pattern $variant:ident { $($field:tt $(: $name:ident)?),* }) => {
        Self::$variant { $($field $(: $name)?),* }
    };
    (@name $field:tt : $name:ident) => { $name };
    (@name $field:tt) => { $field };
}

pub use {fields, tagged};

/// Common simple strings, encoded by their index. Append only.
const SIMPLE: [&str; 6] = ["PONG", "QUEUED", "string", "none", "RESET", "OK"];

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
                13 => Self::Double(take_any_f64(reader)?),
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
