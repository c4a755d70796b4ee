//! A group's replicated locks, and the conflict checks of all entries and reads.
//!
//! Prepared transactions lock keys or the whole group. A snapshot barrier stops all writes, but no
//! reads. During an upgrade, transactions of the previous protocol hold locks as well.

pub(crate) mod legacy_v2;
pub(crate) mod prepared;

use bytes::Bytes;
use kontiki_commands::command::{Read, Write};
use kontiki_types::injection::{InjectedBug, injected};
use kontiki_types::{Index, LogTime, Slot};
use kontiki_values::{Reply, Rules, layout};

use crate::MachineError;
use crate::state::overlay::{Overlay, Rows};
use kontiki_commands::TxnId;
use kontiki_commands::command::txn::barrier::Barrier;
use kontiki_commands::command::txn::locks::LockSet;
use kontiki_commands::command::txn::protocol::Control;
use prepared::PreparedTable;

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

/// All locks and commit records of a group.
#[derive(Debug, Default)]
pub(crate) struct Locks {
    pub(crate) prepared: PreparedTable,
    barriers: Vec<Barrier>,
    pub(crate) legacy_v2: legacy_v2::TxnTable,
    /// The number of changes since the state was opened.
    pub(crate) changes: u64,
    pub(crate) counts: TxnCounts,
}

impl Locks {
    pub(crate) fn open(rows: &impl Rows) -> Result<Self, MachineError> {
        if injected(InjectedBug::HoldsForgottenAtStart) {
            return Ok(Self::default());
        }
        let (mut barriers, (from, to)) = (Vec::new(), layout::txn_tables());
        for (key, row) in rows.range(&from, &to, usize::MAX)? {
            let (is_commit_record, client, seq) = layout::read_txn_key(&key)?;
            if !is_commit_record {
                barriers.extend(Barrier::from_row(TxnId { client, seq }, &row.into_bytes())?);
            }
        }
        let (prepared, legacy_v2) = (PreparedTable::open(rows)?, legacy_v2::TxnTable::open(rows)?);
        Ok(Self { prepared, barriers, legacy_v2, ..Self::default() })
    }

    /// Checks that the locks agree with their transactions, at log time `now`.
    pub(crate) fn check_invariants(&self, now: LogTime) {
        self.prepared.check_invariants(now);
        self.legacy_v2.check_invariants();
        debug_assert!(
            self.barriers.iter().all(|barrier| barrier.since <= now),
            "a snapshot barrier's lease starts after log time {now:?}"
        );
    }

    pub(crate) fn is_locked(&self, key: &Bytes) -> bool {
        self.prepared.holder(key).is_some() || self.legacy_v2.first_locked([key]).is_some()
    }

    /// Returns whether any of `locks` is held.
    pub(crate) fn conflicts(&self, locks: &LockSet) -> bool {
        self.prepared.conflicts(locks) || self.legacy_v2.conflicts(locks)
    }

    pub(crate) fn may_prepare(&self, locks: &LockSet) -> bool {
        self.barriers.is_empty() && !self.conflicts(locks)
    }

    /// Returns the slot of a lock that `write` must wait for, if any.
    pub(crate) fn write_conflict(&self, write: &Write, rules: Rules) -> Option<Slot> {
        if write.unlocks_keys() {
            return None;
        }
        if rules.barrier_stops_writes() {
            let barrier = self.write_barrier(rules).filter(|_| may_change_keys(write));
            let locked = barrier.or_else(|| self.prepared.write_conflict(write, rules));
            return locked.or_else(|| self.legacy_v2.write_conflict(write, rules, None));
        }
        // Earlier barriers stop only transactions, and each other.
        let acquirer = match Control::of(write) {
            Some(Control::AcquireBarrier(txn, _)) => Some(txn.id),
            _ => None,
        };
        let barrier = self.barriers.iter().find(|barrier| Some(barrier.txn.id) != acquirer);
        let barrier = barrier.map(|barrier| Slot::of(&barrier.key));
        let locked = self.prepared.write_conflict(write, rules).or(acquirer.and(barrier));
        locked.or_else(|| self.legacy_v2.write_conflict(write, rules, barrier))
    }

    /// Returns the slot of a snapshot barrier that stops all writes, if there is one.
    #[inline]
    pub(crate) fn write_barrier(&self, rules: Rules) -> Option<Slot> {
        let barrier = self.barriers.first()?;
        (rules.barrier_stops_writes() && !injected(InjectedBug::BarrierAdmitsWrites))
            .then(|| Slot::of(&barrier.key))
    }

    /// Returns the slot of a lock that `read` must wait for. See [`PreparedTable::read_conflict`].
    pub(crate) fn read_conflict(
        &self,
        read: &Read,
        since: Index,
        is_expired: impl Fn(&Bytes) -> bool,
        without_keys: impl Fn() -> Option<Slot>,
    ) -> Option<Slot> {
        let prepared = || self.prepared.read_conflict(read, since, is_expired, without_keys);
        let locked = self.legacy_v2.read_conflict(read).or_else(prepared);
        locked.filter(|_| !injected(InjectedBug::HeldKeysRead))
    }

    /// Returns whether no lock protects `key`, which is in `slot`, from eviction.
    pub(crate) fn may_evict(&self, key: &[u8], slot: Slot) -> bool {
        self.prepared.holder(key).is_none()
            && !self.has_barrier_in(|other| other == slot)
            && !self.legacy_v2.has_locks_in(slot)
    }

    /// Returns whether a slot matching `predicate` has a lock or a commit record, and thus cannot
    /// migrate.
    pub(crate) fn pins(&self, predicate: impl Fn(Slot) -> bool + Copy) -> bool {
        self.prepared.pins(predicate)
            || self.has_barrier_in(predicate)
            || self.legacy_v2.pins(predicate)
    }

    /// Returns whether the entry that releases a lock may rewrite all keys, however small it is.
    pub(crate) fn may_unlock_slowly(&self) -> bool {
        self.legacy_v2.group_lock_slot(None).is_some()
    }

    pub(crate) fn is_committed(&self, id: TxnId) -> bool {
        self.prepared.is_committed(id) || self.legacy_v2.is_committed(id)
    }

    /// Deletes a commit record.
    pub(crate) fn forget(&mut self, id: TxnId, overlay: &mut Overlay) {
        self.prepared.forget(id, overlay);
        self.legacy_v2.forget(id, overlay);
    }

    pub(crate) fn acquire_barrier(&mut self, barrier: Barrier, overlay: &mut Overlay) {
        let TxnId { client, seq } = barrier.txn.id;
        overlay.put(layout::txn_locks(client, seq), barrier.to_row());
        self.barriers.push(barrier);
        self.changes += 1;
    }

    /// Restarts a barrier's lease. Returns `false` if the barrier has ended.
    pub(crate) fn renew_barrier(&mut self, id: TxnId, now: LogTime, overlay: &mut Overlay) -> bool {
        let Some(barrier) = self.barriers.iter_mut().find(|barrier| barrier.txn.id == id) else {
            return false;
        };
        barrier.since = now;
        overlay.put(layout::txn_locks(id.client, id.seq), barrier.to_row());
        true
    }

    pub(crate) fn release_barrier(&mut self, id: TxnId, now: LogTime, overlay: &mut Overlay) {
        for Barrier { since, .. } in self.barriers.extract_if(.., |barrier| barrier.txn.id == id) {
            overlay.delete(layout::txn_locks(id.client, id.seq));
            self.counts.longest_ms = self.counts.longest_ms.max(now.0.saturating_sub(since.0));
            self.changes += 1;
        }
    }

    fn has_barrier_in(&self, predicate: impl Fn(Slot) -> bool) -> bool {
        self.barriers.iter().any(|barrier| predicate(Slot::of(&barrier.key)))
    }

    /// Returns the encoded [`BarrierStatus`](kontiki_commands::command::txn::barrier::BarrierStatus).
    pub(crate) fn barrier_status(&self) -> Reply {
        self.legacy_v2.unresolved(&self.barriers)
    }

    pub(crate) fn total_changes(&self) -> u64 {
        self.changes + self.legacy_v2.changes
    }

    pub(crate) fn total_counts(&self) -> TxnCounts {
        let (own, older) = (self.counts, self.legacy_v2.counts);
        let longest_ms = own.longest_ms.max(older.longest_ms);
        TxnCounts { decided: own.decided + older.decided, longest_ms, ..own }
    }
}

/// Returns whether a write is a client's that names keys or covers all of them. The steps of
/// transactions and barriers have their own rules.
#[cold]
fn may_change_keys(write: &Write) -> bool {
    let mut names_keys = false;
    write.each_key(&mut |_| names_keys = true);
    (names_keys || write.covers_keyspace()) && !write.is_bound_to_group()
}
