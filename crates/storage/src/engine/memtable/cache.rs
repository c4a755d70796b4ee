//! The row cache, with CLOCK eviction and an admission filter.
//!
//! The clock hand sweeps the rows and evicts the first one that was not used since its last pass. A
//! full cache admits a row only on its second recent access. Otherwise scans and uniform reads over
//! a large data set would evict the hot rows, and waste time on insertions and evictions.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};

use bytes::Bytes;
use kontiki_values::Row;

use super::deferred_drop;

/// Measured per-row overhead in bytes: the hash table and vector slots, which are three quarters
/// full on average, and the overhead of two allocations.
const ROW_OVERHEAD: usize = 192;

/// A cache of the latest committed rows. `None` caches a key's absence.
pub(crate) struct Cache {
    // Never iterated, so its random order cannot affect determinism.
    slot_by_key: HashMap<Bytes, usize>,
    slots: Vec<Slot>,
    hand: usize,
    bytes: usize,
    limit: usize,
    /// The admission filter: fingerprints of recently rejected keys, indexed by hash.
    fingerprints: Vec<u16>,
    hasher: RandomState,
}

struct Slot {
    key: Bytes,
    row: Option<Row>,
    /// The bytes charged to the cache for this row.
    cost: usize,
    referenced: bool,
}

impl Cache {
    pub(crate) fn new(limit: usize) -> Self {
        Self {
            slot_by_key: HashMap::new(),
            slots: Vec::new(),
            hand: 0,
            bytes: 0,
            limit,
            fingerprints: Vec::new(),
            hasher: RandomState::new(),
        }
    }

    /// Sets the size limit. Excess rows are evicted when the next row is offered.
    pub(crate) fn set_limit(&mut self, limit: usize) {
        self.limit = limit;
    }

    /// Returns the size of the cached rows.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the cached row for `key`, or `None` on a miss.
    pub(crate) fn get(&mut self, key: &[u8]) -> Option<Option<Row>> {
        let slot = self.slots.get_mut(*self.slot_by_key.get(key)?)?;
        slot.referenced = true;
        Some(slot.row.clone())
    }

    /// Caches a row that was read or written, subject to the admission filter if the cache is full.
    /// Always replaces an existing entry for the key.
    pub(crate) fn offer(&mut self, key: &[u8], row: Option<&Row>) {
        let is_full = self.bytes + self.cost(key, row) > self.limit;
        if !is_full || self.slot_by_key.contains_key(key) || self.record_access(key) {
            self.insert(Bytes::copy_from_slice(key), row.cloned());
        } else {
            self.evict_for(0);
        }
    }

    /// Returns whether the key was offered recently, and records this offer.
    fn record_access(&mut self, key: &[u8]) -> bool {
        // Roughly one fingerprint per row that fits, at a small fraction of the cache size.
        let capacity = (self.limit / ROW_OVERHEAD / 2).max(1);
        if self.fingerprints.len() != capacity {
            self.fingerprints = vec![0; capacity];
        }
        let hash = self.hasher.hash_one(key);
        let fingerprint = (hash >> 48) as u16 | 1;
        let index = (hash & 0xFFFF_FFFF) as usize % capacity;
        std::mem::replace(&mut self.fingerprints[index], fingerprint) == fingerprint
    }

    /// Inserts a row, replacing any entry for its key.
    pub(crate) fn insert(&mut self, key: Bytes, row: Option<Row>) {
        self.invalidate(&key);
        let cost = self.cost(&key, row.as_ref());
        if cost > self.limit {
            return;
        }
        self.evict_for(cost);
        self.bytes += cost;
        self.slot_by_key.insert(key.clone(), self.slots.len());
        self.slots.push(Slot { key, row, cost, referenced: false });
    }

    /// Returns the bytes charged for a row. A large collection is too slow to reload for every
    /// command, so its charge is capped at half of the limit, which lets it fit at any size.
    fn cost(&self, key: &[u8], row: Option<&Row>) -> usize {
        let collection = row.map_or(0, |row| row.weight_with_pages() - row.weight());
        cost(key, row) + collection.min(self.limit / 2)
    }

    /// Removes the entry for `key`, if any.
    pub(crate) fn invalidate(&mut self, key: &[u8]) {
        if let Some(&index) = self.slot_by_key.get(key) {
            self.remove(index);
        }
    }

    fn evict_for(&mut self, cost: usize) {
        while self.bytes + cost > self.limit {
            self.evict();
        }
    }

    fn evict(&mut self) {
        while !self.slots.is_empty() {
            if self.hand >= self.slots.len() {
                self.hand = 0;
            }
            let slot = &mut self.slots[self.hand];
            if !std::mem::take(&mut slot.referenced) {
                break;
            }
            self.hand += 1;
        }
        if self.hand < self.slots.len() {
            // Skip the row that is swapped into this slot. Either the hand has not reached it in
            // this sweep, or a new sweep has just started.
            self.remove(self.hand);
            self.hand += 1;
        }
    }

    /// Removes a row, and swaps the last one into its slot.
    fn remove(&mut self, index: usize) {
        let removed = self.slots.swap_remove(index);
        self.slot_by_key.remove(&removed.key);
        deferred_drop::drop_row(removed.row, None);
        self.bytes -= removed.cost;
        if let Some(moved) = self.slots.get(index) {
            self.slot_by_key.insert(moved.key.clone(), index);
        }
    }
}

/// Returns a row's size for the purpose of memory limits.
pub(crate) fn cost(key: &[u8], row: Option<&Row>) -> usize {
    ROW_OVERHEAD + key.len() + row.map_or(0, Row::weight)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(number: usize) -> Bytes {
        Bytes::from(format!("key {number:05}"))
    }

    fn row(bytes: usize) -> Option<Row> {
        Some(Bytes::from(vec![1; bytes]).into())
    }

    #[test]
    fn stays_within_limit_and_keeps_hot_rows() {
        let mut cache = Cache::new(100_000);
        cache.insert(key(0), row(10));
        for number in 1..5000 {
            cache.insert(key(number), row(number % 300));
            assert!(cache.bytes <= 100_000);
            assert_eq!(cache.get(&key(0)), Some(row(10)), "hot row evicted after {number}");
            assert_eq!(cache.slot_by_key.len(), cache.slots.len());
        }
        let bytes: usize = cache.slots.iter().map(|slot| slot.cost).sum();
        assert_eq!(cache.bytes, bytes);
        for (index, slot) in cache.slots.iter().enumerate() {
            assert_eq!(cache.slot_by_key[&slot.key], index);
        }
    }

    #[test]
    fn insert_replaces_existing_row() {
        let mut cache = Cache::new(10_000);
        for number in 0..20 {
            cache.insert(key(number), row(10));
        }
        cache.insert(key(1), row(20));
        assert_eq!(cache.get(&key(1)), Some(row(20)));
        cache.insert(key(1), None);
        assert_eq!(cache.get(&key(1)), Some(None));
        cache.invalidate(&key(1));
        assert_eq!(cache.get(&key(1)), None);
        cache.invalidate(&key(1));
        assert_eq!(cache.slots.len(), 19);
        for number in (0..20).filter(|&number| number != 1) {
            assert_eq!(cache.get(&key(number)), Some(row(10)));
        }
    }

    #[test]
    fn full_cache_admits_on_second_access() {
        let mut cache = Cache::new(100_000);
        (0..20).for_each(|number| cache.offer(&key(number), row(10).as_ref()));
        assert!(
            (0..20).all(|number| cache.get(&key(number)).is_some()),
            "the cache is not full yet"
        );
        (20..5000).for_each(|number| cache.offer(&key(number), row(10).as_ref()));
        let retained = (0..20).filter(|number| cache.get(&key(*number)).is_some()).count();
        assert!(retained > 15, "a scan evicted {} of 20", 20 - retained);
        cache.offer(&key(9000), row(10).as_ref());
        assert_eq!(cache.get(&key(9000)), None);
        cache.offer(&key(9000), row(10).as_ref());
        assert_eq!(cache.get(&key(9000)), Some(row(10)));
        // A write must replace the cached row even if the cache is full.
        let cached = (0..20).find(|number| cache.get(&key(*number)).is_some()).unwrap();
        cache.offer(&key(cached), row(20).as_ref());
        assert_eq!(cache.get(&key(cached)), Some(row(20)));
        assert!(cache.bytes <= 100_000);
    }

    #[test]
    fn oversized_row_is_not_cached() {
        let mut cache = Cache::new(0);
        cache.insert(key(1), row(10));
        assert_eq!(cache.get(&key(1)), None);
    }
}
