//! Escaping of object keys that the `object_store` crate rejects: keys with empty segments
//! (`a//b`), `.` or `..` segments, control characters, or a leading or trailing space.
//!
//! An escape sequence is [`ESCAPE`] followed by one character. See [`escape_key`].

/// The escape character, from the Unicode private use area.
pub(super) const ESCAPE: char = '\u{f8fe}';

/// The escape code for the empty string. It disguises an empty, `.` or `..` segment.
const EMPTY_CODE: char = '!';
/// The escape code for the escape character itself.
const ESCAPE_CODE: char = '~';

/// Escapes a key.
pub(super) fn escape_key(key: &str) -> String {
    let mut escaped = String::with_capacity(key.len());
    let last = key.split('/').count() - 1;
    for (number, part) in key.split('/').enumerate() {
        if number > 0 {
            escaped.push('/');
        }
        for (offset, char) in part.char_indices() {
            let is_first = number == 0 && offset == 0;
            let is_last = number == last && offset + char.len_utf8() == part.len();
            match char {
                ESCAPE => escaped.extend([ESCAPE, ESCAPE_CODE]),
                ' ' if is_first || is_last => escaped.extend([ESCAPE, toggle_control(' ')]),
                char if char.is_ascii_control() => escaped.extend([ESCAPE, toggle_control(char)]),
                char => escaped.push(char),
            }
        }
        if matches!(part, "" | "." | "..") && !key.is_empty() {
            escaped.extend([ESCAPE, EMPTY_CODE]);
        }
    }
    escaped
}

/// Maps a control character or space to its printable escape code, and back.
fn toggle_control(char: char) -> char {
    char::from(char as u8 ^ 0x40)
}

/// Decodes an escape code.
pub(super) fn decode_escape(code: char) -> Option<char> {
    match code {
        EMPTY_CODE => None,
        ESCAPE_CODE => Some(ESCAPE),
        code if code.is_ascii() => Some(toggle_control(code)),
        code => Some(code),
    }
}

/// Unescapes a key.
pub(super) fn unescape_key(escaped: &str) -> String {
    let mut key = String::with_capacity(escaped.len());
    let mut chars = escaped.chars();
    while let Some(char) = chars.next() {
        match char {
            ESCAPE => key.extend(chars.next().and_then(decode_escape)),
            char => key.push(char),
        }
    }
    key
}

#[cfg(test)]
mod tests {
    use object_store::path::Path;
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn ordinary_keys_are_not_escaped() {
        for key in ["", "a", "a/b c/d.gz", "part#1", "50%?", "\u{e4}/..."] {
            assert_eq!(escape_key(key), key);
        }
    }

    proptest! {
        #[test]
        fn escaping_round_trips(
            chars in prop::collection::vec(prop::sample::select(vec!['/', '.', ' ', 'a', '\n', '\0', ESCAPE, '!', '~', '\u{7f}', '%', '\u{e4}']), 1..12),
        ) {
            let key: String = chars.into_iter().collect();
            let spelled = escape_key(&key);
            prop_assert_eq!(unescape_key(&spelled), key.clone());
            let path = Path::parse(&spelled).expect("valid path");
            prop_assert_eq!(path.as_ref(), &spelled);
        }
    }
}
