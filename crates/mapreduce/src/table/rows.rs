//! Incremental CSV parsing, and the row type that mappers receive.

use std::borrow::Cow;

use csv_core::{ReadRecordResult, Reader, ReaderBuilder};

use super::location::RowLocation;
use super::trimmed;
use super::validation::Checks;
use crate::error::UserError;

/// A parser that splits rows into cells.
pub(super) struct RowReader {
    reader: Reader,
    /// The current row's concatenated cells, whose end offsets are in `ends`.
    cells: Vec<u8>,
    ends: Vec<usize>,
    filled: usize,
    count: usize,
    is_whole: bool,
}

/// The cells of a row.
#[derive(Clone, Copy)]
pub(super) struct Row<'a> {
    cells: &'a [u8],
    ends: &'a [usize],
}

impl<'a> Row<'a> {
    pub(super) fn len(&self) -> usize {
        self.ends.len()
    }

    /// Returns the cell at the given index, or an empty one if the row is shorter.
    #[inline]
    pub(super) fn cell(&self, place: usize) -> &'a [u8] {
        let Some(end) = self.ends.get(place) else { return b"" };
        let start = place.checked_sub(1).and_then(|before| self.ends.get(before)).unwrap_or(&0);
        self.cells.get(*start..*end).unwrap_or_default()
    }

    pub(super) fn iter(self) -> impl Iterator<Item = &'a [u8]> {
        (0..self.len()).map(move |place| self.cell(place))
    }
}

impl RowReader {
    pub(super) fn new(separator: u8, has_quotes: bool) -> RowReader {
        let reader = ReaderBuilder::new().delimiter(separator).quoting(has_quotes).build();
        RowReader {
            reader,
            cells: vec![0; 4096],
            ends: vec![0; 64],
            filled: 0,
            count: 0,
            is_whole: true,
        }
    }

    /// Parses up to the end of the next row. Returns the number of bytes consumed, and the row if
    /// it is complete. Empty input signals EOF. Empty lines are skipped.
    pub(super) fn read(&mut self, bytes: &[u8]) -> (usize, Option<Row<'_>>) {
        if self.is_whole {
            (self.filled, self.count, self.is_whole) = (0, 0, false);
        }
        let mut read = 0;
        loop {
            let (result, taken, filled, count) = self.reader.read_record(
                bytes.get(read..).unwrap_or_default(),
                self.cells.get_mut(self.filled..).unwrap_or_default(),
                self.ends.get_mut(self.count..).unwrap_or_default(),
            );
            read += taken;
            self.filled += filled;
            self.count += count;
            match result {
                ReadRecordResult::InputEmpty | ReadRecordResult::End => return (read, None),
                ReadRecordResult::OutputFull => self.cells.resize(2 * self.cells.len(), 0),
                ReadRecordResult::OutputEndsFull => self.ends.resize(2 * self.ends.len(), 0),
                ReadRecordResult::Record => break,
            }
        }
        self.is_whole = true;
        let ends = self.ends.get(..self.count).unwrap_or_default();
        (read, Some(Row { cells: &self.cells, ends }))
    }
}

/// A table row, as passed to a row mapper.
pub struct TableRow<'a> {
    pub(super) values: Values<'a>,
    pub(super) place: &'a RowLocation<'a>,
}

/// The source of a row's column values.
pub(super) enum Values<'a> {
    Cells { row: Row<'a>, places: &'a [usize], checks: Checks },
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
            Values::Cells { row, places, checks } => {
                let place = places.get(column).copied().unwrap_or(usize::MAX);
                checks.clean(row.cell(place), self.place)
            }
            Values::Object { texts, .. } => {
                let text = texts.get(column).and_then(Option::as_deref).unwrap_or_default();
                Ok(trimmed(text.as_bytes()))
            }
        }
    }

    /// Returns an error that names the row's line.
    pub fn error(&self, why: &str) -> UserError {
        self.place.error(why)
    }
}
