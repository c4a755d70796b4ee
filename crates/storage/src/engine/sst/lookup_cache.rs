//! The results of prefetch lookups, kept for the reads that follow.
//!
//! Searching the Bloom filters and indexes of a large tree misses the CPU caches dozens of times,
//! and does so again when the row is read a few milliseconds later. So a prefetch leaves its result
//! here. The cache is direct-mapped, and a read that finds no entry repeats the search.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

/// The number of slots: several times the rows that a node prefetches at once.
const SLOTS: usize = 1024;
/// The longest key that is cached, which bounds the cache's memory.
const KEY_BYTES_MAX: usize = 512;

/// The identity of an immutable version of a tree, unique across all trees.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct VersionId(u64);

struct Entry<L> {
    version: VersionId,
    key: Vec<u8>,
    location: L,
}

/// The cache, which all trees of an engine share. `L` is the location of a row.
pub(super) struct LookupCache<L> {
    slots: Box<[Mutex<Option<Entry<L>>>]>,
    versions: AtomicU64,
}

impl<L> LookupCache<L> {
    pub(super) fn new() -> Self {
        let slots = std::iter::repeat_with(Mutex::default).take(SLOTS).collect();
        Self { slots, versions: AtomicU64::new(0) }
    }

    pub(super) fn next_version(&self) -> VersionId {
        VersionId(self.versions.fetch_add(1, Ordering::Relaxed))
    }

    /// Records the location of `key`, whose Bloom filter hash is `hash`.
    pub(super) fn insert(&self, version: VersionId, key: Vec<u8>, hash: u64, location: L) {
        if key.len() <= KEY_BYTES_MAX {
            *self.slot(hash) = Some(Entry { version, key, location });
        }
    }

    /// Removes and returns the location of `key`, if it was recorded for this version.
    pub(super) fn take(&self, version: VersionId, key: &[u8], hash: u64) -> Option<L> {
        let entry = self.slot(hash).take_if(|entry| entry.version == version && entry.key == key);
        entry.map(|entry| entry.location)
    }

    fn slot(&self, hash: u64) -> MutexGuard<'_, Option<Entry<L>>> {
        self.slots[hash as usize % SLOTS].lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entry_needs_same_version_and_key() {
        let cache = LookupCache::new();
        let (old, new) = (cache.next_version(), cache.next_version());
        cache.insert(old, b"a".to_vec(), 7, ());
        assert!(cache.take(new, b"a", 7).is_none());
        assert!(cache.take(old, b"b", 7).is_none());
        assert!(cache.take(old, b"a", 7).is_some());
        assert!(cache.take(old, b"a", 7).is_none());
    }
}
