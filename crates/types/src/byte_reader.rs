//! A bounds-checked reader over a byte slice, and LEB128 varints. The decoders of Kontiki's binary
//! formats are built on it, and add their own fields and errors.

use alloc::vec::Vec;
use core::fmt;

/// A bounds-checked reader over a byte slice.
///
/// Fixed-size reads return `None` and consume nothing if the input is too short. All methods are
/// `#[inline]`, because they are on the hot path of other crates and release builds use no LTO.
///
/// ```
/// use kontiki_types::ByteReader;
///
/// let mut reader = ByteReader::new(&[0x01, 0x02, 0xac, 0x02, 0xff]);
/// assert_eq!(reader.u16_be(), Some(0x0102));
/// assert_eq!(reader.varint(), Ok(300));
/// assert_eq!(reader.u32_le(), None);
/// assert_eq!(reader.remaining(), [0xff]);
/// ```
#[derive(Clone, Debug)]
pub struct ByteReader<'a> {
    remaining: &'a [u8],
    /// The length of the whole input.
    len: usize,
}

/// Defines methods that read a fixed-width integer.
macro_rules! integer_readers {
    ($($name:ident: $int:ident::$from_bytes:ident, $order:literal;)*) => {$(
        #[doc = concat!("Reads a ", $order, " `", stringify!($int), "`.")]
        #[inline]
        pub fn $name(&mut self) -> Option<$int> {
            self.array().map(|bytes| $int::$from_bytes(*bytes))
        }
    )*};
}

impl<'a> ByteReader<'a> {
    /// Creates a reader at the start of `bytes`.
    #[inline]
    pub fn new(bytes: &'a [u8]) -> Self {
        Self { remaining: bytes, len: bytes.len() }
    }

    /// Returns the number of bytes read.
    #[inline]
    pub fn position(&self) -> usize {
        self.len - self.remaining.len()
    }

    /// Returns the unread bytes without consuming them.
    #[inline]
    pub fn remaining(&self) -> &'a [u8] {
        self.remaining
    }

    /// Returns whether all input has been read.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.remaining.is_empty()
    }

    /// Reads `length` bytes.
    #[inline]
    pub fn take(&mut self, length: usize) -> Option<&'a [u8]> {
        let (taken, rest) = self.remaining.split_at_checked(length)?;
        self.remaining = rest;
        Some(taken)
    }

    /// Reads all remaining bytes.
    #[inline]
    pub fn take_remaining(&mut self) -> &'a [u8] {
        core::mem::take(&mut self.remaining)
    }

    /// Reads `N` bytes.
    #[inline]
    pub fn array<const N: usize>(&mut self) -> Option<&'a [u8; N]> {
        let (taken, rest) = self.remaining.split_first_chunk()?;
        self.remaining = rest;
        Some(taken)
    }

    /// Reads one byte.
    #[inline]
    pub fn u8(&mut self) -> Option<u8> {
        let (byte, rest) = self.remaining.split_first()?;
        self.remaining = rest;
        Some(*byte)
    }

    integer_readers! {
        u16_le: u16::from_le_bytes, "little-endian";
        u32_le: u32::from_le_bytes, "little-endian";
        u64_le: u64::from_le_bytes, "little-endian";
        u128_le: u128::from_le_bytes, "little-endian";
        u16_be: u16::from_be_bytes, "big-endian";
        u32_be: u32::from_be_bytes, "big-endian";
        u64_be: u64::from_be_bytes, "big-endian";
        u128_be: u128::from_be_bytes, "big-endian";
    }

    /// Reads an unsigned LEB128 varint. Overlong encodings of up to ten bytes are accepted.
    ///
    /// # Errors
    /// Fails if the varint is truncated or overflows. The bytes examined are consumed.
    #[inline]
    pub fn varint(&mut self) -> Result<u64, VarintError> {
        let mut number = 0;
        for shift in (0..64).step_by(7) {
            let byte = self.u8().ok_or(VarintError::Truncated)?;
            let bits = u64::from(byte & 0x7f);
            // The tenth byte has room for a single bit.
            if shift == 63 && bits > 1 {
                break;
            }
            number |= bits << shift;
            if byte & 0x80 == 0 {
                return Ok(number);
            }
        }
        Err(VarintError::Overflow)
    }
}

/// An error reading a varint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VarintError {
    /// The input ends within the varint.
    Truncated,
    /// The varint does not fit in 64 bits.
    Overflow,
}

impl fmt::Display for VarintError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Truncated => "varint is truncated",
            Self::Overflow => "varint overflows 64 bits",
        })
    }
}

impl core::error::Error for VarintError {}

/// Appends `number` as an unsigned LEB128 varint.
#[inline]
pub fn put_varint(out: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_both_byte_orders() {
        let mut reader = ByteReader::new(&[1, 2, 1, 2, 7, 8, 9]);
        assert_eq!(reader.u16_le(), Some(0x0201));
        assert_eq!(reader.u16_be(), Some(0x0102));
        assert_eq!(reader.u8(), Some(7));
        assert_eq!(reader.take_remaining(), [8, 9]);
        assert!(reader.is_empty());
        assert_eq!(reader.position(), 7);
    }

    #[test]
    fn short_read_consumes_nothing() {
        let mut reader = ByteReader::new(&[1, 2, 3]);
        assert_eq!(reader.u32_be(), None);
        assert_eq!(reader.take(4), None);
        assert_eq!(reader.take(usize::MAX), None);
        assert_eq!(reader.position(), 0);
        assert_eq!(reader.array(), Some(&[1, 2, 3]));
        assert_eq!(reader.u8(), None);
    }

    #[test]
    fn varints_round_trip() {
        for number in [0, 1, 127, 128, 16383, 16384, u64::MAX - 1, u64::MAX] {
            let mut encoded = Vec::new();
            put_varint(&mut encoded, number);
            let mut reader = ByteReader::new(&encoded);
            assert_eq!(reader.varint(), Ok(number));
            assert!(reader.is_empty());
        }
    }

    #[test]
    fn rejects_malformed_varints() {
        let varint = |bytes: &[u8]| ByteReader::new(bytes).varint();
        assert_eq!(varint(&[]), Err(VarintError::Truncated));
        assert_eq!(varint(&[0x80; 9]), Err(VarintError::Truncated));
        assert_eq!(varint(&[0x80; 11]), Err(VarintError::Overflow));
        let mut too_large = [0xff; 10];
        too_large[9] = 2;
        assert_eq!(varint(&too_large), Err(VarintError::Overflow));
    }
}
