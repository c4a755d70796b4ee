//! The lock table and the commit records of cluster version 2's two-phase commit.
//!
//! They stay in force after an upgrade, until recovery has resolved their transactions.
//!
//! # Invariants
//!
//! - A key is locked by at most one transaction.
//! - A commit record is kept until no participant holds a lock for its transaction.

mod key_checks;
#[cfg(test)]
mod model;

pub(crate) use key_checks::each_checked_key;

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;
use kontiki_commands::command::generic::keyspace::SwapDb;
use kontiki_commands::command::txn::legacy_v2::GROUP_LOCK_PREFIX;
use kontiki_commands::command::{Read, Write};
use kontiki_types::injection::{InjectedBug, injected};
use kontiki_types::{LogTime, Slot};
use kontiki_values::{Reply, Rules, layout};

use crate::state::overlay::{Overlay, Rows};
use crate::{MachineError, TxnCounts};
use kontiki_commands::TxnId;
use kontiki_commands::command::txn::barrier::Barrier;
use kontiki_commands::command::txn::encoding::{decode_field, encode_field};
use kontiki_commands::command::txn::legacy_v2::{Change, Decided, LockRecord, TxnStep, Unresolved};
use kontiki_commands::command::txn::locks::LockSet;

/// A group's lock table and commit records.
#[derive(Clone, Debug, Default)]
pub(crate) struct TxnTable {
    locks: BTreeMap<TxnId, LockRecord>,
    by_key: BTreeMap<Bytes, TxnId>,
    commit_records: BTreeMap<TxnId, Decided>,
    /// The number of changes since the state was opened.
    pub(crate) changes: u64,
    pub(crate) counts: TxnCounts,
}

impl TxnTable {
    /// Loads the locks and commit records from the store.
    pub(crate) fn open(rows: &impl Rows) -> Result<Self, MachineError> {
        let mut txns = Self::default();
        let (from, to) = layout::txn_tables();
        for (key, row) in rows.range(&from, &to, usize::MAX)? {
            let row = row.into_bytes();
            let (is_decided, client, seq) = layout::read_txn_key(&key)?;
            let id = TxnId { client, seq };
            if is_decided {
                txns.commit_records.insert(id, decode_field(&row)?);
            } else if Barrier::from_row(id, &row)?.is_none() {
                let held: LockRecord = decode_field(&row)?;
                txns.by_key.extend(held.keys.iter().map(|key| (key.clone(), id)));
                txns.locks.insert(id, held);
            }
        }
        Ok(txns)
    }

    pub(super) fn check_invariants(&self) {
        debug_assert!(
            self.by_key.values().all(|id| self.locks.contains_key(id)),
            "a key is locked by a transaction that has no lock record"
        );
    }

    /// Returns whether there are neither locks nor commit records.
    pub(crate) fn is_empty(&self) -> bool {
        self.locks.is_empty() && self.commit_records.is_empty()
    }

    /// Returns whether `key` is locked by a transaction other than `except`.
    pub(crate) fn is_locked(&self, key: &[u8], except: Option<TxnId>) -> bool {
        self.by_key.get(key).is_some_and(|id| Some(*id) != except)
    }

    /// Returns whether any of `locks` is held.
    pub(crate) fn conflicts(&self, locks: &LockSet) -> bool {
        match locks {
            _ if self.by_key.is_empty() || locks.is_empty() => false,
            LockSet::Keys(keys) => self.first_locked(keys).is_some(),
            LockSet::Hashes(_) => self.by_key.keys().any(|key| locks.contains(key)),
            LockSet::Group => true,
        }
    }

    /// Returns whether `slot` has locked keys.
    pub(crate) fn has_locks_in(&self, slot: Slot) -> bool {
        self.by_key.keys().any(|key| Slot::of(key) == slot)
    }

    /// Returns whether a slot matching `predicate` has a lock or a commit record, and thus cannot
    /// migrate.
    pub(crate) fn pins(&self, predicate: impl Fn(Slot) -> bool) -> bool {
        let coordinators = self.commit_records.values().map(|decided| decided.coordinator_slot);
        self.group_lock_slot(None).is_some()
            || self.by_key.keys().map(|key| Slot::of(key)).chain(coordinators).any(predicate)
    }

    /// Returns a slot with a locked key or an undelivered commit record.
    fn unresolved_slot(&self) -> Option<Slot> {
        let locked_slot = self.by_key.keys().next().map(|key| Slot::of(key));
        locked_slot
            .or_else(|| self.commit_records.values().next().map(|decided| decided.coordinator_slot))
    }

    /// Returns the slot of a group-wide lock held by a transaction other than `except`.
    pub(crate) fn group_lock_slot(&self, except: Option<TxnId>) -> Option<Slot> {
        let from = (Bound::Included(GROUP_LOCK_PREFIX), Bound::Unbounded);
        let (key, id) = self.by_key.range::<[u8], _>(from).next()?;
        (key.starts_with(GROUP_LOCK_PREFIX) && Some(*id) != except).then(|| Slot::of(key))
    }

    /// Returns the slot of any key locked by a transaction other than `except`.
    fn other_lock_slot(&self, except: TxnId) -> Option<Slot> {
        let mut held = self.by_key.iter().filter(|(_, id)| **id != except);
        held.next().map(|(key, _)| Slot::of(key))
    }

    pub(crate) fn is_committed(&self, id: TxnId) -> bool {
        self.commit_records.contains_key(&id)
    }

    pub(crate) fn lock(&mut self, id: TxnId, held: LockRecord, overlay: &mut Overlay) {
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

    /// Returns the reply to `Read::Unresolved`, which lists the snapshot `barriers` as locks.
    pub(crate) fn unresolved(&self, barriers: &[Barrier]) -> Reply {
        let mut held = self.locks.clone();
        held.extend(barriers.iter().map(|barrier| (barrier.txn.id, barrier.into())));
        let decided = self.commit_records.clone().into_iter().collect();
        Unresolved { decided, held: held.into_iter().collect() }.reply()
    }

    /// Returns the slot of a lock that `write` must wait for, if any. `barrier` is the slot of
    /// another transaction's snapshot barrier.
    pub(crate) fn write_conflict(
        &self,
        write: &Write,
        rules: Rules,
        barrier: Option<Slot>,
    ) -> Option<Slot> {
        // `own_txn` is the step's own transaction, whose locks are not conflicts.
        let own_txn = match write {
            Write::TxnV2 { step } if step.waits() => {
                if barrier.is_some() && matches!(**step, TxnStep::Hold { .. }) {
                    return barrier;
                }
                if step.needs_group_lock()
                    && let Some(slot) = self.other_lock_slot(step.id()).or(barrier)
                {
                    return Some(slot);
                }
                Some(step.id())
            }
            Write::TxnV2 { .. } | Write::Txn { .. } => return None,
            _ if self.is_empty() => return None,
            _ => None,
        };
        let mut locked = self.group_lock_slot(own_txn);
        // Flushes and `SWAPDB` affect all keys, so they wait for every unresolved transaction.
        if write.leaves_garbage() || write.data::<SwapDb>().is_some() {
            return locked.or_else(|| self.unresolved_slot());
        }
        each_checked_key(write, rules, &mut |key| {
            locked = locked.or_else(|| self.is_locked(key, own_txn).then(|| Slot::of(key)));
        });
        locked
    }

    /// Returns the slot of the group-wide lock, or of the first locked key among `keys`.
    pub(crate) fn first_locked<'a>(
        &self,
        keys: impl IntoIterator<Item = &'a Bytes>,
    ) -> Option<Slot> {
        let key = || keys.into_iter().find(|key| self.is_locked(key, None));
        self.group_lock_slot(None).or_else(|| key().map(|key| Slot::of(key)))
    }

    /// Returns the slot of a lock that `read` must wait for, if any.
    pub(crate) fn read_conflict(&self, read: &Read) -> Option<Slot> {
        if self.is_empty() {
            return None;
        }
        if read.start_slot().is_some() {
            // A whole-keyspace read could miss keys of an acknowledged transaction.
            return self.group_lock_slot(None).or_else(|| self.unresolved_slot());
        }
        let mut keys = Vec::new();
        read.each_key(&mut |key| keys.push(key));
        self.first_locked(keys)
    }
}
