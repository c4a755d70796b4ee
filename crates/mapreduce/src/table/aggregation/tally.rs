//! The partial result of one aggregate for one group.

use super::query::Function;
use crate::table::cells::decimal::{Decimal, SmallEncoding, encode_small};

/// The aggregate of some values.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Value {
    /// There are no values, or they are only counted.
    #[default]
    None,
    Number(Decimal),
    /// A date: twelve bytes that sort like its time, followed by its text.
    Date(Vec<u8>),
    Text(Vec<u8>),
    /// The values have different types, and cannot be compared.
    Mixed,
}

/// The size of the sort key in a [`Value::Date`].
const DATE_KEY_BYTES: usize = 12;

impl Value {
    pub(super) fn date((seconds, nanos): (i64, u32), text: &[u8]) -> Value {
        let seconds = seconds.cast_unsigned() ^ (1 << 63);
        Value::Date([&seconds.to_be_bytes()[..], &nanos.to_be_bytes(), text].concat())
    }

    /// Replaces `rank` with prefix-free bytes that sort larger values first. `text` is the result
    /// of [`Value::write_text`].
    pub(super) fn write_rank(&self, text: &[u8], rank: &mut Vec<u8>) {
        let invert = |bytes: &mut [u8]| bytes.iter_mut().for_each(|byte| *byte = !*byte);
        rank.clear();
        match self {
            Value::None | Value::Mixed => rank.push(0),
            Value::Number(_) => {
                let digits = text.strip_prefix(b"-").unwrap_or(text);
                let is_negative = digits.len() < text.len();
                let integer_digits = digits.iter().take_while(|byte| **byte != b'.').count();
                rank.push(if is_negative { 1 } else { 2 });
                rank.extend((integer_digits as u32).to_be_bytes());
                rank.extend_from_slice(digits);
                rank.push(0);
                if is_negative {
                    invert(rank.get_mut(1..).unwrap_or_default());
                }
            }
            Value::Date(bytes) | Value::Text(bytes) => {
                rank.push(if matches!(self, Value::Date(_)) { 3 } else { 4 });
                // Escaping zeros makes the terminator sort before any continuation.
                for byte in bytes {
                    rank.push(*byte);
                    rank.extend((*byte == 0).then_some(1));
                }
                rank.extend([0, 0]);
            }
        }
        invert(rank);
    }

    /// Appends the value's text. Returns false if it is [`Value::Mixed`].
    pub(super) fn write_text(&self, out: &mut Vec<u8>) -> bool {
        match self {
            Value::None => {}
            Value::Number(number) => number.write(out),
            Value::Date(bytes) => out.extend(bytes.get(DATE_KEY_BYTES..).unwrap_or_default()),
            Value::Text(text) => out.extend_from_slice(text),
            Value::Mixed => return false,
        }
        true
    }
}

/// The size of an encoded tally's count and tag.
const HEADER_BYTES: usize = 9;

/// A count of values, and their aggregate.
#[derive(Debug, Clone, Default)]
pub(super) struct GroupTally {
    pub(super) count: u64,
    pub(super) value: Value,
}

impl GroupTally {
    #[inline]
    pub(super) fn one(value: Value) -> GroupTally {
        GroupTally { count: 1, value }
    }

    /// Merges another tally of the same group.
    #[inline]
    pub(super) fn add(&mut self, other: GroupTally, function: Function) {
        self.count = self.count.saturating_add(other.count);
        match (&mut self.value, other.value) {
            (Value::Number(a), Value::Number(b))
                if matches!(function, Function::Sum | Function::Average) =>
            {
                *a = a.add(&b);
            }
            (_, Value::None) => {}
            (a @ Value::None, b) => *a = b,
            (a, b) if std::mem::discriminant(a) != std::mem::discriminant(&b) => *a = Value::Mixed,
            (a, b) if (b < *a) == (function == Function::Minimum) => *a = b,
            _ => {}
        }
    }

    /// Merges the first encoded tally of `others` into that of `totals`, and advances past both.
    /// Returns `None`, and changes nothing, unless they are counts or small sums.
    #[inline(always)]
    pub(super) fn add_in_place<'t, 'o>(
        totals: &'t mut [u8],
        others: &'o [u8],
        function: Function,
    ) -> Option<(&'t mut [u8], &'o [u8])> {
        let ([count @ .., tag], mut totals) = totals.split_first_chunk_mut::<HEADER_BYTES>()?;
        let ([other_count @ .., other_tag], mut others) =
            others.split_first_chunk::<HEADER_BYTES>()?;
        match (*tag, other_tag, function) {
            (0, 0, _) => {}
            (1, 1, Function::Sum | Function::Average) => {
                let (total, other);
                (total, totals) = totals.split_first_chunk_mut()?;
                (other, others) = others.split_first_chunk()?;
                Decimal::add_encoded(total, other).then_some(())?;
            }
            _ => return None,
        }
        let sum = u64::from_le_bytes(*count).saturating_add(u64::from_le_bytes(*other_count));
        *count = sum.to_le_bytes();
        Some((totals, others))
    }

    /// Returns the final result.
    pub(super) fn result(self, function: Function) -> Value {
        match (function, self.value) {
            (Function::Count, _) => Value::Number(Decimal::new(self.count.into(), 0)),
            (Function::Average, Value::Number(sum)) => Value::Number(sum.average(self.count)),
            (_, value) => value,
        }
    }

    /// Appends the count, a tag and the value.
    #[inline]
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.count.to_le_bytes());
        match &self.value {
            Value::None => out.push(0),
            Value::Number(number) => {
                out.push(1);
                number.encode(out);
            }
            Value::Date(bytes) | Value::Text(bytes) => {
                out.push(if matches!(self.value, Value::Date(_)) { 2 } else { 3 });
                out.extend_from_slice(&(bytes.len() as u32).to_le_bytes());
                out.extend_from_slice(bytes);
            }
            Value::Mixed => out.push(4),
        }
    }

    /// Like [`GroupTally::encode`], for a number that fits in 128 bits.
    #[inline(always)]
    pub(super) fn encode_small(count: u64, digits: i128, scale: u16, out: &mut Vec<u8>) {
        let mut bytes = [1; HEADER_BYTES + size_of::<SmallEncoding>()];
        bytes[..8].copy_from_slice(&count.to_le_bytes());
        bytes[HEADER_BYTES..].copy_from_slice(&encode_small(digits, scale));
        out.extend_from_slice(&bytes);
    }

    /// Decodes a tally from the start of `bytes`, and advances past it.
    #[inline]
    pub(super) fn decode(bytes: &mut &[u8]) -> Option<GroupTally> {
        let (&[count @ .., tag], rest) = bytes.split_first_chunk::<HEADER_BYTES>()?;
        *bytes = rest;
        let value = match tag {
            0 => Value::None,
            1 => Value::Number(Decimal::decode(bytes)?),
            2 | 3 => {
                let (length, rest) = bytes.split_first_chunk()?;
                let (text, rest) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
                *bytes = rest;
                if tag == 2 { Value::Date(text.to_vec()) } else { Value::Text(text.to_vec()) }
            }
            4 => Value::Mixed,
            _ => return None,
        };
        Some(GroupTally { count: u64::from_le_bytes(count), value })
    }
}
