//! Redis-compatible parsing and formatting of decimal integers.

/// The maximum length of a decimal `i64`: a sign and 19 digits.
pub(crate) const DECIMAL_BYTES_MAX: usize = 20;

/// Parses a decimal `i64` as strictly as Redis does: an optional `-`, and no `+`, leading zeros,
/// `-0` or whitespace.
///
/// ```
/// use kontiki_resp::parse_integer;
/// assert_eq!(parse_integer(b"-12"), Some(-12));
/// assert_eq!(parse_integer(b"007"), None);
/// ```
pub fn parse_integer(text: &[u8]) -> Option<i64> {
    let (negative, digits) = match text {
        [b'-', digits @ ..] => (true, digits),
        digits => (false, digits),
    };
    match digits {
        [b'0'] if !negative => return Some(0),
        [b'1'..=b'9', ..] if digits.len() < DECIMAL_BYTES_MAX => {}
        _ => return None,
    }
    // Accumulate a negative value, since `i64::MIN` has no positive counterpart.
    let mut value: i64 = 0;
    for &digit in digits {
        if !digit.is_ascii_digit() {
            return None;
        }
        value = value.checked_mul(10)?.checked_sub(i64::from(digit - b'0'))?;
    }
    if negative { Some(value) } else { value.checked_neg() }
}

/// Formats `value` in decimal at the end of `buffer`, and returns the digits. Does not allocate.
///
/// ```
/// let mut buffer = [0; 20];
/// assert_eq!(kontiki_resp::format_integer(-7, &mut buffer), b"-7");
/// ```
pub fn format_integer(value: i64, buffer: &mut [u8; DECIMAL_BYTES_MAX]) -> &[u8] {
    let mut pos = buffer.len();
    let mut rest = value.unsigned_abs();
    loop {
        pos -= 1;
        buffer[pos] = b'0' + (rest % 10) as u8;
        rest /= 10;
        if rest == 0 {
            break;
        }
    }
    if value < 0 {
        pos -= 1;
        buffer[pos] = b'-';
    }
    &buffer[pos..]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_integers_like_redis() {
        let check =
            |text: &str, expected| assert_eq!(parse_integer(text.as_bytes()), expected, "{text}");
        check("0", Some(0));
        check("10", Some(10));
        check("-1", Some(-1));
        check("9223372036854775807", Some(i64::MAX));
        check("-9223372036854775808", Some(i64::MIN));
        for invalid in
            ["", "-", "-0", "+1", "01", "00", " 1", "1 ", "1a", "--1", "0x1", "9223372036854775808"]
        {
            check(invalid, None);
        }
        check("-9223372036854775809", None);
        check("100000000000000000000", None);
    }

    #[test]
    fn formats_integers_like_std() {
        for value in [0, 1, 9, 10, 99, 100, 12345, i64::MAX, i64::MIN, -1, -10] {
            let mut buffer = [0; DECIMAL_BYTES_MAX];
            assert_eq!(format_integer(value, &mut buffer), value.to_string().as_bytes());
        }
    }
}
