//! A fast path for JSON objects, which mostly repeat the keys of the line before.
//!
//! The text between two values, with its key and punctuation, is compared as bytes with that of the
//! previous object. Only the values are scanned. Whatever this does not accept goes to `serde_json`,
//! which also words the errors.

use serde::de::IgnoredAny;
use wide::u8x16;

use super::cells::values::Field;
use super::columns::{Column, ROWS_MAX, Span, filter_rows};
use super::json::{JsonField, decode_key, match_column};

/// The limits on the remembered keys.
const KEYS_MAX: usize = 4096;
const GAP_BYTES_MAX: usize = 256;

const LANE_BYTES: usize = 16;

/// The text before a value.
#[derive(Default)]
struct Gap {
    text: Vec<u8>,
    /// The start of `text`, and the positions that it fills.
    head: (u8x16, u32),
    /// The columns that the key names, each with whether it is spelt exactly.
    columns: Vec<(usize, bool)>,
}

/// The gaps of the previous object.
#[derive(Default)]
pub(super) struct JsonScanner {
    gaps: Vec<Gap>,
}

impl JsonScanner {
    /// Like [`extract_fields`](super::json::extract_fields), for a line of UTF-8 text that is the
    /// first `length` bytes of `window`. Returns `None` if it is invalid, or merely unusual.
    #[inline]
    pub(super) fn extract_fields<'a>(
        &mut self,
        (window, length): (&'a [u8], usize),
        columns: &[String],
        fields: &mut [JsonField<'a>],
    ) -> Option<()> {
        let (line, mut at) = (window.get(..length)?, 0);
        for index in 0..KEYS_MAX {
            let rest = window.get(at..)?;
            if !self.gaps.get(index).is_some_and(|gap| gap.precedes(rest)) {
                if index > 0 && skip_spaces(line.get(at..)?) == b"}" {
                    return Some(());
                }
                self.learn(index, line.get(at..)?, columns)?;
            }
            let gap = self.gaps.get(index)?;
            let start = at + gap.text.len();
            at = value_end(window, line, start)?;
            for &(column, is_exact) in &gap.columns {
                fields.get_mut(column)?.assign(line.get(start..at)?, is_exact).then_some(())?;
            }
        }
        None
    }

    /// Fills in the columns `names` for the given lines of `text`. Returns the rows that it accepts, and
    /// whose values have no escapes.
    pub(super) fn gather(
        &mut self,
        text: &[u8],
        (lines, rows): (&[Span; ROWS_MAX], u64),
        names: &[String],
        columns: &mut Vec<Column>,
    ) -> u64 {
        columns.resize_with(names.len(), Column::default);
        columns.iter_mut().for_each(|column| column.literals = 0);
        let mut fields = vec![JsonField::default(); names.len()];
        filter_rows(rows, |row| {
            let Span { start, length } = lines[row];
            fields.fill(JsonField::default());
            let mut is_plain =
                self.extract_fields((&text[start..], length), names, &mut fields).is_some();
            for (field, column) in fields.iter().zip(&mut *columns) {
                let field = field.as_written();
                is_plain &= !matches!(field, Field::JsonString(text) if text.contains(&b'\\'));
                column.literals |= u64::from(matches!(field, Field::JsonLiteral(_))) << row;
                let offset = field.text().first().and_then(|first| text.element_offset(first));
                column.cells[row] =
                    Span { start: offset.unwrap_or(start), length: field.text().len() };
            }
            is_plain
        })
    }

    /// Parses the gap at the start of `text`, and remembers it as number `index`.
    #[inline(never)]
    fn learn(&mut self, index: usize, text: &[u8], columns: &[String]) -> Option<()> {
        let opening = if index == 0 { b"{" } else { b"," };
        let key = skip_spaces(skip_spaces(text).strip_prefix(opening)?);
        let key_end = key.starts_with(b"\"").then(|| string_end(key, 0))??;
        let (key, rest) = key.split_at_checked(key_end)?;
        let rest = skip_spaces(skip_spaces(rest).strip_prefix(b":")?);
        let text = text.get(..text.len() - rest.len()).filter(|it| it.len() <= GAP_BYTES_MAX)?;
        let key = decode_key(key)?;
        if index == self.gaps.len() {
            self.gaps.push(Gap::default());
        }
        let gap = self.gaps.get_mut(index)?;
        text.clone_into(&mut gap.text);
        gap.head = (lane(text), (1 << text.len().min(LANE_BYTES)) - 1);
        gap.columns.clear();
        let named = |(number, column): (_, &String)| Some((number, match_column(&key, column)?));
        gap.columns.extend(columns.iter().enumerate().filter_map(named));
        Some(())
    }
}

impl Gap {
    #[inline(always)]
    fn precedes(&self, text: &[u8]) -> bool {
        let (head, filled) = self.head;
        lane(text).simd_eq(head).to_bitmask() & filled == filled
            && (self.text.len() <= LANE_BYTES || text.starts_with(&self.text))
            && text.get(self.text.len()) != Some(&b' ')
    }
}

/// Loads the start of `text`, padded with zeros, which are valid nowhere in JSON.
#[inline(always)]
fn lane(text: &[u8]) -> u8x16 {
    u8x16::from_array(text.first_chunk().copied().unwrap_or_else(|| {
        std::hint::cold_path();
        std::array::from_fn(|index| text.get(index).copied().unwrap_or_default())
    }))
}

fn skip_spaces(text: &[u8]) -> &[u8] {
    let spaces = text.iter().take_while(|byte| matches!(byte, b' ' | b'\t')).count();
    &text[spaces..]
}

/// Returns the first offset from `at` on that `stops` marks. It must mark a zero byte.
#[inline(always)]
fn find(text: &[u8], mut at: usize, stops: impl Fn(u8x16) -> u8x16) -> usize {
    loop {
        match stops(lane(text.get(at..).unwrap_or_default())).to_bitmask() {
            0 => at += LANE_BYTES,
            marks => return at + marks.trailing_zeros() as usize,
        }
    }
}

/// Returns the end of the value at `start`. `window` continues `line` with a line ending, or not at all.
#[inline(always)]
fn value_end(window: &[u8], line: &[u8], start: usize) -> Option<usize> {
    match line.get(start..)? {
        [b'"', ..] => string_end(window, start),
        [b'0'..=b'9', ..] => number_end(window, start),
        [b'-', ..] => number_end(window, start + 1),
        [b'n', b'u', b'l', b'l', ..] | [b't', b'r', b'u', b'e', ..] => Some(start + 4),
        [b'f', b'a', b'l', b's', b'e', ..] => Some(start + 5),
        nested @ [b'{' | b'[', ..] => nested_bytes(nested).map(|bytes| start + bytes),
        _ => None,
    }
}

#[inline(never)]
fn nested_bytes(text: &[u8]) -> Option<usize> {
    let mut values = serde_json::Deserializer::from_slice(text).into_iter::<IgnoredAny>();
    values.next()?.ok().map(|_| values.byte_offset())
}

#[inline(always)]
fn string_end(text: &[u8], start: usize) -> Option<usize> {
    let is = |bytes: u8x16, byte| bytes.simd_eq(u8x16::splat(byte));
    let stops = |bytes| is(bytes, b'"') | is(bytes, b'\\') | is(bytes & u8x16::splat(0xe0), 0);
    let mut at = start + 1;
    loop {
        at = find(text, at, stops);
        at += match text.get(at..)? {
            [b'"', ..] => return Some(at + 1),
            [b'\\', b'"' | b'\\' | b'/' | b'b' | b'f' | b'n' | b'r' | b't', ..] => 2,
            [b'\\', b'u', rest @ ..] if rest.get(..4)?.iter().all(u8::is_ascii_hexdigit) => 6,
            _ => return None,
        };
    }
}

/// Returns the end of the unsigned number at `start`.
#[inline(always)]
fn number_end(text: &[u8], start: usize) -> Option<usize> {
    let is_no_digit = |bytes: u8x16| (bytes - u8x16::splat(b'0')).simd_gt(u8x16::splat(9));
    let digits_end = |start| Some(find(text, start, is_no_digit)).filter(|end| *end > start);
    let mut end = digits_end(start).filter(|end| *end == start + 1 || text[start] != b'0')?;
    if text.get(end) == Some(&b'.') {
        end = digits_end(end + 1)?;
    }
    match text.get(end..)? {
        [b'e' | b'E', b'+' | b'-', ..] => digits_end(end + 2),
        [b'e' | b'E', ..] => digits_end(end + 1),
        _ => Some(end),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::sample::{Index, select};

    use super::*;
    use crate::table::json::extract_fields;

    const KEYS: [&str; 7] =
        ["a", "A", " a", "\\u0061", "\u{e9}", "a key of over sixteen bytes", "a key of over 16"];
    const VALUES: [&str; 14] = [
        "0",
        "-0.5",
        "12345678901234567890.25",
        "1e5",
        "2.5E-3",
        "null",
        "true",
        "false",
        "\"\"",
        "\"a text that takes several lanes, \u{e9}\"",
        "\"\\\"\\\\\\u00e9\\n\"",
        "\"\\ud800\"",
        "[1, \"]\"]",
        "{\"a\": {}}",
    ];

    fn object() -> impl Strategy<Value = String> {
        let members = prop::collection::vec((select(&KEYS[..]), select(&VALUES[..])), 1..4);
        (members, select(&["", " "][..])).prop_map(|(members, space)| {
            let member = |(key, value): &(&str, &str)| format!("{space}\"{key}\":{space}{value}");
            format!("{{{}{space}}}", members.iter().map(member).collect::<Vec<_>>().join(","))
        })
    }

    /// Checks that an accepted line has the fields that `serde_json` finds. Returns whether the scanner
    /// and `serde_json` accept it.
    fn check(scanner: &mut JsonScanner, line: &str, next: &str) -> [bool; 2] {
        let columns = ["a", "\u{c9}", KEYS[5]].map(String::from);
        let (window, mut fields) = (format!("{line}{next}"), [[JsonField::default(); 3]; 2]);
        let [found, expected] = &mut fields;
        let is_found = scanner.extract_fields((window.as_bytes(), line.len()), &columns, found);
        let is_valid = extract_fields(line.as_bytes(), &columns, expected).is_ok();
        assert!(is_found.is_none() || is_valid && found == expected, "{line}");
        [is_found.is_some(), is_valid]
    }

    proptest! {
        #[test]
        fn agrees_with_serde_on_valid_and_edited_objects(
            objects in prop::collection::vec(object(), 1..8),
            edits in prop::collection::vec(
                (any::<Index>(), 0..2_usize, select(&b"\"\\,:{}[]0.e-+u \t\r\x01"[..]), any::<bool>()),
                16,
            ),
            next in select(&["", "\n", "\r\n\"}\n", " \n]}\n"][..]),
        ) {
            let mut scanner = JsonScanner::default();
            for object in objects {
                let [is_found, is_valid] = check(&mut scanner, &object, next);
                prop_assert_eq!(is_found, is_valid, "{}", object);
                for (at, removed, byte, inserts) in &edits {
                    let (mut edited, at) = (Vec::from_iter(object.chars()), *at);
                    let at = at.index(edited.len());
                    edited.splice(at..at + removed, inserts.then_some(char::from(*byte)));
                    check(&mut scanner, String::from_iter(edited).trim(), next);
                }
            }
        }
    }
}
