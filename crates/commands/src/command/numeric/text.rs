//! Redis-compatible parsing and formatting of integers and doubles.

use crate::command::Extended;
pub(crate) use kontiki_values::integer::{format_i64, parse_i64};

/// Parses a double like C's `strtod`. Returns `None` for malformed input and NaN.
pub(crate) fn read_f64(text: &[u8]) -> Option<f64> {
    let decimal = std::str::from_utf8(text).ok().and_then(|text| text.parse().ok());
    // Fall back to our own parser for hexadecimal floats.
    let number = decimal.or_else(|| Extended::parse(text).map(Extended::to_f64));
    number.filter(|number: &f64| !number.is_nan())
}

/// Parses a double argument like `read_f64`, but also rejects overflow and underflow.
pub(crate) fn parse_f64(text: &[u8]) -> Option<f64> {
    let is_digit = |digit: &u8| matches!(digit, b'1'..=b'9');
    let mantissa = text.iter().take_while(|byte| !matches!(byte, b'e' | b'E' | b'p' | b'P'));
    let has_digits = mantissa.filter(|digit| is_digit(digit)).count() > 0;
    read_f64(text).filter(|number| !has_digits || (number.is_finite() && *number != 0.0))
}

/// Formats a double like C's `%.17g`, which gives every value a distinct text.
pub fn format_f64(number: f64) -> String {
    const DIGITS: i32 = 17;
    if number.is_infinite() {
        return if number > 0.0 { "inf" } else { "-inf" }.to_owned();
    }
    if number.is_nan() {
        return "nan".to_owned();
    }
    let scientific = format!("{:.16e}", number);
    let (digits, exponent) = scientific.split_once('e').unwrap_or((&scientific, "0"));
    let exponent: i32 = exponent.parse().unwrap_or_default();
    let trimmed = |text: &str| match text.contains('.') {
        true => text.trim_end_matches('0').trim_end_matches('.').to_owned(),
        false => text.to_owned(),
    };
    if (-4..DIGITS).contains(&exponent) {
        return trimmed(&format!("{number:.*}", (DIGITS - 1 - exponent) as usize));
    }
    let sign = if exponent < 0 { '-' } else { '+' };
    format!("{}e{sign}{:02}", trimmed(digits), exponent.abs())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn doubles_match_c() {
        let cases = [
            (1.1, "1.1000000000000001"),
            (3.0, "3"),
            (-0.0, "-0"),
            (1e20, "1e+20"),
            (1e16, "10000000000000000"),
            (1e17, "1e+17"),
            (123_456_789_012_345_678.0, "1.2345678901234568e+17"),
            (0.000_001, "9.9999999999999995e-07"),
            (0.000_1, "0.0001"),
            (1e-300, "1e-300"),
            (0.1 + 0.2, "0.30000000000000004"),
            (f64::INFINITY, "inf"),
            (f64::NEG_INFINITY, "-inf"),
            (5e-324, "4.9406564584124654e-324"),
        ];
        for (number, text) in cases {
            assert_eq!(format_f64(number), text);
            assert_eq!(parse_f64(text.as_bytes()), Some(number));
        }
        for text in ["nan", " 1", "", "1e400", "-1e400", "1e-400", "0x1p2000", "0x"] {
            assert_eq!(parse_f64(text.as_bytes()), None, "{text}");
        }
        assert_eq!(read_f64(b"1e400"), Some(f64::INFINITY));
        for (text, number) in [("0x1.8p3", 12.0), ("-0x10", -16.0), ("0e999", 0.0), ("1.", 1.0)] {
            assert_eq!(parse_f64(text.as_bytes()), Some(number), "{text}");
        }
    }
}
