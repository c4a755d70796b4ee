//! The replicated script cache, keyed by SHA-1.
//!
//! Scripts added by `SCRIPT LOAD` stay until the cache is flushed. Scripts cached only by `EVAL`
//! are evicted in LRU order, because some clients generate a new script for every call. Before
//! cluster version 4, a ring evicts them in FIFO order.

use bytes::Bytes;
use kontiki_commands::sha1_hex;
use kontiki_values::{Row, Store, layout};

use super::Batch;
use crate::outcome::MachineError;
use crate::state::overlay::{Merged, Rows as _};
use crate::state::scan::ReadPacer;
use crate::state::script_rows::ScriptCache;
use crate::state::script_rows::{self, EVALUATED_MAX, SHA1_BYTES, is_evictable};

/// The ring position whose row stores the total count of evaluated scripts.
const COUNTER_POSITION: u16 = u16::MAX;

/// The charges of the flushed scripts that a tick deletes. Must be the same on all replicas.
const RECLAIMED_BYTES_PER_TICK: u64 = 64 << 10;

impl<S: Store> Batch<'_, S> {
    pub(super) fn script_row(&self, sha1: &[u8]) -> Option<Row> {
        self.auxiliary_row(&self.tables.scripts.key(sha1))
    }

    fn is_script_evictable(&self, sha1: &[u8]) -> bool {
        self.script_row(sha1).is_some_and(|row| is_evictable(&row.into_bytes()))
    }

    /// Returns the number of scripts that have entered the ring.
    fn ring_count(&self) -> u64 {
        let row = self.auxiliary_row(&layout::eval_ring_key(COUNTER_POSITION)).map(Row::into_bytes);
        row.and_then(|row| row[..].try_into().ok()).map_or(0, u64::from_be_bytes)
    }

    fn auxiliary_row(&self, key: &[u8]) -> Option<Row> {
        self.check(Merged { store: self.store, overlay: self.overlay }.get(key)).flatten()
    }

    fn set_script_cache(&mut self, cache: ScriptCache) {
        self.tables.scripts = cache;
        self.overlay.put(layout::SCRIPT_CACHE, cache.encode());
    }

    /// Deletes some of the scripts that have been flushed.
    pub(crate) fn reclaim_scripts(&mut self) -> Result<(), MachineError> {
        let cache = self.tables.scripts;
        if cache.has_garbage
            && self.delete_scripts_before(&cache.key(&[]), RECLAIMED_BYTES_PER_TICK)?
        {
            self.set_script_cache(ScriptCache { has_garbage: false, ..cache });
        }
        Ok(())
    }

    /// Deletes about `bytes_max` of the cache's rows before `end`. Returns whether none remain.
    fn delete_scripts_before(
        &mut self,
        end: &[u8],
        mut bytes_max: u64,
    ) -> Result<bool, MachineError> {
        let (mut from, mut pacer) = (layout::scripts().0, ReadPacer::START);
        loop {
            let rows = self.merged().range(&from, end, pacer.rows())?;
            let Some((last, _)) = rows.last() else { return Ok(true) };
            from = layout::successor(last);
            pacer.observe(&rows);
            for (key, row) in rows {
                self.overlay.delete(key);
                bytes_max = bytes_max.saturating_sub(script_rows::charge(&row.into_bytes()));
                if bytes_max == 0 {
                    return Ok(false);
                }
            }
        }
    }
}

pub(super) use script_rows::text;

pub(super) fn insert<S: Store>(batch: &mut Batch<'_, S>, text: &Bytes, is_loaded: bool) {
    let sha1 = Bytes::from(sha1_hex(text));
    let existing = batch.script_row(&sha1).map(Row::into_bytes);
    if existing.is_some_and(|row| !is_loaded || !is_evictable(&row)) {
        return;
    }
    batch.overlay.put(batch.tables.scripts.key(&sha1), script_rows::row(text, is_loaded));
    if is_loaded && batch.rules.script_generations() {
        let loaded_bytes = batch.tables.scripts.loaded_bytes + script_rows::charge(text);
        batch.set_script_cache(ScriptCache { loaded_bytes, ..batch.tables.scripts });
    }
    if batch.rules.script_lru() {
        touch(batch, &sha1);
    } else if !is_loaded {
        insert_into_ring(batch, sha1);
    }
}

/// Moves a script to the front of the LRU list, or out of it if it is not evictable, and evicts the
/// scripts beyond the limit.
pub(super) fn touch<S: Store>(batch: &mut Batch<'_, S>, sha1: &[u8]) {
    let stored = batch.auxiliary_row(&layout::SCRIPT_LRU);
    let stored = stored.map_or_else(|| take_ring(batch), Row::into_bytes);
    let front = batch.is_script_evictable(sha1).then_some(sha1);
    let mut scripts = front.into_iter().chain(stored.chunks(SHA1_BYTES).filter(|it| *it != sha1));
    let kept: Vec<&[u8]> = scripts.by_ref().take(EVALUATED_MAX).collect();
    scripts.for_each(|evicted| batch.overlay.delete(batch.tables.scripts.key(evicted)));
    batch.overlay.put(layout::SCRIPT_LRU, kept.concat());
}

/// Deletes the ring, and returns its evictable scripts as an LRU list.
fn take_ring<S: Store>(batch: &mut Batch<'_, S>) -> Bytes {
    let mut list = Vec::new();
    for key in (0..batch.ring_count()).rev().take(EVALUATED_MAX).map(ring_key) {
        let sha1 = batch.auxiliary_row(&key).map(Row::into_bytes);
        list.extend(sha1.filter(|sha1| batch.is_script_evictable(sha1)));
        batch.overlay.delete(key);
    }
    batch.overlay.delete(layout::eval_ring_key(COUNTER_POSITION));
    list.concat().into()
}

fn ring_key(number: u64) -> Bytes {
    layout::eval_ring_key((number % EVALUATED_MAX as u64) as u16)
}

/// Takes the next position in the ring, and evicts its script unless that has been loaded since.
fn insert_into_ring<S: Store>(batch: &mut Batch<'_, S>, sha1: Bytes) {
    let count = batch.ring_count();
    let ring_key = ring_key(count);
    if let Some(oldest) = batch.auxiliary_row(&ring_key).map(Row::into_bytes)
        && oldest != sha1
        && batch.is_script_evictable(&oldest)
    {
        batch.overlay.delete(batch.tables.scripts.key(&oldest));
    }
    batch.overlay.put(ring_key, sha1);
    let count = Bytes::copy_from_slice(&(count + 1).to_be_bytes());
    batch.overlay.put(layout::eval_ring_key(COUNTER_POSITION), count);
}

pub(super) fn flush<S: Store>(batch: &mut Batch<'_, S>) {
    if !batch.rules.script_generations() {
        let result = batch.delete_scripts_before(&layout::scripts().1, u64::MAX);
        batch.check(result);
        return;
    }
    let generation = batch.tables.scripts.generation + 1;
    batch.set_script_cache(ScriptCache { generation, loaded_bytes: 0, has_garbage: true });
    batch.overlay.put(layout::SCRIPT_LRU, Bytes::new());
}
