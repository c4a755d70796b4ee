//! Inline commands: a line of space-separated words, as typed into `nc`.

use bytes::Bytes;

use crate::ProtocolError;

/// Splits a line, without its terminator, into words and appends them to `args`.
///
/// Words are separated by whitespace. `"…"` supports the escapes `\n \r \t \b \a \xHH`, and takes
/// any other escaped byte literally. `'…'` supports only `\'`. An opening quote may appear within a
/// word, but a closing quote must be followed by whitespace or the end of the line.
pub(crate) fn split(line: &Bytes, args: &mut Vec<Bytes>) -> Result<(), ProtocolError> {
    let mut pos = 0;
    loop {
        while line.get(pos).is_some_and(|byte| is_blank(*byte)) {
            pos += 1;
        }
        if pos >= line.len() {
            return Ok(());
        }
        let start = pos;
        while line.get(pos).is_some_and(|byte| !ends_plain_run(*byte)) {
            pos += 1;
        }
        match line.get(pos) {
            Some(b'"' | b'\'') => args.push(parse_quoted_word(line, start, &mut pos)?),
            _ => args.push(line.slice(start..pos)),
        }
    }
}

/// Returns whether a byte is whitespace between words.
fn is_blank(byte: u8) -> bool {
    matches!(byte, b' ' | b'\t' | b'\n' | b'\r' | 0x0b | 0x0c)
}

/// Returns whether a byte ends a word. As in Redis, vertical tab and form feed do not.
fn ends_word(byte: u8) -> bool {
    matches!(byte, b' ' | b'\t' | b'\n' | b'\r')
}

fn ends_plain_run(byte: u8) -> bool {
    ends_word(byte) || matches!(byte, b'"' | b'\'')
}

/// Parses a word with a quoted part. `line[start..*at]` is its unquoted prefix, and the opening
/// quote is at `*at`.
fn parse_quoted_word(line: &[u8], start: usize, pos: &mut usize) -> Result<Bytes, ProtocolError> {
    let mut word = line[start..*pos].to_vec();
    let quote = line[*pos];
    *pos += 1;
    loop {
        let rest = &line[*pos..];
        let (byte, consumed) = match *rest {
            [] => return Err(ProtocolError::UnbalancedQuotes),
            [end, ..] if end == quote => break,
            [b'\\', b'\'', ..] if quote == b'\'' => (b'\'', 2),
            [b'\\', b'x', high, low, ..] if quote == b'"' && is_hex(high) && is_hex(low) => {
                (hex_value(high) << 4 | hex_value(low), 4)
            }
            [b'\\', escaped, ..] if quote == b'"' => (unescape(escaped), 2),
            [byte, ..] => (byte, 1),
        };
        word.push(byte);
        *pos += consumed;
    }
    *pos += 1;
    match line.get(*pos) {
        Some(byte) if !is_blank(*byte) => Err(ProtocolError::UnbalancedQuotes),
        _ => Ok(word.into()),
    }
}

fn unescape(byte: u8) -> u8 {
    match byte {
        b'n' => b'\n',
        b'r' => b'\r',
        b't' => b'\t',
        b'b' => 0x08,
        b'a' => 0x07,
        other => other,
    }
}

fn is_hex(byte: u8) -> bool {
    byte.is_ascii_hexdigit()
}

fn hex_value(byte: u8) -> u8 {
    match byte {
        b'0'..=b'9' => byte - b'0',
        b'a'..=b'f' => byte - b'a' + 10,
        _ => byte - b'A' + 10,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(line: &str) -> Result<Vec<Vec<u8>>, ProtocolError> {
        let mut args = Vec::new();
        split(&Bytes::copy_from_slice(line.as_bytes()), &mut args)?;
        Ok(args.iter().map(|arg| arg.to_vec()).collect())
    }

    #[track_caller]
    fn check(line: &str, expected: &[&[u8]]) {
        assert_eq!(words(line).expect(line), expected, "{line}");
    }

    // The expected results were recorded from Redis 7.0.15.
    #[test]
    fn splits_words_like_redis() {
        check("", &[]);
        check("  PING \t", &[b"PING"]);
        check("GET a", &[b"GET", b"a"]);
        check("ECHO \"a b\"", &[b"ECHO", b"a b"]);
        check("ECHO \"\"", &[b"ECHO", b""]);
        check("ECHO a\"b\"", &[b"ECHO", b"ab"]);
        check("PING\x0b", &[b"PING\x0b"]);
        check("ECHO a\rb", &[b"ECHO", b"a", b"b"]);
        check("ECHO \"a\rb\"", &[b"ECHO", b"a\rb"]);
    }

    #[test]
    fn parses_escapes_like_redis() {
        check("ECHO \"a\\x41\\n\\q\\xzz\"", &[b"ECHO", b"aA\nqxzz"]);
        check("ECHO \"\\\"\\\\\\t\\b\\a\\r\"", &[b"ECHO", b"\"\\\t\x08\x07\r"]);
        check("ECHO 'a\\'b\\n'", &[b"ECHO", b"a'b\\n"]);
    }

    #[test]
    fn rejects_unbalanced_quotes() {
        for line in
            ["ECHO \"a", "ECHO 'a", "ECHO \"a\"b", "ECHO 'a'b", "a\"b c\"d", "\"a\\\"", "\"\\"]
        {
            assert_eq!(words(line), Err(ProtocolError::UnbalancedQuotes), "{line}");
        }
    }
}
