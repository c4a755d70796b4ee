//! A reversible text form of binary strings.

use std::fmt::Write;

/// Returns `bytes` as text. A backslash is doubled. Invalid UTF-8 and characters that are invisible
/// or reorder text become `\xNN`.
pub(crate) fn escape(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len());
    let push_hex = |text: &mut String, bytes: &[u8]| {
        // Writing to a string cannot fail.
        let _ = bytes.iter().try_for_each(|byte| write!(text, "\\x{byte:02x}"));
    };
    for chunk in bytes.utf8_chunks() {
        for character in chunk.valid().chars() {
            match character {
                '\\' => text.push_str("\\\\"),
                _ if is_visible(character) => text.push(character),
                _ => push_hex(&mut text, character.encode_utf8(&mut [0; 4]).as_bytes()),
            }
        }
        push_hex(&mut text, chunk.invalid());
    }
    text
}

fn is_visible(character: char) -> bool {
    let is_format = matches!(
        character,
        '\u{61c}' | '\u{200b}'..='\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2060}'..='\u{2069}' | '\u{feff}'
    );
    !character.is_control() && !is_format
}

/// Reverses [`escape`]. Any other backslash stays, so that a glob pattern can use it.
pub(crate) fn unescape(text: &str) -> Vec<u8> {
    let digit = |byte: &u8| char::from(*byte).to_digit(16);
    let (mut bytes, mut rest) = (Vec::new(), text.as_bytes());
    while let Some(&first) = rest.first() {
        let (byte, length) = match rest {
            [b'\\', b'\\', ..] => (first, 2),
            [b'\\', b'x', high, low, ..] => match (digit(high), digit(low)) {
                (Some(high), Some(low)) => ((16 * high + low) as u8, 4),
                _ => (first, 1),
            },
            _ => (first, 1),
        };
        bytes.push(byte);
        rest = &rest[length..];
    }
    bytes
}

#[cfg(test)]
mod tests {
    use kontiki_types::SplitMix64;

    use super::*;

    #[test]
    fn only_unreadable_bytes_are_escaped() {
        assert_eq!(escape("käse:<b> 鍵".as_bytes()), "käse:<b> 鍵");
        assert_eq!(escape(b"a\xff\n\\x41\xe2\x80\xae"), r"a\xff\x0a\\x41\xe2\x80\xae");
        assert_eq!(unescape(r"a\*\xzz\x4"), br"a\*\xzz\x4");
    }

    #[test]
    fn escaping_round_trips() {
        let (alphabet, mut random) = (b"\\x4f\0\xe2\x80\xae\xc3\xa4", SplitMix64::new(1));
        for _ in 0..10_000 {
            let pick = |_| alphabet[random.number() as usize % alphabet.len()];
            let bytes: Vec<u8> = (0..8).map(pick).collect();
            assert_eq!(unescape(&escape(&bytes)), bytes);
        }
    }
}
