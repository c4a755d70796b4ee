//! Whole-keyspace reads of a speculative execution: counts and scans.
//!
//! Such a request locks whole groups, and may repeat its commands thousands of times, as a script that
//! deletes keys by pattern does. A repetition therefore costs only the keys that it visits:
//! - The read set pins each group's keyspace version, so what was fetched from the groups is cached.
//! - The overlay's keys are indexed in scan order, incrementally.

use std::cell::{Ref, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use bytes::Bytes;
use kontiki_types::{GroupId, Slot, split_key};

use super::Speculation;
use crate::budget::{ELEMENT_STEPS, SLOT_TABLE_STEPS};
use crate::command::txn::fetch::{Fetch, Fetched};
use crate::command::{ScanPosition, SlotRanges};

/// The most memory for cached scans. The budget admits only a few scans of a larger keyspace.
const CACHED_BYTES_MAX: usize = 16 << 20;

/// The memory of a cached key or scan, excluding its content.
const CACHED_ITEM_BYTES: usize = 64;

/// A key that sorts in scan order.
type OrderedKey = (ScanPosition, Bytes);

/// The stored keys that a write sees: those of a database, in all groups or only in its own.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct KeyspaceId {
    database: u8,
    spans_groups: bool,
}

/// The state behind a batch's whole-keyspace reads.
#[derive(Default)]
pub(super) struct Keyspace {
    stored: RefCell<StoredKeys>,
    /// Built on demand, so that writes without such reads do not maintain it.
    changed: RefCell<Option<Box<ChangedKeys>>>,
}

/// The cached results of fetches.
#[derive(Default)]
struct StoredKeys {
    counts: BTreeMap<KeyspaceId, u64>,
    /// Scans, by first position and limit.
    scans: BTreeMap<(KeyspaceId, ScanPosition, usize), Rc<[OrderedKey]>>,
    bytes: usize,
}

/// An index of the keys in the overlays of the batch and the current write.
#[derive(Default)]
struct ChangedKeys {
    /// The keys that have changed since the index was last used.
    pending: Vec<Bytes>,
    /// Whether each key exists.
    exists: BTreeMap<Bytes, bool>,
    databases: BTreeMap<u8, ChangedDatabase>,
}

#[derive(Default)]
struct ChangedDatabase {
    live: BTreeSet<OrderedKey>,
    /// The number of stored keys that have been overwritten or deleted.
    replaced: u64,
}

impl Keyspace {
    /// Records that a key was written to the overlay, or deleted there.
    #[inline]
    pub(super) fn note_change(&mut self, key: &[u8]) {
        if let Some(changed) = self.changed.get_mut() {
            changed.pending.push(Bytes::copy_from_slice(key));
        }
    }

    /// Drops the index of the overlay, after a change that is not made key by key.
    #[inline]
    pub(super) fn invalidate_changes(&mut self) {
        *self.changed.get_mut() = None;
    }
}

impl Speculation<'_> {
    pub(super) fn selected_database(&self) -> u8 {
        self.database.get().unwrap_or(0)
    }

    /// Returns the number of live keys in the selected database.
    pub(super) fn count_keys(&self) -> u64 {
        let (stored, changed) = (self.stored_count(), self.changed_keys());
        changed.databases.get(&self.selected_database()).map_or(stored, |changed| {
            (stored + changed.live.len() as u64).saturating_sub(changed.replaced)
        })
    }

    /// Returns the first `limit` live keys of the selected database at or after `from`.
    pub(super) fn scan_keys(&self, from: ScanPosition, limit: usize) -> Vec<Bytes> {
        let changed = self.changed_keys();
        let is_deleted = |key: &Bytes| changed.exists.get(key) == Some(&false);
        let mut fetched = limit;
        let mut keys = loop {
            let stored = self.stored_keys(from, fetched);
            let live = stored.iter().filter(|(_, key)| !is_deleted(key));
            let live: Vec<OrderedKey> = live.take(limit).cloned().collect();
            if live.len() == limit || stored.len() < fetched {
                break live;
            }
            // Commands pay only for the keys that they get, not for the deleted ones before them.
            if self.usage.meter().work(fetched as u64 * ELEMENT_STEPS).is_err() {
                return Vec::new();
            }
            fetched = fetched.saturating_mul(2);
        };
        if let Some(ChangedDatabase { live, .. }) = changed.databases.get(&self.selected_database())
        {
            keys.extend(live.range((from, Bytes::new())..).take(limit).cloned());
            keys.sort();
            keys.dedup();
        }
        keys.into_iter().take(limit).map(|(_, key)| key).collect()
    }

    /// Returns the index of the overlay, brought up to date.
    fn changed_keys(&self) -> Ref<'_, ChangedKeys> {
        let mut changed = self.keyspace.changed.take().unwrap_or_else(|| {
            let pending = self.changes.keys().chain(self.batch.changes.keys()).cloned().collect();
            Box::new(ChangedKeys { pending, ..ChangedKeys::default() })
        });
        for key in changed.pending.drain(..) {
            let (number, exists) = (split_key(&key).0, self.current_record(&key).is_some());
            let database = changed.databases.entry(number).or_default();
            if changed.exists.insert(key.clone(), exists).is_none() {
                let is_stored = !self.has_flushed(number) && self.base_record(&key).is_some();
                database.replaced += u64::from(is_stored);
            }
            let key = (ScanPosition::of(&key), key);
            match exists {
                true => database.live.insert(key),
                false => database.live.remove(&key),
            };
        }
        self.keyspace.changed.replace(Some(changed));
        Ref::map(self.keyspace.changed.borrow(), |it| it.as_deref().expect("it was just stored"))
    }

    fn has_flushed(&self, database: u8) -> bool {
        self.changes.has_flushed(database) || self.batch.changes.has_flushed(database)
    }

    /// Adds the keyspace to the read set. Returns the selected database's stored keys, and the groups
    /// that have them, unless the batch has flushed it.
    fn open_keyspace(&self) -> Option<(KeyspaceId, Vec<(GroupId, SlotRanges)>)> {
        let (shares, database) = (self.read_keyspace(), self.selected_database());
        let id = KeyspaceId { database, spans_groups: self.may_span };
        (!self.has_flushed(database)).then_some((id, shares))
    }

    fn stored_count(&self) -> u64 {
        let Some((id, shares)) = self.open_keyspace() else { return 0 };
        if let Some(count) = self.keyspace.stored.borrow().counts.get(&id) {
            return *count;
        }
        let count = |(group, _)| match self.fetch(group, &Fetch::Count(id.database)) {
            Some(Fetched::Count(count)) => count,
            _ => 0,
        };
        let count = shares.into_iter().map(count).sum();
        // A failed fetch must not be cached, because the batch goes on with its next write.
        if !self.must_retry() {
            self.keyspace.stored.borrow_mut().counts.insert(id, count);
        }
        count
    }

    /// Returns the first `limit` stored keys at or after `from`.
    fn stored_keys(&self, from: ScanPosition, limit: usize) -> Rc<[OrderedKey]> {
        let Some((id, shares)) = self.open_keyspace() else { return Rc::default() };
        if let Some(keys) = self.keyspace.stored.borrow().scans.get(&(id, from, limit)) {
            return Rc::clone(keys);
        }
        // A group may search its whole slot table for the next key.
        if self.usage.meter().work(SLOT_TABLE_STEPS).is_err() {
            return Rc::default();
        }
        let keys = shares.iter().flat_map(|share| self.fetch_keys(share, id, from, limit));
        let mut keys: Vec<OrderedKey> = keys.map(|key| (ScanPosition::of(&key), key)).collect();
        keys.sort();
        // A fetched key may share its allocation with a value, which the cache must not keep alive.
        let copy = |(position, key): OrderedKey| (position, Bytes::copy_from_slice(&key));
        let keys: Rc<[OrderedKey]> = keys.into_iter().take(limit).map(copy).collect();

        let mut stored = self.keyspace.stored.borrow_mut();
        let bytes = keys.iter().map(|(_, key)| key.len() + CACHED_ITEM_BYTES).sum::<usize>();
        let total = stored.bytes + bytes + CACHED_ITEM_BYTES;
        if total <= CACHED_BYTES_MAX && !self.must_retry() {
            stored.bytes = total;
            stored.scans.insert((id, from, limit), Rc::clone(&keys));
        }
        keys
    }

    /// Fetches a group's keys at or after `from`: at least `limit`, or all of them.
    fn fetch_keys(
        &self,
        (group, slots): &(GroupId, SlotRanges),
        id: KeyspaceId,
        from: ScanPosition,
        limit: usize,
    ) -> Vec<Bytes> {
        // Skip the rows of a slot that has migrated away but is not deleted yet.
        let is_served = |key: &Bytes| {
            let slot = Slot::of(key);
            let range = slots.get(slots.partition_point(|(_, last)| *last < slot));
            !id.spans_groups || range.is_some_and(|(first, _)| *first <= slot)
        };
        let mut fetched = limit;
        loop {
            let fetch = Fetch::Scan { database: id.database, from, limit: fetched as u64 };
            let Some(Fetched::Strings(mut keys)) = self.fetch(*group, &fetch) else {
                return Vec::new();
            };
            let is_complete = keys.len() < fetched;
            keys.retain(is_served);
            if is_complete || keys.len() >= limit {
                return keys;
            }
            fetched = fetched.saturating_mul(2);
        }
    }
}
