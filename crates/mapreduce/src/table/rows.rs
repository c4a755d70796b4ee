//! The row type that mappers receive.

use std::borrow::Cow;

use super::cells::values::Field;
use super::csv::{Row, bytes_after_quote};
use super::json::JsonField;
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
        /// The row as written, without its line ending.
        source: &'a [u8],
        indexes: &'a [usize],
        has_quotes: bool,
    },
    /// A JSON object, with each column's text and whether it is a string.
    Object {
        line: &'a [u8],
        fields: &'a [JsonField<'a>],
        texts: &'a [Option<(Cow<'a, str>, bool)>],
    },
}

impl TableRow<'_> {
    /// Returns the value of a column, by its index among the job's columns. A missing value
    /// is empty. Whitespace is trimmed, except inside quotes.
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
            Values::Cells { row, source, indexes, has_quotes } => {
                let index = indexes.get(column).copied().unwrap_or(usize::MAX);
                let cell = row.cell(index);
                let text = trim_cell(cell);
                let may_be_quoted = text.len() < cell.len() && *has_quotes && row.has_quotes();
                Field::Cell(if may_be_quoted {
                    self.trim_outside_quotes(cell, source, index)?
                } else {
                    text
                })
            }
            Values::Object { texts, .. } => match texts.get(column) {
                Some(Some((text, true))) => Field::JsonString(text.as_bytes()),
                Some(Some((text, false))) => Field::JsonLiteral(text.as_bytes()),
                _ => Field::JsonNull,
            },
        })
    }

    /// Returns whether a column's cell is in quotes.
    pub(super) fn is_quoted(&self, column: usize) -> bool {
        let (Values::Cells { row, source, indexes, has_quotes: true }, Some(cells)) =
            (&self.values, self.layout.cells())
        else {
            return false;
        };
        let Some(&index) = indexes.get(column).filter(|_| row.has_quotes()) else { return false };
        bytes_after_quote(source, index, cells.separator, cells.escape).is_some()
            || trim_cell(row.cell(index)).starts_with(b"\"")
    }

    /// Trims `cell`, which is at `index` in the row `source`, but keeps whitespace inside quotes.
    #[cold]
    fn trim_outside_quotes<'c>(
        &self,
        cell: &'c [u8],
        source: &[u8],
        index: usize,
    ) -> Result<&'c [u8], UserError> {
        if let Some(cells) = self.layout.cells()
            && let Some(padding) = bytes_after_quote(source, index, cells.separator, cells.escape)
        {
            let (quoted, rest) = cell.split_at(cell.len().saturating_sub(padding));
            return Ok(if trim_cell(rest).is_empty() { quoted } else { cell.trim_ascii_end() });
        }
        match trim_cell(cell) {
            text if !text.starts_with(b"\"") => Ok(text),
            // The CSV parser reads a quote that follows whitespace as literal.
            [_, inner @ .., b'"'] if !inner.contains(&b'"') => Ok(inner),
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
