//! The partial aggregate of a group.

use super::decimal::{DECIMAL_BYTES, Decimal};
use super::number::Number;
use super::{DecimalMark, Function};

/// A group's count and aggregate value, under both decimal separators.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Tally {
    count: u64,
    point: Decimal,
    comma: Decimal,
    /// Whether a sum has overflowed.
    has_overflowed: bool,
}

const FLAG_OFFSET: usize = 8;
const POINT_OFFSET: usize = FLAG_OFFSET + 1;
const COMMA_OFFSET: usize = POINT_OFFSET + DECIMAL_BYTES;
/// The size of an encoded tally.
pub(super) const TALLY_BYTES: usize = COMMA_OFFSET + DECIMAL_BYTES;

impl Tally {
    /// Returns the tally of a row with a null value.
    pub(super) fn empty() -> Tally {
        Tally::default()
    }

    /// Returns the tally of a row that is only counted.
    pub(super) fn one() -> Tally {
        Tally { count: 1, ..Tally::default() }
    }

    pub(super) fn from_number(number: Number) -> Tally {
        Tally { count: 1, point: number.point, comma: number.comma, has_overflowed: false }
    }

    /// Merges another tally of the same group.
    #[inline]
    pub(super) fn add(&mut self, other: &Tally, function: Function) {
        let combine = |a: Decimal, b: Decimal| match function {
            Function::Count => Some(a),
            Function::Sum | Function::Average => a.checked_add(b),
            Function::Minimum => Some(a.min(b)),
            Function::Maximum => Some(a.max(b)),
        };
        if self.count == 0 || other.count == 0 {
            let has_overflowed = self.has_overflowed || other.has_overflowed;
            let non_empty = if self.count == 0 { *other } else { *self };
            *self = Tally { has_overflowed, ..non_empty };
            return;
        }
        self.count = self.count.saturating_add(other.count);
        self.has_overflowed |= other.has_overflowed;
        match (combine(self.point, other.point), combine(self.comma, other.comma)) {
            (Some(point), Some(comma)) => (self.point, self.comma) = (point, comma),
            _ => self.has_overflowed = true,
        }
    }

    #[inline]
    pub(super) fn encode(&self) -> [u8; TALLY_BYTES] {
        let mut bytes = [0; TALLY_BYTES];
        if let Some(count) = bytes.first_chunk_mut() {
            *count = self.count.to_le_bytes();
        }
        bytes[FLAG_OFFSET] = u8::from(self.has_overflowed);
        let (front, comma) = bytes.split_at_mut(COMMA_OFFSET);
        if let (Some(point), Some(comma)) = (front.last_chunk_mut(), comma.first_chunk_mut()) {
            self.point.encode(point);
            self.comma.encode(comma);
        }
        bytes
    }

    /// Decodes a tally, or returns `None` if the bytes are invalid.
    #[inline]
    pub(super) fn decode(bytes: &[u8]) -> Option<Tally> {
        let bytes: &[u8; TALLY_BYTES] = bytes.try_into().ok()?;
        let (front, comma) = bytes.split_at(COMMA_OFFSET);
        Some(Tally {
            count: u64::from_le_bytes(*bytes.first_chunk()?),
            has_overflowed: bytes[FLAG_OFFSET] != 0,
            point: Decimal::decode(front.last_chunk()?),
            comma: Decimal::decode(comma.first_chunk()?),
        })
    }

    /// Formats the result, which is empty if no row had a number.
    ///
    /// # Errors
    /// Fails if the sum has overflowed.
    pub(super) fn result(&self, function: Function, mark: DecimalMark) -> Result<String, String> {
        let value = if mark == DecimalMark::Point { self.point } else { self.comma };
        match function {
            Function::Count => Ok(self.count.to_string()),
            _ if self.has_overflowed => Err("a sum has more than 38 digits".into()),
            _ if self.count == 0 => Ok(String::new()),
            Function::Average => Ok(value.format_average(self.count)),
            _ => Ok(value.to_string()),
        }
    }
}
