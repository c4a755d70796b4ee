//! Parsing of localized numbers: `1234.5`, `1,234.50`, `1.234,50`, `1 234,50`, `1'234.50`,
//! `1.2345E+03`.
//!
//! Most numbers reveal whether the decimal separator is a point or a comma, but some, such as
//! `1.234`, are ambiguous. [`parse_cell`] returns both interpretations, and the job picks one after
//! it has seen all cells.

use super::decimal::{Decimal, SCALE_MAX};

/// The decimal separator that a cell implies for its column.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ImpliedMark {
    /// A decimal point.
    Point,
    /// A decimal comma.
    Comma,
    /// Ambiguous: both are valid, and yield different numbers.
    Either,
}

/// A number under both decimal separators. The two values differ only for [`ImpliedMark::Either`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Number {
    pub(super) point: Decimal,
    pub(super) comma: Decimal,
    /// The implied separator, or `None` if the cell has no bearing on it.
    pub(super) implied: Option<ImpliedMark>,
}

/// A parsed cell.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Cell {
    Number(Number),
    /// A null value.
    Null,
    /// Any other text, with the reason that it is not a number. The reason may be empty.
    Other(&'static str),
}

/// Common spellings of a null value, in lowercase.
const NULL_SPELLINGS: [&[u8]; 9] =
    [b"", b"null", b"na", b"n/a", b"#n/a", b"none", b"nil", b"-", b"\\n"];

/// The number of digits that always fits in an `i64`.
const I64_DIGITS: usize = 18;

/// Parses a trimmed cell.
pub(super) fn parse_cell(cell: &[u8]) -> Cell {
    match parse_plain(cell) {
        Some(number) => Cell::Number(number),
        None => parse_formatted(cell),
    }
}

/// Parses the common case quickly: digits with at most one unambiguous decimal point.
#[inline]
fn parse_plain(cell: &[u8]) -> Option<Number> {
    let (is_negative, digits) = match cell {
        [b'-', digits @ ..] => (true, digits),
        digits => (false, digits),
    };
    if digits.is_empty() || digits.len() > I64_DIGITS {
        return None;
    }
    let (mut sum, mut point) = (0_i64, None);
    for (index, byte) in digits.iter().enumerate() {
        match byte {
            b'0'..=b'9' => sum = sum * 10 + i64::from(byte - b'0'),
            b'.' if point.is_none() => point = Some(index),
            _ => return None,
        }
    }
    let scale = match point {
        None => 0,
        Some(index) => {
            let decimals = digits.len() - index - 1;
            let is_ambiguous = decimals == 3 && index <= 3 && !digits.starts_with(b"0");
            if decimals == 0 || is_ambiguous {
                return None;
            }
            decimals as i64
        }
    };
    let value = Decimal::new(i128::from(if is_negative { -sum } else { sum }), scale)?;
    Some(Number { point: value, comma: value, implied: point.map(|_| ImpliedMark::Point) })
}

/// Parses null values and all other number formats.
fn parse_formatted(cell: &[u8]) -> Cell {
    if cell.len() <= 4 && NULL_SPELLINGS.contains(&cell.to_ascii_lowercase().as_slice()) {
        return Cell::Null;
    }
    let Ok(text) = std::str::from_utf8(cell) else { return Cell::Other("") };
    let (is_negative, text) = match text.strip_prefix(['-', '\u{2212}']) {
        Some(text) => (true, text),
        None => (false, text.strip_prefix('+').unwrap_or(text)),
    };
    let parse_with =
        |mark| parse_unsigned(text, mark).and_then(|value| value.with_sign(is_negative));
    let number = |point, comma, implied| Cell::Number(Number { point, comma, implied });
    match (parse_with('.'), parse_with(',')) {
        (Some(point), Some(comma)) if point == comma => number(point, comma, None),
        (Some(point), Some(comma)) => number(point, comma, Some(ImpliedMark::Either)),
        (Some(point), None) => number(point, point, Some(ImpliedMark::Point)),
        (None, Some(comma)) => number(comma, comma, Some(ImpliedMark::Comma)),
        (None, None) => Cell::Other(rejection_reason(text)),
    }
}

/// An unsigned number's digits and its count of decimal places.
struct Digits {
    digits: i128,
    scale: i64,
}

impl Digits {
    fn with_sign(&self, is_negative: bool) -> Option<Decimal> {
        Decimal::new(if is_negative { -self.digits } else { self.digits }, self.scale)
    }
}

/// Parses an unsigned number, assuming that `mark` is the decimal separator.
fn parse_unsigned(text: &str, mark: char) -> Option<Digits> {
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
    // Drop trailing zeros, so that they do not count toward the digit limit.
    let significant =
        if fraction.is_empty() { digits.as_str() } else { digits.trim_end_matches('0') };
    let dropped = digits.len() - significant.len();
    let scale = fraction.len() as i64 - dropped as i64 - i64::from(exponent.unwrap_or(0));
    let significant = if significant.is_empty() { "0" } else { significant };
    Some(Digits { digits: significant.parse().ok()?, scale })
}

/// Returns whether `character` is a thousands separator when `mark` is the decimal separator.
fn is_separator(character: char, mark: char) -> bool {
    let other = if mark == '.' { ',' } else { '.' };
    character == other
        || matches!(character, ' ' | '\u{a0}' | '\u{202f}' | '\u{2009}' | '\'' | '\u{2019}')
}

/// Explains why `text` is not a number, or returns an empty string if there is no useful hint.
fn rejection_reason(text: &str) -> &'static str {
    let has = |characters: &str| text.chars().any(|c| characters.contains(c));
    let digits = text.bytes().filter(u8::is_ascii_digit).count();
    if digits > usize::from(SCALE_MAX) {
        "has more than 38 digits"
    } else if has("%‰") {
        "has a percent sign"
    } else if has("$€£¥₹₽₩₺¢") {
        "has a currency sign"
    } else {
        ""
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(text: &str, point: &str, comma: &str, implied: Option<ImpliedMark>) {
        match parse_cell(text.as_bytes()) {
            Cell::Number(number) => {
                let values = (number.point.to_string(), number.comma.to_string(), number.implied);
                assert_eq!(values, (point.to_owned(), comma.to_owned(), implied), "{text}");
            }
            other => panic!("{text}: {other:?}"),
        }
    }

    #[test]
    fn parses_localized_numbers() {
        let (point, comma) = (Some(ImpliedMark::Point), Some(ImpliedMark::Comma));
        for (text, value, implied) in [
            ("0", "0", None),
            ("-12", "-12", None),
            ("+7", "7", None),
            ("\u{2212}7", "-7", None),
            ("007", "7", None),
            ("12.50", "12.5", point),
            (".5", "0.5", point),
            ("5.", "5", point),
            ("0.123", "0.123", point),
            ("1234.567", "1234.567", point),
            ("1,234.5", "1234.5", point),
            ("1,234,567", "1234567", point),
            ("1'234.50", "1234.5", point),
            ("1.54857E+03", "1548.57", point),
            ("1.000e2", "100", point),
            ("12,5", "12.5", comma),
            ("1.234,56", "1234.56", comma),
            ("1\u{a0}234,56", "1234.56", comma),
            ("1.234.567", "1234567", comma),
            ("1 234", "1234", None),
            ("123456789012345678901234567890.12", "123456789012345678901234567890.12", point),
            ("1.50000000000000000000000000000000000000000000", "1.5", point),
        ] {
            check(text, value, value, implied);
        }
        check("1.234", "1.234", "1234", Some(ImpliedMark::Either));
        check("-1,234", "-1234", "-1.234", Some(ImpliedMark::Either));
    }

    #[test]
    fn classifies_nulls_and_non_numbers() {
        for text in ["", "NULL", "n/a", "-", "#N/A"] {
            assert_eq!(parse_cell(text.as_bytes()), Cell::Null, "{text}");
        }
        for (text, reason) in [
            ("$5", "has a currency sign"),
            ("5%", "has a percent sign"),
            ("NaN", ""),
            ("inf", ""),
            ("12 kg", ""),
            ("1,23,456", ""),
            ("12 34", ""),
            ("1..2", ""),
            ("1e", ""),
            ("--1", ""),
            ("\u{ff11}", ""),
            ("#DIV/0!", ""),
            ("0x10", ""),
            ("1e99", ""),
        ] {
            assert_eq!(parse_cell(text.as_bytes()), Cell::Other(reason), "{text}");
        }
    }
}
