//! Background deallocation of large rows.
//!
//! Freeing a collection of a million elements takes half a second, which must not block a commit,
//! so it runs on a separate thread.

use std::thread;

use kontiki_values::Row;
use kontiki_values::layer::KeyedRow;

/// Rows smaller than this are freed inline.
const LARGE_ROW_BYTES: usize = 1 << 20;

/// Drops a row that was evicted, deleted or replaced by another type.
pub(crate) fn drop_row(row: KeyedRow) {
    let is_large = |row: &Row| {
        matches!(row, Row::Collection(_))
            && row.paged().map_or(row.weight(), |it| it.resident_bytes() + it.root_row_bytes())
                >= LARGE_ROW_BYTES
    };
    if let Some(row) = row.into_unshared().filter(is_large) {
        // If the spawn fails, the row is dropped inline.
        let _ = thread::Builder::new().name("free".into()).spawn(move || drop(row));
    }
}
