//! Exact decimal arithmetic, in 128 bits where they suffice.

use core::fmt::NumBuffer;
use std::borrow::Cow;
use std::cmp::Ordering;

use num_bigint::{BigInt, BigUint, Sign};

/// The limit on a parsed number's digits, before and after the point. Every double fits.
pub(in crate::table) const DIGITS_MAX: u16 = 1100;

/// The number of decimal places in an average, or of significant digits if it is tiny.
const AVERAGE_DIGITS: u32 = 12;

/// The number of significant digits below which an average counts as tiny.
const AVERAGE_DIGITS_MIN: usize = 9;

/// The number `digits / 10^scale`.
#[derive(Debug, Clone)]
pub(in crate::table) struct Decimal {
    digits: Digits,
    scale: u16,
}

#[derive(Debug, Clone)]
enum Digits {
    Small(i128),
    Big(Box<BigInt>),
}

/// The size of the digits of a number that fits in 128 bits, and that number as [`Decimal::encode`]
/// writes it.
const SMALL_BYTES: u16 = 16;
pub(in crate::table) type SmallEncoding = [u8; 4 + SMALL_BYTES as usize];

#[inline(always)]
pub(in crate::table) fn encode_small(digits: i128, scale: u16) -> SmallEncoding {
    let mut bytes = SmallEncoding::default();
    bytes[..2].copy_from_slice(&scale.to_le_bytes());
    bytes[2..4].copy_from_slice(&SMALL_BYTES.to_le_bytes());
    bytes[4..].copy_from_slice(&digits.to_le_bytes());
    bytes
}

/// Multiplies by a power of ten, if the product fits.
#[inline]
fn shift(digits: i128, places: u16) -> Option<i128> {
    if places == 0 { Some(digits) } else { digits.checked_mul(10_i128.checked_pow(places.into())?) }
}

/// Adds two numbers at the larger of their scales, if the sum fits.
#[inline(never)]
fn add_shifted(digits: [i128; 2], scales: [u16; 2]) -> Option<i128> {
    let [a, b] = [0, 1].map(|at| shift(digits[at], scales[0].max(scales[1]) - scales[at]));
    a?.checked_add(b?)
}

fn power_of_ten(exponent: u32) -> BigInt {
    BigInt::from(10).pow(exponent)
}

impl Decimal {
    #[inline]
    pub(in crate::table) fn new(digits: i128, scale: u16) -> Decimal {
        Decimal { digits: Digits::Small(digits), scale }
    }

    fn from_big(digits: BigInt, scale: u16) -> Decimal {
        let digits = i128::try_from(&digits).map_or(Digits::Big(Box::new(digits)), Digits::Small);
        Decimal { digits, scale }
    }

    /// Parses ASCII digits with a scale that may be negative. Returns `None` beyond [`DIGITS_MAX`].
    pub(in crate::table) fn parse(is_negative: bool, digits: &str, scale: i64) -> Option<Decimal> {
        let trimmed = digits.trim_end_matches('0');
        let scale = scale - (digits.len() - trimmed.len()) as i64;
        let digits = trimmed.trim_start_matches('0');
        if digits.is_empty() {
            return Some(Decimal::new(0, 0));
        }
        if scale.max(digits.len() as i64 - scale) > i64::from(DIGITS_MAX) {
            return None;
        }
        let sign = if is_negative { "-" } else { "" };
        let text = format!("{sign}{digits}{}", "0".repeat(usize::try_from(-scale).unwrap_or(0)));
        let scale = u16::try_from(scale).unwrap_or(0);
        match text.parse() {
            Ok(small) => Some(Decimal::new(small, scale)),
            Err(_) => Some(Decimal::from_big(text.parse().ok()?, scale)),
        }
    }

    /// Returns the digits at a scale that is at least the number's own, if they fit in 128 bits.
    #[inline]
    fn small_at(&self, scale: u16) -> Option<i128> {
        match &self.digits {
            Digits::Small(digits) => shift(*digits, scale - self.scale),
            Digits::Big(_) => None,
        }
    }

    fn big_at(&self, scale: u16) -> BigInt {
        let factor = power_of_ten(u32::from(scale - self.scale));
        match &self.digits {
            Digits::Small(digits) => factor * digits,
            Digits::Big(digits) => factor * &**digits,
        }
    }

    #[inline]
    pub(in crate::table) fn add(&self, other: &Decimal) -> Decimal {
        let scale = self.scale.max(other.scale);
        let small = self.small_at(scale).zip(other.small_at(scale));
        match small.and_then(|(a, b)| a.checked_add(b)) {
            Some(sum) => Decimal::new(sum, scale),
            None => Decimal::from_big(self.big_at(scale) + other.big_at(scale), scale),
        }
    }

    /// Adds an encoded number to another in place. Returns false, and changes nothing, unless both and
    /// their sum are small.
    #[inline(always)]
    pub(in crate::table) fn add_encoded(total: &mut SmallEncoding, other: &SmallEncoding) -> bool {
        let ([a, b, c, d, digits @ ..], [e, f, g, h, other @ ..]) = (&*total, other);
        let scales = [[*a, *b], [*e, *f]].map(u16::from_le_bytes);
        let (digits, other) = (i128::from_le_bytes(*digits), i128::from_le_bytes(*other));
        if [[*c, *d], [*g, *h]] != [SMALL_BYTES.to_le_bytes(); 2] {
            return false;
        }
        let sum = match scales[0] == scales[1] {
            true => digits.checked_add(other),
            false => add_shifted([digits, other], scales),
        };
        let Some(sum) = sum else { return false };
        *total = encode_small(sum, scales[0].max(scales[1]));
        true
    }

    /// Divides by `count`, and rounds half away from zero to [`AVERAGE_DIGITS`].
    pub(in crate::table) fn average(&self, count: u64) -> Decimal {
        let (sign, sum) = self.big_at(self.scale).into_parts();
        let ten = BigUint::from(10_u8);
        let divisor = ten.pow(self.scale.into()) * count.max(1);
        let shifted = |places: u32| &sum * ten.pow(places);
        let mut places = AVERAGE_DIGITS;
        if sign != Sign::NoSign
            && (shifted(places) / &divisor).to_string().len() < AVERAGE_DIGITS_MIN
        {
            let lowest = ten.pow(AVERAGE_DIGITS - 1) * &divisor;
            while shifted(places) < lowest {
                places += 1;
            }
        }
        let rounded = (shifted(places) * 2_u8 + &divisor) / (divisor * 2_u8);
        Decimal::from_big(
            BigInt::from_biguint(sign, rounded),
            u16::try_from(places).unwrap_or(u16::MAX),
        )
    }

    /// Appends the scale, a length and the digits in two's complement. Small numbers all have the
    /// same size, so that a combiner can update them in place.
    #[inline]
    pub(in crate::table) fn encode(&self, out: &mut Vec<u8>) {
        match &self.digits {
            Digits::Small(digits) => out.extend_from_slice(&encode_small(*digits, self.scale)),
            Digits::Big(digits) => {
                let bytes = digits.to_signed_bytes_le();
                out.extend_from_slice(&self.scale.to_le_bytes());
                out.extend_from_slice(&(bytes.len() as u16).to_le_bytes());
                out.extend_from_slice(&bytes);
            }
        }
    }

    /// Decodes a number from the start of `bytes`, and advances past it.
    #[inline]
    pub(in crate::table) fn decode(bytes: &mut &[u8]) -> Option<Decimal> {
        let (&[a, b, c, d], rest) = bytes.split_first_chunk()?;
        let (digits, rest) = rest.split_at_checked(u16::from_le_bytes([c, d]).into())?;
        *bytes = rest;
        let scale = u16::from_le_bytes([a, b]);
        Some(match digits.try_into() {
            Ok(small) => Decimal::new(i128::from_le_bytes(small), scale),
            Err(_) => Decimal::from_big(BigInt::from_signed_bytes_le(digits), scale),
        })
    }
}

impl Decimal {
    /// Appends the number without trailing zeros, so that `1.50` and `1.5` look the same.
    pub(in crate::table) fn write(&self, out: &mut Vec<u8>) {
        let mut buffer = NumBuffer::new();
        let text = match &self.digits {
            Digits::Small(digits) if let Ok(digits) = i64::try_from(*digits) => {
                Cow::Borrowed(digits.format_into(&mut buffer))
            }
            Digits::Small(digits) => Cow::Owned(digits.to_string()),
            Digits::Big(digits) => Cow::Owned(digits.to_string()),
        };
        let (sign, digits) = text.split_at(usize::from(text.starts_with('-')));
        let (integer, fraction) = digits.split_at(digits.len().saturating_sub(self.scale.into()));
        out.extend_from_slice(sign.as_bytes());
        out.extend_from_slice(if integer.is_empty() { b"0" } else { integer.as_bytes() });
        let significant = fraction.trim_end_matches('0');
        if !significant.is_empty() {
            out.push(b'.');
            out.extend(std::iter::repeat_n(b'0', usize::from(self.scale) - fraction.len()));
            out.extend_from_slice(significant.as_bytes());
        }
    }
}

#[cfg(test)]
impl std::fmt::Display for Decimal {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let mut text = Vec::new();
        self.write(&mut text);
        f.write_str(&String::from_utf8_lossy(&text))
    }
}

impl Ord for Decimal {
    fn cmp(&self, other: &Decimal) -> Ordering {
        let scale = self.scale.max(other.scale);
        match self.small_at(scale).zip(other.small_at(scale)) {
            Some((a, b)) => a.cmp(&b),
            None => self.big_at(scale).cmp(&other.big_at(scale)),
        }
    }
}

impl PartialOrd for Decimal {
    fn partial_cmp(&self, other: &Decimal) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Decimal {
    fn eq(&self, other: &Decimal) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Decimal {}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn decimal(digits: i128, scale: i64) -> Decimal {
        Decimal::parse(digits < 0, &digits.unsigned_abs().to_string(), scale).expect("in range")
    }

    #[test]
    fn sums_are_exact_and_minimally_formatted() {
        let tenth = decimal(1, 1);
        assert_eq!(tenth.add(&tenth).add(&tenth).to_string(), "0.3");
        for (digits, scale, text) in [
            (1500, 2, "15"),
            (-1505, 2, "-15.05"),
            (-5, 3, "-0.005"),
            (0, 2, "0"),
            (12, -3, "12000"),
        ] {
            assert_eq!(decimal(digits, scale).to_string(), text);
        }
        let sum = decimal(1, -308).add(&decimal(49, 325)).add(&decimal(-1, -308));
        assert_eq!(sum.to_string(), format!("0.{}49", "0".repeat(323)));
        assert!(
            Decimal::parse(false, "1", -2000).is_none()
                && Decimal::parse(false, "1", 2000).is_none()
        );
    }

    #[test]
    fn averages_are_rounded_once() {
        for (digits, scale, count, text) in [
            (10, 0, 4, "2.5"),
            (1, 0, 3, "0.333333333333"),
            (-2, 0, 3, "-0.666666666667"),
            (9_999_999_999_999, 13, 1, "1"),
            (-1, 13, 3, "-0.0000000000000333333333333"),
            (i128::MAX, 38, 1, "1.701411834605"),
            (0, 0, 7, "0"),
        ] {
            assert_eq!(decimal(digits, scale).average(count).to_string(), text);
        }
    }

    proptest! {
        #[test]
        fn addition_is_reversible_and_survives_encoding(
            a in any::<i128>(), b in -i128::MAX..=i128::MAX, scales in [-60_i64..60, -60_i64..60],
        ) {
            let (a, minus_b, b) = (decimal(a, scales[0]), decimal(-b, scales[1]), decimal(b, scales[1]));
            let mut bytes = Vec::new();
            a.add(&b).encode(&mut bytes);
            let sum = Decimal::decode(&mut &bytes[..]).unwrap();
            prop_assert_eq!(sum.cmp(&a), b.cmp(&Decimal::new(0, 0)));
            prop_assert_eq!(sum.add(&minus_b).to_string(), a.to_string());
        }

        #[test]
        fn addition_in_place_is_exact(
            digits in [any::<i128>(), any::<i128>()], bits in [0..128, 0..128], scales in [0..24_u16, 0..24_u16],
        ) {
            let [a, b] = [0, 1].map(|at| (digits[at] >> bits[at], scales[at]));
            let (mut total, scale) = (encode_small(a.0, a.1), a.1.max(b.1));
            let is_added = Decimal::add_encoded(&mut total, &encode_small(b.0, b.1));
            let [a, b] = [a, b].map(|(digits, own)| Decimal::new(digits, own).big_at(scale));
            prop_assert!(is_added || a.bits().max(b.bits()) > 126);
            let total = Decimal::decode(&mut &total[..]).unwrap().big_at(scale);
            prop_assert_eq!(total, if is_added { a + b } else { a });
        }
    }
}
