//! The row type that mappers receive.

use super::cells::values::Field;
use super::columns::ColumnBatch;
use super::csv::{Row, bytes_after_quote};
use super::json::JsonField;
use super::layout::Layout;
use super::location::RowLocation;
use super::{may_have_padding, trim_cell};
use crate::error::UserError;

/// A table row, as passed to a row mapper.
pub struct TableRow<'a> {
    pub(super) values: Values<'a>,
    pub(super) location: RowLocation<'a>,
    pub(super) layout: &'a Layout,
}

/// A consumer of rows.
pub(super) trait OnRow {
    fn row(&mut self, row: &TableRow<'_>) -> Result<(), UserError>;

    /// Returns whether rows should first be offered in batches.
    fn takes_columns(&self) -> bool {
        false
    }

    /// Consumes some rows of a batch, and returns them.
    fn columns(&mut self, _batch: &ColumnBatch<'_>) -> u64 {
        0
    }
}

impl<F: FnMut(&TableRow<'_>) -> Result<(), UserError>> OnRow for F {
    fn row(&mut self, row: &TableRow<'_>) -> Result<(), UserError> {
        self(row)
    }
}

/// The source of a row's column values.
pub(super) enum Values<'a> {
    Cells {
        row: Row<'a>,
        /// The row as written, without its line ending.
        source: &'a [u8],
        indexes: &'a [usize],
    },
    /// A JSON object.
    Object {
        line: &'a [u8],
        fields: &'a [JsonField<'a>],
        /// The columns whose strings have escapes, each with its content.
        unescaped: &'a [(usize, Vec<u8>)],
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
        match self.untrimmed_field(column) {
            Field::Cell(cell) if may_have_padding(cell) => self.trim(cell, column).map(Field::Cell),
            field => Ok(field),
        }
    }

    /// Like [`TableRow::field`], but keeps the whitespace around a cell.
    #[inline]
    fn untrimmed_field(&self, column: usize) -> Field<'_> {
        match &self.values {
            Values::Cells { row, indexes, .. } => {
                Field::Cell(row.cell(indexes.get(column).copied().unwrap_or(usize::MAX)))
            }
            Values::Object { fields, unescaped, .. } => {
                let field = fields.get(column).map_or(Field::JsonNull, JsonField::as_written);
                match unescaped.iter().find(|(escaped, _)| *escaped == column) {
                    Some((_, text)) => Field::JsonString(text),
                    None => field,
                }
            }
        }
    }

    /// Returns whether a column's cell is in quotes.
    pub(super) fn is_quoted(&self, column: usize) -> bool {
        let (Values::Cells { row, source, indexes }, Some(cells)) =
            (&self.values, self.layout.cells())
        else {
            return false;
        };
        let Some(&index) = indexes.get(column).filter(|_| row.has_quotes()) else { return false };
        bytes_after_quote(source, index, cells.separator, cells.escape).is_some()
            || trim_cell(row.cell(index)).starts_with(b"\"")
    }

    /// Trims the cell of a column, but keeps whitespace inside quotes.
    #[inline(never)]
    fn trim<'c>(&self, cell: &'c [u8], column: usize) -> Result<&'c [u8], UserError> {
        let text = trim_cell(cell);
        let (source, index) = match (&self.values, text.len() < cell.len()) {
            (Values::Cells { row, source, indexes }, true) if row.has_quotes() => {
                (source, indexes.get(column).copied().unwrap_or(usize::MAX))
            }
            _ => return Ok(text),
        };
        if let Some(cells) = self.layout.cells()
            && let Some(padding) = bytes_after_quote(source, index, cells.separator, cells.escape)
        {
            let (quoted, rest) = cell.split_at(cell.len().saturating_sub(padding));
            return Ok(if trim_cell(rest).is_empty() { quoted } else { cell.trim_ascii_end() });
        }
        match text {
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
