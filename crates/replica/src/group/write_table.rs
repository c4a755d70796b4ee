//! A hash table of writes by request id, whose hash order is not observable.

use std::collections::hash_map;
use std::hash::{BuildHasherDefault, Hasher};

use kontiki_types::{ClientId, Seq};

pub(super) type Id = (ClientId, Seq);

/// The capacity that an empty table keeps.
const IDLE_CAPACITY: usize = 64;

/// Lookups take constant time. Retries and timeouts visit the writes through
/// [`WriteTable::select`], which sorts them.
#[derive(Debug)]
pub(super) struct WriteTable<V> {
    writes: hash_map::HashMap<Id, V, BuildHasherDefault<IdHasher>>, // lookup only, or sorted
}

impl<V> Default for WriteTable<V> {
    fn default() -> Self {
        Self { writes: [].into_iter().collect() }
    }
}

impl<V> WriteTable<V> {
    pub(super) fn len(&self) -> usize {
        self.writes.len()
    }

    pub(super) fn insert(&mut self, id: Id, write: V) -> Option<V> {
        self.writes.insert(id, write)
    }

    pub(super) fn get(&self, id: &Id) -> Option<&V> {
        self.writes.get(id)
    }

    pub(super) fn get_mut(&mut self, id: &Id) -> Option<&mut V> {
        self.writes.get_mut(id)
    }

    pub(super) fn remove(&mut self, id: &Id) -> Option<V> {
        // A replica without clients looks up every applied write, and need not hash it.
        if self.writes.is_empty() {
            return None;
        }
        let write = self.writes.remove(id);
        if self.writes.is_empty() {
            self.writes.shrink_to(IDLE_CAPACITY);
        }
        write
    }

    /// Returns the ids of the writes that match `predicate`, in ascending order.
    pub(super) fn select(&self, predicate: impl Fn(&V) -> bool) -> Vec<Id> {
        let matching = self.writes.iter().filter(|(_, write)| predicate(write));
        let mut ids: Vec<Id> = matching.map(|(id, _)| *id).collect();
        ids.sort_unstable();
        ids
    }

    pub(super) fn update_all(&mut self, update: impl Fn(&mut V)) {
        self.writes.values_mut().for_each(update);
    }

    pub(super) fn sum(&self, weight: impl Fn(&V) -> usize) -> usize {
        self.writes.values().map(weight).sum()
    }
}

/// A multiplicative hash. It needs no key, because `waiting_max` bounds the cost of collisions.
#[derive(Default)]
struct IdHasher(u64);

impl Hasher for IdHasher {
    fn write(&mut self, bytes: &[u8]) {
        bytes.iter().for_each(|&byte| self.write_u64(byte.into()));
    }

    fn write_u32(&mut self, word: u32) {
        self.write_u64(word.into());
    }

    fn write_u64(&mut self, word: u64) {
        self.0 = (self.0 ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(32);
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn selects_in_id_order_and_shrinks_when_empty() {
        let id = |n: u64| (ClientId { connection: n / 10, ..ClientId::default() }, Seq(n % 10));
        let mut table = WriteTable::default();
        assert!((0..1000).rev().all(|n| table.insert(id(n), n).is_none()));
        assert_eq!(table.select(|n| *n < 500), (0..500).map(id).collect::<Vec<_>>());
        assert!((0..1000).all(|n| table.remove(&id(n)) == Some(n)));
        assert!(table.writes.capacity() <= 2 * IDLE_CAPACITY);
    }
}
