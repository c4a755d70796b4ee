//! The shuffle keys of an aggregation.
//!
//! | Key | Value |
//! |---|---|
//! | [`BAD_ROWS_KEY`] | A tally of the rows that were set aside |
//! | [`GROUP_TAG`], then the group's cells | One tally per aggregate |
//! | The same, then an aggregate's number and a cell | None: the cell is a distinct value |
//!
//! A group's distinct values go to its reduce task, where they follow the group's own key.

use memchr::memmem;

use crate::api::{HashPartition, Partition};
use crate::table::csv::write_cell;
use crate::table::{NOT_UTF8, to_nfc};

/// The key under which bad rows are counted. It sorts before all groups.
pub(super) const BAD_ROWS_KEY: &[u8] = &[0];
/// The first byte of a group's key.
pub(super) const GROUP_TAG: u8 = 1;
/// The cell terminator in a key. It sorts before any continuation of the cell.
const CELL_END: [u8; 2] = [0, 1];
/// The escape sequence for a zero byte in a cell.
const ESCAPED_ZERO: [u8; 2] = [0, 2];

/// Appends a normalized, escaped and terminated cell to a key.
#[inline]
pub(super) fn add_cell(key: &mut Vec<u8>, cell: &[u8]) -> Result<(), &'static str> {
    if cell.iter().all(|byte| (1..0x80).contains(byte)) {
        key.extend_from_slice(cell);
    } else {
        let text = std::str::from_utf8(cell).map_err(|_| NOT_UTF8)?;
        for byte in to_nfc(text).bytes() {
            match byte {
                0 => key.extend_from_slice(&ESCAPED_ZERO),
                byte => key.push(byte),
            }
        }
    }
    key.extend_from_slice(&CELL_END);
    Ok(())
}

/// Splits a key after its group, which has `cells` cells.
pub(super) fn split_group(key: &[u8], cells: usize) -> (&[u8], &[u8]) {
    let last = cells.checked_sub(1).and_then(|last| memmem::find_iter(key, &CELL_END).nth(last));
    key.split_at_checked(last.map_or(1, |at| at + CELL_END.len())).unwrap_or((key, b""))
}

/// Writes a group's cells as CSV, each followed by a comma.
pub(super) fn write_cells(group: &[u8], out: &mut Vec<u8>) {
    let mut rest = group.get(1..).unwrap_or_default();
    let mut cell = Vec::new();
    while let Some(zero) = memchr::memchr(0, rest) {
        let (text, escape) = rest.split_at(zero);
        cell.extend_from_slice(text);
        rest = escape.get(2..).unwrap_or_default();
        if escape.starts_with(&CELL_END) {
            write_cell(&cell, out);
            out.push(b',');
            cell.clear();
        } else {
            cell.push(0);
        }
    }
}

/// A partitioner that hashes the group in a key.
pub(super) struct GroupPartition {
    /// The number of cells in a group.
    pub(super) cells: usize,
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
