//! The recovery of the transactions of cluster version 2, for rolling upgrades.
//!
//! The coordinator's leader delivers each commit decision to the participants, and deletes the
//! commit record once all have acknowledged it. A participant's leader resolves a stale lock by
//! querying the coordinator, which fences any later commit.
//!
//! All state here is soft: any leader can rebuild it from the group's replicated state.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use kontiki_commands::command::{Read, Write};
use kontiki_commands::legacy_v2::{Change, Decided, Held, TxnStep, Unresolved};
use kontiki_commands::{TxnId, WITHDRAWN};
use kontiki_routing::{Answer, Ask, PendingRead, SessionWrite, Target};
use kontiki_types::injection::{InjectedBug, injected};
use kontiki_types::{ClientId, ClusterVersion, CollectBTree, GroupId, Instant, Seq, Slot};
use kontiki_values::Reply;

use super::Core;
use super::internal::{InternalCaller, RecoveryStep};
use crate::effect::Effect;
use crate::group::Group;
use crate::routed_request::{Routed, remove_matching};

/// Age at which a lock is stale and its coordinator is queried. A normal transaction takes a few
/// milliseconds.
const LOCK_TIMEOUT: Duration = Duration::from_secs(1);

/// Delay before a failed step is retried.
const RETRY_DELAY: Duration = Duration::from_millis(20);

/// Connection number in the client id that the core uses for its own writes.
const CONNECTION: u64 = u64::MAX - 1;

/// The recovery phase of one transaction in one group.
#[derive(Debug)]
enum RecoveryPhase {
    /// Waiting for these participants to acknowledge the decision.
    Delivering(BTreeSet<GroupId>),
    /// Querying the coordinator about these locked keys.
    Querying(Vec<Bytes>),
    /// Unlocking the keys.
    Unlocking,
}

/// The scan schedule, and the transactions being recovered.
#[derive(Debug, Default)]
pub(super) struct TxnRecovery {
    /// Time of each group's next scan.
    scans: BTreeMap<GroupId, Instant>,
    in_progress: BTreeMap<(GroupId, TxnId), RecoveryPhase>,
    last_seq: u64,
    unanswered: BTreeSet<u64>,
}

impl TxnRecovery {
    /// Returns the time of the next scan.
    pub(crate) fn deadline(&self) -> Instant {
        self.scans.values().copied().min().unwrap_or(Instant::MAX)
    }
}

impl Core {
    /// Schedules a scan of a group for unresolved transactions, if this node leads it. A
    /// single-group store has none.
    pub(super) fn schedule_legacy_v2_scan(&mut self, group: GroupId) {
        if self.gossip.configuration().is_some() && self.replicas.leads(group) {
            // Later versions have only leftovers, among many other changes.
            let is_current = |group: &Group| group.cluster_version() <= ClusterVersion::SECOND;
            let is_urgent = self.replicas.get(group).is_some_and(is_current);
            let delay = if is_urgent { Duration::ZERO } else { Duration::from_millis(100) };
            self.scan_within(group, delay);
        }
    }

    pub(super) fn run_legacy_v2_scans(&mut self) {
        for (group, _) in remove_matching(&mut self.legacy_v2.scans, |at| *at <= self.now) {
            if !self.replicas.leads(group) {
                continue;
            }
            let recipient = InternalCaller::LegacyV2(RecoveryStep::Scan(group), None);
            let caller = self.internal.register(recipient);
            let to = Target::Replica(group);
            let reads =
                vec![PendingRead { caller, read: Read::Unsettled {}, to, give_up: Instant::MAX }];
            let log_time = self.log_time(group);
            self.effects.push(Effect::Query { group, log_time, reads });
        }
    }

    fn scan_within(&mut self, group: GroupId, delay: Duration) {
        let at = self.legacy_v2.scans.entry(group).or_insert(Instant::MAX);
        *at = (self.now + delay).min(*at);
    }

    /// Handles the result of a request. Without a reply, the step is retried after another scan.
    pub(super) fn on_legacy_v2_result(
        &mut self,
        step: RecoveryStep,
        seq: Option<u64>,
        answer: Option<Answer>,
    ) {
        use RecoveryStep::{Deliver, Forget, Query, Scan, Unlock};
        let TxnRecovery { in_progress, unanswered, .. } = &mut self.legacy_v2;
        if let Some(seq) = seq {
            unanswered.remove(&seq);
        }
        let reply = if let Some(Answer::Reply(reply)) = answer { Some(reply) } else { None };
        match (step, reply) {
            (Scan(group), Some(reply)) => {
                let Unresolved { decided, held } = Unresolved::read(&reply).unwrap_or_default();
                decided.into_iter().for_each(|(id, it)| self.deliver_decision(group, id, it));
                held.into_iter().for_each(|(id, lock)| self.query_if_stale(group, id, lock));
            }
            (Scan(group), None) => self.scan_within(group, RETRY_DELAY),
            (Deliver { coordinator: group, id, slot, participant }, Some(Reply::Ok)) => {
                if let Some(RecoveryPhase::Delivering(pending)) = in_progress.get_mut(&(group, id))
                    && pending.remove(&participant)
                    && pending.is_empty()
                {
                    self.submit_step(group, TxnStep::Forget { id, home: slot }, Forget(group, id));
                }
            }
            (Query(group, id), Some(reply)) if rules_out_commit(&reply) => {
                if let Some(RecoveryPhase::Querying(keys)) = in_progress.remove(&(group, id)) {
                    self.unlock_unchanged(group, id, keys);
                }
            }
            (Forget(group, id), Some(_)) => drop(in_progress.remove(&(group, id))),
            (Deliver { coordinator: group, id, .. }, _)
            | (Query(group, id) | Forget(group, id) | Unlock(group, id), _) => {
                in_progress.remove(&(group, id));
                self.scan_within(group, RETRY_DELAY);
            }
        }
    }

    /// Sends each participant its writes, which it applies as it unlocks the keys.
    fn deliver_decision(&mut self, coordinator: GroupId, id: TxnId, decision: Decided) {
        if self.legacy_v2.in_progress.contains_key(&(coordinator, id)) {
            return;
        }
        let Decided { home: slot, keys, mut record } = decision;
        let mut participants: BTreeMap<GroupId, Vec<(Bytes, Change)>> = BTreeMap::new();
        for (key, change) in keys {
            let Some(owner) = self.owner_or_rescan(Slot::of(&key), coordinator) else { return };
            participants.entry(owner).or_default().push((key, change));
        }
        if injected(InjectedBug::DecisionHalfTold) {
            participants = participants.into_iter().take(1).collect_btree();
        }
        let pending = participants.keys().copied().collect_btree();
        self.legacy_v2.in_progress.insert((coordinator, id), RecoveryPhase::Delivering(pending));
        for (participant, keys) in participants {
            // The completion record goes to the participant that owns its slot.
            let owns = |slot| keys.iter().any(|(key, _)| Slot::of(key) == slot);
            let record = record.take_if(|(request_id, _)| owns(request_id.slot));
            let purpose = RecoveryStep::Deliver { coordinator, id, slot, participant };
            self.submit_step(participant, TxnStep::Release { id, keys, record }, purpose);
        }
    }

    /// Asks the coordinator about a stale lock, or schedules a scan for when the lock will be stale.
    fn query_if_stale(&mut self, group: GroupId, id: TxnId, lock: Held) {
        if lock.as_barrier(id).is_some() || self.legacy_v2.in_progress.contains_key(&(group, id)) {
            return;
        }
        let age = Duration::from_millis(self.log_time(group).0.saturating_sub(lock.since.0));
        if age < LOCK_TIMEOUT {
            self.scan_within(group, (LOCK_TIMEOUT - age).max(RETRY_DELAY));
        } else if injected(InjectedBug::ReleasedByTimer) {
            self.unlock_unchanged(group, id, lock.keys);
        } else if let Some(coordinator) = self.owner_or_rescan(lock.home, group) {
            self.legacy_v2.in_progress.insert((group, id), RecoveryPhase::Querying(lock.keys));
            let step = TxnStep::Withdraw { id, home: lock.home, deadline: lock.deadline };
            self.submit_step(coordinator, step, RecoveryStep::Query(group, id));
        }
    }

    fn unlock_unchanged(&mut self, group: GroupId, id: TxnId, keys: Vec<Bytes>) {
        self.legacy_v2.in_progress.insert((group, id), RecoveryPhase::Unlocking);
        let keys = keys.into_iter().map(|key| (key, None)).collect();
        let step = TxnStep::Release { id, keys, record: None };
        self.submit_step(group, step, RecoveryStep::Unlock(group, id));
    }

    /// Returns a slot's owner. If it is unknown, requests the configuration and scans `group` again.
    fn owner_or_rescan(&mut self, slot: Slot, group: GroupId) -> Option<GroupId> {
        let owner = self.gossip.owner(Target::Slot(slot));
        if owner.is_none() {
            self.request_configuration();
            self.scan_within(group, RETRY_DELAY);
        }
        owner
    }

    /// Submits a step to a group's log, as an exactly-once write.
    fn submit_step(&mut self, to: GroupId, step: TxnStep, purpose: RecoveryStep) {
        let now = self.replicas.values().map(|group| group.log_time(self.now)).max();
        let (write, me, now) = (Write::from(step), self.nodes.me(), now.unwrap_or_default());
        let client =
            ClientId { incarnation: me.incarnation, boot: me.boot, connection: CONNECTION };
        self.legacy_v2.last_seq += 1;
        let seq = Seq(self.legacy_v2.last_seq);
        self.legacy_v2.unanswered.insert(seq.0);
        let low = self.legacy_v2.unanswered.first().copied().map_or(seq, Seq);
        let request =
            Ask::Write(SessionWrite::new(&write, client, seq, low, write.home_slot(), now));
        let caller = self.internal.register(InternalCaller::LegacyV2(purpose, Some(seq.0)));
        let deadline = self.now + self.config.request_timeout;
        self.route(Routed { caller, to: Target::Group(to), request, deadline, attempts: 0 });
    }
}

/// Returns whether the coordinator's reply guarantees that no commit decision will be delivered
/// anymore.
fn rules_out_commit(reply: &Reply) -> bool {
    match reply {
        Reply::Array(parts) => parts.first() == Some(&Reply::Integer(0)),
        reply => *reply == Reply::Integer(WITHDRAWN),
    }
}
