//! Software emulation of x87 extended precision, for INCRBYFLOAT.
//!
//! Redis computes INCRBYFLOAT in C's `long double`, which has a 64-bit mantissa on x86-64, and
//! prints 17 fractional digits without trailing zeroes. This module does the same in integer
//! arithmetic, so that every platform produces the same bytes as Redis. Parsing, addition and
//! formatting all round to nearest, ties to even.
//!
//! A number is mantissa × 2^exponent. The mantissa is normalised (its top bit is set) unless the
//! exponent is the minimum, so each number has a unique representation.

use kontiki_types::codec::{DecodeError, Field, Reader};
use num_bigint::BigUint;

/// The minimum exponent, used by subnormals and zero.
const EXPONENT_MIN: i32 = -16445;

/// The maximum exponent of a finite number.
const EXPONENT_MAX: i32 = 16320;

/// The exponent that marks infinity.
const INFINITE: i16 = i16::MAX;

/// Inputs of this length or more are rejected.
const TEXT_MAX: usize = 5 * 1024;

/// The number of digits printed after the decimal point.
const FRACTION_DIGITS: usize = 17;

/// An extended-precision float, with a sign and a 64-bit mantissa. It may be infinite.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Extended {
    negative: bool,
    exponent: i16,
    mantissa: u64,
}

impl Extended {
    /// Zero.
    pub const ZERO: Self = Self { negative: false, exponent: EXPONENT_MIN as i16, mantissa: 0 };

    /// The largest finite number.
    pub(crate) const MAX: Self =
        Self { negative: false, exponent: EXPONENT_MAX as i16, mantissa: u64::MAX };

    /// Size of [`Extended::to_bytes`].
    pub const BYTES: usize = 11;

    /// Returns the mantissa, and the power of two that it is multiplied by.
    pub(super) fn parts(self) -> (u64, i32) {
        (self.mantissa, self.exponent.into())
    }

    /// Encodes the sign, exponent and mantissa, big-endian.
    pub fn to_bytes(self) -> [u8; Self::BYTES] {
        let mut bytes = [0; Self::BYTES];
        bytes[0] = u8::from(self.negative);
        bytes[1..3].copy_from_slice(&self.exponent.to_be_bytes());
        bytes[3..].copy_from_slice(&self.mantissa.to_be_bytes());
        bytes
    }

    /// Decodes [`Extended::to_bytes`]. Returns `None` for an invalid encoding.
    pub fn from_bytes(bytes: &[u8; Self::BYTES]) -> Option<Self> {
        let [sign, e0, e1, mantissa @ ..] = *bytes;
        let number = Self {
            negative: sign == 1,
            exponent: i16::from_be_bytes([e0, e1]),
            mantissa: u64::from_be_bytes(mantissa),
        };
        let exponent = i32::from(number.exponent);
        let is_normalized = number.mantissa >> 63 == 1;
        let valid = match exponent {
            EXPONENT_MIN..=EXPONENT_MAX => is_normalized || exponent == EXPONENT_MIN,
            _ => number.exponent == INFINITE && number.mantissa == 1 << 63,
        };
        (sign <= 1 && valid).then_some(number)
    }

    /// Parses a number like C's `strtold`: decimal or hexadecimal with an optional fraction and
    /// exponent, `inf` or `infinity`. Returns `None` if the input is malformed, NaN or out of
    /// range.
    pub fn parse(text: &[u8]) -> Option<Self> {
        if text.len() >= TEXT_MAX {
            return None;
        }
        let (negative, digits) = match text {
            [b'-', digits @ ..] => (true, digits),
            [b'+', digits @ ..] => (false, digits),
            digits => (false, digits),
        };
        if digits.eq_ignore_ascii_case(b"inf") || digits.eq_ignore_ascii_case(b"infinity") {
            return Some(Self { negative, exponent: INFINITE, mantissa: 1 << 63 });
        }
        match digits {
            [b'0', b'x' | b'X', hex @ ..] => parse_hexadecimal(negative, hex),
            decimal => parse_decimal(negative, decimal),
        }
    }

    /// Returns the budget steps needed to parse and format a number with this text.
    pub(crate) fn steps(text: &[u8]) -> u64 {
        (text.len() as u64).pow(2) / 32
    }

    /// Returns whether the number is finite.
    pub fn is_finite(self) -> bool {
        self.exponent != INFINITE
    }

    pub(crate) fn negated(self) -> Self {
        Self { negative: !self.negative, ..self }
    }

    /// Returns whether the number is less than `other`. The two zeroes are equal.
    pub(crate) fn is_below(self, other: Self) -> bool {
        let rank = |Self { negative, exponent, mantissa }| {
            let size = i128::from(i32::from(exponent) - EXPONENT_MIN) << 64 | i128::from(mantissa);
            if negative { -size } else { size }
        };
        rank(self) < rank(other)
    }

    /// Returns the sum, or `None` if it is not finite.
    pub fn checked_add(self, other: Self) -> Option<Self> {
        if self.exponent == INFINITE || other.exponent == INFINITE {
            return None;
        }
        let (large, small) =
            if self.exponent >= other.exponent { (self, other) } else { (other, self) };
        // Align the exponents. The larger operand shifts left by up to 62 bits, which still fits in
        // an `i128`. The smaller shifts right by the rest, and `sticky` records any lost bits for
        // rounding.
        let distance = i32::from(large.exponent) - i32::from(small.exponent);
        let down = distance.min(62);
        let up = (distance - down) as u32;
        let exponent = i32::from(large.exponent) - down;
        let aligned = small.mantissa.checked_shr(up).unwrap_or(0);
        let sticky = up > 0 && small.mantissa != aligned.checked_shl(up).unwrap_or(0);
        let first = i128::from(large.mantissa) << down;
        let second = i128::from(aligned);
        if large.negative == small.negative {
            return round(large.negative, (first + second) as u128, exponent, sticky);
        }
        let difference = first - second - i128::from(sticky);
        let negative =
            if difference < 0 { small.negative } else { large.negative && difference > 0 };
        round(negative, difference.unsigned_abs(), exponent, sticky)
    }

    /// Converts to the nearest `f64`.
    pub fn to_f64(self) -> f64 {
        let power = |exponent: i16| 2_f64.powi(i32::from(exponent));
        let size = match self.exponent {
            INFINITE => f64::INFINITY,
            // Scale in two steps, since the power alone may be out of range.
            exponent => self.mantissa as f64 * power(exponent / 2) * power(exponent - exponent / 2),
        };
        if self.negative { -size } else { size }
    }

    /// Formats the number in fixed-point notation, with at most 17 fractional digits.
    pub fn format(self) -> Vec<u8> {
        let mut text = if self.exponent >= 0 {
            if self.exponent == INFINITE {
                b"inf".to_vec()
            } else {
                (BigUint::from(self.mantissa) << self.exponent).to_string().into_bytes()
            }
        } else {
            format_fraction(self.mantissa, -i32::from(self.exponent))
        };
        if self.negative && text != b"0" {
            text.insert(0, b'-');
        }
        text
    }
}

/// Formats `mantissa` / 2^`shift` in decimal.
fn format_fraction(mantissa: u64, shift: i32) -> Vec<u8> {
    const UNIT: u128 = 10_u128.pow(FRACTION_DIGITS as u32);
    // The product is below 2^121, so a shift of 122 or more rounds to zero.
    let scaled = u128::from(mantissa) * UNIT;
    let rounded = if shift >= 122 { 0 } else { shift_right_rounding(scaled, shift as u32, false) };
    let mut text = ((rounded / UNIT) as u64).to_string().into_bytes();
    let mut fraction = rounded % UNIT;
    if fraction > 0 {
        text.push(b'.');
        let point = text.len();
        text.resize(point + FRACTION_DIGITS, b'0');
        for digit in text[point..].iter_mut().rev() {
            *digit = b'0' + (fraction % 10) as u8;
            fraction /= 10;
        }
        while text.last() == Some(&b'0') {
            text.pop();
        }
    }
    text
}

/// Rounds `value` × 2^`exponent` to the nearest representable number. `sticky` means that the exact
/// value is slightly larger. Returns `None` on overflow.
///
/// With `sticky`, `value` must have more than 64 bits, or lie below the minimum exponent.
fn round(negative: bool, value: u128, exponent: i32, sticky: bool) -> Option<Extended> {
    if value == 0 {
        return Some(Extended { negative, exponent: EXPONENT_MIN as i16, mantissa: 0 });
    }
    let bits = 128 - value.leading_zeros() as i32;
    let drop = (bits - 64).max(EXPONENT_MIN - exponent);
    let (mut mantissa, mut exponent) = if drop <= 0 {
        (value << -drop, exponent + drop)
    } else if drop > 127 {
        (0, EXPONENT_MIN)
    } else {
        (shift_right_rounding(value, drop as u32, sticky), exponent + drop)
    };
    if mantissa >> 64 != 0 {
        mantissa >>= 1;
        exponent += 1;
    }
    if exponent > EXPONENT_MAX {
        return None;
    }
    Some(Extended { negative, exponent: exponent as i16, mantissa: mantissa as u64 })
}

/// Divides by 2^`shift`, rounding to nearest, ties to even. `sticky` means that the exact value is
/// slightly larger.
fn shift_right_rounding(value: u128, shift: u32, sticky: bool) -> u128 {
    if shift == 0 {
        return value;
    }
    let whole = value >> shift;
    let rest = value & ((1 << shift) - 1);
    let half = 1 << (shift - 1);
    let up = rest > half || rest == half && (sticky || whole & 1 == 1);
    whole + u128::from(up)
}

fn parse_decimal(negative: bool, text: &[u8]) -> Option<Extended> {
    let (digits, point, exponent) = split(text, u8::is_ascii_digit, b'e')?;
    let digits: Vec<u8> = digits.iter().map(|digit| digit - b'0').collect();
    let leading = digits.iter().take_while(|&&digit| digit == 0).count();
    if leading == digits.len() {
        return round(negative, 0, 0, false);
    }
    // The value is 0.DIGITS × 10^magnitude. Reject extreme magnitudes before any bignum work.
    let magnitude = exponent + point as i64 - leading as i64;
    if !(-5000..=5000).contains(&magnitude) {
        return None;
    }
    let scale = magnitude - (digits.len() - leading) as i64;
    let mut numerator = BigUint::from_radix_be(&digits[leading..], 10)?;
    let mut denominator = BigUint::from(1_u8);
    let side = if scale < 0 { &mut denominator } else { &mut numerator };
    *side *= BigUint::from(10_u8).pow(scale.unsigned_abs() as u32);
    // Scale so that the quotient has 66 or 67 bits: the mantissa plus guard bits for rounding.
    let shift = 66 + denominator.bits() as i32 - numerator.bits() as i32;
    let side = if shift > 0 { &mut numerator } else { &mut denominator };
    *side <<= shift.unsigned_abs();
    let quotient = &numerator / &denominator;
    let is_inexact = &quotient * denominator != numerator;
    let number = round(negative, quotient.try_into().ok()?, -shift, is_inexact)?;
    // Underflow to zero is a range error, like overflow.
    (number.mantissa != 0).then_some(number)
}

fn parse_hexadecimal(negative: bool, text: &[u8]) -> Option<Extended> {
    let (digits, point, exponent) = split(text, u8::is_ascii_hexdigit, b'p')?;
    let mut value: u128 = 0;
    let mut sticky = false;
    let mut exponent = exponent + 4 * (point as i64 - digits.len() as i64);
    for digit in &digits {
        let nibble = (*digit as char).to_digit(16)?;
        if value >> 120 == 0 {
            value = value << 4 | u128::from(nibble);
        } else {
            sticky |= nibble != 0;
            exponent += 4;
        }
    }
    if value == 0 {
        return round(negative, 0, 0, false);
    }
    let exponent = i32::try_from(exponent.clamp(-100_000, 100_000)).ok()?;
    round(negative, value, exponent, sticky).filter(|number| number.mantissa != 0)
}

/// Splits a literal into its digits, the number of digits before the point, and the exponent after
/// `mark`. Returns `None` if there are no digits, or there is trailing input.
fn split(text: &[u8], is_digit: impl Fn(&u8) -> bool, mark: u8) -> Option<(Vec<u8>, usize, i64)> {
    let mut digits = Vec::with_capacity(text.len());
    let mut point = None;
    let mut at = 0;
    while let Some(byte) = text.get(at) {
        if is_digit(byte) {
            digits.push(*byte);
        } else if *byte == b'.' && point.is_none() {
            point = Some(digits.len());
        } else {
            break;
        }
        at += 1;
    }
    let exponent = match text.get(at) {
        None => 0,
        Some(byte) if byte.eq_ignore_ascii_case(&mark) => parse_exponent(&text[at + 1..])?,
        Some(_) => return None,
    };
    if digits.is_empty() {
        return None;
    }
    let point = point.unwrap_or(digits.len());
    Some((digits, point, exponent))
}

/// Parses a decimal exponent with an optional sign, saturating at one million.
fn parse_exponent(text: &[u8]) -> Option<i64> {
    let (sign, digits) = match text {
        [b'-', digits @ ..] => (-1, digits),
        [b'+', digits @ ..] => (1, digits),
        digits => (1, digits),
    };
    if digits.is_empty() || !digits.iter().all(u8::is_ascii_digit) {
        return None;
    }
    let bounded = digits
        .iter()
        .fold(0, |value: i64, digit| (value * 10 + i64::from(digit - b'0')).min(1_000_000));
    Some(sign * bounded)
}

impl Field for Extended {
    fn put(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.to_bytes());
    }

    fn take(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let slice = reader.slice(Self::BYTES as u64)?;
        let bytes = slice.as_ref().try_into().map_err(|_| DecodeError::Truncated)?;
        Self::from_bytes(bytes).ok_or(DecodeError::Invalid { what: "floating-point number" })
    }
}

#[cfg(test)]
mod tests;
