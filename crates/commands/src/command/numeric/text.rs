//! Redis-compatible parsing and formatting of integers and doubles.

use kontiki_values::Rules;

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

/// Formats a double like Redis 7.4, with few digits.
pub fn format_double(number: f64) -> String {
    if number == 0.0 || !number.is_finite() {
        return format_f64(number);
    }
    if let Some(integer) = whole_double(number) {
        return integer.to_string();
    }
    let (digits, exponent) = super::grisu::to_decimal(number.abs());
    let (sign, places) = (if number < 0.0 { "-" } else { "" }, exponent.unsigned_abs() as usize);
    let magnitude = exponent + digits.ilog10().cast_signed();
    let (mut text, point);
    if (0..8).contains(&exponent) {
        return format!("{sign}{digits}{}", "0".repeat(places));
    } else if exponent < 0 && (exponent > -7 || magnitude.abs() < 4) {
        text = format!("{sign}{digits:0width$}", width = places + 1);
        point = Some(text.len() - places);
    } else {
        text = format!("{sign}{digits}e{magnitude:+}");
        point = (digits > 9).then_some(sign.len() + 1);
    }
    point.into_iter().for_each(|at| text.insert(at, '.'));
    text
}

/// Returns the integer as which [`format_double`] prints a number, if it does.
#[inline]
pub fn whole_double(number: f64) -> Option<i64> {
    /// Up to this magnitude, Redis prints whole numbers exactly.
    const INTEGER_MAX: f64 = (1_u64 << 62) as f64;
    // Comparing the bits excludes -0.
    let is_whole = (number as i64 as f64).to_bits() == number.to_bits();
    (is_whole && number.abs() <= INTEGER_MAX).then_some(number as i64)
}

/// Formats a double for a script or a logged reply, which all releases at `version` must agree on.
pub fn format_double_at(rules: Rules, number: f64) -> String {
    if rules.shortest_doubles() { format_double(number) } else { format_f64(number) }
}

/// Formats a double like C's `%.17g`, as Redis 7.0 does.
pub fn format_f64(number: f64) -> String {
    let sign = if number.is_sign_negative() { "-" } else { "" };
    match number.abs() {
        0.0 => [sign, "0"].concat(),
        f64::INFINITY => [sign, "inf"].concat(),
        magnitude @ 1e-4..1e17 => fixed_notation(sign, magnitude),
        _ if number.is_nan() => "nan".to_owned(),
        _ => scientific_notation(number),
    }
}

/// Formats a magnitude in `1e-4..1e17` with up to 17 significant digits, rounding half to even.
///
/// A reply can have a million scores, and is encoded on the event loop. `format!` with a precision
/// is too slow for that: for round numbers, it falls back to arbitrary-precision arithmetic.
fn fixed_notation(sign: &str, magnitude: f64) -> String {
    const SIGNIFICAND_BITS: u64 = 52;
    const EXPONENT_BIAS: u64 = 1023;
    /// Extra fractional bits, so that even the largest magnitude has one.
    const GUARD_BITS: u64 = 5;
    /// The smallest integer with 17 digits.
    const FULL_PRECISION: u128 = 10_u128.pow(16);

    // The magnitude is exactly `scaled / 2^shift / 10^decimals`, and `scaled` stays below 2^128.
    let bits = magnitude.to_bits();
    let significand = (bits & ((1 << SIGNIFICAND_BITS) - 1)) | (1 << SIGNIFICAND_BITS);
    let shift = EXPONENT_BIAS + SIGNIFICAND_BITS + GUARD_BITS - (bits >> SIGNIFICAND_BITS);
    let (mut scaled, mut decimals) = (u128::from(significand << GUARD_BITS), 0);
    let (fraction_mask, half) = ((1 << shift) - 1, 1 << (shift - 1));
    while scaled & fraction_mask != 0 && scaled >> shift < FULL_PRECISION {
        scaled *= 10;
        decimals += 1;
    }

    let (mut digits, fraction) = ((scaled >> shift) as u64, scaled & fraction_mask);
    digits += u64::from(fraction > half || (fraction == half && digits % 2 == 1));
    while decimals > 0 && digits % 10 == 0 {
        digits /= 10;
        decimals -= 1;
    }
    let mut text = format!("{sign}{digits:0width$}", width = decimals + 1);
    if decimals > 0 {
        text.insert(text.len() - decimals, '.');
    }
    text
}

fn scientific_notation(number: f64) -> String {
    let text = format!("{number:.16e}");
    let (digits, exponent) = text.split_once('e').unwrap_or((&text, "0"));
    let exponent: i32 = exponent.parse().unwrap_or_default();
    format!("{}e{exponent:+03}", digits.trim_end_matches('0').trim_end_matches('.'))
}

#[cfg(test)]
mod tests {
    use kontiki_values::checksum::hash64;

    use super::*;

    /// `%.17g` as the C standard defines it. Earlier releases used this, and scripts store its
    /// results, so any difference would make replicas diverge.
    fn reference(number: f64) -> String {
        let scientific = format!("{number:.16e}");
        let (digits, exponent) = scientific.split_once('e').unwrap();
        let exponent: i32 = exponent.parse().unwrap();
        let trimmed = |text: &str| match text.contains('.') {
            true => text.trim_end_matches('0').trim_end_matches('.').to_owned(),
            false => text.to_owned(),
        };
        if (-4..17).contains(&exponent) {
            return trimmed(&format!("{number:.*}", (16 - exponent) as usize));
        }
        let sign = if exponent < 0 { '-' } else { '+' };
        format!("{}e{sign}{:02}", trimmed(digits), exponent.abs())
    }

    #[test]
    fn doubles_match_the_reference() {
        let check = |number: f64| {
            for number in [number, -number] {
                assert_eq!(format_f64(number), reference(number), "{:#x}", number.to_bits());
                assert_eq!(format_double(number).parse(), Ok(number));
            }
        };
        for exponent in -323..=308 {
            let power: f64 = format!("1e{exponent}").parse().unwrap();
            [power.next_down(), power, power.next_up()].into_iter().for_each(check);
        }
        for case in 0..10_000_u64 {
            let random = |seed| hash64(seed, &case.to_be_bytes());
            // Short significands have short decimal expansions, some of which end in a tie.
            let significand = (random(1) >> (11 + random(2) % 53)) as f64;
            check(significand * 2_f64.powi((random(3) % 90) as i32 - 70));
            check((random(4) >> 11) as f64 / 4.0);
            check(f64::from_bits(random(5) % f64::INFINITY.to_bits()));
        }
    }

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
            (1e15 + 0.25, "1000000000000000.2"),
            (1e15 + 0.75, "1000000000000000.8"),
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
