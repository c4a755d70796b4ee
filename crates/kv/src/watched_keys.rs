//! Change notification for the keys of blocked clients and client-side caches.
//!
//! This state is replica-local, and no applied entry depends on it.

use std::cell::RefCell;
use std::collections::BTreeSet;

use bytes::Bytes;
use kontiki_commands::command::Parsed;
use kontiki_types::ClientId;

use crate::ChangedKeys;

#[derive(Debug, Default)]
pub(crate) struct WatchedKeys {
    /// The keys whose next change is reported.
    keys: RefCell<BTreeSet<Bytes>>,
    changed: Vec<Bytes>,
    /// All modified keys, if tracking is enabled.
    pub(crate) modified: Option<ChangedKeys>,
    /// The client whose write is being executed.
    pub(crate) writer: Option<ClientId>,
}

impl WatchedKeys {
    /// Registers a one-shot watch on the first key of each attempt, or cancels all watches if there
    /// is no attempt.
    pub(crate) fn update(&self, attempts: &[Parsed]) {
        let mut keys = self.keys.borrow_mut();
        if attempts.is_empty() {
            keys.clear();
        }
        for key in attempts.iter().filter_map(|attempt| attempt.keys().first().copied()) {
            if !keys.contains(key) {
                // Copy the key, so that it doesn't keep the whole message buffer alive.
                keys.insert(Bytes::copy_from_slice(key));
            }
        }
    }

    /// Records that a key was written or deleted.
    pub(crate) fn record_change(&mut self, key: &[u8]) {
        let keys = self.keys.get_mut();
        if !keys.is_empty() {
            self.changed.extend(keys.take(key));
        }
        if let Some(modified) = &mut self.modified {
            modified.add(self.writer, key);
        }
    }

    /// Records that any key may have been deleted, as by a flush.
    pub(crate) fn record_flush(&mut self) {
        self.changed.extend(std::mem::take(self.keys.get_mut()));
        self.modified.iter_mut().for_each(ChangedKeys::add_all);
    }

    /// Takes the watched keys that have changed, each once.
    pub(crate) fn take(&mut self) -> Vec<Bytes> {
        std::mem::take(&mut self.changed)
    }
}
