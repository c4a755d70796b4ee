//! The coordinator's view during a transaction of cluster version 2: its own state plus the
//! participants' locked keys.

use std::collections::BTreeMap;

use bytes::Bytes;
use kontiki_commands::budget::logical_bytes;
use kontiki_commands::command::txn::legacy_v2::{Change, Decision};
use kontiki_commands::{Access, AccessMut, EventClass, Meter, Record, TransferredValue};
use kontiki_types::{LogTime, Slot};
use kontiki_values::position::ScanPosition;
use kontiki_values::{BadBytes, Rules, Value};

/// A participant's key.
#[derive(Debug)]
struct ParticipantKey {
    record: Option<Record>,
    is_changed: bool,
}

/// The state that a cross-group transaction reads and modifies.
pub(super) struct TxnView<'a> {
    local: &'a mut dyn AccessMut,
    participant_keys: BTreeMap<Bytes, ParticipantKey>,
}

impl<'a> TxnView<'a> {
    /// Creates a view of the local keys and the values that the participants sent.
    pub(super) fn new(local: &'a mut dyn AccessMut, decision: &Decision) -> Result<Self, BadBytes> {
        let decode = |transferred: &TransferredValue| -> Result<Record, BadBytes> {
            let &TransferredValue { expires, version, .. } = transferred;
            Ok(Record { value: transferred.value()?, expires, version })
        };
        let mut participant_keys = BTreeMap::new();
        for (key, transferred) in &decision.held {
            let record = transferred.as_ref().map(decode).transpose()?;
            participant_keys.insert(key.clone(), ParticipantKey { record, is_changed: false });
        }
        Ok(Self { local, participant_keys })
    }

    /// Returns the bytes of the values written to the participants' keys.
    pub(super) fn changed_bytes(&self) -> u64 {
        let changed = self.participant_keys.values().filter(|foreign| foreign.is_changed);
        changed.flat_map(|foreign| &foreign.record).map(|record| logical_bytes(&record.value)).sum()
    }

    /// Returns the writes to the participants' keys.
    pub(super) fn changes(self) -> Vec<(Bytes, Change)> {
        let change = |foreign: &ParticipantKey| {
            foreign.is_changed.then(|| foreign.record.as_ref().map(TransferredValue::of))
        };
        self.participant_keys.iter().map(|(key, foreign)| (key.clone(), change(foreign))).collect()
    }

    fn put_participant_key(&mut self, key: &[u8], record: Option<Record>) -> bool {
        let Some(foreign) = self.participant_keys.get_mut(key) else { return false };
        record.iter().for_each(|record| self.local.meter().write(key, &record.value));
        *foreign = ParticipantKey { record, is_changed: true };
        true
    }
}

impl Access for TxnView<'_> {
    fn now(&self) -> LogTime {
        self.local.now()
    }

    fn rules(&self) -> Rules {
        self.local.rules()
    }

    fn meter(&self) -> Meter<'_> {
        self.local.meter()
    }

    fn get(&self, key: &[u8]) -> Option<Record> {
        let Some(foreign) = self.participant_keys.get(key) else { return self.local.get(key) };
        let record =
            foreign.record.clone().filter(|record| self.meter().read(key, &record.value))?;
        record.expires.is_none_or(|expires| expires > self.now()).then_some(record)
    }

    fn look_up(&self, key: &[u8]) -> Option<Record> {
        if self.participant_keys.contains_key(key) {
            self.get(key)
        } else {
            self.local.look_up(key)
        }
    }

    fn version(&self, key: &[u8]) -> u64 {
        // The participant validated the watched version when it took the lock.
        if self.participant_keys.contains_key(key) { 0 } else { self.local.version(key) }
    }

    fn choose(&self, database: Option<u8>) -> Option<u8> {
        self.local.choose(database)
    }

    fn scan(&self, from: ScanPosition, limit: usize) -> Vec<Bytes> {
        self.local.scan(from, limit)
    }

    fn is_damaged(&self, error: BadBytes) {
        self.local.is_damaged(error);
    }

    fn len(&self) -> u64 {
        self.local.len()
    }

    fn random_key(&self, choice: u64) -> Option<Bytes> {
        self.local.random_key(choice)
    }

    fn first_unserved(&self, first: Slot, last: Slot) -> Option<Slot> {
        self.local.first_unserved(first, last)
    }

    /// Returns `true`: the keys that the commands need were determined beforehand.
    fn finds_all(&self) -> bool {
        true
    }

    fn script(&self, sha1: &[u8]) -> Option<Bytes> {
        self.local.script(sha1)
    }
}

impl AccessMut for TxnView<'_> {
    fn put_value(&mut self, key: &[u8], value: Value, expires: Option<LogTime>) {
        if self.participant_keys.contains_key(key) {
            self.put_participant_key(key, Some(Record { value, expires, version: 0 }));
        } else {
            self.local.put_value(key, value, expires);
        }
    }

    fn set_expiry(&mut self, key: &[u8], expires: Option<LogTime>) {
        if !self.participant_keys.contains_key(key) {
            self.local.set_expiry(key, expires);
        } else if let Some(record) = self.get(key) {
            self.put_participant_key(key, Some(Record { expires, version: 0, ..record }));
        }
    }

    fn remove(&mut self, key: &[u8]) -> bool {
        if !self.participant_keys.contains_key(key) {
            return self.local.remove(key);
        }
        self.get(key).is_some() && self.put_participant_key(key, None)
    }

    fn notify(&mut self, class: EventClass, name: &'static str, key: &[u8]) {
        self.local.notify(class, name, key);
    }

    fn emit_message(&mut self, is_for_shard: bool, channel: &Bytes, payload: &Bytes) {
        self.local.emit_message(is_for_shard, channel, payload);
    }

    fn notification_count(&self) -> usize {
        self.local.notification_count()
    }

    fn truncate_notifications(&mut self, count: usize) {
        self.local.truncate_notifications(count);
    }

    fn clear(&mut self) {
        self.local.clear();
    }

    fn keep_script(&mut self, text: &Bytes, is_loaded: bool) {
        self.local.keep_script(text, is_loaded);
    }

    fn forget_scripts(&mut self) {
        self.local.forget_scripts();
    }
}
