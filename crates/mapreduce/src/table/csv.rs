//! Splitting of CSV rows into cells, and writing of cells.

use csv_core::{ReadRecordResult, Reader, ReaderBuilder};

use super::options::Escape;
use super::trim_cell;

/// The cells of a row.
#[derive(Clone, Copy)]
pub(super) struct Row<'a> {
    pub(super) text: &'a [u8],
    /// The end offset of each cell in `text`.
    pub(super) ends: &'a [usize],
    /// The number of bytes between cells in `text`.
    pub(super) gap: usize,
}

impl<'a> Row<'a> {
    pub(super) fn len(&self) -> usize {
        self.ends.len()
    }

    /// Returns whether the row's line has a quote, so that a [`RowReader`] has parsed it.
    pub(super) fn has_quotes(&self) -> bool {
        self.gap == 0
    }

    /// Returns the cell at the given index, or an empty one if the row is shorter.
    #[inline]
    pub(super) fn cell(&self, index: usize) -> &'a [u8] {
        let Some(end) = self.ends.get(index) else { return b"" };
        let before = index.checked_sub(1).and_then(|before| self.ends.get(before));
        self.text.get(before.map_or(0, |end| end + self.gap)..*end).unwrap_or_default()
    }

    pub(super) fn iter(self) -> impl Iterator<Item = &'a [u8]> {
        (0..self.len()).map(move |index| self.cell(index))
    }
}

/// Finds the cell ends of the first line in `text`, and returns the line's length. Returns `None`
/// if the line contains `quote`, in which case it needs a [`RowReader`].
///
/// Most rows have no quotes. This path copies nothing, and tests eight bytes at a time.
#[inline]
pub(super) fn split_unquoted(
    text: &[u8],
    separator: u8,
    quote: u8,
    ends: &mut Vec<usize>,
) -> Option<usize> {
    const EACH: u64 = 0x0101_0101_0101_0101;
    const LOW: u64 = 0x7f * EACH;
    ends.clear();
    let mut offset = 0;
    loop {
        let rest = text.get(offset..).unwrap_or_default();
        let chunk = rest.first_chunk::<8>().copied().unwrap_or_else(|| {
            std::array::from_fn(|index| rest.get(index).copied().unwrap_or(b'\n'))
        });
        let word = u64::from_le_bytes(chunk);
        // The high bit of each byte is set unless the byte equals `byte`.
        let differs = |byte: u8| {
            let difference = word ^ (u64::from(byte) * EACH);
            ((difference & LOW) + LOW) | difference | LOW
        };
        let stops = !(differs(b'\n') & differs(b'\r') & differs(quote));
        let mut separators = !differs(separator) & stops.wrapping_sub(1) & !stops;
        while separators != 0 {
            ends.push(offset + separators.trailing_zeros() as usize / 8);
            separators &= separators - 1;
        }
        if stops != 0 {
            let end = offset + stops.trailing_zeros() as usize / 8;
            ends.push(end);
            return matches!(text.get(end), None | Some(b'\n' | b'\r')).then_some(end);
        }
        offset += 8;
    }
}

/// The step by which the buffer of cells grows. Doubling would touch up to twice a row's memory.
const GROWTH_BYTES: usize = 64 << 10;

/// An incremental parser for rows with quotes.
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
        Row { text: &self.cells, ends: self.ends.get(..self.count).unwrap_or_default(), gap: 0 }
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

/// Writes a cell, quoted if necessary.
pub(super) fn write_cell(cell: &[u8], out: &mut Vec<u8>) {
    if !cell.iter().any(|byte| matches!(byte, b',' | b'"' | b'\n' | b'\r'))
        && trim_cell(cell).len() == cell.len()
    {
        return out.extend_from_slice(cell);
    }
    out.push(b'"');
    for byte in cell {
        out.extend(std::iter::repeat_n(*byte, if *byte == b'"' { 2 } else { 1 }));
    }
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

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn unquoted_split_matches_reference(
            text in prop::collection::vec(prop::sample::select(&b"aaa,,\xac\0\n\r\""[..]), 0..40),
        ) {
            let line = text.split(|byte| matches!(byte, b'\n' | b'\r')).next().unwrap();
            let mut ends = Vec::new();
            let length = split_unquoted(&text, b',', b'"', &mut ends);
            prop_assert_eq!(length, (!line.contains(&b'"')).then_some(line.len()));
            let row = Row { text: &text, ends: &ends, gap: 1 };
            prop_assert!(length.is_none() || row.iter().eq(line.split(|byte| *byte == b',')));
        }
    }
}
