//! The line encoding of key/value pairs: `key TAB value`.
//!
//! Backslashes are escaped as `\\`, newlines as `\n`, and tabs as `\t` except in the last column,
//! so every pair is one line. Only the output of a job that has read such lines is unescaped, so
//! that a copy round-trips.
//!
//! Each element of a collection is a separate line with one column per component, such as
//! `key TAB field TAB value`.

use std::io::{self, BufRead};

/// The format of an output file, which determines the key and value of each row.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum RowFormat {
    /// Lines, split at the first tab, or at the first space if there is no tab.
    #[default]
    Lines,
    /// The same with escapes, from a job that reads a store.
    EscapedLines,
    /// CSV rows whose key is their first `key_cells` cells. A key or value of several cells stays CSV.
    Table { key_cells: usize },
}

impl RowFormat {
    /// Reads the key and value of the next row.
    pub(super) fn read(self, file: &mut impl BufRead) -> io::Result<Option<(Vec<u8>, Vec<u8>)>> {
        let (mut row, mut quotes) = (Vec::new(), 0);
        // A quoted cell may span lines.
        while let length @ 1.. = file.read_until(b'\n', &mut row)? {
            let line = row.split_at(row.len() - length).1;
            quotes += memchr::memchr_iter(b'"', line).count();
            if quotes % 2 == 0 || !matches!(self, Self::Table { .. }) {
                break;
            }
        }
        if row.is_empty() {
            return Ok(None);
        }
        let row = row.strip_suffix(b"\n").unwrap_or(&row);
        Ok(Some(match self {
            Self::Lines => split(row, <[u8]>::to_vec),
            Self::EscapedLines => split(row, unescape),
            Self::Table { key_cells } => {
                let mut is_quoted = false;
                let mut cells = row.split(|byte| {
                    is_quoted ^= *byte == b'"';
                    *byte == b',' && !is_quoted
                });
                let key: Vec<&[u8]> = cells.by_ref().take(key_cells).collect();
                (join_cells(&key), join_cells(&cells.collect::<Vec<_>>()))
            }
        }))
    }
}

/// Returns the text of a single CSV cell, or else the row.
fn join_cells(cells: &[&[u8]]) -> Vec<u8> {
    let [[b'"', text @ .., b'"']] = cells else { return cells.join(&b',') };
    let pieces: Vec<&[u8]> = text.split(|byte| *byte == b'"').step_by(2).collect();
    pieces.join(&b'"')
}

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

fn split(line: &[u8], decode: fn(&[u8]) -> Vec<u8>) -> (Vec<u8>, Vec<u8>) {
    let tab = line.iter().position(|byte| *byte == b'\t');
    let end = tab.or_else(|| line.iter().position(|byte| *byte == b' '));
    let (key, value) = match end {
        Some(end) => (line.get(..end), line.get(end + 1..)),
        None => (Some(line), None),
    };
    (decode(key.unwrap_or_default()), decode(value.unwrap_or_default()))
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

    fn decode(line: &[u8]) -> (Vec<u8>, Vec<u8>) {
        split(line, unescape)
    }

    fn rows(format: RowFormat, mut text: &[u8]) -> Vec<(Vec<u8>, Vec<u8>)> {
        std::iter::from_fn(|| format.read(&mut text).expect("read")).collect()
    }

    #[test]
    fn lines_are_stored_verbatim() {
        let expected = [pair(b"k", br#""a\n\\"#), pair(b"", b""), pair(b"last", b"")];
        assert_eq!(rows(RowFormat::Lines, b"k\t\"a\\n\\\\\n\nlast"), expected);
    }

    #[test]
    fn table_rows_are_split_between_cells() {
        let table = |key_cells, text| rows(RowFormat::Table { key_cells }, text);
        let expected =
            [pair(b"New York", b"7"), pair(b"\"a\",\n\"\"b", b"1,\"x,y\""), pair(b"", b"")];
        assert_eq!(
            table(1, &b"New York,7\n\"\"\"a\"\",\n\"\"\"\"b\",1,\"x,y\"\n,\n"[..]),
            expected
        );
        assert_eq!(table(2, b"\"a,b\",c,1\n"), [pair(b"\"a,b\",c", b"1")]);
        assert_eq!(table(0, b"6\n"), [pair(b"", b"6")]);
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
