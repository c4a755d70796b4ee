//! The leader's lock table, with a FIFO queue of waiters.
//!
//! It predicts the replicated locks as of the end of the log, so a write that would hit one waits
//! here, and is proposed right behind the entry that releases it. It also grants locks to
//! transactions under contention, for the time from their execution to their prepare.
//!
//! The table only provides fairness and progress. Replicas validate every entry, so a lock that is
//! lost, with the leader or its lease, costs a retry.
//!
//! Deadlock freedom: a request that waits takes all its locks in a group at once, and its transaction
//! requests them in group order. Try-locks, prepares, commits and snapshot barriers never wait.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use kontiki_commands::TxnId;
use kontiki_commands::command::txn::locks::{LockKey, LockSet};
use kontiki_types::injection::{InjectedBug, injected};
use kontiki_types::{ClientId, GroupId, Index, Instant, LogTime, NodeId, Seq};

use super::messages::Grant;

/// The time for which a lock or a request outlives its last renewal. A prepared transaction cannot
/// renew, so its waiters do not hold up the queue if its coordinator is down.
const LEASE: Duration = Duration::from_secs(1);

/// A client's write that a leader has accepted.
#[derive(Clone, Debug)]
pub(crate) struct QueuedWrite {
    pub(crate) id: (ClientId, Seq),
    /// The node that forwarded it, or `None` if it is local.
    pub(crate) from: Option<NodeId>,
    pub(crate) proposal: Bytes,
}

/// The coordinator that waits for a grant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Requester {
    pub(crate) node: NodeId,
    pub(crate) coordinator: GroupId,
}

#[derive(Debug)]
struct Holder {
    locks: LockSet,
    /// The locks that its try-lock did not get.
    refused: LockSet,
    expires: Instant,
    state: HolderState,
}

impl Holder {
    fn new(locks: LockSet, expires: Instant, state: HolderState) -> Self {
        Self { locks, refused: LockSet::default(), expires, state }
    }

    /// Extends the lease of a lock that is not logged. Returns its grant, if that has been sent.
    fn renew(&mut self, now: Instant) -> Option<Grant> {
        if let HolderState::Draining(..) | HolderState::Granted(_) = self.state {
            self.expires = now + LEASE;
        }
        let HolderState::Granted(time) = self.state else { return None };
        Some(Grant { time, refused: self.refused.clone() })
    }
}

#[derive(Clone, Copy, Debug)]
enum HolderState {
    /// The grant is sent once the log is applied up to this index.
    Draining(Requester, Index),
    /// The grant was sent at this log time.
    Granted(LogTime),
    /// The transaction's prepare or commit is in the log.
    Logged,
    /// A snapshot barrier is in the log. It holds the whole group, beside any earlier holders.
    Barrier,
}

#[derive(Debug)]
enum Waiter {
    Write(QueuedWrite),
    Txn { id: TxnId, requester: Requester, expires: Instant },
}

/// The locks and waiters of one group.
#[derive(Debug, Default)]
pub(crate) struct LockTable {
    holders: BTreeMap<TxnId, Holder>,
    queue: VecDeque<(LockSet, Waiter)>,
    queued_writes: BTreeSet<(ClientId, Seq)>,
    /// Whether a waiter may be able to proceed.
    has_changed: bool,
}

/// Returns whether `wanted` must wait for `other`. A group-wide lock also waits for transactions
/// without keys here, since their commit record pins a slot.
fn conflict(wanted: &LockSet, other: &LockSet) -> bool {
    *wanted == LockSet::Group || wanted.overlaps(other)
}

impl LockTable {
    pub(crate) fn is_idle(&self) -> bool {
        self.holders.is_empty() && self.queue.is_empty()
    }

    pub(crate) fn check_invariants(&self) {
        let writes = self.queue.iter().filter(|(_, waiter)| matches!(waiter, Waiter::Write(_)));
        assert_eq!(writes.count(), self.queued_writes.len(), "a queued write was lost");
        let is_waiting = |id: &TxnId| self.queue.iter().any(|(_, waiter)| waiter.is(*id));
        assert!(
            !self.holders.keys().any(is_waiting),
            "a transaction holds locks and waits in one group"
        );
    }

    pub(crate) fn queued_writes(&self) -> usize {
        self.queued_writes.len()
    }

    pub(crate) fn is_queued(&self, write: (ClientId, Seq)) -> bool {
        self.queued_writes.contains(&write)
    }

    /// Returns whether a request waits for a group-wide lock.
    pub(crate) fn has_group_waiter(&self) -> bool {
        self.queue.iter().any(|(locks, _)| *locks == LockSet::Group)
    }

    /// Returns whether any of `locks` is held.
    pub(crate) fn is_held(&self, locks: &LockSet) -> bool {
        self.holders.values().any(|holder| conflict(locks, &holder.locks))
    }

    /// Returns whether `key` is locked.
    pub(crate) fn is_key_held(&self, key: &[u8]) -> bool {
        let key = LockKey::new(key);
        self.holders.values().any(|holder| key.is_in(&holder.locks))
    }

    /// Returns the log time at which a group-wide lock has stopped the group's clock, if one has.
    /// No key may expire while a transaction that depends on all of them executes.
    pub(crate) fn frozen_time(&self) -> Option<LogTime> {
        self.holders.values().find_map(|holder| match (&holder.locks, holder.state) {
            (LockSet::Group, HolderState::Granted(time)) => Some(time),
            _ => None,
        })
    }

    /// Returns the timestamp for a transaction's entry that has `locks` here. One without keys passes
    /// a group-wide lock, and must not advance the clock that the lock has stopped.
    pub(crate) fn timestamp(&self, locks: &LockSet, planned: LogTime) -> LogTime {
        self.frozen_time().filter(|_| locks.is_empty()).unwrap_or(planned)
    }

    /// Returns whether ticks must wait for a group-wide lock. That starts before its grant, since the
    /// grant waits only for the entries that precede the lock.
    pub(crate) fn suspends_expiry(&self) -> bool {
        self.holders.values().any(|holder| {
            holder.locks == LockSet::Group && !matches!(holder.state, HolderState::Logged)
        })
    }

    /// Queues a write until `locks` are free.
    pub(crate) fn queue_write(&mut self, write: QueuedWrite, locks: LockSet) {
        let is_new = self.queued_writes.insert(write.id);
        debug_assert!(is_new, "a write waits for locks twice");
        self.queue.push_back((locks, Waiter::Write(write)));
    }

    /// Queues a transaction's request, or renews it. Returns the grant, if there was one.
    pub(crate) fn acquire(
        &mut self,
        id: TxnId,
        requester: Requester,
        locks: LockSet,
        now: Instant,
    ) -> Option<Grant> {
        if let Some(holder) = self.holders.get_mut(&id) {
            return holder.renew(now);
        }
        let waiter = Waiter::Txn { id, requester, expires: now + LEASE };
        match self.queue.iter_mut().find(|(_, waiter)| waiter.is(id)) {
            Some((_, queued)) => *queued = waiter,
            None => {
                self.queue.push_back((locks, waiter));
                self.has_changed = true;
            }
        }
        None
    }

    /// Takes those of `locks` that are neither held nor awaited, or renews them. Their grant is sent
    /// once the log is applied up to `after`. Returns a grant that is due at once, at log time `time`.
    pub(crate) fn try_acquire(
        &mut self,
        (id, requester): (TxnId, Requester),
        locks: LockSet,
        after: Index,
        (now, time): (Instant, LogTime),
    ) -> Option<Grant> {
        if injected(InjectedBug::TryLockWaits) {
            return self.acquire(id, requester, locks, now);
        }
        if let Some(holder) = self.holders.get_mut(&id) {
            return holder.renew(now);
        }
        let awaited = self.queue.iter().filter(|_| !injected(InjectedBug::TryLockOvertakes));
        let held = self.holders.values().map(|holder| &holder.locks);
        let mut refused = LockSet::default();
        for other in held.chain(awaited.map(|(locks, _)| locks)) {
            // Even a holder without keys would keep a group-wide request waiting.
            if *other == LockSet::Group {
                return Some(Grant { time, refused: LockSet::Group });
            }
            refused.extend(&locks.intersection(other));
        }
        let locks = if refused.is_empty() { locks } else { locks.without(&refused) };
        let holder = Holder::new(locks, now + LEASE, HolderState::Draining(requester, after));
        self.holders.insert(id, Holder { refused, ..holder });
        None
    }

    /// Returns whether a transaction can log an entry that needs `locks` now. `stays` means that it
    /// keeps locks or a commit record afterwards, so it must not overtake waiters either.
    pub(crate) fn may_log(&self, id: TxnId, locks: &LockSet, stays: bool) -> bool {
        let held = self.holders.get(&id).map(|holder| &holder.locks);
        let missing = held.map_or_else(|| locks.clone(), |held| locks.without(held));
        if held.is_some() && missing.is_empty() {
            return true;
        }
        let mut others = self.holders.iter().filter(|(other, _)| **other != id);
        let mut waiters = self.queue.iter().filter(|(_, waiter)| stays && !waiter.is(id));
        !others.any(|(_, holder)| conflict(&missing, &holder.locks))
            && !waiters.any(|(wanted, _)| conflict(wanted, &missing))
    }

    /// Records that a transaction's entry is in the log, and that it keeps exactly `locks`.
    pub(crate) fn logged(&mut self, id: TxnId, locks: LockSet, now: Instant) {
        self.release(id);
        self.holders.insert(id, Holder::new(locks, now + LEASE, HolderState::Logged));
    }

    /// Records that a snapshot barrier is in the log.
    pub(crate) fn logged_barrier(&mut self, id: TxnId, now: Instant) {
        self.holders.insert(id, Holder::new(LockSet::Group, now + LEASE, HolderState::Barrier));
    }

    /// Restarts the lease of a snapshot barrier, unless it has ended.
    pub(crate) fn renew_barrier(&mut self, id: TxnId, now: Instant) {
        self.holders.entry(id).and_modify(|holder| holder.expires = now + LEASE);
    }

    /// Releases a transaction's locks, or withdraws its request.
    pub(crate) fn release(&mut self, id: TxnId) {
        self.holders.remove(&id);
        self.queue.retain(|(_, waiter)| !waiter.is(id));
        self.has_changed = !self.queue.is_empty();
    }

    /// Drops the locks and requests whose lease has ended.
    pub(crate) fn expire(&mut self, now: Instant) {
        let before = self.holders.len() + self.queue.len();
        self.holders.retain(|_, holder| holder.expires > now);
        self.queue.retain(
            |(_, waiter)| !matches!(waiter, Waiter::Txn { expires, .. } if *expires <= now),
        );
        self.has_changed |= self.holders.len() + self.queue.len() < before;
    }

    /// Lets waiters proceed in order. Returns the writes to propose now, after the entry `last`.
    pub(crate) fn wake(&mut self, last: Index) -> Vec<QueuedWrite> {
        let (mut writes, mut granted) = (Vec::new(), Vec::new());
        if std::mem::take(&mut self.has_changed) {
            self.scan_queue(&mut writes, &mut granted);
        }
        let last = Index(last.0 + writes.len() as u64);
        for (id, requester) in granted {
            let holder = self.holders.entry(id);
            holder.and_modify(|holder| holder.state = HolderState::Draining(requester, last));
        }
        writes
    }

    /// Moves the waiters that can proceed to `writes` and `granted`.
    fn scan_queue(&mut self, writes: &mut Vec<QueuedWrite>, granted: &mut Vec<(TxnId, Requester)>) {
        // The locks that earlier waiters want. Without this, a waiter with many keys could starve.
        let mut wanted = LockSet::default();
        for (locks, waiter) in std::mem::take(&mut self.queue) {
            let is_free = !self.is_held(&locks);
            match waiter {
                // A write holds nothing afterwards, so it may overtake.
                Waiter::Write(write) if is_free => {
                    self.queued_writes.remove(&write.id);
                    writes.push(write);
                }
                Waiter::Txn { id, requester, expires }
                    if is_free && wanted != LockSet::Group && !wanted.overlaps(&locks) =>
                {
                    self.holders.insert(id, Holder::new(locks, expires, HolderState::Logged));
                    granted.push((id, requester));
                }
                waiter => {
                    wanted.extend(&locks);
                    self.queue.push_back((locks, waiter));
                }
            }
        }
    }

    /// Returns the grants to send now that the log is applied up to `applied`, and ends at `last`.
    pub(crate) fn take_grants(
        &mut self,
        (applied, last): (Index, Index),
        time: LogTime,
    ) -> Vec<(TxnId, Requester, Grant)> {
        let drained = self.holders.iter_mut().filter_map(|(id, holder)| match holder.state {
            HolderState::Draining(requester, index) if index.min(last) <= applied => {
                holder.state = HolderState::Granted(time);
                Some((*id, requester, Grant { time, refused: holder.refused.clone() }))
            }
            _ => None,
        });
        drained.collect()
    }
}

impl Waiter {
    fn is(&self, txn: TxnId) -> bool {
        matches!(self, Self::Txn { id, .. } if *id == txn)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Instant = Instant(0);
    const REQUESTER: Requester = Requester { node: NodeId(1), coordinator: GroupId(1) };

    fn txn(number: u64) -> TxnId {
        TxnId { client: ClientId::default(), seq: Seq(number) }
    }

    fn keys(names: &[&'static str]) -> LockSet {
        LockSet::Keys(names.iter().map(|name| Bytes::from_static(name.as_bytes())).collect())
    }

    fn queue_write(table: &mut LockTable, seq: u64, locks: LockSet) {
        let write =
            QueuedWrite { id: (ClientId::default(), Seq(seq)), from: None, proposal: Bytes::new() };
        table.queue_write(write, locks);
    }

    /// Returns the writes and the transactions that proceed.
    fn wake(table: &mut LockTable) -> (Vec<u64>, Vec<u64>) {
        let writes = table.wake(Index(0)).iter().map(|write| write.id.1.0).collect();
        let grants = table.take_grants((Index(9), Index(9)), LogTime(5));
        (writes, grants.iter().map(|(id, ..)| id.seq.0).collect())
    }

    #[test]
    fn write_runs_between_two_transactions() {
        let mut table = LockTable::default();
        table.logged(txn(1), keys(&["a"]), NOW);
        queue_write(&mut table, 1, keys(&["a"]));
        queue_write(&mut table, 2, keys(&["a", "b"]));
        table.acquire(txn(2), REQUESTER, keys(&["a"]), NOW);
        assert_eq!(wake(&mut table), (vec![], vec![]));
        table.release(txn(1));
        assert_eq!(wake(&mut table), (vec![1, 2], vec![2]));
    }

    #[test]
    fn waiting_group_lock_is_not_overtaken() {
        let mut table = LockTable::default();
        table.logged(txn(1), keys(&["a"]), NOW);
        table.acquire(txn(2), REQUESTER, LockSet::Group, NOW);
        table.acquire(txn(3), REQUESTER, keys(&["b"]), NOW);
        assert_eq!(wake(&mut table), (vec![], vec![]));
        assert!(!table.may_log(txn(4), &keys(&["c"]), true));
        assert!(table.may_log(txn(4), &keys(&["c"]), false));
        assert!(table.may_log(txn(1), &keys(&["a"]), true));
        table.release(txn(1));
        assert_eq!(wake(&mut table), (vec![], vec![2]));
        assert_eq!(table.frozen_time(), Some(LogTime(5)));
    }

    #[test]
    fn group_lock_stops_the_clock_for_entries_without_keys() {
        let mut table = LockTable::default();
        table.acquire(txn(1), REQUESTER, LockSet::Group, NOW);
        table.wake(Index(7));
        assert!(table.suspends_expiry());
        table.take_grants((Index(7), Index(7)), LogTime(5));
        assert_eq!(table.timestamp(&keys(&[]), LogTime(9)), LogTime(5));
        assert_eq!(table.timestamp(&LockSet::Group, LogTime(9)), LogTime(9));
        table.logged(txn(1), LockSet::Group, NOW);
        assert!(!table.suspends_expiry());
    }

    #[test]
    fn writes_wait_for_the_last_barrier() {
        let mut table = LockTable::default();
        table.logged_barrier(txn(1), NOW);
        queue_write(&mut table, 1, keys(&["a"]));
        table.logged_barrier(txn(2), NOW);
        table.release(txn(1));
        assert!(table.suspends_expiry() && !table.may_log(txn(3), &keys(&["b"]), true));
        assert_eq!(wake(&mut table), (vec![], vec![]));
        table.release(txn(2));
        table.renew_barrier(txn(2), NOW);
        assert_eq!(wake(&mut table), (vec![1], vec![]));
    }

    #[test]
    fn grant_waits_for_earlier_entries() {
        let mut table = LockTable::default();
        table.acquire(txn(1), REQUESTER, keys(&["a"]), NOW);
        table.wake(Index(7));
        assert!(table.take_grants((Index(6), Index(8)), LogTime(1)).is_empty());
        assert_eq!(table.take_grants((Index(7), Index(8)), LogTime(1)).len(), 1);
    }

    /// Returns the locks that a try-lock is refused.
    fn try_lock(table: &mut LockTable, number: u64, locks: LockSet) -> LockSet {
        let request = (txn(number), REQUESTER);
        let at_once = table.try_acquire(request, locks.hashed(), Index(0), (NOW, LogTime(1)));
        let sent = || Some(table.take_grants((Index(0), Index(0)), LogTime(1)).pop()?.2);
        at_once.or_else(sent).unwrap().refused.hashed()
    }

    #[test]
    fn try_lock_gets_the_keys_that_are_neither_held_nor_awaited() {
        let mut table = LockTable::default();
        table.logged(txn(1), keys(&["a"]), NOW);
        queue_write(&mut table, 1, keys(&["a", "b"]));
        for _ in 0..2 {
            let refused = try_lock(&mut table, 2, keys(&["a", "b", "c"]));
            assert_eq!(refused, keys(&["a", "b"]).hashed());
        }
        assert!(table.is_held(&keys(&["c"])) && !table.is_held(&keys(&["b"])));
        assert!(table.may_log(txn(2), &keys(&["c"]), true));
        assert!(!table.may_log(txn(2), &keys(&["a", "c"]), true));
    }

    #[test]
    fn try_lock_does_not_delay_a_waiting_group_lock() {
        let mut table = LockTable::default();
        table.logged(txn(1), keys(&["a"]), NOW);
        table.acquire(txn(2), REQUESTER, LockSet::Group, NOW);
        assert_eq!(try_lock(&mut table, 3, keys(&["b"])), LockSet::Group);
        table.release(txn(1));
        assert_eq!(wake(&mut table), (vec![], vec![2]));
    }

    #[test]
    fn only_unprepared_locks_are_renewed() {
        let mut table = LockTable::default();
        table.logged(txn(1), keys(&["a"]), NOW);
        table.acquire(txn(2), REQUESTER, keys(&["b"]), NOW);
        wake(&mut table);
        for id in [txn(1), txn(2)] {
            table.acquire(id, REQUESTER, LockSet::default(), NOW + LEASE / 2);
        }
        table.expire(NOW + LEASE);
        assert!(!table.is_held(&keys(&["a"])) && table.is_held(&keys(&["b"])));
    }
}
