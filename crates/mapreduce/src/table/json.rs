//! Extraction of selected keys from a JSON object, without building a tree of the rest.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;

use serde::de::{DeserializeSeed, Deserializer, Error, IgnoredAny, MapAccess, Visitor};
use serde_json::value::RawValue;

use super::cells::values::Field;
use super::layout::names_match;

/// An object's value for one column.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct JsonField<'a> {
    /// The value as written, which is valid JSON.
    value: Option<&'a [u8]>,
    is_exact: bool,
}

impl<'a> JsonField<'a> {
    /// Returns whether the object has the key.
    pub(super) fn is_present(&self) -> bool {
        self.value.is_some()
    }

    /// Takes the value of a key that names the column. An exact spelling wins over another. Returns
    /// false if the key is a duplicate.
    #[inline]
    pub(super) fn assign(&mut self, value: &'a [u8], is_exact: bool) -> bool {
        let is_duplicate = self.value.is_some() && self.is_exact == is_exact;
        if is_exact || !self.is_exact {
            *self = JsonField { value: Some(value), is_exact };
        }
        !is_duplicate
    }

    /// Returns the value. A string keeps its escapes.
    #[inline(always)]
    pub(super) fn as_written(&self) -> Field<'a> {
        match self.value {
            Some([b'"', text @ .., _]) => Field::JsonString(text),
            None | Some([b'n', ..]) => Field::JsonNull,
            Some(raw) => Field::JsonLiteral(raw),
        }
    }

    /// Returns the content of a string that has escapes.
    #[inline(always)]
    pub(super) fn unescape(&self) -> Option<Vec<u8>> {
        self.value.filter(|raw| raw.starts_with(b"\"") && raw.contains(&b'\\')).map(unescape)
    }
}

fn unescape(raw: &[u8]) -> Vec<u8> {
    let text = serde_json::from_slice(raw).or_else(|_| serde_json::from_slice(&repair(raw)));
    text.map_or_else(|_| raw.to_vec(), String::into_bytes)
}

/// Returns the content of a key, if it is valid.
pub(super) fn decode_key(raw: &[u8]) -> Option<Cow<'_, str>> {
    serde_json::from_slice(raw).ok().map(|Text(key)| key)
}

/// Returns whether `key` is the exact spelling of `column`, or `None` if it names another column.
pub(super) fn match_column(key: &str, column: &str) -> Option<bool> {
    let is_exact = key == column;
    (is_exact || names_match(key, column)).then_some(is_exact)
}

/// Returns the keys of the object in `line`.
pub(super) fn keys(line: &[u8]) -> Vec<String> {
    let object = serde_json::from_slice::<BTreeMap<String, IgnoredAny>>(&repair(line));
    object.unwrap_or_default().into_keys().collect()
}

/// Rewrites what Python and JavaScript emit but `serde_json` rejects. `NaN` and the infinities
/// become strings, and an unpaired surrogate becomes U+FFFD.
#[cold]
pub(super) fn repair(mut text: &[u8]) -> Vec<u8> {
    const NON_FINITE: [&[u8]; 3] = [b"NaN", b"Infinity", b"-Infinity"];
    let (mut out, mut is_in_string) = (Vec::with_capacity(text.len()), false);
    while let Some(&first) = text.first() {
        let mut length = 1;
        if is_in_string && first == b'\\' {
            length = match (escaped_unit(text), text.get(6..).and_then(escaped_unit)) {
                (Some(0xd800..=0xdbff), Some(0xdc00..=0xdfff)) => 12,
                (Some(0xd800..=0xdfff), _) => {
                    out.extend_from_slice(b"\\ufffd");
                    text = text.get(6..).unwrap_or_default();
                    continue;
                }
                _ => 2,
            };
        } else if !is_in_string
            && let Some(word) = NON_FINITE.iter().find(|word| text.starts_with(word))
        {
            out.extend([b"\"", *word, b"\""].concat());
            text = text.get(word.len()..).unwrap_or_default();
            continue;
        }
        is_in_string ^= first == b'"';
        let (copied, rest) = text.split_at(length.min(text.len()));
        out.extend_from_slice(copied);
        text = rest;
    }
    out
}

/// Parses the `\uXXXX` at the start of `text`.
fn escaped_unit(text: &[u8]) -> Option<u16> {
    let digits = text.strip_prefix(b"\\u")?.get(..4)?;
    u16::from_str_radix(std::str::from_utf8(digits).ok()?, 16).ok()
}

#[derive(serde::Deserialize)]
struct Text<'a>(#[serde(borrow)] Cow<'a, str>);

/// A serde visitor that extracts the values of `columns` from an object.
struct ColumnVisitor<'c, 'f, 'a> {
    columns: &'c [String],
    fields: &'f mut [JsonField<'a>],
}

/// Extracts the values of `columns` from the object in `line`.
///
/// # Errors
/// Fails if the line is not a JSON object, or has a duplicate key for a column.
pub(super) fn extract_fields<'a>(
    line: &'a [u8],
    columns: &[String],
    fields: &mut [JsonField<'a>],
) -> Result<(), serde_json::Error> {
    fields.fill(JsonField::default());
    let mut deserializer = serde_json::Deserializer::from_slice(line);
    ColumnVisitor { columns, fields }.deserialize(&mut deserializer)?;
    deserializer.end()
}

impl<'a> DeserializeSeed<'a> for ColumnVisitor<'_, '_, 'a> {
    type Value = ();

    fn deserialize<D: Deserializer<'a>>(self, deserializer: D) -> Result<(), D::Error> {
        deserializer.deserialize_map(self)
    }
}

impl<'a> Visitor<'a> for ColumnVisitor<'_, '_, 'a> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON object")
    }

    fn visit_map<A: MapAccess<'a>>(self, mut map: A) -> Result<(), A::Error> {
        while let Some(Text(key)) = map.next_key::<Text<'a>>()? {
            let mut value = None;
            for (column, field) in self.columns.iter().zip(self.fields.iter_mut()) {
                let Some(is_exact) = match_column(&key, column) else { continue };
                let value = match value {
                    Some(value) => value,
                    None => *value.insert(map.next_value::<&'a RawValue>()?),
                };
                if !field.assign(value.get().as_bytes(), is_exact) {
                    return Err(A::Error::custom(format!("duplicate key `{key}`")));
                }
            }
            if value.is_none() {
                map.next_value::<IgnoredAny>()?;
            }
        }
        Ok(())
    }
}
