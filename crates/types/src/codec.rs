//! The codec: the binary encoding of commands, replies, control messages and the controller's state.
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

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, VecDeque};
use alloc::string::String;
use alloc::vec;
use alloc::vec::Vec;

use bytes::Bytes;
use thiserror::Error;

use crate::{
    ByteReader, ClientId, ClusterVersion, Epoch, GroupId, Incarnation, Index, LogId, LogTime,
    Member, NodeId, ReplicaId, Seq, Slot, Term, VarintError, put_varint,
};

/// The format version of commands and replies. Other values have their own.
pub const VERSION: u8 = 1;

/// The maximum nesting depth. A script may return over a hundred nested arrays.
const MAX_DEPTH: u8 = 128;

/// The maximum number of list elements to preallocate.
const RESERVED_ELEMENTS_MAX: u64 = 64;

/// A decoding error.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum DecodeError {
    /// The encoding has an unsupported version.
    #[error("version {found} of the format is not known here, only {known}")]
    UnknownVersion {
        /// The version byte.
        found: u8,
        /// The version that this build supports.
        known: u8,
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
    /// The value violates the described invariant.
    #[error("{0}")]
    Broken(&'static str),
    /// The checksum does not match.
    #[error("the checksum differs")]
    Checksum,
}

/// Encodes a version byte and a value.
pub fn to_bytes(version: u8, value: &impl Field) -> Vec<u8> {
    let mut out = vec![version];
    value.put(&mut out);
    out
}

/// Decodes a command or a reply, which must span all of `bytes`.
#[inline]
pub fn decode<T: Field>(bytes: &Bytes) -> Result<T, DecodeError> {
    from_shared_bytes(VERSION, bytes)
}

/// Like [`from_shared_bytes`], but the value does not keep the buffer alive.
pub fn from_bytes<T: Field>(known: u8, bytes: &[u8]) -> Result<T, DecodeError> {
    from_shared_bytes(known, &Bytes::copy_from_slice(bytes))
}

/// Decodes a version byte and a value, which must span all of `bytes`.
#[inline]
pub fn from_shared_bytes<T: Field>(known: u8, bytes: &Bytes) -> Result<T, DecodeError> {
    let mut reader = Reader::new(bytes);
    match reader.byte()? {
        found if found == known => {}
        found => return Err(DecodeError::UnknownVersion { found, known }),
    }
    let value = T::take(&mut reader)?;
    match reader.input.remaining().len() {
        0 => Ok(value),
        count => Err(DecodeError::Trailing { count }),
    }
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

    /// Reads a floating-point number, which may be NaN.
    #[inline]
    pub fn f64(&mut self) -> Result<f64, DecodeError> {
        self.input.u64_be().map(f64::from_bits).ok_or(DecodeError::Truncated)
    }

    #[inline]
    fn array<const N: usize>(&mut self) -> Result<[u8; N], DecodeError> {
        self.input.array().copied().ok_or(DecodeError::Truncated)
    }

    /// Reads a number.
    #[inline]
    pub fn varint(&mut self) -> Result<u64, DecodeError> {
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

/// A type with a binary encoding.
pub trait Field: Sized {
    /// Appends the encoded value to `out`.
    fn put(&self, out: &mut Vec<u8>);
    /// Decodes a value from `reader`.
    fn take(reader: &mut Reader<'_>) -> Result<Self, DecodeError>;
}

impl Field for u64 {
    #[inline]
    fn put(&self, out: &mut Vec<u8>) {
        put_varint(out, *self);
    }

    #[inline]
    fn take(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        reader.varint()
    }
}

impl Field for i64 {
    #[inline]
    fn put(&self, out: &mut Vec<u8>) {
        (((*self << 1) ^ (*self >> 63)) as u64).put(out);
    }

    #[inline]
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
        let number = reader.f64()?;
        if number.is_nan() { Err(DecodeError::Invalid { what: "number" }) } else { Ok(number) }
    }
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

    #[inline]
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

impl Field for ClientId {
    fn put(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.to_bytes());
    }

    fn take(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        reader.array().map(|bytes| Self::from_bytes(&bytes))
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

impl Field for u32 {
    fn put(&self, out: &mut Vec<u8>) {
        put_varint(out, u64::from(*self));
    }

    fn take(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let number = reader.varint()?;
        number.try_into().map_err(|_| DecodeError::Broken("a number of more than 32 bits"))
    }
}

impl Field for u128 {
    fn put(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.to_be_bytes());
    }

    fn take(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        reader.array().map(Self::from_be_bytes)
    }
}

impl Field for String {
    fn put(&self, out: &mut Vec<u8>) {
        put_varint(out, self.len() as u64);
        out.extend_from_slice(self.as_bytes());
    }

    fn take(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let bytes = <Bytes as Field>::take(reader)?;
        Self::from_utf8(bytes.to_vec()).map_err(|_| DecodeError::Broken("invalid UTF-8"))
    }
}

impl Field for ClusterVersion {
    fn put(&self, out: &mut Vec<u8>) {
        out.push(self.get());
    }

    fn take(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        reader.byte().map(Self::at_most)
    }
}

impl<T: Field> Field for VecDeque<T> {
    fn put(&self, out: &mut Vec<u8>) {
        put_varint(out, self.len() as u64);
        self.iter().for_each(|value| value.put(out));
    }

    fn take(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Vec::take(reader).map(Self::from)
    }
}

impl<K: Field + Ord, V: Field> Field for BTreeMap<K, V> {
    fn put(&self, out: &mut Vec<u8>) {
        put_varint(out, self.len() as u64);
        for (key, value) in self {
            key.put(out);
            value.put(out);
        }
    }

    fn take(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let count = reader.varint()?;
        let mut items = Self::new();
        for _ in 0..count {
            let key = K::take(reader)?;
            if items.last_key_value().is_some_and(|(last, _)| *last >= key) {
                return Err(DecodeError::Broken("keys out of order"));
            }
            items.insert(key, V::take(reader)?);
        }
        Ok(items)
    }
}

/// Implements `Field` for a struct, encoding the listed fields in order.
#[macro_export]
macro_rules! fields {
    ($type:ident { $($field:tt),* }) => {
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

/// Implements `Field` for integer newtypes.
macro_rules! numbers {
    ($($type:ident)*) => {$(
        impl Field for $type {
            #[inline]
            fn put(&self, out: &mut Vec<u8>) {
                self.0.put(out);
            }

            #[inline]
            fn take(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
                Field::take(reader).map(Self)
            }
        }
    )*};
}

numbers!(Epoch GroupId Incarnation Index LogTime NodeId ReplicaId Seq Term);
fields!(LogId { term, index });
fields!(Member { node, incarnation, replica });

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn varints_round_trip_and_reject_overflow() {
        for number in [0, 1, 127, 128, 16384, u64::MAX - 1, u64::MAX] {
            assert_eq!(from_bytes::<u64>(1, &to_bytes(1, &number)), Ok(number));
        }
        let mut too_large = vec![1];
        too_large.extend([0xff; 9]);
        too_large.push(2);
        assert_eq!(from_bytes::<u64>(1, &too_large), Err(DecodeError::NumberTooLarge));
        assert_eq!(from_bytes::<u32>(1, &to_bytes(1, &u64::MAX)).ok(), None);
    }

    #[test]
    fn rejects_oversized_length() {
        let mut bytes = vec![1];
        put_varint(&mut bytes, u64::MAX);
        assert_eq!(from_bytes::<Bytes>(1, &bytes), Err(DecodeError::Truncated));
        assert_eq!(from_bytes::<Vec<u64>>(1, &bytes), Err(DecodeError::Truncated));
        assert_eq!(from_bytes::<BTreeMap<u64, u64>>(1, &bytes), Err(DecodeError::Truncated));
    }
}
