//! The lock table and commit records of the transactions of cluster version 2 (see
//! [`TxnStep`](kontiki_commands::TxnStep)). The module `prepared` has those of the current protocol.
//!
//! # Invariants
//!
//! - A key is locked by at most one transaction.
//! - A commit record is kept until no participant holds a lock for its transaction.

#[cfg(test)]
mod model;

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;
use kontiki_types::injection::{InjectedBug, injected};
use kontiki_types::{LogTime, Slot};

use crate::MachineError;
use crate::state::overlay::{Overlay, Rows};
use kontiki_commands::command::txn::locks::LockSet;
pub(crate) use kontiki_commands::command::txn::steps::{
    Change, Decided, Held, TxnId, Unresolved, decode_field, encode_field,
};
pub(crate) use kontiki_commands::command::txn::swap_db::GROUP_LOCK_PREFIX;
use kontiki_values::Reply;
use kontiki_values::layout;

/// The prefix of snapshot barrier keys. See [`barrier_key`].
const BARRIER_PREFIX: &[u8] = b"\xffdb\xfe\xfd\x10rest{";

/// Returns a snapshot barrier key, whose slot is determined by `number`.
///
/// While a transaction locks this key, no other transaction can prepare in the group. The key never
/// has a value.
pub fn barrier_key(number: u32) -> Bytes {
    [BARRIER_PREFIX, number.to_string().as_bytes(), b"}"].concat().into()
}

/// A group's lock table and commit records.
#[derive(Clone, Debug, Default)]
pub(crate) struct TxnTable {
    locks: BTreeMap<TxnId, Held>,
    by_key: BTreeMap<Bytes, TxnId>,
    commit_records: BTreeMap<TxnId, Decided>,
    /// The number of changes since the state was opened.
    pub(crate) changes: u64,
    pub(crate) counts: TxnCounts,
}

/// Statistics of a group's cross-group transactions since its state was opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TxnCounts {
    /// The number of transactions decided with this group as coordinator.
    pub decided: u64,
    /// The number of times that a write had to wait for a locked key.
    pub conflicts: u64,
    /// The longest time that a lock was held, in milliseconds of log time.
    pub longest_ms: u64,
}

impl TxnTable {
    /// Loads the locks and commit records from the store.
    pub(crate) fn open(rows: &impl Rows) -> Result<Self, MachineError> {
        let mut txns = Self::default();
        if injected(InjectedBug::HoldsForgottenAtStart) {
            return Ok(txns);
        }
        let (from, to) = layout::txn_tables();
        for (key, row) in rows.range(&from, &to, usize::MAX)? {
            let row = row.into_bytes();
            let (is_decided, client, seq) = layout::read_txn_key(&key)?;
            let id = TxnId { client, seq };
            if is_decided {
                txns.commit_records.insert(id, decode_field(&row)?);
            } else {
                let held: Held = decode_field(&row)?;
                txns.by_key.extend(held.keys.iter().map(|key| (key.clone(), id)));
                txns.locks.insert(id, held);
            }
        }
        Ok(txns)
    }

    /// Returns whether there are neither locks nor commit records.
    pub(crate) fn is_empty(&self) -> bool {
        self.locks.is_empty() && self.commit_records.is_empty()
    }

    /// Returns whether `key` is locked by a transaction other than `except`.
    pub(crate) fn is_locked(&self, key: &[u8], except: Option<TxnId>) -> bool {
        self.by_key.get(key).is_some_and(|id| Some(*id) != except)
    }

    /// Returns whether any of `locks` is held. Ignores snapshot barriers.
    pub(crate) fn conflicts(&self, locks: &LockSet) -> bool {
        match locks {
            _ if self.by_key.is_empty() || locks.is_empty() => false,
            LockSet::Keys(keys) => {
                self.group_lock_slot(None).is_some()
                    || keys.iter().any(|key| self.by_key.contains_key(key))
            }
            LockSet::Group => self.by_key.keys().any(|key| !key.starts_with(BARRIER_PREFIX)),
        }
    }

    /// Returns whether `slot` has locked keys.
    pub(crate) fn has_locks_in(&self, slot: Slot) -> bool {
        self.by_key.keys().any(|key| Slot::of(key) == slot)
    }

    /// Returns a slot matching `predicate` that has a lock or a commit record, and thus cannot
    /// migrate. Under a group-wide lock, returns that lock's slot even if it does not match.
    pub(crate) fn pinned_slot(&self, predicate: impl Fn(Slot) -> bool) -> Option<Slot> {
        if let Some(slot) = self.group_lock_slot(None) {
            return Some(slot);
        }
        let coordinators = self.commit_records.values().map(|decided| decided.home);
        self.by_key
            .keys()
            .map(|key| Slot::of(key))
            .chain(coordinators)
            .find(|slot| predicate(*slot))
    }

    /// Returns a slot with a locked key or an undelivered commit record. Ignores snapshot barriers.
    pub(crate) fn unresolved_slot(&self) -> Option<Slot> {
        let mut held = self.by_key.keys().filter(|key| !key.starts_with(BARRIER_PREFIX));
        let locked_slot = held.next().map(|key| Slot::of(key));
        locked_slot.or_else(|| self.commit_records.values().next().map(|decided| decided.home))
    }

    /// Returns the slot of a snapshot barrier held by a transaction other than `except`.
    pub(crate) fn barrier_slot(&self, except: TxnId) -> Option<Slot> {
        self.lock_with_prefix(BARRIER_PREFIX, Some(except))
    }

    /// Returns the slot of a group-wide lock held by a transaction other than `except`.
    pub(crate) fn group_lock_slot(&self, except: Option<TxnId>) -> Option<Slot> {
        self.lock_with_prefix(GROUP_LOCK_PREFIX, except)
    }

    fn lock_with_prefix(&self, prefix: &[u8], except: Option<TxnId>) -> Option<Slot> {
        let from = (Bound::Included(prefix), Bound::Unbounded);
        let (key, id) = self.by_key.range::<[u8], _>(from).next()?;
        (key.starts_with(prefix) && Some(*id) != except).then(|| Slot::of(key))
    }

    /// Returns the slot of any key locked by a transaction other than `except`.
    pub(crate) fn other_lock_slot(&self, except: TxnId) -> Option<Slot> {
        let mut held = self.by_key.iter().filter(|(_, id)| **id != except);
        held.next().map(|(key, _)| Slot::of(key))
    }

    pub(crate) fn is_committed(&self, id: TxnId) -> bool {
        self.commit_records.contains_key(&id)
    }

    pub(crate) fn lock(&mut self, id: TxnId, held: Held, overlay: &mut Overlay) {
        self.changes += 1;
        self.by_key.extend(held.keys.iter().map(|key| (key.clone(), id)));
        let mut held = held;
        if let Some(existing) = self.locks.remove(&id) {
            // A migration has brought the slots of two participants into this group.
            held.keys.extend(existing.keys);
        }
        overlay.put(layout::txn_locks(id.client, id.seq), encode_field(&held));
        self.locks.insert(id, held);
    }

    /// Unlocks `keys`, and returns those that this transaction had locked.
    pub(crate) fn unlock<'a>(
        &mut self,
        id: TxnId,
        keys: &'a [(Bytes, Change)],
        now: LogTime,
        overlay: &mut Overlay,
    ) -> Vec<&'a (Bytes, Change)> {
        if injected(InjectedBug::LateReleaseCounts) && !self.locks.contains_key(&id) {
            return keys.iter().collect();
        }
        let Some(held) = self.locks.get_mut(&id) else { return Vec::new() };
        let by_key = &mut self.by_key;
        let is_released = |(key, _): &&(Bytes, Change)| {
            by_key.get(key).is_some_and(|owner| *owner == id) && by_key.remove(key).is_some()
        };
        let released: Vec<_> = keys.iter().filter(is_released).collect();
        held.keys.retain(|key| by_key.contains_key(key));
        self.counts.longest_ms = self.counts.longest_ms.max(now.0.saturating_sub(held.since.0));
        self.changes += 1;
        if held.keys.is_empty() {
            self.locks.remove(&id);
            overlay.delete(layout::txn_locks(id.client, id.seq));
        } else {
            overlay.put(layout::txn_locks(id.client, id.seq), encode_field(held));
        }
        released
    }

    pub(crate) fn commit(&mut self, id: TxnId, decided: Decided, overlay: &mut Overlay) {
        if injected(InjectedBug::DecisionUnkept) {
            return;
        }
        self.changes += 1;
        self.counts.decided += 1;
        overlay.put(layout::txn_commit(id.client, id.seq), encode_field(&decided));
        self.commit_records.insert(id, decided);
    }

    pub(crate) fn forget(&mut self, id: TxnId, overlay: &mut Overlay) {
        if self.commit_records.remove(&id).is_some() {
            self.changes += 1;
            overlay.delete(layout::txn_commit(id.client, id.seq));
        }
    }

    /// Returns the unresolved locks and commit records as a reply, for recovery.
    pub(crate) fn unresolved(&self) -> Reply {
        let decided =
            self.commit_records.iter().map(|(id, decided)| (*id, decided.clone())).collect();
        let held = self.locks.iter().map(|(id, held)| (*id, held.clone())).collect();
        Unresolved { decided, held }.reply()
    }
}

#[cfg(test)]
mod tests {
    use kontiki_types::{SYSTEM_DATABASE, key_in};

    use super::*;

    #[test]
    fn barrier_keys_are_system_keys() {
        assert_eq!(barrier_key(7), key_in(SYSTEM_DATABASE, b"rest{7}"));
        assert_ne!(Slot::of(&barrier_key(7)), Slot::of(&barrier_key(8)));
    }
}
