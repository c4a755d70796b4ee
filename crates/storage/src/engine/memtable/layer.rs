//! A memtable layer: the latest row for each key changed by a sequence of commits. `None` is a
//! tombstone.
//!
//! Rows are indexed by key hash, since most writes only need to find the row they replace. They are
//! stored in insertion order in fixed-size chunks, so growth moves no rows beyond the first chunk.
//! Keys are sorted lazily, on the first range read after the layer is frozen.

use std::hash::{BuildHasher, RandomState};
use std::sync::OnceLock;

use bytes::Bytes;
use hashbrown::HashTable;
use kontiki_values::Row as Stored;

use super::cache::cost;
use super::deferred_drop;
use super::row_key::{RowKey, SearchKey};
use crate::engine::merge::Source;

/// The number of rows per chunk.
const CHUNK_ROWS: usize = 1024;

pub(crate) struct Layer {
    index_by_hash: HashTable<usize>,
    hasher: RandomState,
    pub(crate) rows: Rows,
    pub(crate) bytes: usize,
    /// The part of `bytes` that tombstones take.
    pub(crate) tombstone_bytes: usize,
    /// Row indexes in key order. Computed only once the layer is frozen.
    order: OnceLock<Vec<usize>>,
}

#[derive(Debug)]
pub(crate) struct Row {
    pub(crate) hash: u64,
    pub(crate) key: RowKey,
    pub(crate) row: Option<Stored>,
}

impl Row {
    pub(crate) fn to_pair(&self) -> (Bytes, Option<Stored>) {
        (self.key.bytes().clone(), self.row.clone())
    }
}

/// A chunked vector of rows.
#[derive(Debug, Default)]
pub(crate) struct Rows(Vec<Vec<Row>>);

impl Rows {
    pub(crate) fn len(&self) -> usize {
        self.0.last().map_or(0, |last| (self.0.len() - 1) * CHUNK_ROWS + last.len())
    }

    pub(crate) fn get(&self, index: usize) -> &Row {
        &self.0[index / CHUNK_ROWS][index % CHUNK_ROWS]
    }

    fn get_mut(&mut self, index: usize) -> &mut Row {
        &mut self.0[index / CHUNK_ROWS][index % CHUNK_ROWS]
    }

    fn push(&mut self, row: Row) -> &Row {
        if self.0.last().is_none_or(|last| last.len() == CHUNK_ROWS) {
            // Grow the first chunk on demand, since most of many groups have few rows.
            let is_first = self.0.is_empty();
            self.0.push(if is_first { Vec::new() } else { Vec::with_capacity(CHUNK_ROWS) });
        }
        let chunk = self.0.len() - 1;
        self.0[chunk].push(row);
        let index = self.0[chunk].len() - 1;
        &self.0[chunk][index]
    }
}

impl Layer {
    /// Creates an empty layer that uses the given hasher.
    pub(crate) fn new(hasher: &RandomState) -> Self {
        Self {
            index_by_hash: HashTable::new(),
            hasher: hasher.clone(),
            rows: Rows::default(),
            bytes: 0,
            tombstone_bytes: 0,
            order: OnceLock::new(),
        }
    }

    /// Inserts or replaces a row. Returns the key if it is new to this layer.
    pub(crate) fn insert(&mut self, key: Bytes, row: Option<Stored>) -> Option<&[u8]> {
        let hash = self.hasher.hash_one(&key[..]);
        if row.is_none() {
            self.tombstone_bytes += cost(&key, None);
        }
        let rows = &mut self.rows;
        let is_match = |&index: &usize| {
            let row = rows.get(index);
            row.hash == hash && row.key.bytes() == &key
        };
        if let Some(&index) = self.index_by_hash.find(hash, is_match) {
            self.bytes += row.as_ref().map_or(0, Stored::weight);
            let slot = &mut rows.get_mut(index).row;
            let previous = std::mem::replace(slot, row);
            self.bytes -= previous.as_ref().map_or(0, Stored::weight);
            if previous.is_none() {
                self.tombstone_bytes -= cost(&key, None);
            }
            deferred_drop::drop_row(previous, slot.as_ref());
            return None;
        }
        self.bytes += cost(&key, row.as_ref());
        self.index_by_hash.insert_unique(hash, rows.len(), |&index| rows.get(index).hash);
        let row = self.rows.push(Row { hash, key: RowKey::new(key), row });
        Some(row.key.bytes())
    }

    /// Returns the row or tombstone for `key`, if this layer has one.
    pub(crate) fn get(&self, key: &[u8]) -> Option<&Option<Stored>> {
        self.find(self.hasher.hash_one(key), key).map(|row| &row.row)
    }

    /// Looks up `key` by its precomputed hash.
    pub(crate) fn find(&self, hash: u64, key: &[u8]) -> Option<&Row> {
        let is_match = |&index: &usize| {
            let row = self.rows.get(index);
            row.hash == hash && row.key.bytes() == key
        };
        self.index_by_hash.find(hash, is_match).map(|&index| self.rows.get(index))
    }

    /// Returns the rows with `from <= key < to`. The layer must be frozen.
    pub(crate) fn range<'a>(&'a self, from: &[u8], to: &[u8]) -> Source<'a> {
        let order = self.order();
        let lower_bound = |bound: &[u8]| {
            let bound = SearchKey::new(bound);
            order.partition_point(|&index| self.rows.get(index).key.is_before(&bound))
        };
        let (start, end) = (lower_bound(from), lower_bound(to));
        Box::new(
            order[start..end.max(start)].iter().map(|&index| Ok(self.rows.get(index).to_pair())),
        )
    }

    /// Returns all rows in key order. The layer must be frozen.
    pub(crate) fn sorted_rows(&self) -> Source<'_> {
        Box::new(self.order().iter().map(|&index| Ok(self.rows.get(index).to_pair())))
    }

    fn order(&self) -> &[usize] {
        self.order.get_or_init(|| {
            let mut order: Vec<usize> = (0..self.rows.len()).collect();
            order.sort_unstable_by(|&a, &b| self.rows.get(a).key.cmp(&self.rows.get(b).key));
            order
        })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    fn key(number: u64) -> Bytes {
        // Keys of varying length, many with a common prefix.
        let text = format!("{}{}", "k".repeat((number % 40) as usize), number / 3);
        Bytes::from(text)
    }

    #[test]
    fn matches_ordered_map_model() {
        let mut layer = Layer::new(&RandomState::new());
        let mut model = BTreeMap::new();
        let mut state = 7_u64;
        for _ in 0..9000 {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            let number = state >> 40;
            let row = (!number.is_multiple_of(5))
                .then(|| Bytes::from(vec![1; (number % 90) as usize]).into());
            let is_new = layer.insert(key(number % 6000), row.clone()).is_some();
            assert_eq!(is_new, model.insert(key(number % 6000), row).is_none());
        }
        assert!(layer.rows.len() > 2 * CHUNK_ROWS);
        assert_eq!(layer.rows.len(), model.len());
        let bytes: usize = model.iter().map(|(key, row)| cost(key, row.as_ref())).sum();
        assert_eq!(layer.bytes, bytes);
        for number in 0..6100 {
            assert_eq!(layer.get(&key(number)), model.get(&key(number)));
        }
        let pairs = |source: Source<'_>| source.map(Result::unwrap).collect::<Vec<_>>();
        assert_eq!(pairs(layer.sorted_rows()), model.clone().into_iter().collect::<Vec<_>>());
        for number in (0..6000).step_by(97) {
            let (from, to) = (key(number), key(6000 - number));
            let expected = model.iter().filter(|&(key, _)| *key >= from && *key < to);
            let expected: Vec<_> = expected.map(|(key, row)| (key.clone(), row.clone())).collect();
            assert_eq!(pairs(layer.range(&from, &to)), expected);
        }
    }
}
