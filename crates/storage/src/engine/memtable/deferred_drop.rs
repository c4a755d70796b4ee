//! Background deallocation of large rows.
//!
//! Freeing a collection of a million elements takes half a second, which must not block a commit,
//! so it runs on a separate thread.

use std::thread;

use kontiki_values::Row;

/// Rows smaller than this are freed inline.
const LARGE_ROW_BYTES: usize = 1 << 20;

/// Drops a row that was evicted, or replaced by `replacement`.
pub(crate) fn drop_row(row: Option<Row>, replacement: Option<&Row>) {
    // An updated collection shares most of its memory with its predecessor.
    let shares_memory = matches!(replacement, Some(Row::Held(_)));
    let is_large =
        |row: &Row| matches!(row, Row::Held(_)) && row.weight_with_pages() >= LARGE_ROW_BYTES;
    if let Some(row) = row.filter(|row| !shares_memory && is_large(row)) {
        // If the spawn fails, the row is dropped inline.
        let _ = thread::Builder::new().name("free".into()).spawn(move || drop(row));
    }
}
