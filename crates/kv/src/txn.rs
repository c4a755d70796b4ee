//! The lock table and commit records of cross-group transactions (see
//! [`TxnStep`](kontiki_commands::TxnStep)).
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
pub(crate) use kontiki_commands::command::txn::steps::{
    Change, Decided, Held, TxnId, Unresolved, whole, written_bytes,
};
pub(crate) use kontiki_commands::command::txn::swap_db::STILL;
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
    held: BTreeMap<TxnId, Held>,
    by_key: BTreeMap<Bytes, TxnId>,
    decided: BTreeMap<TxnId, Decided>,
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
        let (from, to) = layout::joints();
        for (key, row) in rows.range(&from, &to, usize::MAX)? {
            let row = row.into_bytes();
            let (is_decided, client, seq) = layout::read_joint(&key)?;
            let id = TxnId { client, seq };
            if is_decided {
                txns.decided.insert(id, whole(&row)?);
            } else {
                let held: Held = whole(&row)?;
                txns.by_key.extend(held.keys.iter().map(|key| (key.clone(), id)));
                txns.held.insert(id, held);
            }
        }
        Ok(txns)
    }

    /// Returns whether there are neither locks nor commit records.
    pub(crate) fn is_empty(&self) -> bool {
        self.held.is_empty() && self.decided.is_empty()
    }

    /// Returns whether `key` is locked by a transaction other than `except`.
    pub(crate) fn holds(&self, key: &[u8], except: Option<TxnId>) -> bool {
        self.by_key.get(key).is_some_and(|id| Some(*id) != except)
    }

    /// Returns whether `slot` has locked keys.
    pub(crate) fn has_keys_of(&self, slot: Slot) -> bool {
        self.by_key.keys().any(|key| Slot::of(key) == slot)
    }

    /// Returns a slot matching `predicate` that has a lock or a commit record, and thus cannot
    /// migrate. Under a group-wide lock, returns that lock's slot even if it does not match.
    pub(crate) fn pinned(&self, predicate: impl Fn(Slot) -> bool) -> Option<Slot> {
        if let Some(slot) = self.group_lock_slot(None) {
            return Some(slot);
        }
        let coordinators = self.decided.values().map(|decided| decided.home);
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
        locked_slot.or_else(|| self.decided.values().next().map(|decided| decided.home))
    }

    /// Returns the slot of a snapshot barrier held by a transaction other than `except`.
    pub(crate) fn barrier_slot(&self, except: TxnId) -> Option<Slot> {
        self.held_with(BARRIER_PREFIX, Some(except))
    }

    /// Returns the slot of a group-wide lock held by a transaction other than `except`.
    pub(crate) fn group_lock_slot(&self, except: Option<TxnId>) -> Option<Slot> {
        self.held_with(STILL, except)
    }

    fn held_with(&self, prefix: &[u8], except: Option<TxnId>) -> Option<Slot> {
        let from = (Bound::Included(prefix), Bound::Unbounded);
        let (key, id) = self.by_key.range::<[u8], _>(from).next()?;
        (key.starts_with(prefix) && Some(*id) != except).then(|| Slot::of(key))
    }

    /// Returns the slot of any key locked by a transaction other than `except`.
    pub(crate) fn held_but(&self, except: TxnId) -> Option<Slot> {
        let mut held = self.by_key.iter().filter(|(_, id)| **id != except);
        held.next().map(|(key, _)| Slot::of(key))
    }

    pub(crate) fn is_decided(&self, id: TxnId) -> bool {
        self.decided.contains_key(&id)
    }

    pub(crate) fn hold(&mut self, id: TxnId, held: Held, overlay: &mut Overlay) {
        self.changes += 1;
        self.by_key.extend(held.keys.iter().map(|key| (key.clone(), id)));
        let mut held = held;
        if let Some(existing) = self.held.remove(&id) {
            // A migration has brought the slots of two participants into this group.
            held.keys.extend(existing.keys);
        }
        overlay.put(layout::held(id.client, id.seq), written_bytes(&held));
        self.held.insert(id, held);
    }

    /// Unlocks `keys`, and returns those that this transaction had locked.
    pub(crate) fn release<'a>(
        &mut self,
        id: TxnId,
        keys: &'a [(Bytes, Change)],
        now: LogTime,
        overlay: &mut Overlay,
    ) -> Vec<&'a (Bytes, Change)> {
        if injected(InjectedBug::LateReleaseCounts) && !self.held.contains_key(&id) {
            return keys.iter().collect();
        }
        let Some(held) = self.held.get_mut(&id) else { return Vec::new() };
        let by_key = &mut self.by_key;
        let is_released = |(key, _): &&(Bytes, Change)| {
            by_key.get(key).is_some_and(|owner| *owner == id) && by_key.remove(key).is_some()
        };
        let released: Vec<_> = keys.iter().filter(is_released).collect();
        held.keys.retain(|key| by_key.contains_key(key));
        self.counts.longest_ms = self.counts.longest_ms.max(now.0.saturating_sub(held.since.0));
        self.changes += 1;
        if held.keys.is_empty() {
            self.held.remove(&id);
            overlay.delete(layout::held(id.client, id.seq));
        } else {
            overlay.put(layout::held(id.client, id.seq), written_bytes(held));
        }
        released
    }

    pub(crate) fn decide(&mut self, id: TxnId, decided: Decided, overlay: &mut Overlay) {
        if injected(InjectedBug::DecisionUnkept) {
            return;
        }
        self.changes += 1;
        self.counts.decided += 1;
        overlay.put(layout::decided(id.client, id.seq), written_bytes(&decided));
        self.decided.insert(id, decided);
    }

    pub(crate) fn forget(&mut self, id: TxnId, overlay: &mut Overlay) {
        if self.decided.remove(&id).is_some() {
            self.changes += 1;
            overlay.delete(layout::decided(id.client, id.seq));
        }
    }

    /// Returns the unresolved locks and commit records as a reply, for recovery.
    pub(crate) fn unresolved(&self) -> Reply {
        let decided = self.decided.iter().map(|(id, decided)| (*id, decided.clone())).collect();
        let held = self.held.iter().map(|(id, held)| (*id, held.clone())).collect();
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
