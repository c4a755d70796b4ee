//! Incremental CSV parsing.

use csv_core::{ReadRecordResult, Reader, ReaderBuilder};

/// A parser that splits rows into cells.
pub(super) struct RowReader {
    reader: Reader,
    /// The current row's concatenated cells, whose end offsets are in `ends`.
    cells: Vec<u8>,
    ends: Vec<usize>,
    filled: usize,
    count: usize,
    is_complete: bool,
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
    pub(super) fn cell(&self, index: usize) -> &'a [u8] {
        let Some(end) = self.ends.get(index) else { return b"" };
        let start = index.checked_sub(1).and_then(|before| self.ends.get(before)).unwrap_or(&0);
        self.cells.get(*start..*end).unwrap_or_default()
    }

    pub(super) fn iter(self) -> impl Iterator<Item = &'a [u8]> {
        (0..self.len()).map(move |index| self.cell(index))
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
            is_complete: true,
        }
    }

    /// Parses up to the end of the next row. Returns the number of bytes consumed, and the row if
    /// it is complete. Empty input signals EOF. Empty lines are skipped.
    pub(super) fn read(&mut self, bytes: &[u8]) -> (usize, Option<Row<'_>>) {
        if self.is_complete {
            (self.filled, self.count, self.is_complete) = (0, 0, false);
        }
        let mut read = 0;
        loop {
            let (result, consumed, filled, count) = self.reader.read_record(
                bytes.get(read..).unwrap_or_default(),
                self.cells.get_mut(self.filled..).unwrap_or_default(),
                self.ends.get_mut(self.count..).unwrap_or_default(),
            );
            read += consumed;
            self.filled += filled;
            self.count += count;
            match result {
                ReadRecordResult::InputEmpty | ReadRecordResult::End => return (read, None),
                ReadRecordResult::OutputFull => self.cells.resize(2 * self.cells.len(), 0),
                ReadRecordResult::OutputEndsFull => self.ends.resize(2 * self.ends.len(), 0),
                ReadRecordResult::Record => break,
            }
        }
        self.is_complete = true;
        let ends = self.ends.get(..self.count).unwrap_or_default();
        (read, Some(Row { cells: &self.cells, ends }))
    }
}
