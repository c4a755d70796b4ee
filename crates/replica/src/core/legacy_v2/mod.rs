//! The recovery of the transactions of cluster version 2, for rolling upgrades.

mod recovery;

use std::time::Duration;

use kontiki_kv::TxnId;
use kontiki_kv::command::Read;
use kontiki_kv::legacy_v2::{Decided, Held, TxnStep, Unresolved};
use kontiki_session::types::{Answer, Ask, PendingRead, Target};
use kontiki_types::injection::{InjectedBug, injected};
use kontiki_types::{ClusterVersion, GroupId, Instant};

use super::Core;
use super::internal::InternalCaller;
use crate::effect::Effect;
use crate::group::Group;
use crate::routed_request::Routed;
use recovery::{FollowUp, RecoveryWrite};
pub(super) use recovery::{RecoveryStep, TxnRecovery};

impl Core {
    /// Schedules a scan of a group for unresolved transactions, if this node leads it. A
    /// single-group store has none.
    pub(super) fn schedule_legacy_v2_scan(&mut self, group: GroupId) {
        if self.gossip.configuration().is_some() && self.replicas.leads(group) {
            // Later versions have only leftovers, among many other changes.
            let is_current = |group: &Group| group.cluster_version() <= ClusterVersion::SECOND;
            let is_urgent = self.replicas.get(group).is_some_and(is_current);
            let delay = if is_urgent { Duration::ZERO } else { Duration::from_millis(100) };
            self.legacy_v2.schedule_scan(group, self.now + delay);
        }
    }

    pub(super) fn run_legacy_v2_scans(&mut self) {
        for group in self.legacy_v2.take_due_scans(self.now) {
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

    /// Handles the result of a recovery request. `None` means that it must be retried.
    pub(super) fn on_legacy_v2_result(
        &mut self,
        step: RecoveryStep,
        seq: Option<u64>,
        answer: Option<Answer>,
    ) {
        let reply = match answer {
            Some(Answer::Reply(reply)) => Some(reply),
            _ => None,
        };
        match self.legacy_v2.on_result(step, seq, reply, self.now) {
            Some(FollowUp::Resolve(group, unresolved)) => self.resolve_txns(group, unresolved),
            Some(FollowUp::Submit(write)) => self.submit_recovery_write(write),
            None => {}
        }
    }

    /// Delivers a group's commit decisions, and resolves its stale locks.
    fn resolve_txns(&mut self, group: GroupId, unresolved: Unresolved) {
        for (id, decision) in unresolved.decided {
            if !self.legacy_v2.is_in_progress(group, id) {
                self.deliver_decision(group, id, decision);
            }
        }
        let log_time = self.log_time(group);
        for (id, lock) in unresolved.held {
            let age = Duration::from_millis(log_time.0.saturating_sub(lock.since.0));
            if lock.as_barrier(id).is_some()
                || self.legacy_v2.is_in_progress(group, id)
                || !self.legacy_v2.check_stale(group, age, self.now)
            {
                continue;
            }
            if injected(InjectedBug::ReleasedByTimer) {
                let unlock = self.legacy_v2.begin_unlock(group, id, lock.keys);
                self.submit_recovery_write(unlock);
            } else {
                self.query_coordinator(group, id, lock);
            }
        }
    }

    fn deliver_decision(&mut self, group: GroupId, id: TxnId, decision: Decided) {
        let owner = |slot| self.gossip.owner(Target::Slot(slot));
        let Some(writes) = self.legacy_v2.begin_delivery(group, id, decision, owner) else {
            self.request_configuration();
            return self.legacy_v2.schedule_retry(group, self.now);
        };
        writes.into_iter().for_each(|write| self.submit_recovery_write(write));
    }

    fn query_coordinator(&mut self, group: GroupId, id: TxnId, lock: Held) {
        let Some(coordinator) = self.gossip.owner(Target::Slot(lock.home)) else {
            self.request_configuration();
            return self.legacy_v2.schedule_retry(group, self.now);
        };
        let step = TxnStep::Withdraw { id, home: lock.home, deadline: lock.deadline };
        self.legacy_v2.begin_query(group, id, lock.keys);
        let purpose = RecoveryStep::Query(group, id);
        self.submit_recovery_write(RecoveryWrite { to: coordinator, step, purpose });
    }

    /// Submits a 2PC step to a group's log.
    fn submit_recovery_write(&mut self, RecoveryWrite { to, step, purpose }: RecoveryWrite) {
        let log_time = self.replicas.values().map(|group| group.log_time(self.now)).max();
        let write = self.legacy_v2.encode_write(step, log_time.unwrap_or_default());
        let caller = self.internal.register(InternalCaller::LegacyV2(purpose, Some(write.seq.0)));
        self.route(Routed {
            caller,
            to: Target::Group(to),
            request: Ask::Write(write),
            deadline: self.now + self.config.request_timeout,
            attempts: 0,
        });
    }
}
