//! A cursor into the expiry index.

use bytes::Bytes;
use kontiki_values::layout;

/// The resume position among rows of the expiry index that have the same expiry.
///
/// Without it, each entry would step over the tombstones of all keys that expired at the same
/// millisecond, which makes mass expiry quadratic in an LSM engine. It is only a cache: a scan from
/// the start finds the same rows.
///
/// Invariant: the index has no row up to and including `deleted` with that row's generation and
/// expiry.
#[derive(Debug, Default)]
pub(crate) struct ExpiryCursor {
    pub(crate) deleted: Option<Bytes>,
    /// Whether a page tombstone was inserted since the sweep last read the index.
    pub(crate) has_new_tombstone: bool,
}

impl ExpiryCursor {
    /// Returns where to scan for the rows that start with `prefix`, a generation and an expiry.
    pub(crate) fn resume(&self, prefix: Vec<u8>) -> Vec<u8> {
        match &self.deleted {
            Some(row) if row.starts_with(&prefix) => layout::successor(row),
            _ => prefix,
        }
    }

    /// Resets the cursor if `row` is inserted into the range that it skips.
    pub(crate) fn note_insert(&mut self, row: &Bytes) {
        self.deleted.take_if(|deleted| row <= deleted);
    }
}
