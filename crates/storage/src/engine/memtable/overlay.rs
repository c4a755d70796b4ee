//! A group's memtable: its unflushed commits and its row cache.
//!
//! Commits go into the *active* layer. A flush or a view *freezes* that layer, which makes it
//! immutable and shared. A flush atomically writes all frozen layers and the applied position to
//! tables, and then drops the layers. A lookup therefore checks the active layer, then the frozen
//! layers from newest to oldest, then the tables.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use kontiki_types::LogId;
use kontiki_values::{Row, StoreError, WriteSet};

use super::cache::Cache;
use super::layer::Layer;
use super::row_key::{KeyParts, RowKey, SearchKey};
use crate::engine::merge::{Merge, Source};

/// Maximum number of frozen layers before they are merged. Only views create that many.
const LAYERS_MAX: usize = 8;

/// The number of rows per step of [`Overlay::cache_flushed_rows`].
const CACHE_STEP_ROWS: usize = 512;

/// The active layer, which receives new commits.
///
/// Writes use only the hash index. The key order is updated lazily, on range reads.
struct ActiveLayer {
    layer: Layer,
    /// The keys and indexes of the first `ordered` rows, sorted.
    order: BTreeMap<RowKey, usize>,
    ordered: usize,
}

impl ActiveLayer {
    fn new(hasher: &RandomState) -> Self {
        Self { layer: Layer::new(hasher), order: BTreeMap::new(), ordered: 0 }
    }

    /// Returns the rows with `from <= key < to`.
    fn range<'a>(&'a mut self, from: &[u8], to: &[u8]) -> Source<'a> {
        for index in self.ordered..self.layer.rows.len() {
            self.order.insert(self.layer.rows.get(index).key.clone(), index);
        }
        self.ordered = self.layer.rows.len();
        let (from, to) = (SearchKey::new(from), SearchKey::new(to));
        let bounds = (Bound::Included(from.as_key_parts()), Bound::Excluded(to.as_key_parts()));
        let entries = self.order.range::<dyn KeyParts, _>(bounds);
        Box::new(entries.map(|(_, &index)| Ok(self.layer.rows.get(index).to_pair())))
    }
}

pub(crate) struct Overlay {
    active: ActiveLayer,
    /// The frozen layers, oldest first.
    frozen: Vec<Arc<Layer>>,
    frozen_bytes: usize,
    /// Cached rows from the tables. Invariant: any layer shadows the cache, and the cache has no
    /// entry for a key in the active layer.
    pub cache: Cache,
    hasher: RandomState,
    /// The position of the last commit.
    pub applied: LogId,
    /// The position up to which all commits are flushed.
    pub persisted: LogId,
}

/// The input of a flush.
pub(crate) struct FlushBatch {
    pub layers: Vec<Arc<Layer>>,
    pub applied: LogId,
}

impl Overlay {
    pub(crate) fn new(persisted: LogId, cache_bytes: usize) -> Self {
        let hasher = RandomState::new();
        Self {
            active: ActiveLayer::new(&hasher),
            frozen: Vec::new(),
            frozen_bytes: 0,
            cache: Cache::new(cache_bytes),
            hasher,
            applied: persisted,
            persisted,
        }
    }

    pub(crate) fn commit(&mut self, batch: &mut WriteSet, applied: LogId) {
        for (key, row) in batch.drain(..) {
            if let Some(key) = self.active.layer.insert(key, row) {
                self.cache.invalidate(key);
            }
        }
        self.applied = applied;
    }

    /// Looks up `key` in the layers and the cache. Returns `None` on a miss.
    pub(crate) fn get(&mut self, key: &[u8]) -> Option<Option<Row>> {
        self.unflushed(key).cloned().or_else(|| self.cache.get(key))
    }

    /// Returns the newest unflushed row or tombstone for `key`, if there is one.
    pub(crate) fn unflushed(&self, key: &[u8]) -> Option<&Option<Row>> {
        let hash = self.hasher.hash_one(key);
        self.layers().find_map(|layer| layer.find(hash, key)).map(|row| &row.row)
    }

    /// Returns the layers, newest first.
    fn layers(&self) -> impl Iterator<Item = &Layer> {
        std::iter::once(&self.active.layer).chain(self.frozen.iter().rev().map(|layer| &**layer))
    }

    /// Caches the decoded form of a row, unless a layer has a version of that key.
    pub(crate) fn cache_decoded(&mut self, key: &[u8], row: &Row) {
        if self.unflushed(key).is_none() {
            self.cache.offer(key, Some(row));
        }
    }

    /// Returns an iterator per layer over the rows with `from <= key < to`, newest layer first.
    pub(crate) fn sources<'a>(&'a mut self, from: &[u8], to: &[u8]) -> Vec<Source<'a>> {
        let mut sources = vec![self.active.range(from, to)];
        sources.extend(self.frozen.iter().rev().map(|layer| layer.range(from, to)));
        sources
    }

    /// Returns the number of unflushed bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.active.layer.bytes + self.frozen_bytes
    }

    /// Returns the number of unflushed bytes, without tombstones.
    pub(crate) fn live_bytes(&self) -> usize {
        self.layers().map(|layer| layer.bytes.saturating_sub(layer.tombstone_bytes)).sum()
    }

    /// Freezes the active layer and returns all frozen layers, oldest first.
    pub(crate) fn freeze(&mut self) -> Vec<Arc<Layer>> {
        if self.active.layer.rows.len() > 0 {
            let active = std::mem::replace(&mut self.active, ActiveLayer::new(&self.hasher));
            self.frozen_bytes += active.layer.bytes;
            self.frozen.push(Arc::new(active.layer));
        }
        if self.frozen.len() > LAYERS_MAX {
            self.merge_newest();
        }
        self.frozen.clone()
    }

    /// Freezes the active layer and returns the batch to flush, if there is any.
    pub(crate) fn prepare_flush(&mut self) -> Option<FlushBatch> {
        let layers = self.freeze();
        let is_dirty = !layers.is_empty() || self.applied != self.persisted;
        is_dirty.then_some(FlushBatch { layers, applied: self.applied })
    }

    /// Offers a flushed layer's rows to the cache, starting at index `from`, before the layer is
    /// dropped. Returns the index to continue from. A step takes a fraction of a millisecond.
    pub(crate) fn cache_flushed_rows(&mut self, layer: &Layer, from: usize) -> Option<usize> {
        let end = layer.rows.len().min(from + CACHE_STEP_ROWS);
        for index in from..end {
            let row = layer.rows.get(index);
            let is_page = row.row.as_ref().is_some_and(Row::is_page);
            if !is_page && self.active.layer.find(row.hash, row.key.bytes()).is_none() {
                self.cache.offer(row.key.bytes(), row.row.as_ref());
            }
        }
        (end < layer.rows.len()).then_some(end)
    }

    /// Drops the layers of a flushed batch.
    pub(crate) fn finish_flush(&mut self, batch: &FlushBatch) {
        let is_flushed =
            |layer: &Arc<Layer>| batch.layers.iter().any(|other| Arc::ptr_eq(layer, other));
        self.frozen.retain(|layer| !is_flushed(layer));
        self.frozen_bytes = self.frozen.iter().map(|layer| layer.bytes).sum();
        self.persisted = batch.applied;
    }

    // This may merge a layer that is being flushed. The merged layer is then flushed again, which
    // is harmless.
    fn merge_newest(&mut self) {
        let newest = self.frozen.split_off(LAYERS_MAX / 2);
        let sources: Vec<Source<'_>> =
            newest.iter().rev().map(|layer| layer.sorted_rows()).collect();
        let mut merged = Layer::new(&self.hasher);
        for (key, row) in Merge::new(sources).into_iter().flatten().flatten() {
            merged.insert(key, row);
        }
        self.frozen.push(Arc::new(merged));
        self.frozen_bytes = self.frozen.iter().map(|layer| layer.bytes).sum();
    }
}

impl FlushBatch {
    /// Returns the latest version of each row in key order, including tombstones.
    pub(crate) fn rows(&self) -> Result<Merge<'_>, StoreError> {
        Merge::new(self.layers.iter().rev().map(|layer| layer.sorted_rows()).collect())
    }
}

/// The engine's metric counters, shared by all groups.
#[derive(Debug, Default)]
pub(crate) struct EngineCounters {
    pub hits: AtomicU64,
    pub misses: AtomicU64,
    pub persists: AtomicU64,
    pub rows_persisted: AtomicU64,
    pub bytes_persisted: AtomicU64,
    pub table_bytes_written: AtomicU64,
    pub compactions: AtomicU64,
    pub reclaims: AtomicU64,
    pub stalls: AtomicU64,
    pub stall_micros: AtomicU64,
}

/// A snapshot of an engine's counters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EngineCounts {
    /// Point reads served from memory.
    pub hits: u64,
    /// Point reads that went to the tables.
    pub misses: u64,
    /// The number of flushes.
    pub persists: u64,
    /// Rows written by flushes.
    pub rows_persisted: u64,
    /// Key and value bytes written by flushes.
    pub bytes_persisted: u64,
    /// Table bytes written by flushes and compactions.
    pub table_bytes_written: u64,
    /// The number of compactions.
    pub compactions: u64,
    /// Compactions that ran to reclaim the space of deleted rows.
    pub reclaims: u64,
    /// Write stalls: commits that had to wait for a flush.
    pub stalls: u64,
    /// The total duration of write stalls, in microseconds.
    pub stall_micros: u64,
}

impl EngineCounters {
    pub(crate) fn read(&self) -> EngineCounts {
        let get = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        EngineCounts {
            hits: get(&self.hits),
            misses: get(&self.misses),
            persists: get(&self.persists),
            rows_persisted: get(&self.rows_persisted),
            bytes_persisted: get(&self.bytes_persisted),
            table_bytes_written: get(&self.table_bytes_written),
            compactions: get(&self.compactions),
            reclaims: get(&self.reclaims),
            stalls: get(&self.stalls),
            stall_micros: get(&self.stall_micros),
        }
    }
}
