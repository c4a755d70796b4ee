//! The cells of CSV rows, the parser of rows with any quoting, and the writing of cells.

use csv_core::{ReadRecordResult, Reader, ReaderBuilder};
use wide::u8x16;

use super::options::Escape;
use super::trim_cell;

/// The way in which the cells of a row are stored.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum RowForm {
    /// As written, in a table without quoting.
    Literal,
    /// As written. The quotes around a cell are not part of it, and doubled ones are still doubled.
    Quoted,
    /// Without separators and quoting, as a [`RowReader`] copies them.
    Copied,
}

impl RowForm {
    /// Returns the number of quotes on each side of the cell at `start`.
    #[inline(always)]
    pub(super) fn quote_bytes(self, text: &[u8], start: usize) -> usize {
        // Many tables quote only some cells, which no branch would predict.
        usize::from((self == Self::Quoted) & (text.get(start) == Some(&b'"')))
    }
}

/// The cells of a row.
#[derive(Clone, Copy)]
pub(super) struct Row<'a> {
    pub(super) text: &'a [u8],
    /// The offset of the first cell in `text`.
    pub(super) start: usize,
    /// The end offset of each cell in `text`.
    pub(super) ends: &'a [usize],
    pub(super) form: RowForm,
}

impl<'a> Row<'a> {
    pub(super) fn len(&self) -> usize {
        self.ends.len()
    }

    /// Returns whether the row's line has a quote, in a table with quoting.
    pub(super) fn has_quotes(&self) -> bool {
        let source = || self.text.get(self.start..*self.ends.last()?);
        match self.form {
            RowForm::Literal => false,
            RowForm::Quoted => source().is_some_and(|source| source.contains(&b'"')),
            RowForm::Copied => true,
        }
    }

    /// Returns the cell at the given index, or an empty one if the row is shorter.
    #[inline]
    pub(super) fn cell(&self, index: usize) -> &'a [u8] {
        let Some(end) = self.ends.get(index) else { return b"" };
        let before = index.checked_sub(1).and_then(|before| self.ends.get(before));
        let gap = usize::from(self.form != RowForm::Copied);
        let start = before.map_or(self.start, |end| end + gap);
        let quote = self.form.quote_bytes(self.text, start);
        self.text.get(start + quote..*end - quote).unwrap_or_default()
    }

    pub(super) fn iter(self) -> impl Iterator<Item = &'a [u8]> {
        (0..self.len()).map(move |index| self.cell(index))
    }
}

/// The step by which the buffer of cells grows. Doubling would touch up to twice a row's memory.
const GROWTH_BYTES: usize = 64 << 10;

/// An incremental parser, which copies the cells.
pub(super) struct RowReader {
    reader: Reader,
    /// The current row's concatenated cells, whose end offsets are in `ends`.
    cells: Vec<u8>,
    ends: Vec<usize>,
    filled: usize,
    count: usize,
    is_complete: bool,
}

impl RowReader {
    pub(super) fn new(separator: u8, has_quotes: bool, escape: Escape) -> RowReader {
        let escape = (escape == Escape::Backslash).then_some(b'\\');
        let mut builder = ReaderBuilder::new();
        let reader = builder.delimiter(separator).quoting(has_quotes).escape(escape).build();
        RowReader {
            reader,
            cells: vec![0; 4096],
            ends: vec![0; 64],
            filled: 0,
            count: 0,
            is_complete: true,
        }
    }

    /// Parses up to the end of the next row. Returns the number of bytes consumed, and whether the
    /// row is complete. Empty input signals EOF. Empty lines are skipped.
    pub(super) fn read(&mut self, bytes: &[u8]) -> (usize, bool) {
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
                ReadRecordResult::InputEmpty | ReadRecordResult::End => return (read, false),
                ReadRecordResult::OutputFull => {
                    self.cells.resize(self.cells.len() + GROWTH_BYTES, 0)
                }
                ReadRecordResult::OutputEndsFull => self.ends.resize(2 * self.ends.len(), 0),
                ReadRecordResult::Record => break,
            }
        }
        self.is_complete = true;
        (read, true)
    }

    /// Returns the row that was just completed.
    pub(super) fn row(&self) -> Row<'_> {
        let ends = self.ends.get(..self.count).unwrap_or_default();
        Row { text: &self.cells, start: 0, ends, form: RowForm::Copied }
    }
}

/// Returns the number of bytes after the closing quote of cell `index` in the row `source`, or
/// `None` if that cell is not quoted. A [`RowReader`] appends those bytes to the cell.
pub(super) fn bytes_after_quote(
    source: &[u8],
    index: usize,
    separator: u8,
    escape: Escape,
) -> Option<usize> {
    let (mut rest, mut after_quote) = (source, None);
    for _ in 0..=index {
        let is_quoted = rest.starts_with(b"\"");
        if is_quoted {
            rest = skip_quoted(rest.get(1..)?, escape);
        }
        let end = memchr::memchr(separator, rest).unwrap_or(rest.len());
        after_quote = is_quoted.then_some(end);
        rest = rest.get(end + 1..).unwrap_or_default();
    }
    after_quote
}

/// Returns the text after the closing quote.
fn skip_quoted(mut text: &[u8], escape: Escape) -> &[u8] {
    loop {
        text = match text {
            [b'\\', _, rest @ ..] if escape == Escape::Backslash => rest,
            [b'"', b'"', rest @ ..] => rest,
            [b'"', rest @ ..] => return rest,
            [_, rest @ ..] => rest,
            [] => return text,
        };
    }
}

/// Returns whether a cell has a comma, a quote or a line break.
#[inline]
fn has_special_byte(cell: &[u8]) -> bool {
    let is_special = |byte: &u8| matches!(byte, b',' | b'"' | b'\n' | b'\r');
    let Some(last) = cell.last_chunk() else { return cell.iter().any(is_special) };
    cell.as_chunks().0.iter().chain([last]).any(|bytes| {
        let is = |byte| u8x16::from_array(*bytes).simd_eq(u8x16::splat(byte));
        (is(b',') | is(b'"') | is(b'\n') | is(b'\r')).any()
    })
}

/// Writes a cell, quoted if necessary.
pub(super) fn write_cell(cell: &[u8], out: &mut Vec<u8>) {
    if !has_special_byte(cell) && trim_cell(cell).len() == cell.len() {
        return out.extend_from_slice(cell);
    }
    out.push(b'"');
    let mut start = 0;
    for quote in memchr::memchr_iter(b'"', cell) {
        // The next piece starts with the same quote.
        out.extend_from_slice(&cell[start..=quote]);
        start = quote;
    }
    out.extend_from_slice(&cell[start..]);
    out.push(b'"');
}

/// Writes a cell for people. An apostrophe keeps spreadsheets from evaluating it as a formula.
pub(super) fn write_inert_cell(cell: &[u8], out: &mut Vec<u8>) {
    let is_formula = match cell {
        [b'-', rest @ ..] => !rest.iter().all(|byte| byte.is_ascii_digit() || *byte == b'.'),
        [b'=' | b'+' | b'@' | b'\t' | b'\r', ..] => true,
        _ => false,
    };
    if is_formula { write_cell(&[b"'", cell].concat(), out) } else { write_cell(cell, out) }
}
