//! The locks that a batch takes before it executes.
//!
//! A *try-lock* asks all groups at once, and never waits: each leader grants the free keys, and lists
//! the others. A run then ends before its first command with a refused key, and any other refused
//! request joins the next batch. *Ordered locks* wait in one group after another, which cannot starve.

use std::collections::BTreeMap;

use kontiki_commands::TxnId;
use kontiki_commands::command::txn::locks::{Footprint, LockSet};
use kontiki_types::injection::{InjectedBug, injected};
use kontiki_types::{ClusterVersion, CollectBTree, GroupId, Instant};

use super::{Batch, Phase, STEP_TIMEOUT};
use crate::group::{Group, GroupContext};
use crate::txn::messages::{Grant, LockMessage, LockMessageKind, TxnOutput};
use crate::txn::queue::{Lane, QueuedRequest};

/// From this many commands, a try-lock costs a split batch less than the risk of an abort.
const LARGE_BATCH: usize = 32;

/// The way that a batch takes its locks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Locking {
    /// No locks before the prepares.
    None,
    Try,
    Ordered,
}

impl Batch {
    /// Returns the groups whose leaders have left a request for locks unanswered for too long.
    pub(super) fn silent_leaders(&self, now: Instant) -> Vec<GroupId> {
        let is_silent = |(_, at): &(&GroupId, &Instant)| now.since(**at) >= STEP_TIMEOUT;
        let heard_at = match &self.phase {
            Phase::Locking { group, heard_at } => &BTreeMap::from([(*group, *heard_at)]),
            Phase::Trying { heard_at, .. } => heard_at,
            _ => return Vec::new(),
        };
        heard_at.iter().filter(is_silent).map(|(group, _)| *group).collect()
    }

    pub(super) fn command_count(&self) -> usize {
        self.requests.iter().map(QueuedRequest::command_count).sum()
    }
}

impl Group {
    /// Requests the locks that a new batch needs, if any.
    pub(super) fn begin_locking(&mut self, mut batch: Batch, node: &mut GroupContext<'_>) {
        batch.locking = self.choose_locking(&batch, node);
        match batch.locking {
            Locking::None => self.sync(batch, node),
            Locking::Try => self.try_lock(batch, node),
            Locking::Ordered => {
                batch.requests.iter().for_each(|request| batch.locks.extend(&request.locks()));
                self.lock_next(batch, None, node);
            }
        }
    }

    fn choose_locking(&self, batch: &Batch, node: &GroupContext<'_>) -> Locking {
        let coordinator = &self.leading.coordinator;
        let must_wait = batch.lane == Lane::Blocked
            || batch.requests.iter().any(QueuedRequest::needs_ordered_locks)
            || batch.footprint.0.values().any(|locks| *locks == LockSet::Group);
        let has_lost = batch.requests.iter().any(|it| it.conflicts > 0 || it.refusals > 0);
        let until = match batch.is_split() {
            true => coordinator.cautious_until,
            false => coordinator.contended_until,
        };
        let is_distributed = batch.lane == Lane::Distributed;
        let may_try = is_distributed && self.state.cluster_version >= ClusterVersion::SEVENTH;
        // Unless every node has every group, the batches of other gateways run beside this one.
        let risks_much = batch.is_split()
            && batch.command_count() >= LARGE_BATCH
            && !node.contention.has_all_groups;
        match () {
            () if must_wait || has_lost && !may_try => Locking::Ordered,
            () if may_try && (has_lost || risks_much || node.now < until) => Locking::Try,
            () => Locking::None,
        }
    }

    fn try_lock(&mut self, mut batch: Batch, node: &mut GroupContext<'_>) {
        let hashed = batch.footprint.0.iter().map(|(group, locks)| (*group, locks.hashed()));
        batch.locks = Footprint(hashed.collect_btree());
        batch.leased = batch.locks.0.keys().copied().collect_btree();
        batch.leased.iter().for_each(|group| self.request_locks(&batch, *group, node));
        let heard_at = batch.leased.iter().map(|group| (*group, node.now)).collect_btree();
        batch.phase = Phase::Trying { heard_at, refused: Footprint::default() };
        self.keep(batch);
    }

    /// Requests the locks of the group after `granted`, or moves on once all are held.
    fn lock_next(
        &mut self,
        mut batch: Batch,
        granted: Option<GroupId>,
        node: &mut GroupContext<'_>,
    ) {
        let Some(&group) = batch.locks.0.keys().find(|group| Some(**group) > granted) else {
            return self.sync(batch, node);
        };
        batch.phase = Phase::Locking { group, heard_at: node.now };
        batch.leased.insert(group);
        self.request_locks(&batch, group, node);
        self.keep(batch);
    }

    /// Requests a batch's locks in `group`, or renews them.
    pub(super) fn request_locks(&self, batch: &Batch, group: GroupId, node: &mut GroupContext<'_>) {
        let locks = batch.locks.0.get(&group).cloned().unwrap_or_default();
        let kind = match batch.locking {
            // A split batch executes behind its prepares, and so behind all earlier entries.
            Locking::Try => LockMessageKind::TryAcquire { locks, drains: !batch.is_split() },
            Locking::None | Locking::Ordered => LockMessageKind::Acquire(locks),
        };
        self.send_lock_message(batch.id, group, kind, node);
    }

    pub(super) fn send_lock_message(
        &self,
        id: TxnId,
        group: GroupId,
        kind: LockMessageKind,
        node: &mut GroupContext<'_>,
    ) {
        let message = LockMessage { coordinator: self.id, group, id, kind };
        node.txn_outputs.push_back(TxnOutput::ToLeader(message));
    }

    /// Handles a leader's reply to a request for locks.
    pub(crate) fn on_lock_reply(&mut self, message: LockMessage, node: &mut GroupContext<'_>) {
        let LockMessage { group, id, kind, .. } = message;
        let batches = &mut self.leading.coordinator.batches;
        let Some(batch) = batches.get_mut(&id.seq.0).filter(|batch| batch.id == id) else { return };
        let heard_at = match &mut batch.phase {
            Phase::Locking { group: next, heard_at } if *next == group => Some(heard_at),
            Phase::Trying { heard_at, .. } => heard_at.get_mut(&group),
            _ => None,
        };
        let Some(heard_at) = heard_at else { return };
        *heard_at = node.now;
        let LockMessageKind::Granted(Grant { time, refused: locks }) = kind else { return };
        let Some(mut batch) = batches.remove(&id.seq.0) else { return };
        self.clock.advance(node.now, time);
        let Phase::Trying { heard_at, refused } = &mut batch.phase else {
            return self.lock_next(batch, Some(group), node);
        };
        heard_at.remove(&group);
        if !locks.is_empty() {
            refused.0.insert(group, locks);
        }
        if heard_at.is_empty() {
            let refused = std::mem::take(refused);
            self.cut(batch, &refused, node);
        } else {
            self.keep(batch);
        }
    }

    /// Removes the commands that need a `refused` key from a batch, and continues with the rest.
    fn cut(&mut self, mut batch: Batch, refused: &Footprint, node: &mut GroupContext<'_>) {
        self.leading.coordinator.reschedule();
        if refused.0.is_empty() {
            return self.sync(batch, node);
        }
        let before = batch.command_count();
        let mut retried: Vec<_> = batch.requests.extract_if(.., |it| !it.cut(refused)).collect();
        // A barrier or a freeze refuses batches that have no rival, so it must not slow down later ones.
        if refused.0.values().any(|locks| *locks != LockSet::Group) {
            self.leading.coordinator.record_rival(node.now);
            batch.is_contended = 2 * batch.command_count() < before;
        }
        if batch.is_contended {
            node.contention.record_conflict(before - batch.command_count(), node.now);
        }
        for request in &mut retried {
            request.refuse(batch.is_contended);
            if injected(InjectedBug::DeclineUnlogged) && request.run_weight.is_some() {
                self.answer_unlogged(request.write.id, node);
            }
        }
        self.leading.coordinator.queue.requeue(retried);
        if batch.requests.is_empty() {
            return self.release(&batch, node);
        }
        // A group without commands left may be unavailable, or wait for a group-wide lock.
        batch.footprint = Footprint::default();
        for request in &batch.requests {
            match &request.split {
                Some(split) => batch.footprint.extend(&split.footprint()),
                None => batch.footprint.extend(&request.footprint),
            }
        }
        let is_unused =
            |group: &GroupId| *group != self.id && !batch.footprint.0.contains_key(group);
        for group in batch.leased.extract_if(.., is_unused) {
            self.send_lock_message(batch.id, group, LockMessageKind::Release, node);
        }
        self.sync(batch, node);
    }
}
