//! Binary encoding of commands and state. Integers are LEB128 varints, lists are prefixed with
//! their length, and enum variants have a one-byte tag that is never reused.
//!
//! Decoders treat input as untrusted. They never panic, and never allocate more elements than there
//! are input bytes, since each element takes at least one byte.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use kontiki_types::{
    ByteReader, ClientId, ClusterVersion, Epoch, GroupId, Incarnation, Index, LogId, LogTime,
    Member, NodeId, ReplicaId, Seq, Slot, Term, VarintError, put_varint,
};

/// A decoding error.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadBytes {
    /// The input is truncated.
    #[error("the bytes end too early")]
    Short,
    /// The input has trailing bytes.
    #[error("bytes are left over")]
    TooLong,
    /// The format version is unsupported.
    #[error("format version {found}, this build knows {known}")]
    Version {
        /// The input's version.
        found: u8,
        /// The version that this build supports.
        known: u8,
    },
    /// An enum tag is unknown.
    #[error("unknown kind {0}")]
    Kind(u8),
    /// The input violates the described invariant.
    #[error("{0}")]
    Broken(&'static str),
    /// The checksum does not match.
    #[error("the checksum differs")]
    Checksum,
}

/// A [`ByteReader`] that fails with [`BadBytes`], and the buffer that decoded byte strings may share.
pub struct Reader<'a>(ByteReader<'a>, Option<&'a Bytes>);

impl<'a> Reader<'a> {
    pub(crate) fn new(bytes: &'a [u8]) -> Self {
        Self(ByteReader::new(bytes), None)
    }

    pub(crate) fn take(&mut self, length: usize) -> Result<&'a [u8], BadBytes> {
        self.0.take(length).ok_or(BadBytes::Short)
    }

    pub fn u8(&mut self) -> Result<u8, BadBytes> {
        self.0.u8().ok_or(BadBytes::Short)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], BadBytes> {
        self.0.array().copied().ok_or(BadBytes::Short)
    }

    pub(crate) fn varint(&mut self) -> Result<u64, BadBytes> {
        self.0.varint().map_err(|error| match error {
            VarintError::Truncated => BadBytes::Short,
            VarintError::Overflow => BadBytes::Broken("a number of more than 64 bits"),
        })
    }

    /// Checks that the input is fully consumed.
    pub(crate) fn finish(self) -> Result<(), BadBytes> {
        if self.0.is_empty() { Ok(()) } else { Err(BadBytes::TooLong) }
    }
}

/// A type with a binary encoding.
pub trait Wire: Sized {
    fn put(&self, out: &mut Vec<u8>);
    fn take(reader: &mut Reader<'_>) -> Result<Self, BadBytes>;
}

/// Encodes a version byte followed by the value.
pub fn to_bytes(version: u8, value: &impl Wire) -> Vec<u8> {
    let mut out = vec![version];
    value.put(&mut out);
    out
}

/// Decodes a versioned value, which must span all of `bytes`.
pub fn from_bytes<T: Wire>(supported: u8, bytes: &[u8]) -> Result<T, BadBytes> {
    decode(supported, Reader::new(bytes))
}

/// Like [`from_bytes`], but the value's byte strings share the buffer of `bytes`.
pub fn from_shared_bytes<T: Wire>(supported: u8, bytes: &Bytes) -> Result<T, BadBytes> {
    decode(supported, Reader(ByteReader::new(bytes), Some(bytes)))
}

fn decode<T: Wire>(supported: u8, mut reader: Reader<'_>) -> Result<T, BadBytes> {
    let version = reader.u8()?;
    if version != supported {
        return Err(BadBytes::Version { found: version, known: supported });
    }
    let value = T::take(&mut reader)?;
    reader.finish()?;
    Ok(value)
}

/// Length of the trailing checksum.
const CHECKSUM_BYTES: usize = 4;

/// Encodes like [`to_bytes`], and appends a CRC32C.
pub fn to_checked_bytes(version: u8, value: &impl Wire) -> Vec<u8> {
    let mut out = to_bytes(version, value);
    let checksum = crc32c::crc32c(&out);
    out.extend_from_slice(&checksum.to_be_bytes());
    out
}

/// Verifies the trailing checksum, then decodes like [`from_bytes`].
pub fn from_checked_bytes<T: Wire>(supported: u8, bytes: &[u8]) -> Result<T, BadBytes> {
    let (content, checksum) = bytes.split_last_chunk::<CHECKSUM_BYTES>().ok_or(BadBytes::Short)?;
    if crc32c::crc32c(content) != u32::from_be_bytes(*checksum) {
        return Err(BadBytes::Checksum);
    }
    from_bytes(supported, content)
}

impl Wire for u64 {
    fn put(&self, out: &mut Vec<u8>) {
        put_varint(out, *self);
    }

    fn take(reader: &mut Reader<'_>) -> Result<Self, BadBytes> {
        reader.varint()
    }
}

impl Wire for u32 {
    fn put(&self, out: &mut Vec<u8>) {
        put_varint(out, u64::from(*self));
    }

    fn take(reader: &mut Reader<'_>) -> Result<Self, BadBytes> {
        let number = reader.varint()?;
        number.try_into().map_err(|_| BadBytes::Broken("a number of more than 32 bits"))
    }
}

impl Wire for u128 {
    fn put(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.to_be_bytes());
    }

    fn take(reader: &mut Reader<'_>) -> Result<Self, BadBytes> {
        reader.array().map(Self::from_be_bytes)
    }
}

impl Wire for bool {
    fn put(&self, out: &mut Vec<u8>) {
        out.push(u8::from(*self));
    }

    fn take(reader: &mut Reader<'_>) -> Result<Self, BadBytes> {
        match reader.u8()? {
            0 => Ok(false),
            1 => Ok(true),
            _ => Err(BadBytes::Broken("neither yes nor no")),
        }
    }
}

impl Wire for Bytes {
    fn put(&self, out: &mut Vec<u8>) {
        // Reserve room for the following fields too, to avoid copying the payload in a
        // reallocation.
        out.reserve(self.len() + 64);
        put_varint(out, self.len() as u64);
        out.extend_from_slice(self);
    }

    fn take(reader: &mut Reader<'_>) -> Result<Self, BadBytes> {
        let length = usize::try_from(reader.varint()?).map_err(|_| BadBytes::Short)?;
        let bytes = reader.take(length)?;
        Ok(reader.1.map_or_else(|| Self::copy_from_slice(bytes), |all| all.slice_ref(bytes)))
    }
}

impl Wire for String {
    fn put(&self, out: &mut Vec<u8>) {
        put_varint(out, self.len() as u64);
        out.extend_from_slice(self.as_bytes());
    }

    fn take(reader: &mut Reader<'_>) -> Result<Self, BadBytes> {
        let bytes = <Bytes as Wire>::take(reader)?;
        Self::from_utf8(bytes.into()).map_err(|_| BadBytes::Broken("invalid UTF-8"))
    }
}

impl Wire for ClusterVersion {
    fn put(&self, out: &mut Vec<u8>) {
        out.push(self.get());
    }

    fn take(reader: &mut Reader<'_>) -> Result<Self, BadBytes> {
        reader.u8().map(Self::at_most)
    }
}

impl Wire for Slot {
    fn put(&self, out: &mut Vec<u8>) {
        put_varint(out, u64::from(self.get()));
    }

    fn take(reader: &mut Reader<'_>) -> Result<Self, BadBytes> {
        let number = u16::try_from(reader.varint()?).ok();
        number.and_then(Self::new).ok_or(BadBytes::Broken("a slot out of range"))
    }
}

impl Wire for ClientId {
    fn put(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.to_bytes());
    }

    fn take(reader: &mut Reader<'_>) -> Result<Self, BadBytes> {
        reader.array().map(|bytes| Self::from_bytes(&bytes))
    }
}

impl<T: Wire> Wire for Option<T> {
    fn put(&self, out: &mut Vec<u8>) {
        self.is_some().put(out);
        if let Some(value) = self {
            value.put(out);
        }
    }

    fn take(reader: &mut Reader<'_>) -> Result<Self, BadBytes> {
        if bool::take(reader)? { T::take(reader).map(Some) } else { Ok(None) }
    }
}

impl<A: Wire, B: Wire> Wire for (A, B) {
    fn put(&self, out: &mut Vec<u8>) {
        self.0.put(out);
        self.1.put(out);
    }

    fn take(reader: &mut Reader<'_>) -> Result<Self, BadBytes> {
        Ok((A::take(reader)?, B::take(reader)?))
    }
}

impl<T: Wire> Wire for Vec<T> {
    fn put(&self, out: &mut Vec<u8>) {
        put_varint(out, self.len() as u64);
        self.iter().for_each(|value| value.put(out));
    }

    fn take(reader: &mut Reader<'_>) -> Result<Self, BadBytes> {
        let count = reader.varint()?;
        let mut items = Self::new();
        for _ in 0..count {
            items.push(T::take(reader)?);
        }
        Ok(items)
    }
}

impl<T: Wire> Wire for VecDeque<T> {
    fn put(&self, out: &mut Vec<u8>) {
        put_varint(out, self.len() as u64);
        self.iter().for_each(|value| value.put(out));
    }

    fn take(reader: &mut Reader<'_>) -> Result<Self, BadBytes> {
        Vec::take(reader).map(Self::from)
    }
}

impl<K: Wire + Ord, V: Wire> Wire for BTreeMap<K, V> {
    fn put(&self, out: &mut Vec<u8>) {
        put_varint(out, self.len() as u64);
        for (key, value) in self {
            key.put(out);
            value.put(out);
        }
    }

    fn take(reader: &mut Reader<'_>) -> Result<Self, BadBytes> {
        let count = reader.varint()?;
        let mut items = Self::new();
        for _ in 0..count {
            let key = K::take(reader)?;
            if items.last_key_value().is_some_and(|(last, _)| *last >= key) {
                return Err(BadBytes::Broken("keys out of order"));
            }
            items.insert(key, V::take(reader)?);
        }
        Ok(items)
    }
}

/// Implements `Wire` for a struct from its fields, or for an enum from its tagged variants.
#[doc(hidden)]
#[macro_export]
macro_rules! wire {
    (struct $name:ident { $($field:tt),* }) => {
        impl $crate::wire::Wire for $name {
            fn put(&self, out: &mut Vec<u8>) {
                $($crate::wire::Wire::put(&self.$field, out);)*
            }

            fn take(
                reader: &mut $crate::wire::Reader<'_>,
            ) -> Result<Self, $crate::wire::BadBytes> {
                Ok(Self { $($field: $crate::wire::Wire::take(reader)?),* })
            }
        }
    };
    (enum $name:ident { $($kind:literal => $variant:ident { $($field:ident),* }),* $(,)? }) => {
        impl $crate::wire::Wire for $name {
            fn put(&self, out: &mut Vec<u8>) {
                match self {
                    $(Self::$variant { $($field),* } => {
                        out.push($kind);
                        $($crate::wire::Wire::put($field, out);)*
                    })*
                }
            }

            fn take(
                reader: &mut $crate::wire::Reader<'_>,
            ) -> Result<Self, $crate::wire::BadBytes> {
                match reader.u8()? {
                    $($kind => Ok(Self::$variant {
                        $($field: $crate::wire::Wire::take(reader)?),*
                    }),)*
                    kind => Err($crate::wire::BadBytes::Kind(kind)),
                }
            }
        }
    };
}

pub(crate) use wire;

wire!(struct Term { 0 });
wire!(struct Index { 0 });
wire!(struct Epoch { 0 });
wire!(struct GroupId { 0 });
wire!(struct NodeId { 0 });
wire!(struct Incarnation { 0 });
wire!(struct Seq { 0 });
wire!(struct LogTime { 0 });
wire!(struct LogId { term, index });
wire!(struct ReplicaId { 0 });
wire!(struct Member { node, incarnation, replica });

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
        assert!(matches!(from_bytes::<u64>(1, &too_large), Err(BadBytes::Broken(_))));
        assert_eq!(from_bytes::<u32>(1, &to_bytes(1, &u64::MAX)).ok(), None);
    }

    #[test]
    fn rejects_oversized_length() {
        let mut bytes = vec![1];
        put_varint(&mut bytes, u64::MAX);
        assert_eq!(from_bytes::<Bytes>(1, &bytes), Err(BadBytes::Short));
        assert_eq!(from_bytes::<Vec<u64>>(1, &bytes), Err(BadBytes::Short));
        assert_eq!(from_bytes::<BTreeMap<u64, u64>>(1, &bytes), Err(BadBytes::Short));
    }

    #[test]
    fn distinguishes_decode_errors() {
        let bytes = to_checked_bytes(3, &7u64);
        assert_eq!(from_checked_bytes::<u64>(3, &bytes), Ok(7));
        let known = BadBytes::Version { found: 3, known: 4 };
        assert_eq!(from_checked_bytes::<u64>(4, &bytes), Err(known));
        let mut damaged = bytes.clone();
        damaged[1] ^= 1;
        assert_eq!(from_checked_bytes::<u64>(3, &damaged), Err(BadBytes::Checksum));
        assert_eq!(from_bytes::<u64>(3, &bytes), Err(BadBytes::TooLong));
        assert_eq!(from_checked_bytes::<u64>(3, &bytes[..3]), Err(BadBytes::Short));
    }
}
