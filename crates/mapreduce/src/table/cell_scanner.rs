//! The search for the cells of many rows at once, from the [structure](super::structure) of their text.
//!
//! It stops at an irregular quote, and leaves that row to a [`RowReader`](super::csv::RowReader).

use super::columns::{Column, ROWS_MAX, Span, each_row, filter_rows, first_rows};
use super::csv::{Row, RowForm};
use super::layout::Cells;
use super::location::after_line_ending;
use super::structure::{
    BLOCK_BYTES, Block, Carry, Dialect, Structure, before_first, find_portably,
};
use super::validation::DataFilter;

/// The number of cells after which a search pauses, so that their offsets stay in the cache.
const CELLS_MAX: usize = 2048;

/// Writes `value` of `mask`, of `mask` without its lowest bit, and so on while bits remain.
///
/// Their number is unpredictable, so the first `USUAL` are always written. Any surplus is arbitrary.
#[inline(always)]
fn write_each<const USUAL: usize>(
    mut mask: u64,
    values: &mut [usize; BLOCK_BYTES],
    value: impl Fn(u64) -> usize,
) {
    let (usual, others) = values.split_at_mut(USUAL);
    for slot in usual {
        (*slot, mask) = (value(mask), mask & mask.wrapping_sub(1));
    }
    for slots in others.as_chunks_mut::<2>().0 {
        if mask == 0 {
            break;
        }
        for slot in slots {
            (*slot, mask) = (value(mask), mask & mask.wrapping_sub(1));
        }
    }
}

/// The rows that a search has found.
pub(super) struct FoundRows<'a> {
    text: &'a [u8],
    form: RowForm,
    cell_ends: &'a [usize],
    /// The index of each row's first cell, and of the one after the last row.
    first_cells: &'a [usize],
    /// The rows that have doubled quotes or line breaks in a cell.
    pub(super) escaped: u64,
}

impl<'a> FoundRows<'a> {
    pub(super) fn len(&self) -> usize {
        self.first_cells.len() - 1
    }

    pub(super) fn all(&self) -> u64 {
        first_rows(self.len())
    }

    pub(super) fn truncate(&mut self, rows: usize) {
        self.first_cells = &self.first_cells[..=rows.min(self.len())];
        self.escaped &= self.all();
    }

    /// Returns the offset of a row, or of the text after the last one.
    #[inline(always)]
    pub(super) fn start(&self, row: usize) -> usize {
        let before = self.cell_ends.get(self.first_cells[row].wrapping_sub(1));
        before.map_or(0, |end| after_line_ending(self.text, *end))
    }

    #[inline]
    pub(super) fn row(&self, row: usize) -> Row<'a> {
        let ends = &self.cell_ends[self.first_cells[row]..self.first_cells[row + 1]];
        Row { text: self.text, start: self.start(row), ends, form: self.form }
    }

    /// Returns a row as written, without its line ending.
    #[inline]
    pub(super) fn source(&self, row: usize) -> &'a [u8] {
        &self.text[self.start(row)..self.cell_ends[self.first_cells[row + 1] - 1]]
    }

    #[inline(always)]
    fn span(&self, start: usize, end: usize) -> Span {
        let quote = self.form.quote_bytes(self.text, start);
        Span { start: start + quote, length: end - start - 2 * quote }
    }

    /// Fills in the requested columns for those of `rows` that are certainly data, and returns them.
    #[inline(never)]
    pub(super) fn gather(
        &self,
        rows: u64,
        cells: &Cells,
        data: &DataFilter,
        columns: &mut Vec<Column>,
    ) -> u64 {
        if cells.places.iter().any(|place| *place >= cells.width) {
            return 0;
        }
        let mut first_column = Column::default().cells;
        let rows = filter_rows(rows, |row| {
            let first = self.first_cells[row];
            first_column[row] = self.span(self.start(row), self.cell_ends[first]);
            self.first_cells[row + 1] - first == cells.width
                && data.passes(self.text, first_column[row])
        });
        columns.resize_with(cells.places.len(), Column::default);
        for (Column { cells, .. }, place) in columns.iter_mut().zip(&cells.places) {
            let Some(ends) = place.checked_sub(1).and_then(|skipped| self.cell_ends.get(skipped..))
            else {
                *cells = first_column;
                continue;
            };
            for row in each_row(rows) {
                let first = self.first_cells[row];
                cells[row] = self.span(ends[first] + 1, ends[first + 1]);
            }
        }
        rows
    }
}

/// The buffers of a search. Both have room for a further block.
pub(super) struct CellScanner {
    cell_ends: Vec<usize>,
    first_cells: [usize; 1 + ROWS_MAX + BLOCK_BYTES],
}

impl Default for CellScanner {
    fn default() -> Self {
        Self { cell_ends: Vec::new(), first_cells: [0; _] }
    }
}

impl CellScanner {
    /// Returns some rows from the start of `text`. It returns none only if the first is irregular, or
    /// `text` ends inside its quotes.
    pub(super) fn find_rows<'a>(&'a mut self, text: &'a [u8], dialect: Dialect) -> FoundRows<'a> {
        let (rows, escaped) = self.scan(text, dialect);
        let form = if dialect.has_quotes { RowForm::Quoted } else { RowForm::Literal };
        let Self { cell_ends, first_cells } = self;
        let mut found =
            FoundRows { text, form, cell_ends, first_cells: &first_cells[..=rows], escaped };
        // The line ending that follows the text ends no row if the text has its own.
        let is_beyond = rows > 0 && found.start(rows - 1) == text.len();
        found.truncate(ROWS_MAX.min(rows - usize::from(is_beyond)));
        found
    }

    #[cfg(target_arch = "x86_64")]
    #[expect(unsafe_code, reason = "calls a function that needs CPU features")]
    fn scan(&mut self, text: &[u8], dialect: Dialect) -> (usize, u64) {
        use std::arch::x86_64::*;

        #[target_feature(enable = "avx2,bmi1,popcnt")]
        fn scan(scanner: &mut CellScanner, text: &[u8], dialect: Dialect) -> (usize, u64) {
            scanner.scan_with(text, dialect, |block, byte| {
                let (words, _) = block.as_chunks();
                let [low, high] = [0, 4].map(|first| {
                    let [a, b, c, d] =
                        std::array::from_fn(|at| i64::from_le_bytes(words[first + at]));
                    let bytes = _mm256_setr_epi64x(a, b, c, d);
                    let equal = _mm256_cmpeq_epi8(bytes, _mm256_set1_epi8(byte.cast_signed()));
                    u64::from(_mm256_movemask_epi8(equal).cast_unsigned())
                });
                low | high << 32
            })
        }
        if is_x86_feature_detected!("avx2")
            && is_x86_feature_detected!("bmi1")
            && is_x86_feature_detected!("popcnt")
        {
            // SAFETY: the CPU has the features that the function enables.
            return unsafe { scan(self, text, dialect) };
        }
        self.scan_with(text, dialect, find_portably)
    }

    #[cfg(not(target_arch = "x86_64"))]
    fn scan(&mut self, text: &[u8], dialect: Dialect) -> (usize, u64) {
        self.scan_with(text, dialect, find_portably)
    }

    /// Returns the number of rows, and those with escapes.
    #[inline(always)]
    fn scan_with(
        &mut self,
        text: &[u8],
        dialect: Dialect,
        find: impl Fn(&Block, u8) -> u64,
    ) -> (usize, u64) {
        let (blocks, tail) = text.as_chunks::<BLOCK_BYTES>();
        let mut last = [0; BLOCK_BYTES];
        last[..tail.len()].copy_from_slice(tail);
        last[tail.len()] = b'\n';
        let (mut carry, mut cells, mut rows, mut escaped) = (Carry::default(), 0, 0, 0);
        let count_before = |mask: u64, first| (mask & before_first(first)).count_ones() as usize;
        for index in 0..=blocks.len() {
            let block = blocks.get(index).unwrap_or(&last);
            let Structure { cell_ends, row_ends, mut escapes, is_irregular } =
                dialect.structure(|byte| find(block, byte), &mut carry);
            while escapes != 0 {
                escaped |= 1_u64.unbounded_shl((rows + count_before(row_ends, escapes)) as u32);
                escapes &= escapes - 1;
            }
            if self.cell_ends.len() < cells + BLOCK_BYTES {
                self.cell_ends.resize(cells + CELLS_MAX, 0);
            }
            let room = "the buffers have room for a block";
            let first_cells = self.first_cells[1 + rows..].first_chunk_mut().expect(room);
            write_each::<2>(row_ends, first_cells, |it| cells + 1 + count_before(cell_ends, it));
            let ends = self.cell_ends[cells..].first_chunk_mut().expect(room);
            write_each::<10>(cell_ends, ends, |it| {
                index * BLOCK_BYTES + it.trailing_zeros() as usize
            });
            cells += cell_ends.count_ones() as usize;
            rows += row_ends.count_ones() as usize;
            if is_irregular || rows >= ROWS_MAX || cells >= CELLS_MAX && rows > 0 {
                break;
            }
        }
        (rows, escaped)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::table::csv::RowReader;
    use crate::table::options::Escape;
    use crate::table::quotes::QuoteTracker;

    const REGULAR: [&str; 12] = [
        "",
        "a",
        "\\",
        "\u{e9}\0",
        "a cell that is long enough to reach well into the next block of 64 bytes",
        "\"\"",
        "\"a,b\"",
        "\" a\"",
        "\"a\"\"b\"",
        "\"\"\"\"",
        "\"a\r\nb\"",
        "\"\n\"",
    ];
    const IRREGULAR: [&str; 6] = ["\"", "a\"", " \"a\"", "\"a\" ", "\"a\"b", "\"a\\\"b\""];

    fn table(cells: Vec<&'static str>, count: usize) -> impl Strategy<Value = String> {
        let delimiter = prop::sample::select(&[",", ",", ",", ",", "\n", "\r\n", "\r"][..]);
        let cells = prop::collection::vec((delimiter, prop::sample::select(cells)), 0..count);
        cells.prop_map(|cells| cells.into_iter().flat_map(<[_; 2]>::from).skip(1).collect())
    }

    /// Compares the rows with those of `csv-core`, and returns the length of their text.
    fn check(text: &[u8], dialect: Dialect) -> usize {
        let Dialect { separator, has_quotes, escape } = dialect;
        let (mut scanner, mut rest) = (CellScanner::default(), text);
        loop {
            let portable = CellScanner::default().scan_with(rest, dialect, find_portably);
            assert_eq!(scanner.scan(rest, dialect), portable);
            let found = scanner.find_rows(rest, dialect);
            let next = found.start(found.len());
            for index in 0..found.len() {
                let (row, source) = (found.row(index), found.source(index));
                let has_escapes = found.escaped >> index & 1 == 1;
                if source.is_empty() {
                    assert!(row.iter().eq([b""]) && !has_escapes);
                    continue;
                }
                let line = [source, b"\n"].concat();
                let mut reader = RowReader::new(separator, has_quotes, escape);
                assert_eq!(reader.read(&line), (line.len(), true));
                let expected: Vec<_> = reader.row().iter().collect();
                let unescape = |cell: &[u8]| match (has_quotes, String::from_utf8_lossy(cell)) {
                    (true, text) => text.replace("\"\"", "\"").into_bytes(),
                    (false, _) => cell.to_vec(),
                };
                assert_eq!(row.iter().map(unescape).collect::<Vec<_>>(), expected);
                let is_escaped = |byte: &u8| has_quotes && b"\"\r\n".contains(byte);
                assert_eq!(has_escapes, expected.concat().iter().any(is_escaped));
                let mut quotes = QuoteTracker::new(Some(separator), escape);
                quotes.scan(&line);
                assert!(!has_quotes || !quotes.is_inside() && quotes.error_offset().is_none());
            }
            if next == 0 {
                return text.len() - rest.len();
            }
            rest = &rest[next..];
        }
    }

    proptest! {
        #[test]
        fn finds_all_regular_rows(text in table(REGULAR.to_vec(), 800), has_quotes: bool) {
            let dialect = Dialect { separator: b',', has_quotes, escape: Escape::Doubled };
            prop_assert_eq!(check(text.as_bytes(), dialect), text.len());
        }

        #[test]
        fn finds_no_wrong_row(
            text in table([&REGULAR[..], &REGULAR, &REGULAR, &IRREGULAR].concat(), 40),
            escape in prop::sample::select(&[Escape::Doubled, Escape::Backslash][..]),
        ) {
            check(text.as_bytes(), Dialect { separator: b',', has_quotes: true, escape });
        }
    }
}
