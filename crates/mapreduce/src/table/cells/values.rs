//! Null values, and the types that cells can have.

use super::date::parse_date;
use super::number::parse_number;
use crate::table::options::{ReadOptions, ValueType};
use crate::table::trim_cell;

/// A row's value for one column.
#[derive(Debug, Clone, Copy)]
pub(in crate::table) enum Field<'a> {
    /// A cell of a delimited row.
    Cell(&'a [u8]),
    JsonString(&'a [u8]),
    /// The text of any other JSON value. A number has a decimal point, and no thousands separator.
    JsonLiteral(&'a [u8]),
    /// JSON's `null`, or a missing key.
    JsonNull,
}

/// The spellings of null in any column. Among text, they must be unquoted.
const NULLS: [&[u8]; 4] = [b"NULL", b"null", b"NA", b"\\N"];

/// The placeholders for a missing number or date, in lowercase. In text, they are ordinary values.
const PLACEHOLDERS: [&[u8]; 7] = [b"null", b"na", b"n/a", b"#n/a", b"none", b"nil", b"-"];

impl<'a> Field<'a> {
    #[inline]
    pub(in crate::table) fn text(self) -> &'a [u8] {
        match self {
            Self::Cell(text) | Self::JsonString(text) | Self::JsonLiteral(text) => text,
            Self::JsonNull => b"",
        }
    }

    /// Removes the whitespace that quotes have preserved, which is not part of a number or date.
    #[inline]
    pub(in crate::table) fn trimmed(self) -> Self {
        match self {
            Self::Cell(text) => Self::Cell(trim_cell(text)),
            Self::JsonString(text) => Self::JsonString(trim_cell(text)),
            Self::JsonLiteral(_) | Self::JsonNull => self,
        }
    }

    /// Returns whether the field is null in a column of text.
    #[inline]
    pub(in crate::table) fn is_null(self, options: &ReadOptions) -> bool {
        match (self, &options.nulls) {
            (Self::JsonNull | Self::Cell(b""), _) => true,
            (_, Some(nulls)) => nulls.iter().any(|null| null.as_bytes() == self.text()),
            (Self::Cell(text), None) => NULLS.contains(&text),
            (_, None) => false,
        }
    }

    /// Returns whether the field is null in a column of numbers or dates.
    #[inline]
    pub(in crate::table) fn is_missing(self, options: &ReadOptions) -> bool {
        let is_placeholder = |placeholder: &&[u8]| self.text().eq_ignore_ascii_case(placeholder);
        match (self.text(), &options.nulls) {
            ([], _) => true,
            ([b'0'..=b'9', ..] | [_, _, _, _, _, ..], None) => false,
            (_, None) => self.is_null(options) || PLACEHOLDERS.iter().any(is_placeholder),
            (_, Some(_)) => self.is_null(options),
        }
    }
}

/// Returns whether a cell is a number, a date, a boolean or digits with symbols, such as `$5`.
pub(in crate::table) fn is_typed(cell: &str) -> bool {
    if !cell.contains(|character: char| character.is_ascii_digit()) {
        return ["true", "false"].iter().any(|word| cell.eq_ignore_ascii_case(word));
    }
    // A cell with a delimiter is several cells, read with the wrong one.
    !cell.contains(|character: char| character.is_alphabetic() || "\t;|\x01".contains(character))
        || parse_number(cell.as_bytes()).is_ok()
        || parse_date(cell.as_bytes()).is_some()
}

/// Returns the type by which a cell would be compared, or `None` if text order would mislead, as
/// for `$5`, `12 kg`, `Jan 5, 2025` or `NaN`.
pub(in crate::table) fn natural_type(cell: &[u8]) -> Option<ValueType> {
    if parse_number(cell).is_ok() {
        return Some(ValueType::Number);
    }
    if parse_date(cell).is_some() {
        return Some(ValueType::Date);
    }
    let text = String::from_utf8_lossy(cell);
    let has_digit = |word: &str| word.contains(|character: char| character.is_ascii_digit());
    let is_name = |word: &str| word.starts_with(char::is_alphabetic) || !has_digit(word);
    let is_text = text.split_whitespace().all(is_name) && text.parse::<f64>().is_err();
    is_text.then_some(ValueType::Text)
}
