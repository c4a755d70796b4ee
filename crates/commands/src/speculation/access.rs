//! The state that commands see during a speculative execution: the overlay on top of all groups.

use std::collections::BTreeSet;

use bytes::Bytes;
use kontiki_types::{ClusterVersion, LogTime, Slot, split_key};
use kontiki_values::{BadBytes, PatchedString, Value};

use super::{Emitted, Speculation, SpeculationFailure};
use crate::budget::SLOT_TABLE_STEPS;
use crate::command::ScanPosition;
use crate::command::txn::fetch::{Fetch, Fetched};
use crate::{Access, AccessMut, EventClass, Lookup, Meter, Record, Used};

impl Speculation<'_> {
    fn selected_database(&self) -> u8 {
        self.database.get().unwrap_or(0)
    }

    /// Looks up a key, and assembles a patched string.
    fn get_whole(&self, key: &[u8], lookup: Lookup) -> Option<Record> {
        let record = self.get_partial(key, lookup)?;
        // Replicas replay only the writes. An exceeded budget aborts after this command.
        if let Some(len) = record.value.string_len().filter(|_| self.meter().is_writing()) {
            self.meter().assemble(key, len);
        }
        Some(Record { value: record.value.contiguous(), ..record })
    }

    /// Writes a key to the overlay.
    fn put_record(&mut self, key: &[u8], record: Record) {
        self.meter().write(key, &record.value);
        if let Some(expiry) = self.next_expiry(&record) {
            self.earliest_expiry = Some(self.earliest_expiry.map_or(expiry, |at| at.min(expiry)));
        }
        self.changes.set(key, Some(record));
    }

    /// Returns whether the batch has flushed the selected database.
    fn is_flushed(&self) -> bool {
        let database = self.selected_database();
        self.changes.has_flushed(database) || self.batch.changes.has_flushed(database)
    }

    /// Returns the keys of the selected database that the batch has modified.
    fn changed_keys(&self) -> BTreeSet<&Bytes> {
        let keys = self.changes.keys().chain(self.batch.changes.keys());
        keys.filter(|key| split_key(key).0 == self.selected_database()).collect()
    }

    /// Returns the first `limit` stored keys at or after `from` of all groups, in scan order.
    fn stored_keys(&self, from: ScanPosition, limit: usize) -> Vec<Bytes> {
        let (shares, mut keys) = (self.read_keyspace(), Vec::new());
        let database = self.selected_database();
        for (group, slots) in shares.iter().filter(|_| !self.is_flushed()) {
            // Skip the rows of a slot that has migrated away but is not deleted yet.
            let is_served = |key: &Bytes| {
                let slot = Slot::of(key);
                let range = slots.get(slots.partition_point(|(_, last)| *last < slot));
                !self.may_span || range.is_some_and(|(first, _)| *first <= slot)
            };
            let mut fetched = limit;
            loop {
                let fetch = Fetch::Scan { database, from, limit: fetched as u64 };
                let Some(Fetched::Strings(mut found)) = self.fetch(*group, &fetch) else { break };
                let is_complete = found.len() < fetched;
                found.retain(is_served);
                if is_complete || found.len() >= limit {
                    keys.extend(found);
                    break;
                }
                fetched = fetched.saturating_mul(2);
            }
        }
        if shares.len() > 1 {
            keys.sort_by_cached_key(scan_order);
        }
        keys.truncate(limit);
        keys
    }
}

fn scan_order(key: &Bytes) -> (ScanPosition, Bytes) {
    (ScanPosition::of(key), key.clone())
}

impl Access for Speculation<'_> {
    fn now(&self) -> LogTime {
        self.now
    }

    fn clock(&self) -> LogTime {
        self.clock
    }

    fn level(&self) -> ClusterVersion {
        self.source.level
    }

    fn meter(&self) -> Meter<'_> {
        self.usage.meter()
    }

    fn get(&self, key: &[u8]) -> Option<Record> {
        self.get_whole(key, Lookup::UNCOUNTED)
    }

    fn look_up(&self, key: &[u8]) -> Option<Record> {
        self.get_whole(key, Lookup::READ)
    }

    fn look_at(&self, key: &[u8]) -> Option<Record> {
        self.get_whole(key, Lookup::NO_TOUCH)
    }

    fn get_partial(&self, key: &[u8], lookup: Lookup) -> Option<Record> {
        self.trace_access(key);
        let record = self.current_record(key).filter(|record| self.load(&record.value));
        // Replicas count the lookups of writes when they apply them.
        if lookup.is_counted && !self.meter().is_writing() {
            let counter = if record.is_some() { &self.hits } else { &self.misses };
            counter.update(|count| count + 1);
        }
        let record = record?;
        if lookup.touches || self.meter().is_writing() {
            self.note_key_access(key);
        }
        Some(record)
    }

    fn set_no_touch(&self, is_no_touch: bool) -> bool {
        self.accesses.is_no_touch.replace(is_no_touch)
    }

    fn used(&self, key: &[u8]) -> Option<Used> {
        self.access_statistic(key)
    }

    fn version(&self, key: &[u8]) -> u64 {
        self.base_version(key)
    }

    fn choose(&self, database: Option<u8>) -> Option<u8> {
        self.database.replace(database)
    }

    fn scan(&self, from: ScanPosition, limit: usize) -> Vec<Bytes> {
        let changed = self.changed_keys().into_iter().filter(|key| ScanPosition::of(key) >= from);
        let mut keys: Vec<Bytes> = changed.cloned().collect();
        // Over-fetch, so that enough keys remain after dropping those deleted in the overlay.
        let fetch_limit = limit.saturating_add(keys.len());
        let stored = self.stored_keys(from, fetch_limit);
        if let Some(last) = stored.last().filter(|_| stored.len() == fetch_limit) {
            keys.retain(|key| scan_order(key) <= scan_order(last));
        }
        keys.extend(stored);
        let is_live = |record: Option<Record>| record.is_some_and(|record| self.is_live(&record));
        keys.retain(|key| self.pending_change(key).is_none_or(is_live));
        keys.sort_by_cached_key(scan_order);
        keys.dedup();
        keys.truncate(limit);
        keys
    }

    fn is_damaged(&self, error: BadBytes) {
        // A value with a hole, or one from another group, says nothing about the own state.
        if self.source.is_consistent() && !self.must_retry() {
            self.read_base(|state| state.is_damaged(error));
        }
        self.failure.set(Some(SpeculationFailure::Stale));
    }

    fn len(&self) -> u64 {
        let is_flushed = self.is_flushed();
        let count = |(group, _)| match self.fetch(group, &Fetch::Count(self.selected_database())) {
            Some(Fetched::Count(count)) => count,
            _ => 0,
        };
        let stored: u64 = self.read_keyspace().into_iter().filter(|_| !is_flushed).map(count).sum();
        let changed = self.changed_keys();
        let live = changed.iter().filter(|key| self.current_record(key).is_some()).count();
        let replaced = changed.iter().filter(|key| !is_flushed && self.base_record(key).is_some());
        (stored + live as u64).saturating_sub(replaced.count() as u64)
    }

    fn random_key(&self, choice: u64) -> Option<Bytes> {
        // Weight the groups by their number of slots.
        let shares = self.read_keyspace();
        let slot = (choice >> 48) as u16 % kontiki_types::SLOTS;
        let has_slot = |(first, last): &(Slot, Slot)| (first.get()..=last.get()).contains(&slot);
        let owner = shares.iter().find(|(_, slots)| slots.iter().any(has_slot));
        let group = owner.map_or(self.source.own, |(group, _)| *group);
        let fetch = Fetch::Random { database: self.selected_database(), choice };
        let key = match self.fetch(group, &fetch) {
            Some(Fetched::Strings(mut keys)) => keys.pop(),
            _ => None,
        };
        if key.as_ref().is_some_and(|key| self.current_record(key).is_some()) {
            return key;
        }
        // The group is empty, or the key was deleted in the overlay. Take the next one, wrapping
        // around to the first.
        let position = key.map(|key| ScanPosition::of(&key)).unwrap_or_default();
        [position, ScanPosition::default()].into_iter().find_map(|from| self.scan(from, 1).pop())
    }

    fn script(&self, sha1: &[u8]) -> Option<Bytes> {
        self.changed_script(sha1).unwrap_or_else(|| self.base_script(sha1))
    }

    /// Returns `true`: a key is either read from its group, or reported as missing.
    fn finds_all(&self) -> bool {
        // A group that replayed the command could not promise that.
        self.trace_span();
        true
    }

    fn first_unserved(&self, first: Slot, last: Slot) -> Option<Slot> {
        if self.may_span {
            return None;
        }
        self.first_unserved_here(first, last).flatten()
    }
}

impl AccessMut for Speculation<'_> {
    fn put_value(&mut self, key: &[u8], value: Value, expires: Option<LogTime>) {
        self.trace_access(key);
        self.put_record(key, Record { value, expires, version: 0 });
    }

    fn put_patched(&mut self, key: &[u8], value: PatchedString, expires: Option<LogTime>) {
        let value = self.meter().patch(self.level(), key, value);
        self.put_value(key, value, expires);
    }

    fn borrow(&mut self, key: &[u8]) -> Option<Record> {
        self.trace_access(key);
        match self.changes.take(key) {
            Some(record) if self.is_live(&record) && self.load(&record.value) => Some(record),
            Some(record) => {
                self.changes.put_back(key, record.value);
                None
            }
            None => self.get(key),
        }
    }

    fn give_back(&mut self, key: &[u8], value: Value) {
        self.changes.put_back(key, value);
    }

    fn set_expiry(&mut self, key: &[u8], expires: Option<LogTime>) {
        let Some(record) = self.get_partial(key, Lookup::UNCOUNTED) else { return };
        let value = match PatchedString::of(&record.value) {
            Some(string) => self.meter().patch(self.level(), key, string),
            None => record.value,
        };
        self.put_record(key, Record { value, expires, version: record.version });
    }

    fn remove(&mut self, key: &[u8]) -> bool {
        self.trace_access(key);
        let is_live = self.current_record(key).is_some();
        if is_live {
            self.changes.set(key, None);
        }
        is_live
    }

    fn tell(&mut self, _: EventClass, name: &'static str, key: &[u8]) {
        if self.may_span {
            self.trace.events.push((name, Bytes::copy_from_slice(key)));
        }
    }

    fn emit_message(&mut self, is_for_shard: bool, channel: &Bytes, payload: &Bytes) {
        self.publish(Emitted { is_for_shard, channel: channel.clone(), payload: payload.clone() });
    }

    fn told(&self) -> usize {
        self.trace.events.len()
    }

    fn take_back(&mut self, count: usize) {
        self.trace.events.truncate(count);
    }

    fn clear(&mut self) {
        // The meter retains the error, which aborts the write.
        drop(self.meter().work(SLOT_TABLE_STEPS));
        self.read_keyspace();
        self.changes.flush(self.database.get());
    }

    fn keep_script(&mut self, text: &Bytes, _: bool) {
        self.changes.cache_script(text);
    }

    fn forget_scripts(&mut self) {
        self.changes.flush_scripts();
    }
}
