//! Custom key sort orders: by field, numeric and reverse.
//!
//! The shuffle only compares keys bytewise, so each key is given an order-preserving prefix. The
//! encoded key consists of the prefix, the key, and the prefix's length. The prefixes form a
//! prefix-free code, so ties in the custom order fall back to the keys' byte order.

use std::str::FromStr;

/// A sort specification such as `-k1,1 -k2,2nr`, as in `sort` and Hadoop's
/// `KeyFieldBasedComparator`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Order {
    parts: Vec<KeyPart>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct KeyPart {
    /// The first field and character, both 1-based.
    from: (usize, usize),
    /// The last field and character. `None` means the end of the key, and character 0 the end of
    /// the field.
    to: Option<(usize, usize)>,
    numeric: bool,
    reverse: bool,
}

const WHOLE_KEY: KeyPart = KeyPart { from: (1, 1), to: None, numeric: false, reverse: false };

/// The size of the trailing prefix length.
const LENGTH_BYTES: usize = 4;

impl FromStr for Order {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (mut parts, mut global) = (Vec::new(), WHOLE_KEY);
        let mut words = text.split_whitespace();
        while let Some(word) = words.next() {
            let invalid = || {
                format!("`{word}` is not -n, -r or -kFIELD[.CHARACTER][nr][,FIELD[.CHARACTER][nr]]")
            };
            let options = word.strip_prefix('-').ok_or_else(invalid)?;
            if let Some(part) = options.strip_prefix('k') {
                let part = if part.is_empty() { words.next().unwrap_or_default() } else { part };
                parts.push(KeyPart::parse(part).ok_or_else(invalid)?);
            } else if options.is_empty() || !global.apply_options(options) {
                return Err(invalid());
            }
        }
        for part in parts.iter_mut().filter(|part| !part.numeric && !part.reverse) {
            (part.numeric, part.reverse) = (global.numeric, global.reverse);
        }
        if parts.is_empty() {
            parts.push(global);
        }
        Ok(Self { parts })
    }
}

impl KeyPart {
    fn parse(text: &str) -> Option<Self> {
        let mut part = WHOLE_KEY;
        let mut position = |text: &str, character: usize| {
            let options = text.trim_start_matches(|c: char| c.is_ascii_digit() || c == '.');
            let position_text = text.get(..text.len() - options.len())?;
            let (field, character) = match position_text.split_once('.') {
                Some((field, character)) => (field, character.parse().ok()?),
                None => (position_text, character),
            };
            let field = field.parse().ok().filter(|field| *field > 0)?;
            part.apply_options(options).then_some((field, character))
        };
        let (from, to) = match text.split_once(',') {
            Some((from, to)) => (position(from, 1)?, Some(position(to, 0)?)),
            None => (position(text, 1)?, None),
        };
        (from.1 > 0).then_some(Self { from, to, ..part })
    }

    fn apply_options(&mut self, options: &str) -> bool {
        self.numeric |= options.contains('n');
        self.reverse |= options.contains('r');
        options.chars().all(|option| "nr".contains(option))
    }

    /// Returns the compared part of `key`, which is empty if the key has too few fields.
    fn extract<'a>(&self, key: &'a [u8], separator: &[u8]) -> &'a [u8] {
        let Some(field) = field_start(key, separator, self.from.0) else { return b"" };
        let begin_offset = field + self.from.1 - 1;
        let end = match self.to {
            Some((field, 0)) => {
                field_start(key, separator, field + 1).map(|next| next - separator.len())
            }
            Some((field, character)) => {
                field_start(key, separator, field).map(|start| start + character)
            }
            None => None,
        };
        let end = end.unwrap_or(key.len()).min(key.len());
        key.get(begin_offset..end).unwrap_or_default()
    }

    fn encode(&self, key: &[u8], separator: &[u8], out: &mut Vec<u8>) {
        let start = out.len();
        let part = self.extract(key, separator);
        if self.numeric {
            encode_number(part, out)
        } else {
            encode_text(part, out)
        }
        if self.reverse {
            out.iter_mut().skip(start).for_each(|byte| *byte = !*byte);
        }
    }
}

/// Returns the offset of the 1-based `field`.
fn field_start(key: &[u8], separator: &[u8], field: usize) -> Option<usize> {
    if field == 1 {
        return Some(0);
    }
    let offset = memchr::memmem::find_iter(key, separator).nth(field - 2)?;
    Some(offset + separator.len())
}

/// Encodes text with a terminator of two zero bytes. A zero in the text is escaped as `00 ff`,
/// which sorts after the terminator.
fn encode_text(text: &[u8], out: &mut Vec<u8>) {
    for byte in text {
        out.push(*byte);
        if *byte == 0 {
            out.push(0xff);
        }
    }
    out.extend([0, 0]);
}

/// Encodes a number as its sign, its count of integer digits, and its digits. Non-numeric text
/// counts as 0.
fn encode_number(text: &[u8], out: &mut Vec<u8>) {
    let text = text.trim_ascii_start();
    let (text, is_negative) = match text.strip_prefix(b"-") {
        Some(text) => (text, true),
        None => (text, false),
    };
    let digits = |text: &[u8]| text.iter().take_while(|byte| byte.is_ascii_digit()).count();
    let (integer, rest) = text.split_at(digits(text));
    let zeros = integer.iter().take_while(|byte| **byte == b'0').count();
    let integer = integer.get(zeros..).unwrap_or_default();
    let rest = rest.strip_prefix(b".").unwrap_or_default();
    let mut fraction = rest.get(..digits(rest)).unwrap_or_default();
    while let Some(shorter) = fraction.strip_suffix(b"0") {
        fraction = shorter;
    }
    if integer.is_empty() && fraction.is_empty() {
        out.push(2);
        return;
    }
    out.push(if is_negative { 1 } else { 3 });
    let start = out.len();
    out.extend((integer.len() as u32).to_be_bytes());
    out.extend(integer);
    out.extend(fraction);
    out.push(0);
    if is_negative {
        out.iter_mut().skip(start).for_each(|byte| *byte = !*byte);
    }
}

impl Order {
    /// Returns the highest field number that the specification names.
    pub fn fields(&self) -> usize {
        self.parts.iter().map(|part| part.to.map_or(part.from.0, |to| to.0)).max().unwrap_or(1)
    }

    /// Replaces the content of `out` with the encoded key.
    pub(super) fn encode(&self, key: &[u8], separator: &[u8], out: &mut Vec<u8>) {
        out.clear();
        self.parts.iter().for_each(|part| part.encode(key, separator, out));
        let length = out.len() as u32;
        out.extend_from_slice(key);
        out.extend(length.to_be_bytes());
    }
}

/// Extracts the original key from an encoded one.
pub(super) fn decode(key: &[u8]) -> &[u8] {
    let Some((key, length)) = key.split_last_chunk::<LENGTH_BYTES>() else { return key };
    key.get(u32::from_be_bytes(*length) as usize..).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use std::process::{Command, Stdio};

    use super::*;

    fn sorted(order: &str, keys: &[String]) -> Vec<String> {
        let order: Order = order.parse().expect(order);
        let encode = |key: &String| {
            let mut encoded = Vec::new();
            order.encode(key.as_bytes(), b".", &mut encoded);
            assert_eq!(decode(&encoded), key.as_bytes());
            encoded
        };
        let mut keys = keys.to_vec();
        keys.sort_by_cached_key(encode);
        keys
    }

    /// Sorts with GNU sort. Returns `None` if it is not available.
    fn sorted_by_shell(order: &str, keys: &[String]) -> Option<Vec<String>> {
        let dir = tempfile::tempdir().expect("temp dir");
        let file = dir.path().join("keys");
        std::fs::write(&file, keys.join("\n")).expect("written");
        let mut sort = Command::new("sort");
        sort.args(order.split_whitespace()).args(["-t", "."]).arg(file).env("LC_ALL", "C");
        let output = sort.stderr(Stdio::null()).output().ok()?;
        Some(String::from_utf8(output.stdout).ok()?.lines().map(str::to_owned).collect())
    }

    #[test]
    fn order_matches_gnu_sort() {
        let mut keys = Vec::new();
        for first in ["a", "ab", "", "b", "-7", "007", "70", "-70", "x"] {
            for second in ["", "1", "10", "9", "-1", "-10", "0", "-0", "abc", "1a"] {
                keys.extend([format!("{first}.{second}"), format!("{first}.{second}.z")]);
            }
        }
        keys.push("alone".to_owned());
        for order in [
            "-k1,1 -k2,2nr",
            "-k1,1",
            "-k2,2n",
            "-k2,2",
            "-k2n",
            "-k1.2,1",
            "-k2,2nr -k1,1r",
            "-k 2,2n -k1,1n",
            "-k1,1.1 -k2,2n",
        ] {
            let Some(expected) = sorted_by_shell(order, &keys) else { return };
            assert_eq!(sorted(order, &keys), expected, "{order}");
        }
        let numbers = ["-1.5", "-1.05", "-0.5", "0.0", ".25", "1", "1.5", "1.55", "12"];
        let numbers = numbers.map(str::to_owned);
        let order: Order = "-n".parse().expect("an order");
        let encoded = numbers.iter().map(|number| {
            let mut buf = Vec::new();
            order.encode(number.as_bytes(), b"\t", &mut buf);
            buf
        });
        assert!(encoded.is_sorted());
        assert_eq!(sorted("-r", &["a".into(), "ab".into(), "b".into()]), ["b", "ab", "a"]);
    }

    #[test]
    fn rejects_invalid_order() {
        for bad in ["k1", "-", "-k", "-k0", "-k1,0", "-f", "-k1f", "-k1.0", "-k1,x", "-k1,2,3"] {
            assert!(bad.parse::<Order>().is_err(), "{bad}");
        }
        assert_eq!("-k1,1 -k2,3nr".parse::<Order>().expect("an order").fields(), 3);
    }
}
