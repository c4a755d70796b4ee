//! A reversible text form of binary strings.

use kontiki_platform::escape::Escaper;

const ESCAPER: Escaper = Escaper { short: &[(b'\\', b'\\')], is_special: |it| !is_visible(it) };

/// Returns `bytes` as text. A backslash is doubled. Invalid UTF-8 and characters that are invisible
/// or reorder text become `\xNN`.
pub(crate) fn escape(bytes: &[u8]) -> String {
    ESCAPER.escape(bytes)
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
    ESCAPER.unescape(text)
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
