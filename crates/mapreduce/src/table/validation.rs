//! Row validation. Blank rows and repeated headers are skipped, and totals rows and rows of the
//! wrong width are rejected.

use super::csv::Row;
use super::layout::Cells;
use super::location::RowLocation;
use super::number::{Cell, parse_cell};
use super::{TableOptions, trim_cell};
use crate::error::UserError;

/// The row validation options.
#[derive(Debug, Clone, Copy)]
pub(super) struct RowValidator {
    pub(super) has_no_quotes: bool,
    fills_rows: bool,
    keeps_totals: bool,
}

/// Labels that mark a totals row in its first cell, in lowercase and without a colon.
const TOTALS_LABELS: [&str; 14] = [
    "total",
    "totals",
    "grand total",
    "subtotal",
    "sub total",
    "sum",
    "summe",
    "gesamt",
    "gesamtsumme",
    "somme",
    "suma",
    "totale",
    "итого",
    "合計",
];

impl RowValidator {
    pub(super) fn new(hints: &TableOptions) -> RowValidator {
        let TableOptions { has_no_quotes, fills_rows, keeps_totals, .. } = *hints;
        RowValidator { has_no_quotes, fills_rows, keeps_totals }
    }

    /// Returns whether the row contains data.
    ///
    /// # Errors
    /// Fails if the row is malformed or looks like a totals row.
    #[inline]
    pub(super) fn has_data(
        self,
        row: Row<'_>,
        cells: &Cells,
        location: &RowLocation<'_>,
    ) -> Result<bool, UserError> {
        let first = trim_cell(row.cell(0));
        if first.is_empty() && row.iter().all(|cell| trim_cell(cell).is_empty()) {
            return Ok(false);
        }
        if row.len() != cells.width {
            self.check_width(row, cells, location)?;
        }
        if is_header(row, cells) {
            return Ok(false);
        }
        if !self.keeps_totals && is_totals(row, first, cells.width) {
            return Err(location.error(
                "this looks like a totals row, which would be counted twice\nhint: remove it, or \
                 pass --keep-totals if it is ordinary data",
            ));
        }
        Ok(true)
    }

    fn check_width(
        self,
        row: Row<'_>,
        cells: &Cells,
        location: &RowLocation<'_>,
    ) -> Result<(), UserError> {
        let (count, width) = (row.len(), cells.width);
        if count > width && row.iter().skip(width).any(|cell| !trim_cell(cell).is_empty()) {
            return Err(location.error(&format!(
                "the row has {count} cells, but the table has {width} columns\nhint: quote cells \
                 that contain a separator"
            )));
        }
        if count < width && !self.fills_rows {
            return Err(location.error(&format!(
                "the row has {count} cells, but the table has {width} columns\nhint: pass \
                 --fill-rows to treat missing cells as empty"
            )));
        }
        Ok(())
    }

    /// Trims whitespace from a cell, and unquotes it if whitespace preceded its opening quote.
    pub(super) fn clean<'r>(
        self,
        cell: &'r [u8],
        location: &RowLocation<'_>,
    ) -> Result<&'r [u8], UserError> {
        let text = trim_cell(cell);
        if text.len() == cell.len() || self.has_no_quotes || !text.starts_with(b"\"") {
            return Ok(text);
        }
        // The CSV parser treats a quote after whitespace as a literal character.
        let inner = text.get(1..text.len().max(2) - 1).unwrap_or_default();
        if text.len() > 1 && text.ends_with(b"\"") && !inner.contains(&b'"') {
            return Ok(trim_cell(inner));
        }
        Err(location.error(
            "whitespace before a quote\nhint: remove whitespace between separators and quotes, or \
             pass --no-quotes if quotes are literal",
        ))
    }
}

/// Returns whether the row repeats the header, as in concatenated files.
#[inline]
fn is_header(row: Row<'_>, cells: &Cells) -> bool {
    let is_name = |(index, name): (&usize, &String)| trim_cell(row.cell(*index)) == name.as_bytes();
    let mut columns = cells.places.iter().zip(&cells.names);
    columns.next().is_some_and(is_name) && columns.all(is_name)
}

/// Returns whether a row looks like a totals row: its first cell is a totals label, or it is empty
/// except for one number.
fn is_totals(row: Row<'_>, first: &[u8], width: usize) -> bool {
    if first.is_empty() {
        let mut filled = row.iter().map(trim_cell).filter(|cell| !cell.is_empty());
        let number = filled.next().is_some_and(|cell| matches!(parse_cell(cell), Cell::Number(_)));
        return width > 2 && number && filled.next().is_none();
    }
    let may_be_label =
        matches!(first.first(), Some(b't' | b'T' | b's' | b'S' | b'g' | b'G' | 0x80..));
    if !may_be_label || first.len() > 24 {
        return false;
    }
    let label = String::from_utf8_lossy(first).to_lowercase();
    TOTALS_LABELS.contains(&label.trim_end_matches(':').trim_end())
}
