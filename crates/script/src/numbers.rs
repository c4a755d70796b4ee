//! C-compatible number formatting and integer conversion.

use kontiki_commands::command::{format_double, whole_double};
use kontiki_values::Rules;

/// Formats a number that a script passes to a command.
pub(crate) fn format_argument(number: f64, rules: Rules) -> String {
    match rules.shortest_doubles() && !number.is_nan() {
        // Adding zero drops the sign of -0.
        true => format_double(number + 0.0),
        false => format(number, 17),
    }
}

/// Formats an integer like C's `%.{digits}g`.
pub(crate) fn format_integer(number: i64, digits: u32) -> String {
    let is_short = number.unsigned_abs() < 10_u64.pow(digits);
    if is_short { number.to_string() } else { format(number as f64, digits as usize) }
}

/// Formats a number like C's `%.{digits}g`.
pub(crate) fn format(number: f64, digits: usize) -> String {
    if number.is_nan() {
        return if number.is_sign_negative() { "-nan" } else { "nan" }.to_owned();
    }
    if number.is_infinite() {
        return if number < 0.0 { "-inf" } else { "inf" }.to_owned();
    }
    let digits = digits.max(1);
    if let Some(integer) = whole_double(number)
        && integer.unsigned_abs().checked_ilog10().is_none_or(|log| (log as usize) < digits)
    {
        return integer.to_string();
    }
    let scientific = format!("{number:.*e}", digits - 1);
    let (mantissa, exponent) = scientific.split_once('e').unwrap_or((&scientific, "0"));
    let exponent: i32 = exponent.parse().unwrap_or_default();
    let trimmed = |text: &str| match text.contains('.') {
        true => text.trim_end_matches('0').trim_end_matches('.').to_owned(),
        false => text.to_owned(),
    };
    if (-4..digits as i32).contains(&exponent) {
        return trimmed(&format!("{number:.*}", (digits as i32 - 1 - exponent) as usize));
    }
    let sign = if exponent < 0 { '-' } else { '+' };
    format!("{}e{sign}{:02}", trimmed(mantissa), exponent.abs())
}

/// Casts to an integer like C on x86-64: NaN and out-of-range values become `i64::MIN`.
pub(crate) fn to_integer(number: f64) -> i64 {
    let is_in_range = (-9_223_372_036_854_775_808.0..9_223_372_036_854_775_808.0).contains(&number);
    if is_in_range { number as i64 } else { i64::MIN }
}

/// Casts to an unsigned integer like C on x86-64: negative values wrap, and those from 2⁶⁴ become 0.
pub(crate) fn to_unsigned(number: f64) -> u64 {
    const HALF: f64 = 9_223_372_036_854_775_808.0;
    match number >= HALF {
        true => to_integer(number - HALF).cast_unsigned() ^ (1 << 63),
        false => to_integer(number).cast_unsigned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_like_c() {
        for (number, digits, text) in [
            (3.0, 17, "3"),
            (0.1, 17, "0.10000000000000001"),
            (1e20, 17, "1e+20"),
            (1e16, 17, "10000000000000000"),
            (1e17, 17, "1e+17"),
            (-1.5e-5, 17, "-1.5e-05"),
            (0.0001, 17, "0.0001"),
            (1e15, 14, "1e+15"),
            (1e14, 14, "1e+14"),
            (-99_999_999_999_999.0, 14, "-99999999999999"),
            (0.0, 1, "0"),
            (12_345_678_901_234_567_890.0, 14, "1.2345678901235e+19"),
            (1.0 / 3.0, 14, "0.33333333333333"),
            (-0.0, 14, "-0"),
            (999_999.0, 3, "1e+06"),
            (f64::NEG_INFINITY, 14, "-inf"),
        ] {
            assert_eq!(format(number, digits), text);
        }
    }

    #[test]
    fn arguments_get_shorter_at_version_5() {
        assert_eq!(
            format_argument(19.99, Rules::of(kontiki_types::ClusterVersion::FOURTH)),
            "19.989999999999998"
        );
        assert_eq!(
            format_argument(19.99, Rules::of(kontiki_types::ClusterVersion::FIFTH)),
            "19.99"
        );
    }

    #[test]
    fn out_of_range_casts_to_min() {
        assert_eq!(to_integer(-3.99), -3);
        assert_eq!(to_integer(1e100), i64::MIN);
        assert_eq!(to_integer(f64::NAN), i64::MIN);
        assert_eq!(to_integer(-9_223_372_036_854_775_808.0), i64::MIN);
    }
}
