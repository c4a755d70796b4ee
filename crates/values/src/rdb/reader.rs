//! RDB primitives: lengths, numbers and strings.

use bytes::{Buf, Bytes};

use super::lzf;
use crate::BadBytes;
use crate::integer::format_i64;

/// The default memory budget for decoding one value: several times the size that a value may have.
const BUDGET: usize = 64 << 20;

/// The approximate memory overhead per decoded element.
pub(super) const ELEMENT_BYTES: usize = size_of::<Bytes>();

/// A reader over an RDB file or payload, with a memory budget for each value.
#[derive(Clone, Debug)]
pub struct Reader {
    rest: Bytes,
    budget: usize,
    budget_max: usize,
    is_short: bool,
    is_over_budget: bool,
    is_valkey: bool,
    /// The kind of metadata that was last skipped.
    pub(super) dropped: Option<&'static str>,
}

/// A length, or the id of a special string encoding.
enum Length {
    Plain(u64),
    Special(u8),
}

impl Reader {
    /// Creates a reader over `bytes`.
    pub fn new(bytes: Bytes) -> Self {
        Self {
            rest: bytes,
            budget: BUDGET,
            budget_max: BUDGET,
            is_short: false,
            is_over_budget: false,
            is_valkey: false,
            dropped: None,
        }
    }

    /// Selects Valkey's or Redis's meaning for the types and opcodes above those that both share.
    pub(super) fn with_valkey_dialect(self, is_valkey: bool) -> Self {
        Self { is_valkey, ..self }
    }

    pub(super) fn is_valkey(&self) -> bool {
        self.is_valkey
    }

    /// Sets the memory budget per value.
    pub fn set_budget(&mut self, bytes: usize) {
        (self.budget, self.budget_max) = (bytes, bytes);
    }

    pub(super) fn renew_budget(&mut self) {
        self.budget = self.budget_max;
    }

    /// Returns whether a read ran past the end of the input, so that it might succeed with more of
    /// the file.
    pub fn is_short(&self) -> bool {
        self.is_short
    }

    /// Returns whether a read exceeded the budget, so that it might succeed with a larger one.
    pub fn is_over_budget(&self) -> bool {
        self.is_over_budget
    }

    /// Returns whether all input has been read.
    pub fn is_empty(&self) -> bool {
        self.rest.is_empty()
    }

    /// Returns the number of remaining bytes.
    pub(super) fn remaining(&self) -> usize {
        self.rest.len()
    }

    /// Returns the remaining bytes without consuming them.
    pub fn rest(&self) -> Bytes {
        self.rest.clone()
    }

    /// Reads `length` bytes as a slice of the input.
    ///
    /// # Errors
    /// Fails if the input is truncated.
    pub fn take(&mut self, length: u64) -> Result<Bytes, BadBytes> {
        match usize::try_from(length) {
            Ok(length) if length <= self.rest.len() => Ok(self.rest.split_to(length)),
            _ => Err(self.truncated()),
        }
    }

    fn truncated(&mut self) -> BadBytes {
        self.is_short = true;
        BadBytes::new("RDB: unexpected end of input")
    }

    pub(super) fn array<const N: usize>(&mut self) -> Result<[u8; N], BadBytes> {
        let bytes = self.rest.first_chunk().copied().ok_or_else(|| self.truncated())?;
        self.rest.advance(N);
        Ok(bytes)
    }

    /// Reads one byte.
    ///
    /// # Errors
    /// Fails at the end of the input.
    pub fn byte(&mut self) -> Result<u8, BadBytes> {
        self.array().map(|[byte]| byte)
    }

    fn any_length(&mut self) -> Result<Length, BadBytes> {
        let first = self.byte()?;
        Ok(match (first >> 6, first) {
            (0, _) => Length::Plain(first.into()),
            (1, _) => Length::Plain(u16::from_be_bytes([first & 0x3f, self.byte()?]).into()),
            (3, _) => Length::Special(first & 0x3f),
            (_, 0x80) => Length::Plain(u32::from_be_bytes(self.array()?).into()),
            (_, 0x81) => Length::Plain(u64::from_be_bytes(self.array()?)),
            _ => return Err(BadBytes::new("RDB: unknown length encoding")),
        })
    }

    /// Reads a length-encoded number.
    ///
    /// # Errors
    /// Fails if the input is truncated or not a length.
    pub fn length(&mut self) -> Result<u64, BadBytes> {
        match self.any_length()? {
            Length::Plain(length) => Ok(length),
            Length::Special(_) => Err(BadBytes::new("RDB: expected a length, found a string")),
        }
    }

    /// Reads a string, which may be integer-encoded or compressed.
    ///
    /// # Errors
    /// Fails if the string is malformed or exceeds the budget.
    pub fn string(&mut self) -> Result<Bytes, BadBytes> {
        let string = match self.any_length()? {
            Length::Plain(length) => self.take(length)?,
            Length::Special(0) => format_i64(i8::from_le_bytes(self.array()?).into()),
            Length::Special(1) => format_i64(i16::from_le_bytes(self.array()?).into()),
            Length::Special(2) => format_i64(i32::from_le_bytes(self.array()?).into()),
            Length::Special(3) => {
                let (compressed, length) = (self.length()?, self.length()?);
                let length = usize::try_from(length).unwrap_or(usize::MAX);
                self.charge(length)?;
                let text = lzf::decompress(&self.take(compressed)?, length);
                text.ok_or_else(|| BadBytes::new("RDB: corrupt LZF string"))?.into()
            }
            Length::Special(_) => return Err(BadBytes::new("RDB: unknown string encoding")),
        };
        self.charge(ELEMENT_BYTES)?;
        Ok(string)
    }

    /// Skips a string without decompressing it.
    pub(super) fn skip_string(&mut self) -> Result<(), BadBytes> {
        let stored = match self.any_length()? {
            Length::Plain(length) => length,
            Length::Special(width @ 0..=2) => 1 << width,
            Length::Special(3) => (self.length()?, self.length()?).0,
            Length::Special(_) => return Err(BadBytes::new("RDB: unknown string encoding")),
        };
        self.take(stored).map(drop)
    }

    /// Charges `bytes` of memory to the budget.
    pub(super) fn charge(&mut self, bytes: usize) -> Result<(), BadBytes> {
        let remaining = self.budget.checked_sub(bytes);
        self.is_over_budget |= remaining.is_none();
        self.budget = remaining.ok_or_else(|| BadBytes::new("RDB: value too large"))?;
        Ok(())
    }

    pub(super) fn double(&mut self) -> Result<f64, BadBytes> {
        self.array().map(f64::from_le_bytes)
    }

    /// Reads a double as length-prefixed text. Lengths 253 to 255 mean NaN and the infinities.
    pub(super) fn double_text(&mut self) -> Result<f64, BadBytes> {
        match self.byte()? {
            255 => Ok(f64::NEG_INFINITY),
            254 => Ok(f64::INFINITY),
            253 => Ok(f64::NAN),
            length => {
                let text = self.take(length.into())?;
                read_f64(&text).ok_or_else(|| BadBytes::new("RDB: score is not a number"))
            }
        }
    }
}

/// Parses a double, rejecting NaN.
pub(super) fn read_f64(text: &[u8]) -> Option<f64> {
    let number = std::str::from_utf8(text).ok().and_then(|text| text.parse().ok());
    number.filter(|number: &f64| !number.is_nan())
}
