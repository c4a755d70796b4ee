//! Splitting of lines into key and value, following Hadoop Streaming's options.

use serde::{Deserialize, Serialize};

/// The key/value separators. By default, the separator is a tab and the key is one field.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fields {
    /// The non-empty field separator in mapper output (`stream.map.output.field.separator`).
    pub map_output: Vec<u8>,
    /// The number of fields in the key, at least 1 (`stream.num.map.output.key.fields`).
    pub key_fields: u32,
    /// The key/value separator in reducer input, and in combiner input and output
    /// (`stream.reduce.input.field.separator`).
    pub reduce_input: Vec<u8>,
}

impl Default for Fields {
    fn default() -> Self {
        Self { map_output: b"\t".to_vec(), key_fields: 1, reduce_input: b"\t".to_vec() }
    }
}

impl Fields {
    /// Splits a line of mapper output into its key and its value. The value includes the reduce
    /// input separator as a prefix. A line with too few fields is all key. `scratch` may be used
    /// to hold the value.
    pub(super) fn split<'a>(
        &self,
        line: &'a [u8],
        scratch: &'a mut Vec<u8>,
    ) -> (&'a [u8], &'a [u8]) {
        let Some(end) = self.key_end(line) else { return (line, b"") };
        let (key, rest) = line.split_at_checked(end).unwrap_or((line, b""));
        if self.map_output == self.reduce_input {
            return (key, rest);
        }
        scratch.clear();
        scratch.extend_from_slice(&self.reduce_input);
        scratch.extend_from_slice(rest.get(self.map_output.len()..).unwrap_or_default());
        (key, scratch)
    }

    /// Splits a line of combiner output, which has the format of reducer input, at the first reduce
    /// input separator. If that equals the map output separator, the key has as many fields as the
    /// mapper's.
    pub(super) fn split_combined<'a>(&self, line: &'a [u8]) -> (&'a [u8], &'a [u8]) {
        let end = if self.map_output == self.reduce_input {
            self.key_end(line)
        } else {
            find(line, &self.reduce_input)
        };
        end.and_then(|end| line.split_at_checked(end)).unwrap_or((line, b""))
    }

    fn key_end(&self, line: &[u8]) -> Option<usize> {
        let mut end = self.find(line)?;
        for _ in 1..self.key_fields {
            let next = end + self.map_output.len();
            end = next + self.find(line.get(next..).unwrap_or_default())?;
        }
        Some(end)
    }

    fn find(&self, line: &[u8]) -> Option<usize> {
        find(line, &self.map_output)
    }
}

fn find(line: &[u8], separator: &[u8]) -> Option<usize> {
    match separator {
        [byte] => memchr::memchr(*byte, line),
        bytes => memchr::memmem::find(line, bytes),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cut(fields: &Fields, line: &str) -> (String, String) {
        let mut scratch = Vec::new();
        let (key, value) = fields.split(line.as_bytes(), &mut scratch);
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        (text(key), text(value))
    }

    #[test]
    fn splits_key_by_options() {
        let dots =
            |key_fields| Fields { map_output: b".".to_vec(), key_fields, ..Fields::default() };
        let long = Fields { map_output: b"::".to_vec(), ..dots(2) };
        let same = Fields { reduce_input: b".".to_vec(), ..dots(1) };
        for (fields, line, key, value) in [
            (Fields::default(), "a\tb\tc", "a", "\tb\tc"),
            (Fields::default(), "a.b", "a.b", ""),
            (dots(1), "a.b.c", "a", "\tb.c"),
            (dots(2), "a.b.c", "a.b", "\tc"),
            (dots(3), "a.b.c", "a.b.c", ""),
            (dots(3), "a.b.c.", "a.b.c", "\t"),
            (long, "a::b:::c", "a::b", "\t:c"),
            (same, "a.b.c", "a", ".b.c"),
        ] {
            assert_eq!(cut(&fields, line), (key.to_owned(), value.to_owned()), "{fields:?} {line}");
        }
    }

    #[test]
    fn combiner_output_uses_reduce_separator() {
        let dots =
            |key_fields| Fields { map_output: b".".to_vec(), key_fields, ..Fields::default() };
        let tabs = Fields { key_fields: 2, ..Fields::default() };
        let arrows = Fields { reduce_input: b" => ".to_vec(), ..dots(2) };
        for (fields, line, key, value) in [
            (Fields::default(), "a\tb\tc", "a", "\tb\tc"),
            (dots(1), "a\t1.5", "a", "\t1.5"),
            (dots(2), "a.b\t7", "a.b", "\t7"),
            (dots(2), "a.b.c", "a.b.c", ""),
            (tabs, "a\tb\t7", "a\tb", "\t7"),
            (arrows, "a.b => c.d", "a.b", " => c.d"),
        ] {
            let (actual_key, rest) = fields.split_combined(line.as_bytes());
            assert_eq!((actual_key, rest), (key.as_bytes(), value.as_bytes()), "{fields:?} {line}");
        }
    }
}
