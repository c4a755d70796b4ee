//! Extraction of selected keys from a JSON object, without building a tree of the rest.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;

use serde::de::{DeserializeSeed, Deserializer, Error, IgnoredAny, MapAccess, Visitor};
use serde_json::value::RawValue;

use super::layout::names_match;

/// An object's value for one column.
#[derive(Debug, Clone, Default)]
pub(super) struct JsonField<'a> {
    value: Option<&'a RawValue>,
    is_exact: bool,
}

impl<'a> JsonField<'a> {
    /// Returns whether the object has the key.
    pub(super) fn is_present(&self) -> bool {
        self.value.is_some()
    }

    /// Returns the value as text, and whether it is a string. The text is the content of a string,
    /// or the raw JSON of any other value. Returns `None` for `null`.
    pub(super) fn text(&self) -> Option<(Cow<'a, str>, bool)> {
        let raw = self.value?.get();
        match raw.as_bytes().first() {
            Some(b'"') => serde_json::from_str::<Text<'a>>(raw).ok().map(|text| (text.0, true)),
            _ if raw == "null" => None,
            _ => Some((Cow::Borrowed(raw), false)),
        }
    }
}

/// Returns the keys of the object in `line`.
pub(super) fn keys(line: &[u8]) -> Vec<String> {
    let object = serde_json::from_slice::<BTreeMap<String, IgnoredAny>>(line);
    object.unwrap_or_default().into_keys().collect()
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
                let is_exact = key == column.as_str();
                if !is_exact && !names_match(&key, column) {
                    continue;
                }
                let value = match value {
                    Some(value) => value,
                    None => *value.insert(map.next_value::<&'a RawValue>()?),
                };
                if field.value.is_some() && field.is_exact == is_exact {
                    return Err(A::Error::custom(format!("duplicate key `{key}`")));
                }
                if is_exact || !field.is_exact {
                    *field = JsonField { value: Some(value), is_exact };
                }
            }
            if value.is_none() {
                map.next_value::<IgnoredAny>()?;
            }
        }
        Ok(())
    }
}
