//! A minimal reference state for executing commands.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;
use kontiki_commands::command::ScanPosition;
use kontiki_commands::{Access, AccessMut, Record};
use kontiki_types::{LogTime, split_key};
use kontiki_values::{BadBytes, Value};

/// A single map in `SCAN` order, with a manually advanced clock.
#[derive(Debug, Default)]
pub struct Model {
    /// Log time.
    pub now: LogTime,
    keys: BTreeMap<(ScanPosition, Bytes), Record>,
    version: u64,
    database: Cell<Option<u8>>,
}

impl Model {
    fn map_key(key: &[u8]) -> (ScanPosition, Bytes) {
        (ScanPosition::of(key), Bytes::copy_from_slice(key))
    }

    fn is_live(&self, record: &Record) -> bool {
        record.expires.is_none_or(|at| at > self.now)
            && !record.value.field_expiry().are_all_expired(self.now)
    }

    fn is_in_selected_database(&self, key: &[u8]) -> bool {
        split_key(key).0 == self.database.get().unwrap_or(0)
    }

    fn live_keys(&self) -> impl Iterator<Item = &Bytes> {
        let keys = self.keys.iter().filter(|(_, record)| self.is_live(record));
        keys.map(|((_, key), _)| key).filter(|key| self.is_in_selected_database(key))
    }
}

impl Access for Model {
    fn now(&self) -> LogTime {
        self.now
    }

    fn get(&self, key: &[u8]) -> Option<Record> {
        self.keys.get(&Self::map_key(key)).filter(|record| self.is_live(record)).cloned()
    }

    fn version(&self, key: &[u8]) -> u64 {
        self.get(key).map_or(self.version, |record| record.version)
    }

    fn choose(&self, database: Option<u8>) -> Option<u8> {
        self.database.replace(database)
    }

    fn scan(&self, from: ScanPosition, limit: usize) -> Vec<Bytes> {
        let start = Bound::Included((from, Bytes::new()));
        self.keys
            .range((start, Bound::Unbounded))
            .filter(|(_, record)| self.is_live(record))
            .map(|((_, key), _)| key.clone())
            .filter(|key| self.is_in_selected_database(key))
            .take(limit)
            .collect()
    }

    fn is_damaged(&self, error: BadBytes) {
        panic!("{error}");
    }

    fn len(&self) -> u64 {
        self.live_keys().count() as u64
    }

    fn random_key(&self, choice: u64) -> Option<Bytes> {
        let count = self.len().max(1);
        self.live_keys().nth((choice % count) as usize).cloned()
    }
}

impl AccessMut for Model {
    fn put_value(&mut self, key: &[u8], value: Value, expires: Option<LogTime>) {
        self.version += 1;
        // Alternate between in-memory and serialized values, as a real store does.
        let value = match value {
            Value::Collection(_) if self.version.is_multiple_of(3) => {
                Value::Encoded(value.kind(), value.to_bytes())
            }
            value => value,
        };
        self.keys.insert(Self::map_key(key), Record { value, expires, version: self.version });
    }

    fn set_expiry(&mut self, key: &[u8], expires: Option<LogTime>) {
        if let Some(record) = self.get(key) {
            self.put_value(key, record.value, expires);
        }
    }

    fn remove(&mut self, key: &[u8]) -> bool {
        self.version += 1;
        let removed = self.keys.remove(&Self::map_key(key));
        removed.is_some_and(|record| self.is_live(&record))
    }

    fn clear(&mut self) {
        self.version += 1;
        match self.database.get() {
            None => self.keys.clear(),
            Some(database) => self.keys.retain(|(_, key), _| split_key(key).0 != database),
        }
    }
}
