//! The shuffle keys of an aggregation.
//!
//! | Key | Value |
//! |---|---|
//! | [`BAD_ROWS_KEY`] | A tally of the rows that were set aside |
//! | [`GROUP_TAG`], then the group's cells | One tally per aggregate |
//! | The same, then an aggregate's number and a cell | None: the cell is a distinct value |
//!
//! A group's distinct values go to its reduce task, where they follow the group's own key.

use memchr::{memchr, memchr_iter};

use super::query::{Aggregate, Aggregation};
use crate::api::{HashPartition, Partition};
use crate::table::csv::write_cell;
use crate::table::{NOT_UTF8, to_nfc};

/// The key under which bad rows are counted. It sorts before all groups.
pub(super) const BAD_ROWS_KEY: &[u8] = &[0];
/// The first byte of a group's key.
pub(super) const GROUP_TAG: u8 = 1;
/// The cell terminator in a key. It sorts before any continuation of the cell.
pub(super) const CELL_END: [u8; 2] = [0, 1];
/// The escape sequence for a zero byte in a cell.
const ESCAPED_ZERO: [u8; 2] = [0, 2];

/// Appends a normalized, escaped and terminated cell to a key.
#[inline]
pub(super) fn add_cell(key: &mut Vec<u8>, cell: &[u8]) -> Result<(), &'static str> {
    if cell.iter().all(|byte| (1..0x80).contains(byte)) {
        key.extend_from_slice(cell);
    } else {
        add_text(key, std::str::from_utf8(cell).map_err(|_| NOT_UTF8)?);
    }
    key.extend_from_slice(&CELL_END);
    Ok(())
}

#[inline(never)]
fn add_text(key: &mut Vec<u8>, text: &str) {
    for (index, piece) in to_nfc(text).split('\0').enumerate() {
        if index > 0 {
            key.extend_from_slice(&ESCAPED_ZERO);
        }
        key.extend_from_slice(piece.as_bytes());
    }
}

/// Returns the number of cells in a group, or `None` if no key continues after its group.
pub(super) fn cells_before_suffix(aggregation: &Aggregation) -> Option<usize> {
    let is_distinct = |aggregate| matches!(aggregate, &Aggregate::Distinct(_));
    aggregation.aggregates.iter().any(is_distinct).then_some(aggregation.by.len())
}

/// Splits off the first cell of a key without its tag, still escaped.
#[inline]
fn split_cell(key: &[u8]) -> Option<(&[u8], &[u8])> {
    let end = memchr_iter(0, key).find(|zero| key.get(zero + 1) == Some(&CELL_END[1]))?;
    Some((key.get(..end)?, key.get(end + CELL_END.len()..)?))
}

/// Splits a key after its group. `cells` is the result of [`cells_before_suffix`].
#[inline]
pub(super) fn split_group(key: &[u8], cells: Option<usize>) -> (&[u8], &[u8]) {
    let Some(cells) = cells else { return (key, b"") };
    let after_tag = key.get(1..).unwrap_or_default();
    let rest = (0..cells).try_fold(after_tag, |rest, _| Some(split_cell(rest)?.1));
    key.split_at(key.len() - rest.unwrap_or(after_tag).len())
}

/// Writes a group's cells as CSV, each followed by a comma.
pub(super) fn write_cells(group: &[u8], out: &mut Vec<u8>) {
    let mut rest = group.get(1..).unwrap_or_default();
    let mut unescaped = Vec::new();
    while let Some(zero) = memchr(0, rest) {
        let (text, escape) = rest.split_at(zero);
        rest = escape.get(2..).unwrap_or_default();
        if !escape.starts_with(&CELL_END) {
            unescaped.extend(text.iter().chain(&[0]));
            continue;
        }
        if unescaped.is_empty() {
            write_cell(text, out);
        } else {
            write_cell(&[&std::mem::take(&mut unescaped), text].concat(), out);
        }
        out.push(b',');
    }
}

/// A partitioner that hashes the group in a key.
pub(super) struct GroupPartition {
    /// The result of [`cells_before_suffix`].
    pub(super) cells: Option<usize>,
}

impl Partition for GroupPartition {
    fn reduce_of(&self, key: &[u8], reduces: u32) -> u32 {
        if reduces == 1 {
            0
        } else {
            HashPartition.reduce_of(split_group(key, self.cells).0, reduces)
        }
    }
}
