//! The line encoding of key/value pairs: `key TAB value`.
//!
//! Backslashes are escaped as `\\`, newlines as `\n`, and tabs as `\t` except in the last column,
//! so every pair is one line and round-trips. Decoding leaves any other backslash sequence
//! unchanged.
//!
//! Each element of a collection is a separate line with one column per component, such as
//! `key TAB field TAB value`.

/// Appends the line for a key and the components of its value or of one element.
pub(super) fn encode<P: AsRef<[u8]>>(key: &[u8], parts: &[P], out: &mut Vec<u8>) {
    escape(key, true, out);
    for (index, part) in parts.iter().enumerate() {
        out.push(b'\t');
        escape(part.as_ref(), index + 1 < parts.len(), out);
    }
    out.push(b'\n');
}

fn escape(bytes: &[u8], escape_tabs: bool, out: &mut Vec<u8>) {
    for byte in bytes {
        match byte {
            b'\\' => out.extend_from_slice(b"\\\\"),
            b'\n' => out.extend_from_slice(b"\\n"),
            b'\t' if escape_tabs => out.extend_from_slice(b"\\t"),
            byte => out.push(*byte),
        }
    }
}

/// Decodes a line, without its newline, into a key and a value. It is split at the first tab, or at
/// the first space if it has no tab.
pub(super) fn decode(line: &[u8]) -> (Vec<u8>, Vec<u8>) {
    let tab = line.iter().position(|byte| *byte == b'\t');
    let end = tab.or_else(|| line.iter().position(|byte| *byte == b' '));
    let (key, value) = match end {
        Some(end) => (line.get(..end), line.get(end + 1..)),
        None => (Some(line), None),
    };
    (unescape(key.unwrap_or_default()), unescape(value.unwrap_or_default()))
}

fn unescape(text: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text;
    while let Some((first, after)) = rest.split_first() {
        let unescaped = match (first, after.first()) {
            (b'\\', Some(b'\\')) => Some(b'\\'),
            (b'\\', Some(b'n')) => Some(b'\n'),
            (b'\\', Some(b't')) => Some(b'\t'),
            _ => None,
        };
        bytes.push(unescaped.unwrap_or(*first));
        rest = if unescaped.is_some() { after.get(1..).unwrap_or_default() } else { after };
    }
    bytes
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn pair(key: &[u8], value: &[u8]) -> (Vec<u8>, Vec<u8>) {
        (key.to_vec(), value.to_vec())
    }

    #[test]
    fn splits_at_tab_or_space() {
        assert_eq!(decode(b"a b\tc d"), pair(b"a b", b"c d"));
        assert_eq!(decode(b"word 7"), pair(b"word", b"7"));
        assert_eq!(decode(b"alone"), pair(b"alone", b""));
        assert_eq!(decode(b"a\\d\t\\"), pair(b"a\\d", b"\\"));
        assert_eq!(decode(b""), pair(b"", b""));
    }

    #[test]
    fn element_parts_are_columns() {
        let mut lines = Vec::new();
        encode(b"h", &["a\tfield", "a\tvalue\n"], &mut lines);
        encode(b"s", &["member", "1.5"], &mut lines);
        assert_eq!(lines, b"h\ta\\tfield\ta\tvalue\\n\ns\tmember\t1.5\n");
    }

    proptest! {
        #[test]
        fn pairs_round_trip_as_one_line(
            key in prop::collection::vec(prop::sample::select(&b"\\\n\tnt a\xff"[..]), 0..12),
            value in prop::collection::vec(prop::sample::select(&b"\\\n\tnt a\0"[..]), 0..12),
        ) {
            let mut line = Vec::new();
            encode(&key, &[&value], &mut line);
            prop_assert_eq!(line.pop(), Some(b'\n'));
            prop_assert!(!line.contains(&b'\n'));
            prop_assert_eq!(decode(&line), (key, value));
        }
    }
}
