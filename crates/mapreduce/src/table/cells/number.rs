//! Parsing of localized numbers: `1234.5`, `1,234.50`, `1.234,50`, `1 234,50`, `1'234.50`,
//! `1.2345E+03`.
//!
//! Most numbers reveal whether the decimal separator is a point or a comma, but some, such as
//! `1.234`, are ambiguous. [`parse_number`] returns both interpretations of those.

use wide::u8x32;

use super::decimal::{DIGITS_MAX, Decimal};
use crate::table::options::DecimalMark;

/// A parsed number.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::table) enum Number {
    /// A number with one interpretation, and the decimal separator that it implies, if any.
    Certain(Decimal, Option<DecimalMark>),
    /// The values with a decimal point and with a decimal comma.
    Ambiguous(Decimal, Decimal),
}

/// The number of digits that always fits in an `i64`.
const I64_DIGITS: usize = 18;

/// Parses a trimmed cell.
///
/// # Errors
/// Returns a phrase that says why the cell is not a number.
#[inline]
pub(in crate::table) fn parse_number(cell: &[u8]) -> Result<Number, &'static str> {
    match parse_plain(cell) {
        Some(number) => Ok(number),
        None => parse_formatted(cell),
    }
}

/// Returns the one separator in a [`Number::Ambiguous`].
pub(in crate::table) fn separator_in(cell: &[u8]) -> DecimalMark {
    if cell.contains(&b',') { DecimalMark::Comma } else { DecimalMark::Point }
}

/// The powers of ten up to the largest scale of a [`PlainNumber`].
pub(in crate::table) const POWERS_OF_TEN: [i64; I64_DIGITS + 1] = {
    let (mut powers, mut exponent) = ([1; I64_DIGITS + 1], 1);
    while exponent <= I64_DIGITS {
        powers[exponent] = 10 * powers[exponent - 1];
        exponent += 1;
    }
    powers
};

/// The common case: up to 18 digits, with at most a minus sign and a decimal separator.
#[derive(Debug, Clone, Copy)]
pub(in crate::table) struct PlainNumber {
    pub(in crate::table) digits: i64,
    /// The number of digits after the separator.
    pub(in crate::table) scale: u16,
    /// The number of digits before it, or 0 if they start with a zero.
    leading: usize,
}

impl PlainNumber {
    /// Parses the first `length` bytes of `window`, without a branch on each digit.
    #[inline(always)]
    pub(in crate::table) fn parse_within(
        window: &[u8; 32],
        length: usize,
        separator: u8,
    ) -> Option<PlainNumber> {
        let sign = usize::from(window[0] == b'-');
        let length = length.checked_sub(sign).filter(|length| *length <= I64_DIGITS + 1)?;
        let others = (u8x32::from_array(*window) - u8x32::splat(b'0')).simd_gt(u8x32::splat(9));
        // The end of the cell stops the search too.
        let stops = others.to_bitmask() >> sign | u32::MAX << length;
        let integer = stops.trailing_zeros() as usize;
        let count = length - usize::from(integer < length);
        let is_valid = integer == length
            || window[(sign + integer) % 32] == separator
                && integer < count
                && (stops & (stops - 1)).trailing_zeros() as usize == length;
        if !is_valid || !(1..=I64_DIGITS).contains(&count) {
            return None;
        }
        let word =
            |at: usize| window.get(sign + at..)?.first_chunk().copied().map(u64::from_le_bytes);
        let (mut digits, mut done) = (0, 0);
        while done < count {
            // The digits after the separator move up by a byte.
            let moved = u64::MAX.unbounded_shl(8 * integer.saturating_sub(done) as u32);
            let (bytes, taken) =
                (word(done)? & !moved | word(done + 1)? & moved, (count - done).min(8));
            digits = digits * POWERS_OF_TEN[taken] + eight_digits(bytes << (8 * (8 - taken)));
            done += 8;
        }
        let leading = if window[sign] == b'0' { 0 } else { integer };
        let digits = if sign == 1 { -digits } else { digits };
        Some(PlainNumber { digits, scale: (count - integer) as u16, leading })
    }

    /// Returns whether its separator could also separate thousands.
    #[inline]
    pub(in crate::table) fn is_ambiguous(self) -> bool {
        self.scale == 3 && (1..=3).contains(&self.leading)
    }
}

/// Returns the number that eight digits form, the first in the lowest byte. A zero byte is a 0.
#[inline(always)]
fn eight_digits(bytes: u64) -> i64 {
    let pairs = (bytes & 0x0f0f_0f0f_0f0f_0f0f).wrapping_mul(10 << 8 | 1) >> 8;
    let fours = (pairs & 0x00ff_00ff_00ff_00ff).wrapping_mul(100 << 16 | 1) >> 16;
    ((fours & 0x0000_ffff_0000_ffff).wrapping_mul(10_000 << 32 | 1) >> 32).cast_signed()
}

fn parse_plain(cell: &[u8]) -> Option<Number> {
    let mut window = [0; 32];
    window.get_mut(..cell.len())?.copy_from_slice(cell);
    let number = PlainNumber::parse_within(&window, cell.len(), b'.')?;
    let at_scale = |scale| Decimal::new(number.digits.into(), scale);
    Some(match number.scale {
        _ if number.is_ambiguous() => Number::Ambiguous(at_scale(3), at_scale(0)),
        scale => Number::Certain(at_scale(scale), (scale > 0).then_some(DecimalMark::Point)),
    })
}

/// Parses all other number formats.
fn parse_formatted(cell: &[u8]) -> Result<Number, &'static str> {
    let text = std::str::from_utf8(cell).map_err(|_| NOT_A_NUMBER)?;
    let (is_negative, text) = match text.strip_prefix(['-', '\u{2212}']) {
        Some(text) => (true, text),
        None => (false, text.strip_prefix('+').unwrap_or(text)),
    };
    match (parse_with('.', is_negative, text), parse_with(',', is_negative, text)) {
        (Some(point), Some(comma)) if point == comma => Ok(Number::Certain(point, None)),
        (Some(point), Some(comma)) => Ok(Number::Ambiguous(point, comma)),
        (Some(point), None) => Ok(Number::Certain(point, Some(DecimalMark::Point))),
        (None, Some(comma)) => Ok(Number::Certain(comma, Some(DecimalMark::Comma))),
        (None, None) => Err(rejection_reason(text)),
    }
}

/// Parses the unsigned `text`, assuming that `mark` is the decimal separator.
fn parse_with(mark: char, is_negative: bool, text: &str) -> Option<Decimal> {
    if !text.starts_with(|first: char| first.is_ascii_digit() || first == mark) {
        return None;
    }
    let (text, exponent) = match text.split_once(['e', 'E']) {
        Some((text, exponent)) => (text, Some(exponent.parse::<i32>().ok()?)),
        None => (text, None),
    };
    let (integer, fraction) = text.split_once(mark).unwrap_or((text, ""));
    let mut digits = String::with_capacity(text.len());
    match integer.chars().find(|character| !character.is_ascii_digit()) {
        None => digits.push_str(integer),
        Some(separator) if is_separator(separator, mark) && exponent.is_none() => {
            for (index, group) in integer.split(separator).enumerate() {
                let fits = match index {
                    // A leading zero rules out a thousands separator, as in `0.123`.
                    0 => (1..=3).contains(&group.len()) && !group.starts_with('0'),
                    _ => group.len() == 3,
                };
                if !fits {
                    return None;
                }
                digits.push_str(group);
            }
        }
        Some(_) => return None,
    }
    digits.push_str(fraction);
    if digits.is_empty() || !digits.bytes().all(|digit| digit.is_ascii_digit()) {
        return None;
    }
    Decimal::parse(is_negative, &digits, fraction.len() as i64 - i64::from(exponent.unwrap_or(0)))
}

/// Returns whether `character` is a thousands separator when `mark` is the decimal separator.
fn is_separator(character: char, mark: char) -> bool {
    let other = if mark == '.' { ',' } else { '.' };
    character == other
        || matches!(character, ' ' | '\u{a0}' | '\u{202f}' | '\u{2009}' | '\'' | '\u{2019}')
}

const NOT_A_NUMBER: &str = "is not a number";

/// Explains why `text` is not a number.
fn rejection_reason(text: &str) -> &'static str {
    const _: () = assert!(DIGITS_MAX == 1100);
    let has = |characters: &str| text.chars().any(|c| characters.contains(c));
    if has("%‰") {
        "has a percent sign"
    } else if has("$€£¥₹₽₩₺¢") {
        "has a currency sign"
    } else if text.starts_with(|first: char| first.is_ascii_digit()) && text.parse::<f64>().is_ok()
    {
        "has more than 1,100 digits"
    } else {
        NOT_A_NUMBER
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn plain_numbers_match_the_general_parser(cell in "-?0?[0-9]{0,20}[.]?[0-9]{0,4}[-./:]?[0-9]{0,12}|-?[0-9]{0,4}[.]?[0-9]{0,4}") {
            let digits = cell.strip_prefix('-').unwrap_or(&cell).replacen('.', "", 1);
            let is_plain = (1..=I64_DIGITS).contains(&digits.len())
                && digits.bytes().all(|byte| byte.is_ascii_digit())
                && !cell.ends_with('.');
            let expected = parse_formatted(cell.as_bytes()).ok().filter(|_| is_plain);
            // The general parser sees that `0.000` or `-0` have one value.
            let is_zero = digits.bytes().all(|byte| byte == b'0');
            prop_assert!(is_zero || parse_plain(cell.as_bytes()) == expected, "{cell}");
        }
    }

    #[test]
    fn parses_localized_numbers() {
        let (point, comma) = (Some(DecimalMark::Point), Some(DecimalMark::Comma));
        for (text, value, implied) in [
            ("0", "0", None),
            ("-12", "-12", None),
            ("+7", "7", None),
            ("\u{2212}7", "-7", None),
            ("007", "7", None),
            ("12.50", "12.5", point),
            (".5", "0.5", point),
            (".125", "0.125", point),
            ("5.", "5", point),
            ("0.123", "0.123", point),
            ("1234.567", "1234.567", point),
            ("1,234.5", "1234.5", point),
            ("1,234,567", "1234567", point),
            ("1'234.50", "1234.5", point),
            ("1.54857E+03", "1548.57", point),
            ("1.000e2", "100", point),
            ("4.1234567890123e-28", "0.00000000000000000000000000041234567890123", point),
            ("12,5", "12.5", comma),
            ("1.234,56", "1234.56", comma),
            ("1\u{a0}234,56", "1234.56", comma),
            ("1.234.567", "1234567", comma),
            ("1 234", "1234", None),
            ("123456789012345678901234567890.12", "123456789012345678901234567890.12", point),
        ] {
            let Ok(Number::Certain(number, mark)) = parse_number(text.as_bytes()) else {
                panic!("{text}");
            };
            assert_eq!((number.to_string().as_str(), mark), (value, implied), "{text}");
        }
        let (small, large) = (Decimal::new(-1234, 3), Decimal::new(-1234, 0));
        assert_eq!(parse_number(b"-1.234"), Ok(Number::Ambiguous(small.clone(), large.clone())));
        assert_eq!(parse_number(b"-1,234"), Ok(Number::Ambiguous(large, small)));
    }

    #[test]
    fn explains_non_numbers() {
        assert_eq!(parse_number(b"$5"), Err("has a currency sign"));
        assert_eq!(parse_number(b"5%"), Err("has a percent sign"));
        assert_eq!(parse_number(b"1e9999"), Err("has more than 1,100 digits"));
        for text in [
            "", ".", "NaN", "inf", "12 kg", "1,23,456", "12 34", "1..2", "1e", "--1", "\u{ff11}",
            "0x10",
        ] {
            assert_eq!(parse_number(text.as_bytes()), Err(NOT_A_NUMBER), "{text}");
        }
    }
}
