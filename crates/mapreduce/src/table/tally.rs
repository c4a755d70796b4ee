//! The partial aggregate of a group.

use super::decimal::{DECIMAL_BYTES, Decimal};
use super::number::Number;
use super::{Function, Mark};

/// A group's count and aggregate value, under both decimal separators.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Tally {
    count: u64,
    point: Decimal,
    comma: Decimal,
    /// Whether a sum has overflowed.
    is_too_long: bool,
}

const FLAG: usize = 8;
const POINT: usize = FLAG + 1;
const COMMA: usize = POINT + DECIMAL_BYTES;
/// The size of an encoded tally.
pub(super) const TALLY_BYTES: usize = COMMA + DECIMAL_BYTES;

impl Tally {
    /// Returns the tally of a row with a null value.
    pub(super) fn nothing() -> Tally {
        Tally::default()
    }

    /// Returns the tally of a row that is only counted.
    pub(super) fn one() -> Tally {
        Tally { count: 1, ..Tally::default() }
    }

    pub(super) fn of(number: Number) -> Tally {
        Tally { count: 1, point: number.point, comma: number.comma, is_too_long: false }
    }

    /// Merges another tally of the same group.
    #[inline]
    pub(super) fn add(&mut self, other: &Tally, function: Function) {
        let combine = |a: Decimal, b: Decimal| match function {
            Function::Count => Some(a),
            Function::Sum | Function::Average => a.plus(b),
            Function::Minimum => Some(a.min(b)),
            Function::Maximum => Some(a.max(b)),
        };
        if self.count == 0 || other.count == 0 {
            let has_overflowed = self.is_too_long || other.is_too_long;
            let non_empty = if self.count == 0 { *other } else { *self };
            *self = Tally { is_too_long: has_overflowed, ..non_empty };
            return;
        }
        self.count = self.count.saturating_add(other.count);
        self.is_too_long |= other.is_too_long;
        match (combine(self.point, other.point), combine(self.comma, other.comma)) {
            (Some(point), Some(comma)) => (self.point, self.comma) = (point, comma),
            _ => self.is_too_long = true,
        }
    }

    #[inline]
    pub(super) fn store(&self) -> [u8; TALLY_BYTES] {
        let mut bytes = [0; TALLY_BYTES];
        if let Some(count) = bytes.first_chunk_mut() {
            *count = self.count.to_le_bytes();
        }
        bytes[FLAG] = u8::from(self.is_too_long);
        let (front, comma) = bytes.split_at_mut(COMMA);
        if let (Some(point), Some(comma)) = (front.last_chunk_mut(), comma.first_chunk_mut()) {
            self.point.store(point);
            self.comma.store(comma);
        }
        bytes
    }

    /// Decodes a tally, or returns `None` if the bytes are invalid.
    #[inline]
    pub(super) fn load(bytes: &[u8]) -> Option<Tally> {
        let bytes: &[u8; TALLY_BYTES] = bytes.try_into().ok()?;
        let (front, comma) = bytes.split_at(COMMA);
        Some(Tally {
            count: u64::from_le_bytes(*bytes.first_chunk()?),
            is_too_long: bytes[FLAG] != 0,
            point: Decimal::load(front.last_chunk()?),
            comma: Decimal::load(comma.first_chunk()?),
        })
    }

    /// Formats the result, which is empty if no row had a number.
    ///
    /// # Errors
    /// Fails if the sum has overflowed.
    pub(super) fn result(&self, function: Function, mark: Mark) -> Result<String, String> {
        let value = if mark == Mark::Point { self.point } else { self.comma };
        match function {
            Function::Count => Ok(self.count.to_string()),
            _ if self.is_too_long => Err("a sum has more than 38 digits".into()),
            _ if self.count == 0 => Ok(String::new()),
            Function::Average => Ok(value.over(self.count)),
            _ => Ok(value.to_string()),
        }
    }
}
