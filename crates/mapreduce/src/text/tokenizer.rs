//! The word tokenizer.
//!
//! A word is a maximal run of Unicode letters (general category L) and their combining marks (M),
//! such as Hindi vowel signs. On ASCII text, this matches the course lab's Go code. Invalid UTF-8
//! bytes act as separators.
//!
//! Words are normalized to NFC, so that a decomposed `ü`, as macOS stores it, equals a precomposed
//! one.
//!
//! `char::is_alphabetic` tests a different property, which also includes Roman numerals, vowel
//! signs and circled letters.
//!
//! ASCII text is scanned in 64-byte blocks using the bitmasks of `letter_masks`, and other text one character at a time.

use std::borrow::Cow;
use std::sync::OnceLock;

use icu_normalizer::ComposingNormalizerBorrowed;
use unicode_properties::{GeneralCategoryGroup, UnicodeGeneralCategory};

use super::letter_masks::{BLOCK_BYTES, Masks, fastest_classifier};

/// Calls `on_word` for each word in `text`, passing a slice that starts with the word, and the
/// word's length in bytes.
#[inline]
pub fn words(text: &[u8], mut on_word: impl FnMut(&[u8], usize)) {
    let mut offset = 0;
    // The start of a word that continues from the previous block.
    let mut word_start: Option<usize> = None;
    let (classify, mut masks): (_, Masks) = (fastest_classifier(), [0; _]);
    while let Some(rest) = text.get(offset..).filter(|rest| rest.len() >= BLOCK_BYTES) {
        let ascii_blocks = classify(rest.as_chunks().0, &mut masks);
        if ascii_blocks == 0 {
            let from = word_start.take().unwrap_or(offset);
            offset = scan_unicode(text, from, offset + BLOCK_BYTES, &mut on_word);
        }
        for letters in masks.iter().take(ascii_blocks) {
            // Bit `i` of `before` is set if byte `i - 1` is a letter. Words start and end where the
            // two masks differ.
            let before = letters << 1 | u64::from(word_start.is_some());
            let mut starts = letters & !before;
            let mut ends = !letters & before;
            if let Some(start) = word_start.take_if(|_| ends != 0) {
                emit_word(text, start, offset + ends.trailing_zeros() as usize, &mut on_word);
                ends &= ends - 1;
            }
            while ends != 0 {
                let start = starts.trailing_zeros() as usize;
                starts &= starts - 1;
                emit_word(
                    text,
                    offset + start,
                    offset + ends.trailing_zeros() as usize,
                    &mut on_word,
                );
                ends &= ends - 1;
            }
            if starts != 0 {
                word_start = Some(offset + starts.trailing_zeros() as usize);
            }
            offset += BLOCK_BYTES;
        }
    }
    scan_unicode(text, word_start.unwrap_or(offset), text.len(), &mut on_word);
}

#[inline(always)]
fn emit_word(text: &[u8], start: usize, end: usize, on_word: &mut impl FnMut(&[u8], usize)) {
    on_word(text.get(start..).unwrap_or_default(), end - start);
}

/// Scans words one character at a time, starting at `from`, which must not be in the middle of a
/// word. Stops at the first position at or after `until` that is outside a word, and returns it.
fn scan_unicode(
    text: &[u8],
    from: usize,
    until: usize,
    on_word: &mut impl FnMut(&[u8], usize),
) -> usize {
    let mut offset = from;
    let mut start = None;
    let mut needs_nfc = false;
    let mut end = |start: usize, end: usize, needs_nfc: bool| {
        let word_text =
            text.get(start..end).and_then(|word_text| std::str::from_utf8(word_text).ok());
        match word_text.filter(|_| needs_nfc).map(to_nfc) {
            Some(Cow::Owned(composed)) => on_word(composed.as_bytes(), composed.len()),
            _ => emit_word(text, start, end, on_word),
        }
    };
    while let Some(rest) = text.get(offset..).filter(|rest| !rest.is_empty()) {
        if start.is_none() && offset >= until {
            return offset;
        }
        let (class, length) = classify_first_char(rest);
        match class {
            CharClass::Letter => {
                start.get_or_insert(offset);
            }
            CharClass::Mark if start.is_some() => needs_nfc = true,
            CharClass::NormalizableLetter => {
                start.get_or_insert(offset);
                needs_nfc = true;
            }
            _ => {
                if let Some(start) = start.take() {
                    end(start, offset, std::mem::take(&mut needs_nfc));
                }
            }
        }
        offset += length;
    }
    if let Some(start) = start {
        end(start, text.len(), needs_nfc);
    }
    text.len()
}

/// Normalizes `text` to NFC.
pub(crate) fn to_nfc(text: &str) -> Cow<'_, str> {
    // Latin and Cyrillic letters and Chinese characters never change, or combine with the one before.
    if text.is_ascii()
        || text.bytes().all(|byte| matches!(byte, ..0xcc | 0xd0 | 0xd1 | 0xe4..=0xe9))
    {
        return Cow::Borrowed(text);
    }
    ComposingNormalizerBorrowed::new_nfc().normalize(text)
}

/// The class of a character for tokenization.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum CharClass {
    Letter,
    /// A combining mark, which belongs to the preceding letter.
    Mark,
    /// A letter that normalization may change, such as a Hangul jamo.
    NormalizableLetter,
    Other,
}

/// Returns the class and byte length of the first character. An invalid byte is a separator.
#[inline]
fn classify_first_char(text: &[u8]) -> (CharClass, usize) {
    let Some(lead) = text.first() else { return (CharClass::Other, 1) };
    if lead.is_ascii() {
        return (if lead.is_ascii_alphabetic() { CharClass::Letter } else { CharClass::Other }, 1);
    }
    let length = match lead {
        0xc2..=0xdf => 2,
        0xe0..=0xef => 3,
        0xf0..=0xf4 => 4,
        _ => return (CharClass::Other, 1),
    };
    let decoded = text.get(..length).and_then(|bytes| std::str::from_utf8(bytes).ok());
    let class = match decoded.and_then(|text| text.chars().next()) {
        Some(character) if is_letter(character) => match character {
            '\u{374}' | '\u{900}'..='\u{2fff}' | '\u{f900}'.. => CharClass::NormalizableLetter,
            _ => CharClass::Letter,
        },
        Some(character) if is_mark(character) => CharClass::Mark,
        Some(_) => CharClass::Other,
        None => return (CharClass::Other, 1),
    };
    (class, length)
}

/// Returns whether `character` is in general category M: Mn, Mc or Me.
fn is_mark(character: char) -> bool {
    // Fast path: there are no marks below U+0300, where most separators are.
    character >= '\u{300}' && character.general_category_group() == GeneralCategoryGroup::Mark
}

/// Returns whether `character` is in general category L: Lu, Ll, Lt, Lm or Lo.
pub fn is_letter(character: char) -> bool {
    let number = character as usize;
    match bmp_letters().get(number / 64) {
        Some(bits) => bits >> (number % 64) & 1 == 1,
        None => in_letter_table(character),
    }
}

fn in_letter_table(character: char) -> bool {
    character.general_category_group() == GeneralCategoryGroup::Letter
}

/// Returns an 8 KiB bitmap of the letters in the Basic Multilingual Plane, which avoids a table
/// search per character.
fn bmp_letters() -> &'static [u64; 1024] {
    static BITS: OnceLock<Box<[u64; 1024]>> = OnceLock::new();
    BITS.get_or_init(|| {
        let mut bits = Box::new([0_u64; 1024]);
        for character in ('\0'..='\u{ffff}').filter(|character| in_letter_table(*character)) {
            let number = character as usize;
            if let Some(slot) = bits.get_mut(number / 64) {
                *slot |= 1 << (number % 64);
            }
        }
        bits
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn normalization_has_no_wrong_shortcut() {
        for character in '\0'..'\u{a000}' {
            let text = format!("a{character}{character}");
            assert_eq!(to_nfc(&text), ComposingNormalizerBorrowed::new_nfc().normalize(&text));
        }
    }

    fn tokenize(text: &[u8]) -> Vec<Vec<u8>> {
        let mut tokens = Vec::new();
        words(text, |window, length| tokens.push(window[..length].to_vec()));
        tokens
    }

    /// A reference tokenizer, built on the standard library's UTF-8 validation and the Unicode
    /// tables.
    fn reference_tokenize(text: &[u8]) -> Vec<Vec<u8>> {
        let is_inside = |c: char| in_letter_table(c) || is_mark(c);
        let chunks = text.utf8_chunks().flat_map(|chunk| {
            let runs = chunk.valid().split(|c| !is_inside(c));
            // A mark without a preceding letter is not a word.
            runs.map(|run| run.trim_start_matches(is_mark).to_owned()).collect::<Vec<_>>()
        });
        let words = chunks.filter(|word| !word.is_empty());
        words.map(|word| to_nfc(&word).as_bytes().to_vec()).collect()
    }

    fn check(text: &[u8], expected: &[&str]) {
        let tokens = tokenize(text);
        let tokens: Vec<String> =
            tokens.into_iter().map(|word| String::from_utf8(word).unwrap()).collect();
        assert_eq!(tokens, expected);
    }

    #[test]
    fn letters_are_general_category_l() {
        check("a1b_c'd".as_bytes(), &["a", "b", "c", "d"]);
        check(
            "Grüße, Ωmega привет 日本語 ǅ ʰ ª".as_bytes(),
            &["Grüße", "Ωmega", "привет", "日本語", "ǅ", "ʰ", "ª"],
        );
        // Rust considers Roman numerals (Nl), circled letters (So) and digits (Nd) alphabetic or
        // alphanumeric, but they are not letters.
        check("Ⅻ ⓐ ٣".as_bytes(), &[]);
        // Characters outside the Basic Multilingual Plane.
        check("𝔘𐐀 😀".as_bytes(), &["𝔘𐐀"]);
    }

    #[test]
    fn marks_attach_to_letters() {
        check("हिन्दी ภาษาไทยที่นี่".as_bytes(), &["हिन्दी", "ภาษาไทยที่นี่"]);
        // Decomposed and precomposed spellings yield the same words.
        check("Ko\u{308}ln \u{1112}\u{1161}\u{11ab}".as_bytes(), &["Köln", "한"]);
        check("\u{308}a x\u{301}y".as_bytes(), &["a", "x\u{301}y"]);
    }

    #[test]
    fn invalid_bytes_separate_words() {
        check(b"ab\xffcd\xc3", &["ab", "cd"]);
        check(b"\xe2\x82A\xed\xa0\x80b\xf0\x9f\x98", &["A", "b"]);
        check(b"a\0b\r\nc", &["a", "b", "c"]);
    }

    #[test]
    fn words_cross_blocks() {
        let long = "x".repeat(1000);
        check(format!("a {long} b").as_bytes(), &["a", &long, "b"]);
        for before in 0..130 {
            let text = format!("{}abcdef{}", " ".repeat(before), "é ".repeat(40));
            let expected: Vec<&str> =
                ["abcdefé"].into_iter().chain(std::iter::repeat_n("é", 39)).collect();
            check(text.as_bytes(), &expected);
        }
    }

    proptest! {
        #[test]
        fn text_matches_reference_tokenizer(
            pieces in prop::collection::vec(
                prop::sample::select(vec![
                    &b"a"[..], b"bc", b" ", b"\n", b"wordword", b"\xc3\xa9", b"\xd0\xbf", b"\xff",
                    b"\xe0\xa4\x95", b"\xe0\xa4\xbf", b"\xcc\x88", b"\xf0\x90\x90\x80", b"\xc3", b"1", b"the quick ",
                ]),
                0..200,
            ),
        ) {
            let text = pieces.concat();
            prop_assert_eq!(tokenize(&text), reference_tokenize(&text));
        }

        #[test]
        fn arbitrary_bytes_match_reference_tokenizer(text: Vec<u8>) {
            prop_assert_eq!(tokenize(&text), reference_tokenize(&text));
        }
    }
}
