//! The read set and write overlay of a speculative execution.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use bytes::Bytes;
use kontiki_types::{DATABASES, GroupId, split_key};
use kontiki_values::Value;

use crate::{Record, sha1_hex};

/// A key in the read set.
#[derive(Clone, Debug)]
pub(super) struct KeyRead {
    /// The group that it was read from.
    pub(super) group: GroupId,
    /// The version read, or `None` if the key was absent.
    pub(super) version: Option<u64>,
    /// The cached record. `None` if the key was absent or its value is not cached. Its pages may
    /// not be loaded yet.
    pub(super) record: Option<Record>,
}

impl KeyRead {
    /// Returns whether `record` is known: the key is absent, or its value is cached.
    pub(super) fn is_cached(&self) -> bool {
        self.version.is_none() || self.record.is_some()
    }
}

/// The read set: everything read from the applied state.
#[derive(Debug, Default)]
pub(super) struct ReadSet {
    pub(super) keys: BTreeMap<Bytes, KeyRead>,
    /// The results of version queries, including those for absent keys.
    pub(super) versions: Vec<(GroupId, Bytes, u64)>,
    /// The script cache lookups, and whether each script was found.
    pub(super) scripts: BTreeMap<(GroupId, Bytes), bool>,
    /// The keyspace versions of the groups whose every key matters.
    pub(super) keyspaces: BTreeMap<GroupId, u64>,
}

impl ReadSet {
    pub(super) fn len(&self) -> usize {
        self.keys.len() + self.versions.len() + self.scripts.len()
    }

    /// Drops a key's cached record, but not its version.
    pub(super) fn evict(&mut self, key: &[u8]) {
        if let Some(read) = self.keys.get_mut(key) {
            read.record = None;
        }
    }

    /// Adds later reads. The first result of a repeated read is the one to validate.
    pub(super) fn extend(&mut self, later: Self) {
        for (key, read) in later.keys {
            match self.keys.entry(key) {
                Entry::Vacant(entry) => drop(entry.insert(read)),
                // A value that was withheld or evicted has been fetched since.
                Entry::Occupied(mut entry) if entry.get().version == read.version => {
                    entry.insert(read);
                }
                Entry::Occupied(_) => {}
            }
        }
        for (script, is_cached) in later.scripts {
            self.scripts.entry(script).or_insert(is_cached);
        }
        self.versions.extend(later.versions);
        self.keyspaces.extend(later.keyspaces);
    }
}

/// An overlay of uncommitted changes.
#[derive(Debug, Default)]
pub(super) struct Overlay {
    /// Each modified key with the number of its last modification, and its record unless deleted.
    changes: BTreeMap<Bytes, (u64, Option<Record>)>,
    /// The number of modifications so far.
    count: u64,
    /// A bitmap of the databases that were flushed before these changes.
    flushed: u32,
    scripts: BTreeMap<Bytes, Bytes>,
    are_scripts_flushed: bool,
}

impl Overlay {
    pub(super) fn count(&self) -> u64 {
        self.count
    }

    /// Returns the key's record in this layer: `Some(None)` if deleted, `None` if unchanged.
    pub(super) fn get(&self, key: &[u8]) -> Option<Option<Record>> {
        match self.changes.get(key) {
            Some((_, record)) => Some(record.clone()),
            None => self.has_flushed(split_key(key).0).then_some(None),
        }
    }

    /// Returns whether the key was written, deleted or flushed in this layer.
    pub(super) fn has_changed(&self, key: &[u8]) -> bool {
        self.changes.contains_key(key) || self.has_flushed(split_key(key).0)
    }

    /// Returns whether the key was written or deleted since [`Overlay::count`] returned `count`.
    pub(super) fn has_changed_since(&self, key: &[u8], count: u64) -> bool {
        self.changes.get(key).is_some_and(|(number, _)| *number > count)
    }

    pub(super) fn has_flushed(&self, database: u8) -> bool {
        database < DATABASES && self.flushed & 1 << database != 0
    }

    /// Writes a key, or deletes it if `record` is `None`.
    pub(super) fn set(&mut self, key: &[u8], record: Option<Record>) {
        self.count += 1;
        match self.changes.get_mut(key) {
            Some(existing) => *existing = (self.count, record),
            None => drop(self.changes.insert(Bytes::copy_from_slice(key), (self.count, record))),
        }
    }

    /// Takes a key's value out of this layer. It must be returned with [`Overlay::set`] or
    /// [`Overlay::put_back`].
    pub(super) fn take(&mut self, key: &[u8]) -> Option<Record> {
        let record = self.changes.get_mut(key)?.1.as_mut()?;
        let value = std::mem::replace(&mut record.value, Value::String(Bytes::new()));
        Some(Record { value, ..*record })
    }

    pub(super) fn put_back(&mut self, key: &[u8], value: Value) {
        if let Some((_, Some(record))) = self.changes.get_mut(key) {
            record.value = value;
        }
    }

    /// Deletes the keys of one database, or of all. System keys survive.
    pub(super) fn flush(&mut self, database: Option<u8>) {
        self.count += 1;
        self.flush_databases(bitmap(database));
    }

    fn flush_databases(&mut self, databases: u32) {
        if databases != 0 {
            self.flushed |= databases;
            self.changes.retain(|key, _| !is_in(databases, key));
        }
    }

    /// Returns all keys of one database, or of all, if this layer has flushed them before.
    pub(super) fn keys_since_flush(&self, database: Option<u8>) -> Option<Vec<Bytes>> {
        let databases = bitmap(database);
        let existing = self.changes.iter().filter(|(_, (_, record))| record.is_some());
        let keys = existing.map(|(key, _)| key).filter(|key| is_in(databases, key));
        (self.flushed & databases == databases).then(|| keys.cloned().collect())
    }

    /// Returns a script in this layer: `Some(None)` if flushed, `None` if unchanged.
    pub(super) fn script(&self, sha1: &[u8]) -> Option<Option<Bytes>> {
        let cached = self.scripts.get(sha1).cloned();
        if cached.is_some() { Some(cached) } else { self.are_scripts_flushed.then_some(None) }
    }

    pub(super) fn cache_script(&mut self, text: &Bytes) {
        self.count += 1;
        self.scripts.insert(sha1_hex(text).into(), text.clone());
    }

    pub(super) fn flush_scripts(&mut self) {
        // A repetition is no modification, and so is not logged.
        if self.are_scripts_flushed && self.scripts.is_empty() {
            return;
        }
        self.count += 1;
        self.scripts.clear();
        self.are_scripts_flushed = true;
    }

    /// Returns the number of modified keys.
    pub(super) fn len(&self) -> usize {
        self.changes.len()
    }

    /// Returns the modified keys.
    pub(super) fn keys(&self) -> impl Iterator<Item = &Bytes> {
        self.changes.keys()
    }

    /// Merges a newer layer into this one.
    pub(super) fn merge(&mut self, newer: Self) {
        self.flush_databases(newer.flushed);
        self.changes.extend(newer.changes);
        if newer.are_scripts_flushed {
            self.scripts.clear();
            self.are_scripts_flushed = true;
        }
        self.scripts.extend(newer.scripts);
    }
}

/// Returns the bitmap of one database, or of all. It never includes the system database.
fn bitmap(database: Option<u8>) -> u32 {
    database.map_or(u32::MAX, |database| 1 << database.min(DATABASES)) & ((1 << DATABASES) - 1)
}

fn is_in(databases: u32, key: &[u8]) -> bool {
    databases & bitmap(Some(split_key(key).0)) != 0
}
