//! The delivery of commit decisions, and the recovery of transactions that are in doubt.
//!
//! The coordinator's leader delivers a commit decision until every participant has acknowledged it,
//! and then deletes the commit record. A participant whose locks are a second old asks the owner of
//! the transaction's home slot. Unless that has a commit record, it logs an abort, which fences a
//! late commit. Any new leader finds both kinds of work by scanning its group's state. The same
//! scan releases the snapshot barriers that their owners have abandoned, and finds the transactions
//! that a store of cluster version 2 has left.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kontiki_commands::TxnId;
use kontiki_commands::command::txn::barrier::BarrierStatus;
use kontiki_commands::command::txn::encoding::decode_field;
use kontiki_commands::command::txn::legacy_v2::Unresolved;
use kontiki_commands::command::txn::locks::Footprint;
use kontiki_commands::command::txn::protocol::{CommitRecord, Control, InDoubt, Step, Txn};
use kontiki_commands::command::{Read, Write};
use kontiki_types::injection::{InjectedBug, injected};
use kontiki_types::{CollectBTree, GroupId, Index, Instant, Slot};
use kontiki_values::Reply;

use crate::effect::Effect;
use crate::group::publications::HeldStep;
use crate::group::{Group, GroupContext};
use crate::txn::messages::{Purpose, StepResult};

/// The age at which a prepared transaction is in doubt. A normal one takes a few milliseconds.
const DOUBT_AFTER: Duration = Duration::from_secs(1);

/// The interval between scans while a group has unfinished transactions.
const SCAN_INTERVAL: Duration = Duration::from_millis(250);

/// The time for which the deletion of a commit record waits to share a later entry's round.
const FORGET_DELAY: Duration = Duration::from_millis(20);

/// A commit decision that participants have yet to acknowledge.
#[derive(Debug)]
struct Delivery {
    record: CommitRecord,
    /// The participants' keys, which stay locked meanwhile.
    footprint: Footprint,
    /// The groups that must still answer, each with whether a request is in flight. Once no
    /// participant is left, the own group must delete the record.
    pending: BTreeMap<GroupId, bool>,
}

/// The leader's deliveries, queries and scans.
#[derive(Debug, Default)]
pub(super) struct Decisions {
    deliveries: BTreeMap<TxnId, Delivery>,
    /// The transactions whose coordinator is being queried, each with the groups to resolve it in.
    queried: BTreeMap<TxnId, BTreeSet<GroupId>>,
    /// The commit records to delete, with their slots.
    acknowledged: Vec<(TxnId, Slot)>,
    /// The last proposed entry and the time, as of the first of them.
    acknowledged_since: (Index, Instant),
    scan_at: Option<Instant>,
    /// The end of the period after an election in which the previous leader's commits are applied.
    eager_until: Instant,
}

impl Decisions {
    pub(super) fn is_idle(&self) -> bool {
        self.deliveries.is_empty()
    }

    pub(super) fn footprints(&self) -> impl Iterator<Item = &Footprint> + Clone {
        self.deliveries.values().map(|delivery| &delivery.footprint)
    }

    pub(super) fn scan_at(&self) -> Instant {
        self.scan_at.unwrap_or(Instant::MAX)
    }

    fn rescan(&mut self, now: Instant) {
        self.scan_at = Some(self.scan_at().min(now + SCAN_INTERVAL));
    }

    fn schedule_scan(&mut self, now: Instant) {
        let at = if now < self.eager_until { now } else { now + SCAN_INTERVAL };
        self.scan_at = Some(self.scan_at().min(at));
    }
}

impl Group {
    /// Looks for the transactions that the previous leader has left unfinished.
    pub(in crate::group) fn begin_recovery(&mut self, node: &GroupContext<'_>) {
        self.leading.coordinator.decisions.eager_until = node.now + SCAN_INTERVAL;
        self.schedule_recovery(node);
    }

    /// Schedules a scan for unfinished transactions, if this replica leads.
    pub(crate) fn schedule_recovery(&mut self, node: &GroupContext<'_>) {
        if self.is_leader() {
            self.leading.coordinator.decisions.schedule_scan(node.now);
        }
    }

    pub(in crate::group) fn scan_if_due(&mut self, node: &mut GroupContext<'_>) {
        if self.leading.coordinator.decisions.scan_at.take_if(|at| *at <= node.now).is_some() {
            self.send_read(self.id, Read::Unresolved {}, Purpose::BarrierScan, node);
            self.send_read(self.id, Read::InDoubt {}, Purpose::Scan, node);
        }
    }

    /// Starts to deliver a commit decision.
    pub(in crate::group) fn deliver(
        &mut self,
        record: CommitRecord,
        footprint: Footprint,
        node: &mut GroupContext<'_>,
    ) {
        let told = if injected(InjectedBug::DecisionHalfTold) { 1 } else { usize::MAX };
        let pending =
            record.participants.iter().take(told).map(|group| (*group, false)).collect_btree();
        let deliveries = &mut self.leading.coordinator.decisions.deliveries;
        deliveries.entry(record.txn.id).or_insert(Delivery { record, footprint, pending });
        self.retry_decisions(node);
    }

    /// Sends the steps of all deliveries that are not in flight.
    pub(super) fn retry_decisions(&mut self, node: &mut GroupContext<'_>) {
        let mut steps = Vec::new();
        for (&id, Delivery { record, pending, .. }) in
            &mut self.leading.coordinator.decisions.deliveries
        {
            // A group is removed only after its slots, and they do not move while they have locks.
            let newer = node.configuration.filter(|known| known.epoch().0 >= record.epoch);
            pending.retain(|group, _| newer.is_none_or(|known| known.group(*group).is_some()));
            if pending.is_empty() {
                pending.insert(self.id, false);
            }
            for (&group, is_in_flight) in pending.iter_mut().filter(|(_, in_flight)| !**in_flight) {
                *is_in_flight = true;
                steps.push((id, group, record.txn.coordinator_slot));
            }
        }
        for (id, group, coordinator_slot) in steps {
            if group == self.id {
                let since = (self.last_proposed(), node.now);
                let decisions = &mut self.leading.coordinator.decisions;
                if decisions.acknowledged.is_empty() {
                    decisions.acknowledged_since = since;
                }
                decisions.acknowledged.push((id, coordinator_slot));
            } else {
                let step = Step::Resolve { id, is_committed: true };
                self.send_write(group, Slot::default(), &step.into(), Purpose::Deliver(id), node);
            }
        }
    }

    /// Deletes the acknowledged commit records if another entry has been proposed, a request such as
    /// a migration's freeze may be waiting for them, or they are overdue.
    pub(in crate::group) fn forget_if_due(&mut self, node: &mut GroupContext<'_>) {
        let Decisions { acknowledged, acknowledged_since: (index, since), .. } =
            &self.leading.coordinator.decisions;
        let is_due = || {
            self.last_proposed() > *index
                || self.leading.locks.has_group_waiter()
                || node.now >= *since + FORGET_DELAY
        };
        if !acknowledged.is_empty() && is_due() {
            for (id, coordinator_slot) in
                std::mem::take(&mut self.leading.coordinator.decisions.acknowledged)
            {
                let write = Write::from(Control::Forget { id, coordinator_slot });
                self.send_write(self.id, coordinator_slot, &write, Purpose::Forget(id), node);
            }
        }
    }

    pub(super) fn on_decision_result(
        &mut self,
        purpose: Purpose,
        from: GroupId,
        result: StepResult,
        node: &mut GroupContext<'_>,
    ) {
        let decisions = &mut self.leading.coordinator.decisions;
        match (purpose, result) {
            (Purpose::Deliver(id), result) => {
                let Some(delivery) = decisions.deliveries.get_mut(&id) else { return };
                if matches!(result, StepResult::Reply(_)) {
                    delivery.pending.remove(&from);
                    delivery.footprint.0.remove(&from);
                    if delivery.pending.is_empty() {
                        delivery.footprint = Footprint::default();
                        self.retry_decisions(node);
                    }
                    self.leading.coordinator.reschedule();
                } else {
                    delivery.pending.insert(from, false);
                    self.leading.coordinator.queue.suspect(from);
                }
            }
            (Purpose::Forget(id), _) => {
                // If the record is still there, the next scan finds it.
                decisions.deliveries.remove(&id);
                decisions.schedule_scan(node.now);
                self.leading.locks.release(id);
            }
            (Purpose::Scan, StepResult::Reply(Reply::Bulk(bytes))) => {
                self.recover(decode_field(&bytes).unwrap_or_default(), node);
            }
            (Purpose::BarrierScan, StepResult::Reply(reply @ Reply::Bulk(_))) => {
                let mut leftovers = Unresolved::read(&reply).unwrap_or_default();
                leftovers.held.retain(|(id, lock)| lock.as_barrier(*id).is_none());
                if leftovers != Unresolved::default() {
                    decisions.rescan(node.now);
                    node.effects.push(Effect::ResolveLeftovers { group: self.id, leftovers });
                }
                self.expire_barriers(BarrierStatus::read(&reply).unwrap_or_default(), node);
            }
            (Purpose::Query(txn), result) => {
                // Without an answer, the participants' own recovery repeats the query.
                let groups = decisions.queried.remove(&txn.id).unwrap_or_default();
                if let StepResult::Reply(reply) = result {
                    let is_committed =
                        matches!(&reply, Reply::Array(parts) if parts[..] == [Reply::Integer(1)]);
                    self.resolve(txn.id, &groups, is_committed, node);
                }
            }
            _ => decisions.rescan(node.now),
        }
    }

    /// Takes over the group's commit records, and queries the transactions that are in doubt.
    fn recover(&mut self, in_doubt: InDoubt, node: &mut GroupContext<'_>) {
        if in_doubt != InDoubt::default() {
            self.leading.coordinator.decisions.rescan(node.now);
        }
        let InDoubt { prepared, staged, committed } = in_doubt;
        let own_term = self.client(super::TXN_CONNECTION);
        for record in committed {
            // The batch of a commit that has only just been applied delivers it.
            let (id, coordinator) = (record.txn.id, &self.leading.coordinator);
            let has_batch = id.client == own_term && coordinator.batches.contains_key(&id.seq.0);
            if !has_batch && !coordinator.decisions.deliveries.contains_key(&id) {
                self.after_delivery(self.state.applied.index, HeldStep::Decision(record), node);
            }
        }
        let now = self.next_timestamp(node.now, node.wall, node.id, node.clocks);
        // An early query is safe. This bug needs one, since a coordinator times out before its participants.
        let is_impatient = injected(InjectedBug::WithdrawnWithoutTrace);
        for (txn, since) in prepared {
            if is_impatient || Duration::from_millis(now.0.saturating_sub(since.0)) >= DOUBT_AFTER {
                self.query_coordinator(txn, [self.id].into(), node);
            }
        }
        // Without this group's vote, the transaction cannot have committed. The query still goes to
        // the coordinator, since a prepare may be on its way.
        for txn in staged.into_iter().filter(|txn| txn.deadline < now) {
            self.query_coordinator(txn, [self.id].into(), node);
        }
    }

    /// Releases the barriers whose lease has lapsed. That needs no query, because a barrier never commits.
    fn expire_barriers(&mut self, status: BarrierStatus, node: &mut GroupContext<'_>) {
        for barrier in status.barriers {
            self.leading.coordinator.decisions.rescan(node.now);
            let now = self.next_timestamp(node.now, node.wall, node.id, node.clocks);
            let age = Duration::from_millis(now.0.saturating_sub(barrier.since.0));
            if let Some(left) = DOUBT_AFTER.checked_sub(age).filter(|left| !left.is_zero()) {
                // All writes wait for the barrier, so it must not outlast its lease.
                let decisions = &mut self.leading.coordinator.decisions;
                decisions.scan_at = Some(decisions.scan_at().min(node.now + left));
            } else {
                let write = Write::from(Control::ReleaseBarrier(barrier.txn.id, barrier.key));
                self.send_write(
                    self.id,
                    barrier.txn.coordinator_slot,
                    &write,
                    Purpose::BestEffort,
                    node,
                );
            }
        }
    }

    /// Asks the coordinator's log whether a transaction has committed, and resolves it accordingly
    /// in `groups`.
    pub(super) fn query_coordinator(
        &mut self,
        txn: Txn,
        groups: BTreeSet<GroupId>,
        node: &mut GroupContext<'_>,
    ) {
        if injected(InjectedBug::ReleasedByTimer) {
            return self.resolve(txn.id, &groups, false, node);
        }
        let Txn { id, coordinator_slot, .. } = txn;
        let owner = node.configuration.map_or(Some(self.id), |known| known.owner(coordinator_slot));
        let Some(coordinator) = owner.filter(|_| !groups.is_empty()) else { return };
        let waiting = self.leading.coordinator.decisions.queried.entry(id).or_default();
        let is_in_flight = !waiting.is_empty();
        waiting.extend(groups);
        if !is_in_flight {
            let write = Write::from(Control::Query(txn));
            self.send_write(coordinator, coordinator_slot, &write, Purpose::Query(txn), node);
        }
    }

    /// Sends a decision to `groups` once. Recovery makes up for a lost one.
    pub(in crate::group) fn resolve(
        &mut self,
        id: TxnId,
        groups: &BTreeSet<GroupId>,
        is_committed: bool,
        node: &mut GroupContext<'_>,
    ) {
        for &group in groups {
            let step = Step::Resolve { id, is_committed };
            self.send_write(group, Slot::default(), &step.into(), Purpose::BestEffort, node);
        }
    }
}
