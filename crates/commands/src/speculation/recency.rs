//! Recency of the keys and scripts that a speculative execution uses.
//!
//! Replicas replay only the commands that modified something, and a coordinator reads from any
//! replica. Other accesses therefore reach the eviction policies as an effect of their own.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use kontiki_types::GroupId;
use kontiki_values::Reply;

use super::Speculation;
use super::overlay::Overlay;
use crate::command::txn::record_access::RecordAccess;
use crate::command::{SYSTEM_KEYS, Write};
use crate::{Access, Used};

/// The accesses of the current write. Each key is also in the batch's read set or overlay, which
/// bounds their number.
#[derive(Debug, Default)]
pub(super) struct Accesses {
    keys: RefCell<BTreeSet<Bytes>>,
    scripts: BTreeSet<Bytes>,
    /// See [`Access::set_no_touch`].
    pub(super) is_no_touch: Cell<bool>,
    /// Whether any effect has the no-touch mark.
    has_marked_effects: bool,
}

impl Accesses {
    pub(super) fn keys(&self) -> Vec<Bytes> {
        self.keys.borrow().iter().cloned().collect()
    }
}

impl Speculation<'_> {
    pub(super) fn note_key_access(&self, key: &[u8]) {
        if self.source.logs_access
            && !self.accesses.is_no_touch.get()
            && SYSTEM_KEYS.iter().all(|system| **system != key)
        {
            self.accesses.keys.borrow_mut().insert(Bytes::copy_from_slice(key));
        }
    }

    /// Executes a write that has the no-touch mark, and passes the mark on to its effects.
    pub(super) fn write_without_touch(&mut self, write: &Write) -> Reply {
        let (before, first) = (self.set_no_touch(true), self.effects.len());
        let reply = self.write(&write.clone().with_no_touch(false));
        self.set_no_touch(before);
        for (_, effect) in self.effects.iter_mut().skip(first) {
            *effect = effect.clone().with_no_touch(true);
            self.accesses.has_marked_effects = true;
        }
        reply
    }

    /// Notes the use of a script in the coordinator's cache.
    pub(super) fn note_script_access(&mut self, sha1: &[u8]) {
        if !self.batch.used_scripts.contains(sha1) {
            let sha1 = Bytes::copy_from_slice(sha1);
            if self.read_base(|state| state.is_script_cold(&sha1)) == Some(true) {
                self.accesses.scripts.insert(sha1.clone());
            }
            self.batch.used_scripts.insert(sha1);
        }
    }

    /// Returns the access statistic of one of the coordinator's keys.
    pub(super) fn access_statistic(&self, key: &[u8]) -> Option<Used> {
        let is_own = self.group_of(key) == self.source.own;
        let is_fresh =
            self.accesses.keys.borrow().contains(key) || self.pending_change(key).is_some();
        match self.read_base(|state| state.used(key))?.filter(|_| is_own)? {
            Used::Idle(_) if is_fresh => Some(Used::Idle(0)),
            statistic => Some(statistic),
        }
    }

    /// Takes the current write's accesses, as one effect per group. Writing a key in `changes`
    /// already counts as an access, unless the effect has the no-touch mark.
    pub(super) fn take_access_effects(&mut self, changes: &Overlay) -> Vec<(GroupId, Write)> {
        if self.accesses.keys.get_mut().is_empty() && self.accesses.scripts.is_empty() {
            return Vec::new();
        }
        let Accesses { keys, scripts, has_marked_effects, .. } = std::mem::take(&mut self.accesses);
        let mut groups: BTreeMap<GroupId, (Vec<Bytes>, Vec<Bytes>)> = BTreeMap::new();
        for key in keys
            .into_inner()
            .into_iter()
            .filter(|key| has_marked_effects || !changes.has_changed(key))
        {
            groups.entry(self.group_of(&key)).or_default().0.push(key);
        }
        for sha1 in scripts {
            groups.entry(self.source.own).or_default().1.push(sha1);
        }
        let effect = |(group, (keys, scripts))| (group, RecordAccess { keys, scripts }.into());
        groups.into_iter().map(effect).collect()
    }
}
