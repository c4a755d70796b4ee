//! An ordered map for requests in flight.

use alloc::collections::VecDeque;

/// The number of tombstones that never causes a compaction.
const TOMBSTONES_FREE: usize = 64;

/// An ordered map whose keys are mostly inserted in ascending order, and removed oldest first.
///
/// Both take constant time and, unlike in a B-tree, move no other values and allocate nothing. Any
/// other removal leaves a tombstone, and any other insertion takes linear time.
#[derive(Debug)]
pub struct SlidingMap<V> {
    /// Sorted by key. The first entry is never a tombstone.
    entries: VecDeque<(u64, Option<V>)>,
    len: usize,
}

impl<V> Default for SlidingMap<V> {
    fn default() -> Self {
        Self { entries: VecDeque::new(), len: 0 }
    }
}

impl<V> SlidingMap<V> {
    /// Returns whether the map has no values.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Inserts a value, replacing any other under that key.
    pub fn insert(&mut self, key: u64, value: V) {
        self.len += 1;
        if self.entries.back().is_none_or(|(last, _)| *last < key) {
            return self.entries.push_back((key, Some(value)));
        }
        match self.search(key) {
            Ok(index) => self.len -= usize::from(self.entries[index].1.replace(value).is_some()),
            Err(index) => self.entries.insert(index, (key, Some(value))),
        }
    }

    /// Returns the value under a key.
    pub fn get(&self, key: u64) -> Option<&V> {
        self.entries[self.search(key).ok()?].1.as_ref()
    }

    /// Returns the value under a key, for modification.
    pub fn get_mut(&mut self, key: u64) -> Option<&mut V> {
        let index = self.search(key).ok()?;
        self.entries[index].1.as_mut()
    }

    /// Drops the value under a key, if there is one.
    pub fn remove(&mut self, key: u64) {
        let Ok(index) = self.search(key) else { return };
        let value = &mut self.entries[index].1;
        self.len -= usize::from(value.is_some());
        *value = None;
        while self.entries.front().is_some_and(|(_, value)| value.is_none()) {
            self.entries.pop_front();
        }
        if self.entries.len() > 2 * self.len + TOMBSTONES_FREE {
            self.entries.retain(|(_, value)| value.is_some());
        }
        if self.len == 0 {
            // An idle connection should not keep the memory of its longest pipeline.
            self.entries.shrink_to(TOMBSTONES_FREE);
        }
    }

    /// Iterates in key order.
    pub fn iter(&self) -> impl Iterator<Item = (u64, &V)> {
        self.entries.iter().filter_map(|(key, value)| Some((*key, value.as_ref()?)))
    }

    /// Iterates in key order, for modification.
    pub fn iter_mut(&mut self) -> impl Iterator<Item = (u64, &mut V)> {
        self.entries.iter_mut().filter_map(|(key, value)| Some((*key, value.as_mut()?)))
    }

    fn search(&self, key: u64) -> Result<usize, usize> {
        match self.entries.front() {
            Some((first, _)) if *first == key => Ok(0),
            _ => self.entries.binary_search_by_key(&key, |(key, _)| *key),
        }
    }
}

#[cfg(test)]
mod tests {
    use alloc::collections::BTreeMap;

    use super::*;
    use crate::SplitMix64;

    #[test]
    fn matches_btree_map() {
        let (mut map, mut model) = (SlidingMap::default(), BTreeMap::new());
        let mut random = SplitMix64::new(1);
        for step in 0..5000 {
            let key = step / 4 + random.number() % 40;
            if random.number().is_multiple_of(3) {
                map.insert(key, step);
                model.insert(key, step);
            } else {
                map.remove(key);
                model.remove(&key);
            }
            assert_eq!(map.get(key + 1), model.get(&(key + 1)));
            assert_eq!(map.len, model.len());
            assert!(map.iter().eq(model.iter().map(|(key, value)| (*key, value))));
        }
    }

    #[test]
    fn stuck_entry_does_not_pin_tombstones() {
        let mut map = SlidingMap::default();
        map.insert(0, ());
        for key in 1..1000 {
            map.insert(key, ());
            map.remove(key);
        }
        assert!(map.entries.len() <= 2 + TOMBSTONES_FREE);
    }
}
