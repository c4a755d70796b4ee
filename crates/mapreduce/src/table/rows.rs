//! The row type that mappers receive.

use std::borrow::Cow;

use super::cells::values::Field;
use super::csv::Row;
use super::layout::Layout;
use super::location::RowLocation;
use super::trim_cell;
use crate::error::UserError;

/// A table row, as passed to a row mapper.
pub struct TableRow<'a> {
    pub(super) values: Values<'a>,
    pub(super) location: RowLocation<'a>,
    pub(super) layout: &'a Layout,
}

/// The source of a row's column values.
pub(super) enum Values<'a> {
    Cells {
        row: Row<'a>,
        indexes: &'a [usize],
        has_quotes: bool,
    },
    /// A JSON object, with each column's text and whether it is a string.
    Object {
        line: &'a [u8],
        texts: &'a [Option<(Cow<'a, str>, bool)>],
    },
}

impl TableRow<'_> {
    /// Returns the trimmed value of a column, by its index among the job's columns. A missing value
    /// is empty.
    ///
    /// # Errors
    /// Fails if the cell is malformed. The error names its line.
    #[inline]
    pub fn cell(&self, column: usize) -> Result<&[u8], UserError> {
        self.field(column).map(Field::text)
    }

    /// Like [`TableRow::cell`], but keeps the type of a JSON value.
    #[inline]
    pub(super) fn field(&self, column: usize) -> Result<Field<'_>, UserError> {
        Ok(match &self.values {
            Values::Cells { row, indexes, has_quotes } => {
                let cell = row.cell(indexes.get(column).copied().unwrap_or(usize::MAX));
                let text = trim_cell(cell);
                let is_late_quote =
                    text.len() < cell.len() && *has_quotes && text.starts_with(b"\"");
                Field::Cell(if is_late_quote { self.unquote(text)? } else { text })
            }
            Values::Object { texts, .. } => match texts.get(column) {
                Some(Some((text, true))) => Field::JsonString(trim_cell(text.as_bytes())),
                Some(Some((text, false))) => Field::JsonLiteral(text.as_bytes()),
                _ => Field::JsonNull,
            },
        })
    }

    /// Unquotes a cell whose quote follows whitespace, which the CSV parser reads as literal.
    #[cold]
    fn unquote<'c>(&self, text: &'c [u8]) -> Result<&'c [u8], UserError> {
        match text {
            [_, inner @ .., b'"'] if !inner.contains(&b'"') => Ok(trim_cell(inner)),
            _ => Err(self.error(
                "whitespace before a quote\nhint: remove whitespace between separators and quotes, \
                 or pass --no-quotes if quotes are literal",
            )),
        }
    }

    /// Returns an error that names the row's line.
    pub fn error(&self, message: &str) -> UserError {
        self.location.error(message)
    }
}
