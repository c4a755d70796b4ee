//! The state that commands see during a speculative execution: the overlay on top of all groups.

use bytes::Bytes;
use kontiki_types::{LogTime, Slot};
use kontiki_values::{BadBytes, PatchedString, Rules, Value};

use super::withheld::Placeholder;
use super::{Emitted, Speculation, SpeculationFailure};
use crate::command::ScanPosition;
use crate::command::txn::fetch::{Fetch, Fetched};
use crate::{Access, AccessMut, EventClass, Lookup, Meter, Record, Used};

impl Speculation<'_> {
    /// Looks up a key, and assembles a patched string.
    fn get_whole(&self, key: &[u8], lookup: Lookup) -> Option<Record> {
        let record = self.get_partial(key, lookup)?;
        // Replicas replay only the writes. An exceeded budget aborts after this command.
        if let Some(len) = record.value.string_len().filter(|_| self.meter().is_writing()) {
            self.meter().assemble(key, len);
        }
        Some(Record { value: record.value.contiguous(), ..record })
    }

    /// Charges a record, and writes it to the overlay.
    pub(super) fn put_record(&mut self, key: &[u8], record: Record) {
        self.meter().write(key, &record.value);
        if let Some(expiry) = self.next_expiry(&record) {
            self.earliest_expiry = Some(self.earliest_expiry.map_or(expiry, |at| at.min(expiry)));
        }
        self.change(key, Some(record));
    }

    /// Writes a key to the overlay, or deletes it there.
    #[inline]
    pub(super) fn change(&mut self, key: &[u8], record: Option<Record>) {
        self.keyspace.note_change(key);
        self.changes.set(key, record);
    }
}

impl Access for Speculation<'_> {
    fn now(&self) -> LogTime {
        self.now
    }

    fn clock(&self) -> LogTime {
        self.clock
    }

    fn rules(&self) -> Rules {
        self.source.rules
    }

    fn peek(&self, key: &[u8]) -> Option<Value> {
        self.current_record(key)
            .and_then(|record| self.reveal(key, record))
            .filter(|record| self.is_live(record) && self.load(&record.value))
            .map(|record| record.value)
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
        let record = self.current_record(key).and_then(|record| self.reveal(key, record));
        let record = record.filter(|record| self.load(&record.value));
        // Replicas count the lookups of writes when they apply them, which a probe never is.
        if lookup.is_counted && (!self.meter().is_writing() || self.source.base.is_pinned()) {
            let counter = if record.is_some() { &self.hits } else { &self.misses };
            counter.update(|count| count + 1);
        }
        let record = record?;
        if lookup.touches || self.meter().is_writing() {
            self.note_key_access(key);
        }
        Some(record)
    }

    fn expect_keys(&self, keys: &mut dyn Iterator<Item = Bytes>) {
        self.read_ahead(keys);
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
        self.scan_keys(from, limit)
    }

    fn is_damaged(&self, error: BadBytes) {
        // A value with a hole, or one from another group, says nothing about the own state.
        if self.source.is_consistent() && !self.must_retry() {
            self.read_base(|state| state.is_damaged(error));
        }
        self.failure.set(Some(SpeculationFailure::Stale));
    }

    fn len(&self) -> u64 {
        self.count_keys()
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
        let value = self.meter().patch(self.rules(), key, value);
        self.put_value(key, value, expires);
    }

    fn borrow(&mut self, key: &[u8]) -> Option<Record> {
        self.trace_access(key);
        match self.changes.take(key) {
            Some(record) if Placeholder::of(&record.value).is_some() => {
                self.changes.put_back(key, record.value);
                self.get(key)
            }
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
            Some(string) => self.meter().patch(self.rules(), key, string),
            None => record.value,
        };
        self.put_record(key, Record { value, expires, version: record.version });
    }

    fn remove(&mut self, key: &[u8]) -> bool {
        self.trace_access(key);
        let is_live = self.current_record(key).is_some();
        if is_live {
            self.change(key, None);
        }
        is_live
    }

    fn notify(&mut self, _: EventClass, name: &'static str, key: &[u8]) {
        if self.may_span {
            self.trace.events.push((name, Bytes::copy_from_slice(key)));
        }
    }

    fn emit_message(&mut self, is_for_shard: bool, channel: &Bytes, payload: &Bytes) {
        self.publish(Emitted { is_for_shard, channel: channel.clone(), payload: payload.clone() });
    }

    fn notification_count(&self) -> usize {
        self.trace.events.len()
    }

    fn truncate_notifications(&mut self, count: usize) {
        self.trace.events.truncate(count);
    }

    fn clear(&mut self) {
        self.read_keyspace();
        if self.splits_keyspace_writes() {
            self.trace.flushed = self.changes.keys_since_flush(self.database.get());
        }
        self.changes.flush(self.database.get());
        self.keyspace.invalidate_changes();
    }

    fn keep_script(&mut self, text: &Bytes, _: bool) {
        self.changes.cache_script(text);
    }

    fn forget_scripts(&mut self) {
        self.changes.flush_scripts();
    }
}
