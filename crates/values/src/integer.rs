//! Redis-compatible parsing and formatting of integers.

use core::fmt::NumBuffer;

use bytes::Bytes;

use crate::encoding::copy_bytes;

/// The longest decimal form of an `i64`: a sign and 19 digits.
const DIGITS_MAX: usize = 20;

/// Parses an integer in canonical decimal form: no plus sign, leading zeros or whitespace.
pub fn parse_i64(text: &[u8]) -> Option<i64> {
    let (negative, digits) = match text {
        [b'-', digits @ ..] => (true, digits),
        digits => (false, digits),
    };
    match digits {
        [b'0'] if !negative => return Some(0),
        [b'1'..=b'9', ..] if text.len() <= DIGITS_MAX => {}
        _ => return None,
    }
    // Accumulate a negative number, so that `i64::MIN` does not overflow.
    let mut number: i64 = 0;
    for &digit in digits {
        if !digit.is_ascii_digit() {
            return None;
        }
        number = number.checked_mul(10)?.checked_sub(i64::from(digit - b'0'))?;
    }
    if negative { Some(number) } else { number.checked_neg() }
}

/// Formats an integer in decimal.
pub fn format_i64(number: i64) -> Bytes {
    copy_bytes(number.format_into(&mut NumBuffer::new()).as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_only_canonical_form() {
        for text in ["0", "1", "-1", "10", "9223372036854775807", "-9223372036854775808"] {
            assert_eq!(parse_i64(text.as_bytes()), text.parse().ok(), "{text}");
        }
        for text in [
            "",
            "-",
            "-0",
            "+1",
            "01",
            " 1",
            "1 ",
            "1.0",
            "0x1",
            "9223372036854775808",
            "a",
            "1\0",
            "-9223372036854775809",
            "99999999999999999999",
            "100000000000000000000000",
        ] {
            assert_eq!(parse_i64(text.as_bytes()), None, "{text}");
        }
    }

    #[test]
    fn formats_extremes() {
        for number in [0, 7, -7, 10, i64::MAX, i64::MIN] {
            assert_eq!(format_i64(number), number.to_string());
        }
    }
}
