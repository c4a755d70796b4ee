//! A layer: the latest row or tombstone of each key that a sequence of entries has changed.
//!
//! The state machine keeps its dirty rows in a layer, and hands it to the engine as it is, so the
//! time of a commit does not grow with the number of rows. Rows are indexed by hash, and stored in
//! insertion order in fixed-size chunks, so that growth moves none. No result depends on the hashes.

mod hasher;
mod keyed_row;
mod order;
mod row_key;
#[cfg(test)]
mod tests;

use std::sync::OnceLock;

use hashbrown::HashTable;

pub use hasher::RowHasher;
pub use keyed_row::KeyedRow;
use order::Order;

/// The number of rows per chunk.
const CHUNK_ROWS: usize = 1024;

/// The memory per row besides its bytes: its allocation, and its entries in the chunk and in both
/// indexes.
const ROW_OVERHEAD: usize = 192;

/// The number of saved rows for which space is kept between savepoints.
const UNDO_CAPACITY_KEPT: usize = 256;

/// A map of changed rows, with an undo log.
#[derive(Debug, Default)]
pub struct Layer {
    hasher: RowHasher,
    /// The hash and position of each row.
    index: HashTable<(u64, usize)>,
    chunks: Vec<Vec<Change>>,
    order: Order,
    /// All positions in key order, for the flush and other readers of a shared layer.
    full_order: OnceLock<Vec<usize>>,
    bytes: usize,
    tombstone_bytes: usize,
    longest_key: usize,
    /// The number of the latest savepoint.
    savepoint: u64,
    /// The number of rows at the savepoint, while there is one.
    saved_len: Option<usize>,
    /// The positions and original versions of the rows that were replaced since the savepoint.
    undo: Vec<(usize, KeyedRow)>,
}

#[derive(Debug)]
struct Change {
    row: KeyedRow,
    /// The savepoint in effect at the last write, so that each saves a row only once.
    savepoint: u64,
}

impl Layer {
    /// Creates an empty layer.
    pub fn new(hasher: RowHasher) -> Self {
        Self { hasher, ..Self::default() }
    }

    /// Returns the hash function for [`Layer::find`] and [`Layer::insert`].
    pub fn hasher(&self) -> &RowHasher {
        &self.hasher
    }

    /// Returns the number of rows and tombstones.
    pub fn len(&self) -> usize {
        self.index.len()
    }

    /// Returns whether there are no changes.
    pub fn is_empty(&self) -> bool {
        self.index.is_empty()
    }

    /// Returns the approximate memory usage.
    pub fn bytes(&self) -> usize {
        self.bytes + self.tombstone_bytes
    }

    /// Returns the approximate memory usage without tombstones.
    pub fn live_bytes(&self) -> usize {
        self.bytes
    }

    /// Returns an upper bound on the length of the keys.
    pub fn longest_key(&self) -> usize {
        self.longest_key
    }

    fn at(&self, position: usize) -> &KeyedRow {
        &self.chunks[position / CHUNK_ROWS][position % CHUNK_ROWS].row
    }

    fn at_mut(&mut self, position: usize) -> &mut Change {
        &mut self.chunks[position / CHUNK_ROWS][position % CHUNK_ROWS]
    }

    #[inline]
    fn position(&self, hash: u64, key: &[u8]) -> Option<usize> {
        let is_match = |&(other, at): &(u64, usize)| other == hash && self.at(at).key() == key;
        self.index.find(hash, is_match).map(|&(_, position)| position)
    }

    /// Returns the row or tombstone for `key`, if this layer has one.
    pub fn find(&self, hash: u64, key: &[u8]) -> Option<&KeyedRow> {
        self.position(hash, key).map(|position| self.at(position))
    }

    /// Loads the index entries and positions of the keys with these hashes into the CPU's caches.
    pub fn warm(&self, hashes: &[u64]) {
        for &hash in hashes {
            if let Some(&(_, at)) = self.index.find(hash, |&(other, _)| other == hash) {
                std::hint::black_box(self.chunks[at / CHUNK_ROWS][at % CHUNK_ROWS].savepoint);
            }
        }
    }

    /// Inserts a row or tombstone, and returns the one that it replaces.
    pub fn insert(&mut self, hash: u64, row: KeyedRow) -> Option<KeyedRow> {
        let savepoint = self.savepoint;
        *self.counter(&row) += cost(&row);
        let Some(position) = self.position(hash, row.key()) else {
            self.push(hash, Change { row, savepoint });
            return None;
        };
        let old = std::mem::replace(self.at_mut(position), Change { row, savepoint });
        *self.counter(&old.row) -= cost(&old.row);
        if self.saved_len.is_some() && old.savepoint != savepoint {
            self.undo.push((position, old.row.clone()));
        }
        Some(old.row)
    }

    fn counter(&mut self, row: &KeyedRow) -> &mut usize {
        if row.is_tombstone() { &mut self.tombstone_bytes } else { &mut self.bytes }
    }

    fn push(&mut self, hash: u64, change: Change) {
        let position = self.len();
        self.longest_key = self.longest_key.max(change.row.key().len());
        self.order.push(change.row.key(), position);
        self.full_order.take();
        self.index.insert_unique(hash, (hash, position), |&(hash, _)| hash);
        if self.chunks.len() <= position / CHUNK_ROWS {
            // Grow the first chunk on demand, since most of many groups have few rows.
            self.chunks.push(Vec::with_capacity(position.min(CHUNK_ROWS)));
        }
        self.chunks[position / CHUNK_ROWS].push(change);
    }

    fn pop(&mut self) {
        let last = self.len() - 1;
        let Change { row, .. } = self.chunks[last / CHUNK_ROWS].pop().expect("a row per position");
        let entry = self.index.find_entry(self.hasher.of_row(row.key()), |&(_, at)| at == last);
        entry.expect("every row is indexed by its hash").remove();
        *self.counter(&row) -= cost(&row);
        self.order.pop(row.key());
        self.full_order.take();
    }

    /// Sets a savepoint, which replaces any other.
    #[inline]
    pub fn begin(&mut self) {
        self.undo.clear();
        (self.savepoint, self.saved_len) = (self.savepoint + 1, Some(self.len()));
    }

    /// Drops the savepoint, and keeps the changes.
    #[inline]
    pub fn release(&mut self) {
        self.saved_len = None;
        self.undo.clear();
        self.undo.shrink_to(UNDO_CAPACITY_KEPT);
    }

    /// Returns the current version of each row that has changed since the savepoint.
    pub fn changed(&self) -> impl Iterator<Item = &KeyedRow> {
        let added = self.saved_len.unwrap_or(usize::MAX)..self.len();
        self.undo.iter().map(|&(position, _)| position).chain(added).map(|at| self.at(at))
    }

    /// Undoes the changes since the savepoint, and drops it.
    pub fn roll_back(&mut self) {
        debug_assert!(self.saved_len.is_some(), "a rollback needs a savepoint");
        for _ in self.saved_len.unwrap_or(usize::MAX)..self.len() {
            self.pop();
        }
        while let Some((position, row)) = self.undo.pop() {
            *self.counter(&row) += cost(&row);
            let undone = std::mem::replace(&mut self.at_mut(position).row, row);
            *self.counter(&undone) -= cost(&undone);
        }
        self.release();
    }

    /// Prepares [`Layer::range`] for keys in `from..to`, except in tables that have more than
    /// `rows_max` unsorted rows.
    pub fn sort(&mut self, from: &[u8], to: &[u8], rows_max: usize) {
        let key_at = |at: usize| self.chunks[at / CHUNK_ROWS][at % CHUNK_ROWS].row.to_key();
        self.order.sort(from, to, rows_max, key_at);
    }

    /// Returns the rows and tombstones with `from <= key < to`, in key order. Without
    /// [`Layer::sort`], the first call after an insertion sorts the whole layer.
    pub fn range<'a>(
        &'a self,
        from: &[u8],
        to: &[u8],
    ) -> Box<dyn Iterator<Item = &'a KeyedRow> + 'a> {
        if let Some(positions) = self.order.range(from, to) {
            return Box::new(positions.map(|at| self.at(at)));
        }
        let order = self.full_order();
        let lower_bound = |bound: &[u8]| order.partition_point(|&at| self.at(at).key() < bound);
        Box::new(order[lower_bound(from)..lower_bound(to.max(from))].iter().map(|&at| self.at(at)))
    }

    /// Returns all rows and tombstones, in insertion order.
    pub fn iter(&self) -> impl Iterator<Item = &KeyedRow> {
        self.chunks.iter().flatten().map(|change| &change.row)
    }

    /// Returns all rows and tombstones, in key order.
    pub fn sorted(&self) -> impl Iterator<Item = &KeyedRow> {
        self.full_order().iter().map(|&at| self.at(at))
    }

    fn full_order(&self) -> &[usize] {
        self.full_order.get_or_init(|| {
            let mut order: Vec<_> =
                self.iter().map(|it| row_key::head(it.key())).zip(0..).collect();
            let key = |at: usize| self.at(at).key();
            order.sort_unstable_by(|a, b| a.0.cmp(&b.0).then_with(|| key(a.1).cmp(key(b.1))));
            order.iter().map(|&(_, position)| position).collect()
        })
    }
}

fn cost(row: &KeyedRow) -> usize {
    ROW_OVERHEAD + row.key().len() + row.weight()
}
