//! A group's memtable: its unflushed commits.
//!
//! Small commits go into the *active* layer. A large commit, a flush or a view *freezes* it, making it
//! immutable and shared. A flush atomically writes all frozen layers and the applied position to
//! tables, and then drops the layers. A lookup therefore checks the active layer, then the frozen
//! layers from newest to oldest, then the tables.

use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use kontiki_types::LogId;
use kontiki_values::StoreError;
use kontiki_values::layer::{KeyedRow, Layer, RowHasher};

use super::deferred_drop;
use crate::engine::merge::{Merge, Source, source};

/// Maximum number of frozen layers before they are merged. Only views create that many.
const LAYERS_MAX: usize = 8;

/// The number of large frozen layers that make a flush due, since every miss probes them all.
const LARGE_LAYERS_MAX: usize = 3;

/// The number of rows from which a commit stays a layer of its own. Fewer are merged or sorted in
/// about a millisecond.
const LARGE_ROWS_MIN: usize = 4096;

pub(crate) struct Overlay {
    active: Layer,
    /// The frozen layers, oldest first.
    frozen: Vec<Arc<Layer>>,
    frozen_bytes: usize,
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
    pub(crate) fn new(persisted: LogId) -> Self {
        let active = Layer::new(RowHasher::new(RandomState::new().build_hasher()));
        Self { active, frozen: Vec::new(), frozen_bytes: 0, applied: persisted, persisted }
    }

    /// Returns the hash function of all layers.
    pub(crate) fn hasher(&self) -> &RowHasher {
        self.active.hasher()
    }

    pub(crate) fn insert(&mut self, row: KeyedRow) {
        // An updated collection shares most of its memory with its predecessor.
        let shares_memory = row.is_decoded();
        let old = self.active.insert(self.hasher().of_row(row.key()), row);
        old.filter(|_| !shares_memory).into_iter().for_each(deferred_drop::drop_row);
    }

    pub(crate) fn insert_layer(&mut self, layer: Layer) {
        if layer.len() < LARGE_ROWS_MIN || layer.hasher() != self.hasher() {
            return layer.iter().for_each(|row| self.insert(row.clone()));
        }
        self.freeze();
        self.active = layer;
    }

    /// Returns the newest unflushed row or tombstone for `key`, if there is one.
    pub(crate) fn unflushed(&self, key: &[u8]) -> Option<&KeyedRow> {
        let hash = (self.bytes() > 0).then(|| self.hasher().of_row(key))?;
        self.layers().find_map(|layer| layer.find(hash, key))
    }

    /// Returns the layers, newest first.
    fn layers(&self) -> impl Iterator<Item = &Layer> {
        std::iter::once(&self.active).chain(self.frozen.iter().rev().map(|layer| &**layer))
    }

    /// Returns an iterator per layer over the rows with `from <= key < to`, newest layer first.
    pub(crate) fn sources<'a>(&'a mut self, from: &[u8], to: &[u8]) -> Vec<Source<'a>> {
        self.active.sort(from, to, usize::MAX);
        self.layers().map(|layer| source(layer.range(from, to))).collect()
    }

    /// Returns the number of unflushed bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.active.bytes() + self.frozen_bytes
    }

    /// Returns the number of unflushed bytes, without tombstones.
    pub(crate) fn live_bytes(&self) -> usize {
        self.layers().map(Layer::live_bytes).sum()
    }

    /// Returns whether there are so many layers that they should be flushed.
    pub(crate) fn is_fragmented(&self) -> bool {
        self.frozen.iter().filter(|layer| layer.len() >= LARGE_ROWS_MIN).count() > LARGE_LAYERS_MAX
    }

    /// Freezes the active layer and returns all frozen layers, oldest first.
    pub(crate) fn freeze(&mut self) -> Vec<Arc<Layer>> {
        if !self.active.is_empty() {
            // Range reads of small tables then need not wait until the whole layer is sorted.
            self.active.sort(&[], &[0xff], LARGE_ROWS_MIN);
            let next = Layer::new(self.hasher().clone());
            self.frozen_bytes += self.active.bytes();
            self.frozen.push(Arc::new(std::mem::replace(&mut self.active, next)));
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

    /// Drops the layers of a flushed batch.
    pub(crate) fn finish_flush(&mut self, batch: &FlushBatch) {
        let is_flushed =
            |layer: &Arc<Layer>| batch.layers.iter().any(|other| Arc::ptr_eq(layer, other));
        self.frozen.retain(|layer| !is_flushed(layer));
        self.frozen_bytes = self.frozen.iter().map(|layer| layer.bytes()).sum();
        self.persisted = batch.applied;
    }

    // This may merge a layer that is being flushed. The merged layer is then flushed again, which
    // is harmless.
    fn merge_newest(&mut self) {
        let newest = self.frozen.split_off(LAYERS_MAX / 2);
        let mut merged = Layer::new(self.hasher().clone());
        for row in newest.iter().flat_map(|layer| layer.iter()) {
            merged.insert(self.hasher().of_row(row.key()), row.clone());
        }
        self.frozen.push(Arc::new(merged));
        self.frozen_bytes = self.frozen.iter().map(|layer| layer.bytes()).sum();
    }
}

impl FlushBatch {
    /// Returns the latest version of each row in key order, including tombstones.
    pub(crate) fn rows(&self) -> Result<Merge<Source<'_>>, StoreError> {
        Merge::new(self.layers.iter().rev().map(|layer| source(layer.sorted())).collect())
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
