//! The read path of a speculative execution. It builds the read set, and loads the pages of large
//! collections on demand.

use bytes::Bytes;
use kontiki_types::Slot;
use kontiki_values::Value;

use super::overlay::{self, KeyRead};
use super::{Speculation, SpeculationFailure, live_record};
use crate::command::generic::expiry::{Expire, Persist, Ttl};
use crate::command::generic::keys::{Copy, Exists, Move, Rename, Type};
use crate::command::{LARGE, Parsed, SYSTEM_KEYS};
use crate::{Access, Record};

/// The maximum bytes of values cached in the read set. For further keys, only the version is kept.
const CACHED_BYTES_MAX: usize = 16 << 20;

/// Returns whether a command treats values as opaque: it may move them, but never looks at their
/// elements.
pub(super) fn is_opaque(command: &Parsed) -> bool {
    command.data::<Exists>().is_some()
        || command.data::<Type>().is_some()
        || command.data::<Ttl>().is_some()
        || command.data::<Expire>().is_some()
        || command.data::<Persist>().is_some()
        || command.data::<Rename>().is_some()
        || command.data::<Move>().is_some()
        || command.data::<Copy>().is_some()
}

impl Speculation<'_> {
    /// Reads the applied state, first revalidating the read set if the applied index has changed.
    /// On a conflict, marks the execution as stale and returns `None`.
    pub(super) fn read_base<T>(&self, read: impl FnOnce(&dyn Access) -> T) -> Option<T> {
        let (mut read, mut result) = (Some(read), None);
        let is_available = self.base.look(&mut |state, applied| {
            let validated_at = self.as_of.get();
            if validated_at.is_some_and(|validated_at| validated_at != applied) {
                let current = self.reads.borrow();
                let is_valid = |reads: &overlay::ReadSet| reads.validate(state, self.now);
                if !is_valid(&self.earlier.reads) || !is_valid(&current) {
                    return;
                }
            }
            self.as_of.set(Some(applied));
            result = read.take().map(|read| read(state));
        });
        if !is_available || result.is_none() {
            self.failure.set(Some(SpeculationFailure::Stale));
        }
        result
    }

    /// Returns the key's record in the applied state, and adds the key to the read set. Reads no
    /// pages.
    pub(super) fn base_record(&self, key: &[u8]) -> Option<Record> {
        if let Some(record) = self.participant_keys.get(key) {
            return record.clone().filter(|record| record.expires.is_none_or(|at| at > self.now));
        }
        let cached = |reads: &overlay::ReadSet| reads.keys.get(key).cloned();
        let cached = cached(&self.reads.borrow()).or_else(|| cached(&self.earlier.reads));
        if let Some(read) = cached.filter(KeyRead::is_cached) {
            return read.record;
        }
        let slot = Slot::of(key);
        if slot != self.slot
            && !SYSTEM_KEYS.iter().any(|system_key| **system_key == key[..])
            && !self.serves(slot)
        {
            // The command derived this key from stored data, as SORT does.
            self.missing.borrow_mut().keys.insert(Bytes::copy_from_slice(key));
            return None;
        }
        let record = self.read_base(|state| live_record(state, key, self.now))?;
        // Limit the cache. Strings and small collections are cheap to reread, and a script may read
        // any number of them.
        let bytes = match record.as_ref().map(|record| &record.value) {
            Some(Value::String(bytes) | Value::Form(_, bytes)) => bytes.len(),
            _ => 0,
        };
        self.cached_bytes.set(self.cached_bytes.get().saturating_add(bytes));
        let is_cached = bytes == 0 || self.cached_bytes.get() <= CACHED_BYTES_MAX;
        let version = record.as_ref().map(|record| record.version);
        let entry = KeyRead { version, record: record.clone().filter(|_| is_cached) };
        self.reads.borrow_mut().keys.insert(Bytes::copy_from_slice(key), entry);
        record
    }

    /// Returns the live record of a key, including uncommitted changes. Reads no pages.
    pub(super) fn current_record(&self, key: &[u8]) -> Option<Record> {
        match self.pending_change(key) {
            Some(record) => record.filter(|record| record.expires.is_none_or(|at| at > self.now)),
            None => self.base_record(key),
        }
    }

    /// Loads all pages of a value, unless it is large and the running command [is
    /// opaque](is_opaque). Returns `false` if the execution is stale, in which case the value must
    /// not be used.
    ///
    /// Entries are applied concurrently, and may replace pages. But a value with unread pages came
    /// from a key in the read set, and `look` checks that this key is unchanged.
    pub(super) fn load(&self, value: &Value) -> bool {
        let is_large = matches!(value, Value::Held(collection) if collection.bytes() >= LARGE);
        self.is_opaque && is_large
            || value.is_loaded()
            || self.read_base(|_| value.read_all()).is_some()
    }

    /// Returns the uncommitted change to a key, if any.
    fn pending_change(&self, key: &[u8]) -> Option<Option<Record>> {
        self.changes.get(key).or_else(|| self.earlier.get(key))
    }
}
