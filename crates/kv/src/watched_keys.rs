//! Change notification for the keys of blocked clients and client-side caches.
//!
//! This state is replica-local, and no applied entry depends on it.

use std::cell::RefCell;
use std::collections::BTreeSet;

use bytes::Bytes;
use kontiki_commands::TxnId;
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
    /// The transaction whose effects are being applied.
    pub(crate) txn: Option<TxnId>,
    /// The transaction that has made all the changes in `modified`, if a single one has.
    pub(crate) sole_txn: Option<TxnId>,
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
        let writer = self.writer;
        if let Some(modified) = self.begin_change() {
            modified.add(writer, key);
        }
    }

    /// Records that any key may have been deleted, as by a flush.
    pub(crate) fn record_flush(&mut self) {
        self.changed.extend(std::mem::take(self.keys.get_mut()));
        self.begin_change().into_iter().for_each(ChangedKeys::add_all);
    }

    /// Attributes a change to the current transaction. Returns the modified keys, if they are tracked.
    fn begin_change(&mut self) -> Option<&mut ChangedKeys> {
        let modified = self.modified.as_mut()?;
        self.sole_txn = self.txn.filter(|_| modified.is_empty() || self.sole_txn == self.txn);
        Some(modified)
    }

    /// Takes the watched keys that have changed, each once.
    pub(crate) fn take(&mut self) -> Vec<Bytes> {
        std::mem::take(&mut self.changed)
    }
}
