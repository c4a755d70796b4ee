//! Bounds-checked primitives for Kontiki's binary formats.

use std::borrow::Cow;

use bytes::Bytes;
pub use kontiki_types::put_varint;
use kontiki_types::{ByteReader, VarintError};

/// Malformed or unsupported input. The message names the format and the problem.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct BadBytes(Cow<'static, str>);

impl BadBytes {
    /// Creates an error with the given message.
    pub fn new(what: impl Into<Cow<'static, str>>) -> Self {
        Self(what.into())
    }

    /// Creates an error for an unsupported format version of `what`.
    pub fn version(what: &str, found: u8, known: u8) -> Self {
        Self(format!("{what}: format version {found}, this build knows {known}").into())
    }
}

/// A big-endian [`ByteReader`] that fails with [`BadBytes`].
#[derive(Clone, Debug)]
pub struct Cursor<'a>(ByteReader<'a>);

impl<'a> Cursor<'a> {
    /// Creates a cursor at the start of `bytes`.
    #[inline]
    pub fn new(bytes: &'a [u8]) -> Self {
        Self(ByteReader::new(bytes))
    }

    /// Returns the number of bytes read.
    #[inline]
    pub fn position(&self) -> usize {
        self.0.position()
    }

    /// Returns whether all input has been read.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the unread bytes.
    #[inline]
    pub(crate) fn remaining(&self) -> &'a [u8] {
        self.0.remaining()
    }

    #[inline]
    pub(crate) fn take(&mut self, length: usize) -> Result<&'a [u8], BadBytes> {
        self.0.take(length).ok_or_else(truncated)
    }

    /// Reads all remaining bytes.
    #[inline]
    pub fn rest(&mut self) -> &'a [u8] {
        self.0.take_remaining()
    }

    /// Reads `N` bytes.
    pub fn array<const N: usize>(&mut self) -> Result<&'a [u8; N], BadBytes> {
        self.0.array().ok_or_else(truncated)
    }

    /// Reads one byte.
    #[inline]
    pub fn u8(&mut self) -> Result<u8, BadBytes> {
        self.0.u8().ok_or_else(truncated)
    }

    /// Reads a big-endian `u16`.
    #[inline]
    pub fn u16(&mut self) -> Result<u16, BadBytes> {
        self.0.u16_be().ok_or_else(truncated)
    }

    /// Reads a big-endian `u64`.
    #[inline]
    pub fn u64(&mut self) -> Result<u64, BadBytes> {
        self.0.u64_be().ok_or_else(truncated)
    }

    /// Reads an unsigned LEB128 number of at most 64 bits.
    #[inline(always)]
    pub fn varint(&mut self) -> Result<u64, BadBytes> {
        let [number @ ..0x80, ..] = *self.remaining() else { return self.long_varint() };
        self.0.take(1);
        Ok(number.into())
    }

    #[inline(never)]
    fn long_varint(&mut self) -> Result<u64, BadBytes> {
        self.0.varint().map_err(|error| match error {
            VarintError::Truncated => truncated(),
            VarintError::Overflow => BadBytes::new("number of more than 64 bits"),
        })
    }

    /// Reads a varint length and that many bytes.
    #[inline(always)]
    pub fn blob(&mut self) -> Result<&'a [u8], BadBytes> {
        let length = self.varint()?;
        self.take(usize::try_from(length).unwrap_or(usize::MAX))
    }
}

#[inline]
fn truncated() -> BadBytes {
    BadBytes::new("ends too early")
}

/// Like [`Bytes::copy_from_slice`], without its detour through a vector.
#[inline]
pub fn copy_bytes(bytes: &[u8]) -> Bytes {
    Box::<[u8]>::from(bytes).into()
}

/// Appends a varint length and the bytes.
#[inline]
pub fn put_blob(out: &mut Vec<u8>, bytes: &[u8]) {
    put_varint(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn varints_round_trip_and_reject_overflow() {
        for number in [0, 1, 127, 128, 16383, 16384, u64::MAX - 1, u64::MAX] {
            let mut out = Vec::new();
            put_varint(&mut out, number);
            let mut cursor = Cursor::new(&out);
            assert_eq!(cursor.varint().unwrap(), number);
            assert!(cursor.is_empty());
        }
        let mut too_large = vec![0xff; 9];
        too_large.push(2);
        assert!(Cursor::new(&too_large).varint().is_err());
        assert!(Cursor::new(&[0x80; 11]).varint().is_err());
    }

    #[test]
    fn rejects_blob_past_end() {
        let mut out = Vec::new();
        put_varint(&mut out, u64::MAX);
        assert!(Cursor::new(&out).blob().is_err());
    }
}
