//! The row type that mappers receive.

use std::borrow::Cow;

use super::csv::Row;
use super::location::RowLocation;
use super::trim_cell;
use super::validation::RowValidator;
use crate::error::UserError;

/// A table row, as passed to a row mapper.
pub struct TableRow<'a> {
    pub(super) values: Values<'a>,
    pub(super) location: &'a RowLocation<'a>,
}

/// The source of a row's column values.
pub(super) enum Values<'a> {
    Cells { row: Row<'a>, indexes: &'a [usize], validator: RowValidator },
    Object { line: &'a [u8], texts: &'a [Option<Cow<'a, str>>] },
}

impl TableRow<'_> {
    /// Returns the trimmed value of a column, by its index among the job's columns. A missing value
    /// is empty.
    ///
    /// # Errors
    /// Fails if the cell is malformed. The error names its line.
    #[inline]
    pub fn cell(&self, column: usize) -> Result<&[u8], UserError> {
        match &self.values {
            Values::Cells { row, indexes: places, validator: checks } => {
                let index = places.get(column).copied().unwrap_or(usize::MAX);
                checks.clean(row.cell(index), self.location)
            }
            Values::Object { texts, .. } => {
                let text = texts.get(column).and_then(Option::as_deref).unwrap_or_default();
                Ok(trim_cell(text.as_bytes()))
            }
        }
    }

    /// Returns an error that names the row's line.
    pub fn error(&self, message: &str) -> UserError {
        self.location.error(message)
    }
}
