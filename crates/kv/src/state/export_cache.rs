//! Cached checksums and dirty keys of migrating slots.
//!
//! Both can always be read from the store, but cutover leaves no time to scan a slot's rows or its
//! whole dirty-key table. The source's leader therefore scans the rows in pieces between entries
//! ([`Machine::advance_checksums`](crate::Machine::advance_checksums)), and then follows each
//! change. The cache is replica-local, and a replica without it reads the store.
//!
//! When a key changes, its old row is subtracted from the checksum and the key is marked as
//! pending. Its current row is added when the checksum is needed. A key that the scan has not
//! reached is not in the checksum yet, so it is only recorded as dirty.
//!
//! Invariant: the checksum plus the rows of the pending keys equals the slot's rows up to the scan
//! position.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use kontiki_types::{Index, Slot};
use kontiki_values::checksum::hash128_parts;
use kontiki_values::layout;
use kontiki_values::page_key::PageKey;
use kontiki_values::position::ScanPosition;

/// The hash seed of data rows, which separates them from other kinds of items.
const ROW: u64 = 16;

/// Returns a data row's contribution to its slot's checksum.
pub(crate) fn row_checksum(key: &[u8], row: &[u8]) -> u128 {
    hash128_parts(ROW, &[&(key.len() as u64).to_be_bytes(), key, row])
}

/// The maximum number of cached changes per slot, and of pending keys. Only a replica that has stopped
/// exporting has that many pending keys, and it drops the slot's cache.
const CHANGES_MAX: usize = 1 << 16;

/// The progress of the scan over a slot.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ScanProgress {
    /// Scanned up to and including this row key. Empty before the first row.
    UpTo(Vec<u8>),
    Complete,
}

/// The cached checksum and dirty keys of one slot.
#[derive(Debug)]
pub(crate) struct CachedSlot {
    pub(crate) keys: u64,
    pub(crate) rows: u128,
    pub(crate) progress: ScanProgress,
    /// The pending keys: scanned, but modified since and subtracted from the checksum.
    pub(crate) pending: BTreeSet<Bytes>,
    /// The index after which `changes` is complete.
    since: Index,
    /// All changes after `since`, in order. A change without a key is a flush.
    changes: Vec<(Index, Option<Bytes>)>,
}

/// The caches of all migrating slots.
#[derive(Debug, Default)]
pub(crate) struct ExportCache(pub(crate) BTreeMap<Slot, CachedSlot>);

impl CachedSlot {
    pub(crate) fn new(since: Index) -> Self {
        Self {
            keys: 0,
            rows: 0,
            progress: ScanProgress::UpTo(Vec::new()),
            pending: BTreeSet::new(),
            since,
            changes: Vec::new(),
        }
    }

    pub(crate) fn has_scanned(&self, row_key: &[u8]) -> bool {
        match &self.progress {
            ScanProgress::UpTo(upto) => row_key <= &upto[..],
            ScanProgress::Complete => true,
        }
    }

    pub(crate) fn add(&mut self, key: &[u8], row: &[u8]) {
        self.keys += u64::from(!PageKey::is_page_key(key));
        self.rows = self.rows.wrapping_add(row_checksum(key, row));
    }
}

impl ExportCache {
    /// Returns whether the slot is cached.
    pub(crate) fn contains(&self, slot: Slot) -> bool {
        self.0.contains_key(&slot)
    }

    /// Records that a key is about to change. `row` looks up its current row by row key.
    pub(crate) fn record_change(
        &mut self,
        slot: Slot,
        incarnation: u64,
        key: &[u8],
        index: Index,
        row: impl FnOnce(&[u8]) -> Option<Bytes>,
    ) {
        let Some(cached) = self.0.get_mut(&slot) else { return };
        if cached.pending.len() >= CHANGES_MAX {
            self.0.remove(&slot);
            return;
        }
        // The checksum stays, or the scan of a large, busy slot would start over forever.
        if cached.changes.len() >= CHANGES_MAX
            && let Some((last, _)) = cached.changes.drain(..CHANGES_MAX / 2).next_back()
        {
            cached.since = last;
        }
        let key = Bytes::copy_from_slice(key);
        if cached.changes.last() != Some(&(index, Some(key.clone()))) {
            cached.changes.push((index, Some(key.clone())));
        }
        let row_key = layout::data(ScanPosition::of(&key), incarnation, &key);
        if !cached.has_scanned(&row_key) || cached.pending.contains(&key) {
            return;
        }
        if let Some(row) = row(&row_key) {
            cached.keys = cached.keys.saturating_sub(u64::from(!PageKey::is_page_key(&key)));
            cached.rows = cached.rows.wrapping_sub(row_checksum(&key, &row));
        }
        cached.pending.insert(key);
    }

    /// Records that the slot is about to be flushed.
    pub(crate) fn record_flush(&mut self, slot: Slot, index: Index) {
        if let Some(cached) = self.0.get_mut(&slot) {
            (cached.keys, cached.rows) = (0, 0);
            cached.pending.clear();
            cached.changes.push((index, None));
        }
    }

    /// Drops the cache of a slot that is no longer migrating.
    pub(crate) fn remove(&mut self, slot: Slot) {
        self.0.remove(&slot);
    }

    /// Returns the slot's changes by entries after `after`, in order, or `None` if they are not all
    /// cached.
    pub(crate) fn changes(
        &self,
        slot: Slot,
        after: Index,
    ) -> Option<impl Iterator<Item = &(Index, Option<Bytes>)>> {
        let cached = self.0.get(&slot).filter(|cached| cached.since <= after)?;
        let first = cached.changes.partition_point(|(index, _)| *index <= after);
        Some(cached.changes.iter().skip(first))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn busy_slot_forgets_old_changes_but_not_its_checksum() {
        let (slot, last) = (Slot::of(b"k"), 3 * CHANGES_MAX as u64);
        let scanned = CachedSlot { progress: ScanProgress::Complete, ..CachedSlot::new(Index(0)) };
        let mut cache = ExportCache([(slot, scanned)].into());
        (1..=last).for_each(|index| cache.record_change(slot, 0, b"k", Index(index), |_| None));
        let cached = &cache.0[&slot];
        assert!(cached.progress == ScanProgress::Complete && cached.changes.len() <= CHANGES_MAX);
        let count = |after| cache.changes(slot, after).map(|changes| changes.count() as u64);
        assert_eq!(count(Index(cached.since.0 - 1)), None);
        assert_eq!(count(cached.since), Some(last - cached.since.0));
    }
}
