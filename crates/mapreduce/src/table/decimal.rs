//! Exact decimal arithmetic.

use std::cmp::Ordering;
use std::fmt;

/// The number `digits / 10^scale`.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Decimal {
    digits: i128,
    scale: u8,
}

/// The largest power of ten that fits in 128 bits.
pub(super) const SCALE_MAX: u8 = 38;

/// The maximum number of decimal places in an average.
const AVERAGE_DIGITS: usize = 12;

impl Decimal {
    /// Returns `digits / 10^scale`, where `scale` may be negative, or `None` if that needs more
    /// than 38 digits.
    pub(super) fn new(digits: i128, scale: i64) -> Option<Decimal> {
        if digits == 0 {
            return Some(Decimal::default());
        }
        if scale >= 0 {
            let scale = u8::try_from(scale).ok().filter(|scale| *scale <= SCALE_MAX)?;
            return Some(Decimal { digits, scale });
        }
        let zeros = u32::try_from(-scale).ok()?;
        let digits = digits.checked_mul(10_i128.checked_pow(zeros)?)?;
        Some(Decimal { digits, scale: 0 })
    }

    /// Rescales both numbers to a common scale. Returns `None` on overflow.
    fn align(self, other: Decimal) -> Option<(i128, i128, u8)> {
        let scale = self.scale.max(other.scale);
        let rescale = |a: Decimal| match scale - a.scale {
            0 => Some(a.digits),
            shift => a.digits.checked_mul(10_i128.pow(u32::from(shift))),
        };
        Some((rescale(self)?, rescale(other)?, scale))
    }

    /// Returns the exact sum, or `None` if it needs more than 38 digits.
    #[inline]
    pub(super) fn checked_add(self, other: Decimal) -> Option<Decimal> {
        let (a, b, scale) = if self.scale == other.scale {
            (self.digits, other.digits, self.scale)
        } else {
            self.align(other)?
        };
        Some(Decimal { digits: a.checked_add(b)?, scale })
    }

    /// Divides by `count` and formats the result, rounded half away from zero to twelve decimal
    /// places.
    pub(super) fn format_average(self, count: u64) -> String {
        let (count, digits) = (u128::from(count.max(1)), self.digits.unsigned_abs());
        let unit = 10_u128.pow(u32::from(self.scale));
        // `unit * count` may overflow, so divide by each separately.
        let (integer, fraction) = (digits / unit, digits % unit);
        let mut text = (integer / count).to_string().into_bytes();
        // The remainder is `(rest + fraction / unit) / count`.
        let mut rest = integer % count;
        let mut fraction = fraction;
        for _ in 0..=AVERAGE_DIGITS {
            let (next, remainder) = next_digit(fraction, unit);
            fraction = remainder;
            rest = rest * 10 + next;
            text.push(b'0' + u8::try_from(rest / count).unwrap_or(9));
            rest %= count;
        }
        let rounds_up = text.pop().is_some_and(|digit| digit >= b'5');
        if rounds_up {
            increment(&mut text);
        }
        let (integer, fraction) = text.split_at(text.len() - AVERAGE_DIGITS);
        let text = |digits: &[u8]| String::from_utf8_lossy(digits).into_owned();
        format_signed(self.digits < 0, text(integer), text(fraction))
    }
}

/// Returns the first decimal digit of `fraction / unit`, and the remaining fraction.
fn next_digit(fraction: u128, unit: u128) -> (u128, u128) {
    // The multiplication can overflow near 10^38.
    match fraction.checked_mul(10) {
        Some(product) => (product / unit, product % unit),
        None => {
            let tenth = unit / 10;
            (fraction / tenth, fraction % tenth * 10)
        }
    }
}

/// Increments a number given as ASCII digits.
fn increment(digits: &mut Vec<u8>) {
    for digit in digits.iter_mut().rev() {
        if *digit < b'9' {
            *digit += 1;
            return;
        }
        *digit = b'0';
    }
    digits.insert(0, b'1');
}

/// Formats a number without trailing zeros or a negative zero.
fn format_signed(is_negative: bool, integer: String, fraction: String) -> String {
    let fraction = fraction.trim_end_matches('0');
    let is_zero = fraction.is_empty() && integer.bytes().all(|digit| digit == b'0');
    let sign = if is_negative && !is_zero { "-" } else { "" };
    let point = if fraction.is_empty() { "" } else { "." };
    format!("{sign}{integer}{point}{fraction}")
}

impl fmt::Display for Decimal {
    /// Omits trailing zeros, so that `1.50` and `1.5` format identically.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let unit = 10_u128.pow(u32::from(self.scale));
        let digits = self.digits.unsigned_abs();
        let fraction = match self.scale {
            0 => String::new(),
            scale => format!("{:0width$}", digits % unit, width = usize::from(scale)),
        };
        f.write_str(&format_signed(self.digits < 0, (digits / unit).to_string(), fraction))
    }
}

impl Ord for Decimal {
    fn cmp(&self, other: &Decimal) -> Ordering {
        match self.align(*other) {
            Some((a, b, _)) => a.cmp(&b),
            // Only the number with the smaller scale can overflow when it is rescaled. It then has
            // the larger magnitude, so its sign decides.
            None if self.scale < other.scale => self.digits.cmp(&0),
            None => 0.cmp(&other.digits),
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

/// The size of an encoded number.
pub(super) const DECIMAL_BYTES: usize = 17;

impl Decimal {
    #[inline]
    pub(super) fn encode(self, out: &mut [u8; DECIMAL_BYTES]) {
        let [scale, digits @ ..] = out;
        *scale = self.scale;
        *digits = self.digits.to_le_bytes();
    }

    #[inline]
    pub(super) fn decode(bytes: &[u8; DECIMAL_BYTES]) -> Decimal {
        let [scale, digits @ ..] = bytes;
        Decimal { digits: i128::from_le_bytes(*digits), scale: (*scale).min(SCALE_MAX) }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn decimal(digits: i128, scale: i64) -> Decimal {
        Decimal::new(digits, scale).expect("in range")
    }

    #[test]
    fn sums_are_exact_and_minimally_formatted() {
        let tenth = decimal(1, 1);
        let sum = (0..3).try_fold(Decimal::default(), |sum, _| sum.checked_add(tenth));
        assert_eq!(sum.expect("in range").to_string(), "0.3");
        for (digits, scale, text) in [
            (1500, 2, "15"),
            (-1505, 2, "-15.05"),
            (-5, 3, "-0.005"),
            (0, 2, "0"),
            (12, -3, "12000"),
            (i128::MAX, 38, "1.70141183460469231731687303715884105727"),
        ] {
            assert_eq!(decimal(digits, scale).to_string(), text);
        }
        assert!(Decimal::new(1, 39).is_none());
        assert!(Decimal::new(1, -39).is_none());
        assert!(decimal(i128::MAX, 0).checked_add(decimal(1, 1)).is_none());
    }

    #[test]
    fn averages_are_rounded_once() {
        for (digits, scale, count, text) in [
            (10, 0, 4, "2.5"),
            (1, 0, 3, "0.333333333333"),
            (-2, 0, 3, "-0.666666666667"),
            (2999, 3, 1, "2.999"),
            (9_999_999_999_999, 13, 1, "1"),
            (99_999_999_999_999, 13, 1, "10"),
            (-1, 13, 1, "0"),
            (i128::MAX, 38, u64::MAX, "0"),
            (i128::MAX, 38, 1, "1.701411834605"),
            (0, 0, 7, "0"),
        ] {
            assert_eq!(
                decimal(digits, scale).format_average(count),
                text,
                "{digits} {scale} {count}"
            );
        }
    }

    #[test]
    fn compares_by_value() {
        assert_eq!(decimal(150, 2), decimal(15, 1));
        assert!(decimal(i128::MAX, 0) > decimal(1, 38));
        assert!(decimal(1, 38) < decimal(i128::MAX, 0));
        assert!(decimal(-i128::MAX, 0) < decimal(1, 38));
        assert!(decimal(1, 38) > decimal(-i128::MAX, 0));
    }

    proptest! {
        #[test]
        fn averages_match_long_division(
            digits in -1_000_000_000_i64..1_000_000_000, scale in 0_i64..6, count in 1_u64..1000,
        ) {
            let unit = 10_i128.pow(scale as u32) * i128::from(count);
            let shifted = i128::from(digits) * 10_i128.pow(12);
            let rounded = (2 * shifted.abs() + unit) / (2 * unit) * i128::from(digits.signum());
            let expected = decimal(rounded, 12).to_string();
            prop_assert_eq!(decimal(i128::from(digits), scale).format_average(count), expected);
        }
    }
}
