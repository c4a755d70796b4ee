//! The replicated script cache, keyed by SHA-1.
//!
//! Scripts added by `SCRIPT LOAD` stay until the cache is flushed. Scripts cached only by `EVAL`
//! are evicted in FIFO order, because some clients generate a new script for every call.

use bytes::Bytes;
use kontiki_commands::sha1_hex;
use kontiki_values::{Row, Store, layout};

use super::Batch;
use crate::state::overlay::{Merged, Rows as _};
use crate::state::script_rows::{self, LOADED};

/// The maximum number of scripts cached only by `EVAL`. Must be the same on all replicas.
const EVALUATED_MAX: u64 = 500;

/// The ring position whose row stores the total count of evaluated scripts.
const COUNTER_POSITION: u16 = u16::MAX;

impl<S: Store> Batch<'_, S> {
    pub(super) fn script_row(&self, sha1: &[u8]) -> Option<Row> {
        self.auxiliary_row(&layout::script(sha1))
    }

    fn auxiliary_row(&self, key: &[u8]) -> Option<Row> {
        self.check(Merged { store: self.store, overlay: self.overlay }.get(key)).flatten()
    }
}

pub(super) use script_rows::text;

pub(super) fn insert<S: Store>(batch: &mut Batch<'_, S>, text: &Bytes, is_loaded: bool) {
    let sha1 = Bytes::from(sha1_hex(text));
    let existing = batch.script_row(&sha1).map(Row::into_bytes);
    if existing.is_some_and(|row| !is_loaded || row.first() == Some(&LOADED)) {
        return;
    }
    batch.overlay.put(layout::script(&sha1), script_rows::row(text, is_loaded));
    if is_loaded {
        return;
    }
    // Take the next position in the ring, and evict its script unless that has been loaded since.
    let count = batch.auxiliary_row(&layout::eval_ring_key(COUNTER_POSITION)).map(Row::into_bytes);
    let count = count.and_then(|row| row[..].try_into().ok()).map_or(0, u64::from_be_bytes);
    let ring_key = layout::eval_ring_key((count % EVALUATED_MAX) as u16);
    if let Some(oldest) = batch.auxiliary_row(&ring_key).map(Row::into_bytes)
        && oldest != sha1
        && batch.script_row(&oldest).is_some_and(|row| row.into_bytes().first() != Some(&LOADED))
    {
        batch.overlay.delete(layout::script(&oldest));
    }
    batch.overlay.put(ring_key, sha1);
    let count = Bytes::copy_from_slice(&(count + 1).to_be_bytes());
    batch.overlay.put(layout::eval_ring_key(COUNTER_POSITION), count);
}

pub(super) fn flush<S: Store>(batch: &mut Batch<'_, S>) {
    let (from, to) = layout::scripts();
    let rows = Merged { store: batch.store, overlay: batch.overlay }.range(&from, &to, usize::MAX);
    for (key, _) in batch.check(rows).unwrap_or_default() {
        batch.overlay.delete(key);
    }
}
