//! The read set and write overlay of a speculative execution.

use std::collections::BTreeMap;

use bytes::Bytes;
use kontiki_types::LogTime;
use kontiki_values::Value;

use super::live_record;
use crate::command::ScanPosition;
use crate::{Access, Record, sha1_hex};

/// A key in the read set.
#[derive(Clone, Debug)]
pub(super) struct KeyRead {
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
    pub(super) versions: Vec<(Bytes, u64)>,
    /// The script cache lookups, and whether each script was found.
    pub(super) scripts: BTreeMap<Bytes, bool>,
    /// Whether a read depends on the whole keyspace.
    pub(super) covers_keyspace: bool,
}

impl ReadSet {
    /// Validates the read set against `state`. A key that was absent need only still be absent.
    pub(super) fn validate(&self, state: &dyn Access, now: LogTime) -> bool {
        let version = |key| live_record(state, key, now).map(|record| record.version);
        !self.covers_keyspace
            && self.keys.iter().all(|(key, read)| version(key) == read.version)
            && self.versions.iter().all(|(key, version)| state.version(key) == *version)
            && self.scripts.iter().all(|(sha1, cached)| state.script(sha1).is_some() == *cached)
    }
}

/// An uncommitted write to a key.
#[derive(Clone, Debug)]
pub(super) enum PendingWrite {
    Put(Record),
    Delete,
}

/// An overlay of uncommitted changes, with the read set that they depend on.
#[derive(Debug, Default)]
pub(super) struct Overlay {
    changes: BTreeMap<Bytes, PendingWrite>,
    /// The number of modifications so far.
    count: u64,
    /// Whether the keyspace was flushed before these changes.
    pub(super) is_cleared: bool,
    scripts: BTreeMap<Bytes, Bytes>,
    are_scripts_flushed: bool,
    pub(super) reads: ReadSet,
}

impl Overlay {
    pub(super) fn count(&self) -> u64 {
        self.count
    }

    /// Returns the key's record in this layer: `Some(None)` if deleted, `None` if unchanged.
    pub(super) fn get(&self, key: &[u8]) -> Option<Option<Record>> {
        match self.changes.get(key) {
            Some(PendingWrite::Put(record)) => Some(Some(record.clone())),
            Some(PendingWrite::Delete) => Some(None),
            None => self.is_cleared.then_some(None),
        }
    }

    /// Returns whether the key was written, deleted or flushed in this layer.
    pub(super) fn has_changed(&self, key: &[u8]) -> bool {
        self.is_cleared || self.changes.contains_key(key)
    }

    pub(super) fn set(&mut self, key: &[u8], change: PendingWrite) {
        self.count += 1;
        match self.changes.get_mut(key) {
            Some(existing) => *existing = change,
            None => drop(self.changes.insert(Bytes::copy_from_slice(key), change)),
        }
    }

    /// Takes a key's value out of this layer. It must be returned with [`Overlay::set`] or
    /// [`Overlay::put_back`].
    pub(super) fn take(&mut self, key: &[u8]) -> Option<Record> {
        let Some(PendingWrite::Put(record)) = self.changes.get_mut(key) else { return None };
        let value = std::mem::replace(&mut record.value, Value::String(Bytes::new()));
        Some(Record { value, ..*record })
    }

    pub(super) fn put_back(&mut self, key: &[u8], value: Value) {
        if let Some(PendingWrite::Put(record)) = self.changes.get_mut(key) {
            record.value = value;
        }
    }

    /// Discards the changes to these keys.
    pub(super) fn discard<'a>(&mut self, keys: impl Iterator<Item = &'a Bytes>) {
        keys.for_each(|key| drop(self.changes.remove(key)));
    }

    pub(super) fn clear(&mut self) {
        self.count += 1;
        self.changes.clear();
        self.is_cleared = true;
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
        self.count += 1;
        self.scripts.clear();
        self.are_scripts_flushed = true;
    }

    /// Returns the modified keys.
    pub(super) fn keys(&self) -> impl Iterator<Item = &Bytes> {
        self.changes.keys()
    }

    /// Returns the modified keys at or after `from`.
    pub(super) fn keys_from(&self, from: ScanPosition) -> impl Iterator<Item = Bytes> {
        self.keys().filter(move |key| ScanPosition::of(key) >= from).cloned()
    }

    /// Merges a newer layer and its read set into this one.
    pub(super) fn merge(&mut self, newer: Self, reads: ReadSet) {
        if newer.is_cleared {
            self.changes.clear();
            self.is_cleared = true;
        }
        self.changes.extend(newer.changes);
        if newer.are_scripts_flushed {
            self.scripts.clear();
            self.are_scripts_flushed = true;
        }
        self.scripts.extend(newer.scripts);
        for (sha1, cached) in reads.scripts {
            self.reads.scripts.entry(sha1).or_insert(cached);
        }
        self.reads.covers_keyspace |= reads.covers_keyspace;
        self.reads.versions.extend(reads.versions);
        self.reads.keys.extend(reads.keys);
    }
}
