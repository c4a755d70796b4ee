//! The requested cells of many rows, for a consumer that works column by column.
//!
//! Such loops are several times faster than a call per row, but handle only the common cases. The
//! consumer therefore takes the rows that it is sure of, and gets the others one by one.

use super::layout::Layout;

/// The number of rows in a batch. A set of rows is a bitmask.
pub(super) const ROWS_MAX: usize = u64::BITS as usize;

/// The position of a cell, without its quotes.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Span {
    pub(super) start: usize,
    pub(super) length: usize,
}

/// A column of a batch.
#[derive(Debug, Clone)]
pub(super) struct Column {
    /// The cells, which have no escapes. A JSON `null` is empty.
    pub(super) cells: [Span; ROWS_MAX],
    /// The rows whose cell is a JSON value other than a string.
    pub(super) literals: u64,
}

impl Default for Column {
    fn default() -> Self {
        Self { cells: [Span::default(); ROWS_MAX], literals: 0 }
    }
}

/// The requested columns of some data rows.
pub struct ColumnBatch<'a> {
    /// The text of the rows, and what follows them.
    pub(super) text: &'a [u8],
    pub(super) columns: &'a [Column],
    /// The rows that the consumer may take. The cells of others are arbitrary.
    pub(super) rows: u64,
    pub(super) layout: &'a Layout,
}

/// Returns the set of the first `count` rows.
pub(super) fn first_rows(count: usize) -> u64 {
    !u64::MAX.unbounded_shl(count as u32)
}

/// Iterates over a set of rows.
#[inline]
pub(super) fn each_row(mut rows: u64) -> impl Iterator<Item = usize> {
    std::iter::from_fn(move || {
        let row = (rows != 0).then(|| rows.trailing_zeros() as usize % ROWS_MAX);
        rows &= rows.wrapping_sub(1);
        row
    })
}

/// Returns the rows of a set for which `keeps` is true.
#[inline(always)]
pub(super) fn filter_rows(rows: u64, mut keeps: impl FnMut(usize) -> bool) -> u64 {
    let mut kept = rows;
    for row in each_row(rows) {
        if !keeps(row) {
            std::hint::cold_path();
            kept ^= 1 << row;
        }
    }
    kept
}
