//! Pending writes, from their arrival at the gateway until it has applied them.

#[cfg(feature = "plants")]
use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use kontiki_commands::command::Write;
use kontiki_commands::command::txn::vote::DryRun;
use kontiki_commands::{Body, Check, Checked, Proposal};
use kontiki_kv::{Outcome, Verdict};
use kontiki_raft::{Reason, Refused};
use kontiki_routing::{
    Caller, Failure, PendingRead, RequestBody, Response, SessionWrite, Target, renew_deadline,
};
use kontiki_types::injection::{InjectedBug, injected};
use kontiki_types::{ClusterVersion, Index, Instant, LogId, LogTime, NodeId, Term};
use kontiki_values::Reply;

use super::admission::Admission;
use super::publications::HeldStep;
use super::write_table::{Id, WriteTable};
use super::{Group, GroupContext, QUEUED_MAX};
use crate::ownership::required_version_of_call;
use crate::peer::Refusal;
use crate::routed_request::{ReturnReason, Returned, Routed, timeout_failure};
use crate::txn::locks::QueuedWrite;
use crate::txn::messages::TxnOutput;

/// Minimum number of applied entries between consistency checks, so that a quiescent group stays
/// quiescent.
const ENTRIES_BETWEEN_CHECKS: u64 = 64;

/// Divisor of [`GroupConfig::retry_after`](super::GroupConfig::retry_after) that gives the backoff
/// after an overloaded leader rejects a write.
const OVERLOAD_BACKOFF_DIVISOR: u32 = 4;

/// Bytes of pending writes that extend the resend timeout by one more `retry_after`.
pub(crate) const BYTES_PER_RETRY_EXTENSION: usize = 1 << 20;

/// The time that each MiB of a write adds to its timeout.
const STAGING_TIME_PER_MIB: Duration = Duration::from_millis(500);

/// A write that has not been applied locally yet.
#[derive(Debug)]
pub(super) struct PendingWrite {
    caller: Caller,
    to: Target,
    /// The encoded proposal. The leader fills in the timestamp.
    proposal: Bytes,
    /// The term, leader and time of the last dispatch.
    last_dispatch: Option<(Term, NodeId, Instant)>,
    /// Number of dispatches to a leader. If nonzero, the write may be in a log, and a timeout
    /// leaves its outcome unknown.
    attempts: u32,
    /// Whether the write had never been dispatched before it reached this replica.
    is_new: bool,
    /// Whether a snapshot has skipped entries since the write arrived, possibly including its own.
    skipped: bool,
    /// End of the backoff after the leader had no room for the write.
    backoff_until: Option<Instant>,
    deadline: Instant,
    /// The time after which the deadline is no longer extended, once the leader has queued the write.
    queued_until: Option<Instant>,
    /// The index at which this node appended the write to its own log.
    #[cfg(feature = "plants")]
    index: kontiki_types::Index,
}

#[derive(Debug, Default)]
pub(super) struct Writes {
    pending: WriteTable<PendingWrite>,
    /// Whether some writes may not have been dispatched to a leader.
    has_undispatched: bool,
    /// Index of each connection's last applied write.
    #[cfg(feature = "plants")]
    last_applied: BTreeMap<u64, Index>,
}

impl Writes {
    pub(super) fn len(&self) -> usize {
        self.pending.len()
    }

    /// Returns the index of the last applied write of the caller's connection, for
    /// [`InjectedBug::ReadAtEarlierWrite`].
    #[cfg(feature = "plants")]
    pub(super) fn last_index_of(&self, caller: Caller) -> Option<Index> {
        let last = self.last_applied.get(&caller.connection).copied();
        last.filter(|_| injected(InjectedBug::ReadAtEarlierWrite))
    }

    /// Returns whether all pending writes have been dispatched to a leader.
    pub(super) fn are_dispatched(&self) -> bool {
        !self.has_undispatched
    }
}

impl PendingWrite {
    pub(super) fn new(
        caller: Caller,
        to: Target,
        proposal: Bytes,
        deadline: Instant,
        attempts: u32,
    ) -> Self {
        Self {
            caller,
            to,
            proposal,
            last_dispatch: None,
            attempts,
            is_new: attempts == 0,
            skipped: false,
            backoff_until: None,
            deadline,
            queued_until: None,
            #[cfg(feature = "plants")]
            index: kontiki_types::Index(0),
        }
    }

    fn into_routed(self, (client, seq): Id) -> Routed {
        let Self { caller, to, proposal, deadline, attempts, .. } = self;
        let request = RequestBody::Write(SessionWrite { client, seq, proposal });
        Routed { caller, to, request, deadline, attempts }
    }

    /// Restarts the timeout of a write that the leader has queued. It is waiting for other clients,
    /// not for a majority.
    fn extend_deadline(&mut self, timeout: Duration, node: &mut GroupContext<'_>) {
        let limit = *self.queued_until.get_or_insert(node.now + QUEUED_MAX);
        self.deadline = self.deadline.max(node.now.min(limit) + timeout);
        if self.caller.is_internal() {
            node.txn_outputs.push_back(TxnOutput::Queued(self.caller));
        }
    }

    /// Returns the error to report if the write times out.
    fn failure(&self) -> Failure {
        match (self.attempts, self.backoff_until) {
            (0, Some(_)) => Failure::Overloaded,
            (attempts, _) => timeout_failure(attempts),
        }
    }

    /// Renews a deadline that was already expired when it was assigned, which happens because a
    /// node's log time is briefly stale after a start. Returns whether the deadline was renewed.
    ///
    /// This is safe only for a local session's write that was never dispatched before it became
    /// pending here. Then this replica has seen every entry that holds the write, none took effect,
    /// and none ever will, given the expired deadline. A copy in another group's log still could.
    fn renew(&mut self, log_time: LogTime) -> bool {
        self.is_new && !self.skipped && renew_deadline(&mut self.proposal, log_time, log_time)
    }
}

/// The result of dispatching a write to the leader.
enum Dispatch {
    Sent,
    /// Retry later: there is no leader, leadership is being transferred, a full store is being
    /// flushed, or the group is about to reach the cluster version that the write needs.
    Later,
    /// Rejected permanently. Returned only if no earlier attempt may have been appended.
    Refused(Failure),
}

impl Group {
    /// Returns the caller that waits for a write.
    pub(crate) fn caller_of(&self, id: Id) -> Option<Caller> {
        self.writes.pending.get(&id).map(|pending| pending.caller)
    }

    /// Accepts a write and dispatches it to the leader.
    pub(super) fn write(&mut self, id: Id, mut pending: PendingWrite, node: &mut GroupContext<'_>) {
        if self.writes.len() >= node.config.waiting_max {
            let is_definite = pending.attempts == 0;
            let failure = if is_definite { Failure::Overloaded } else { Failure::Unknown };
            return node.fail(pending.caller, failure);
        }
        match self.dispatch(id, &mut pending, node) {
            Dispatch::Sent => {}
            Dispatch::Later => self.writes.has_undispatched = true,
            Dispatch::Refused(failure) => {
                return node.fail(pending.caller, failure);
            }
        }
        if let Some(previous) = self.writes.pending.insert(id, pending) {
            // This is a retry, by a native client or by a peer that got no answer. Only the latest
            // call is awaited, but the earlier attempts still count.
            if let Some(pending) = self.writes.pending.get_mut(&id) {
                pending.attempts += previous.attempts;
                pending.is_new &= previous.is_new;
                pending.skipped |= previous.skipped;
            }
            node.fail(previous.caller, Failure::Superseded);
        }
    }

    /// Proposes a write if this node is the leader, and otherwise forwards it to the leader.
    fn dispatch(
        &mut self,
        id: Id,
        pending: &mut PendingWrite,
        node: &mut GroupContext<'_>,
    ) -> Dispatch {
        let Some(leader) = self.leader else { return Dispatch::Later };
        if pending.backoff_until.is_some_and(|until| until > node.now) {
            return Dispatch::Later;
        }
        // A starting replica may return the write once it is sent, and could no longer renew it.
        if self.is_starting && pending.attempts == 0 && id.0.incarnation == self.me.incarnation {
            pending.renew(self.estimate_timestamp(node));
        }
        if leader.node != node.id {
            node.frames.forward_write(leader.node, (id, &pending.proposal), node.now, |frame| {
                frame.forward(self.id, id.0, id.1, &pending.proposal);
            });
            pending.last_dispatch = Some((self.term, leader.node, node.now));
            pending.attempts += 1;
            return Dispatch::Sent;
        }
        // This node is the leader. From here on, a rejection is final only if no earlier attempt
        // may be in a log.
        if !self.has_version_for(&pending.proposal) || self.awaits_flush() {
            return Dispatch::Later;
        }
        if self.is_out_of_memory(&pending.proposal, node) {
            return match pending.attempts {
                0 => Dispatch::Refused(Failure::OutOfMemory),
                _ => Dispatch::Later,
            };
        }
        if !self.raft.has_room_for(pending.proposal.len())
            && !Proposal::is_large_restore(&pending.proposal)
            && !node.is_large(&pending.proposal)
        {
            pending.backoff_until = Some(node.now);
            return Dispatch::Later;
        }
        let write = QueuedWrite { id, from: None, proposal: pending.proposal.clone() };
        let (proposal, timestamp) = match self.admit_arrival(write, node) {
            Admission::Propose(proposal, timestamp) => (proposal, timestamp),
            Admission::Later => {
                pending.backoff_until = Some(node.now);
                return Dispatch::Later;
            }
            admission @ (Admission::Queued | Admission::StillQueued) => {
                if matches!(admission, Admission::StillQueued) {
                    pending.extend_deadline(node.config.request_timeout, node);
                }
                pending.last_dispatch = Some((self.term, node.id, node.now));
                pending.attempts += 1;
                return Dispatch::Sent;
            }
        };
        match self.propose_at(&proposal, timestamp, node) {
            Ok(_id) => {
                #[cfg(feature = "plants")]
                {
                    pending.index = _id.index;
                }
                pending.last_dispatch = Some((self.term, node.id, node.now));
                pending.attempts += 1;
                Dispatch::Sent
            }
            Err(Reason::NotLeader { .. } | Reason::Transferring) => Dispatch::Later,
            Err(_) if pending.attempts > 0 => Dispatch::Later,
            Err(Reason::Full) => {
                pending.backoff_until = Some(node.now);
                Dispatch::Later
            }
            Err(Reason::StorageFull) => Dispatch::Refused(Failure::StorageFull),
            Err(Reason::TooLarge) => Dispatch::Refused(Failure::TooLarge),
            Err(Reason::Removed | Reason::Faulted) => Dispatch::Refused(Failure::Unavailable),
        }
    }

    /// Timestamps a proposal and appends it to the log, if this node is the leader.
    pub(super) fn propose(
        &mut self,
        proposal: &Bytes,
        node: &mut GroupContext<'_>,
    ) -> Result<LogId, Reason> {
        self.propose_at(proposal, None, node)
    }

    /// Like [`Group::propose`], with the timestamp `timestamp` if there is one.
    pub(super) fn propose_at(
        &mut self,
        proposal: &Bytes,
        timestamp: Option<LogTime>,
        node: &mut GroupContext<'_>,
    ) -> Result<LogId, Reason> {
        let timestamp = match timestamp.or_else(|| self.leading.locks.frozen_time()) {
            Some(timestamp) => timestamp,
            None => self.next_timestamp(node.now, node.wall, node.id, node.clocks),
        };
        let staged = match node.is_large(proposal) {
            // Its staging has expired, or it was expected to span groups. The gateway retries.
            true => Some(self.staged_entry(proposal).ok_or(Reason::Full)?),
            false => None,
        };
        let logged = staged.as_ref().map_or(proposal, |(_, entry)| entry);
        let mut entry = Proposal::for_log(logged);
        if Proposal::set_timestamp(&mut entry, timestamp).is_err() {
            return Err(Reason::TooLarge);
        }
        let entry = Bytes::from(entry);
        let proposed = match self.raft.propose(node.now, entry) {
            Err(Refused { payload, reason: Reason::StorageFull })
                if super::admission::may_use_reserve(&payload) =>
            {
                self.raft.propose_freeing(node.now, payload)
            }
            // A migration must copy every row, even one that was written under higher limits.
            Err(Refused { payload, reason: Reason::TooLarge })
                if Proposal::is_for_ownership(&payload) =>
            {
                self.raft.propose_oversized(node.now, payload)
            }
            proposed => proposed,
        };
        let id = proposed.map_err(|refused| refused.reason)?;
        debug_assert!(
            id.index > self.leading.handoffs.proposed,
            "group {} proposes entry {id} twice",
            self.id
        );
        debug_assert!(
            self.is_served()
                || !Proposal::is_client_write(proposal)
                || injected(InjectedBug::LevelIgnored),
            "group {} logs a write before its upgrade",
            self.id
        );
        self.leading.handoffs.proposed = id.index;
        if let Some((write, _)) = staged {
            self.finish_staging(write);
        }
        if node.is_store_full {
            self.note_flush(proposal, id.index);
        }
        Ok(id)
    }

    /// Admits the writes that have waited for a flush, once it is applied.
    pub(crate) fn resume_after_flush(&mut self, node: &mut GroupContext<'_>) {
        let Some(held) = self.end_flush_wait(node) else { return };
        for QueuedWrite { id, from, proposal } in held {
            if let Some(from) = from {
                self.on_forwarded_write(from, id, &proposal, node);
            }
        }
        self.dispatch_pending(node);
    }

    /// Returns whether the group has the cluster version that a write needs. Gateways adapt their
    /// writes to it, so one fails this check only just before the group is upgraded.
    fn has_version_for(&self, proposal: &Bytes) -> bool {
        // A script's seed needs no later version here, since only its effects are logged.
        let is_command = || {
            Proposal::is_client_write(proposal)
                && !Proposal::is_native_transaction(proposal)
                && decode_write(proposal).is_some_and(|write| !write.has_new_command())
        };
        let is_supported =
            || required_version(proposal).is_some_and(|it| it <= self.state.cluster_version);
        self.state.cluster_version == ClusterVersion::NEWEST
            || self.is_served() && (is_command() || is_supported())
            || injected(InjectedBug::LevelIgnored)
    }

    /// Proposes an upgrade to cluster version `version`, if the group's is lower.
    pub(crate) fn propose_upgrade(&mut self, version: ClusterVersion, node: &mut GroupContext<'_>) {
        if version <= self.state.cluster_version
            || !self.is_leader()
            || self.state.applied.index < self.leading.upgrade_index
        {
            return;
        }
        let proposal = Proposal::upgrade(LogTime(0), version).to_bytes();
        if let Ok(id) = self.propose(&proposal, node) {
            self.leading.upgrade_index = id.index;
        }
    }

    /// Proposes a tick, an entry that only advances log time.
    pub(super) fn propose_tick(&mut self, node: &mut GroupContext<'_>) {
        let tick = Proposal::tick(kontiki_types::LogTime(0)).to_bytes();
        match self.propose(&tick, node) {
            Ok(id) => self.leading.ticks.proposed(node.now, id.index),
            // Back off after a rejection, such as on a full disk. The key is still due, so retrying
            // immediately would spin.
            Err(_) => self.leading.ticks.retry_at(node.now + node.config.retry_interval),
        }
    }

    /// Returns whether a consistency check is worthwhile: the previous one has finished, and enough
    /// entries have been applied since.
    pub(crate) fn wants_check(&self) -> bool {
        let last = self.state.checked.map_or(Index(0), |checked| checked.at);
        let is_new = self.state.applied.index.0 >= last.0 + ENTRIES_BETWEEN_CHECKS;
        self.is_leader() && is_new && self.state.applied.index >= self.leading.check_index
    }

    /// Proposes a consistency check.
    pub(crate) fn propose_check(&mut self, node: &mut GroupContext<'_>) {
        let from = self.state.checked.map_or(0, |checked| checked.next);
        let previous = self.state.checked.map(|checked| (checked.at, checked.sum));
        let check = Check { from, before: previous };
        let proposal = Proposal::check(kontiki_types::LogTime(0), check).to_bytes();
        if let Ok(id) = self.propose(&proposal, node) {
            self.leading.check_index = id.index;
        }
    }

    /// Records the local result of a consistency check.
    pub(crate) fn checked(&mut self, checked: Checked) {
        self.state.checked = Some(checked);
    }

    /// Handles a write that a peer forwarded to this node as the leader.
    pub(crate) fn on_forwarded_write(
        &mut self,
        from: NodeId,
        id: Id,
        proposal: &Bytes,
        node: &mut GroupContext<'_>,
    ) {
        // Every replica must be able to apply every entry, so reject a corrupt command, or one from
        // a newer release, before it reaches the log.
        if !is_valid_write(proposal) {
            return node.frames.to(from).refused(self.id, id.0, id.1, Refusal::NotLeader);
        }
        if !self.has_version_for(proposal) {
            // The sender will retry, as it does after a leader change.
            return node.frames.to(from).refused(self.id, id.0, id.1, Refusal::NotLeader);
        }
        let write = QueuedWrite { id, from: Some(from), proposal: proposal.clone() };
        if self.awaits_flush() {
            return self.hold_for_flush(write, node);
        }
        if self.is_out_of_memory(proposal, node) {
            let frames = node.frames.to(from);
            return frames.refused(self.id, id.0, id.1, Refusal::OutOfMemory);
        }
        let (proposal, timestamp) = match self.admit_arrival(write.clone(), node) {
            Admission::Propose(proposal, timestamp) => (proposal, timestamp),
            Admission::Later => return self.refuse(&write, Refusal::Overloaded, node),
            Admission::StillQueued => {
                return self.refuse(&write, Refusal::Queued, node);
            }
            Admission::Queued => return,
        };
        let reason = match self.propose_at(&proposal, timestamp, node) {
            Ok(id) => return self.raft.commit_is_awaited(from, id.index),
            Err(Reason::Full | Reason::TooLarge) => Refusal::Overloaded,
            Err(Reason::StorageFull) => Refusal::StorageFull,
            Err(_) => Refusal::NotLeader,
        };
        node.frames.to(from).refused(self.id, id.0, id.1, reason);
    }

    /// Handles the leader's rejection of a forwarded write.
    pub(crate) fn on_refusal(
        &mut self,
        from: NodeId,
        id: Id,
        reason: Refusal,
        node: &mut GroupContext<'_>,
    ) {
        let Some(pending) = self.writes.pending.get_mut(&id) else { return };
        let Some((_, _, sent_at)) = pending.last_dispatch.as_mut().filter(|it| it.1 == from) else {
            return;
        };
        if reason == Refusal::Queued {
            // The leader has the write, so there is no need to send it again.
            *sent_at = node.now;
            return pending.extend_deadline(node.config.request_timeout, node);
        }
        pending.last_dispatch = None;
        self.writes.has_undispatched = true;
        let failure = match reason {
            Refusal::NotLeader | Refusal::Queued => return,
            Refusal::Overloaded => {
                pending.backoff_until =
                    Some(node.now + node.config.retry_after / OVERLOAD_BACKOFF_DIVISOR);
                return;
            }
            Refusal::StorageFull => Failure::StorageFull,
            Refusal::OutOfMemory => Failure::OutOfMemory,
        };
        // The rejection is final only for a first attempt, since an earlier one may be in a log.
        if pending.attempts == 1
            && let Some(pending) = self.writes.pending.remove(&id)
        {
            node.fail(pending.caller, failure);
        }
    }

    /// Answers the callers whose writes were applied at `log_time`. Returns whether the group needs
    /// a flush.
    pub(crate) fn on_outcomes(
        &mut self,
        outcomes: Vec<Outcome>,
        log_time: LogTime,
        node: &mut GroupContext<'_>,
    ) -> bool {
        let (mut needs_dispatch, mut was_returned) = (false, false);
        let mut answered = BTreeSet::new();
        for outcome in outcomes {
            debug_assert!(
                outcome.index <= self.state.applied.index,
                "group {} reports the outcome of unapplied entry {}",
                self.id,
                outcome.index
            );
            // If the entry took effect, its side effects were released before.
            self.outbox.take(outcome.index);
            let id = (outcome.client, outcome.seq);
            if outcome.verdict != Verdict::Stale && self.leading.coordinator.queue.contains(id) {
                answered.insert(id);
            }
            if !matches!(outcome.verdict, Verdict::Done(_)) {
                self.request_rejected(outcome.index);
            }
            #[cfg(feature = "plants")]
            let id = self.waits_for_index(id, outcome.index);
            match outcome.verdict {
                Verdict::Retry => {
                    was_returned = true;
                    self.return_write(id, ReturnReason::NotAdmitted, node);
                    continue;
                }
                Verdict::Stale => continue,
                Verdict::Closed { slot, slot_state } => {
                    was_returned = true;
                    self.return_write(id, ReturnReason::Closed(slot, slot_state), node);
                    continue;
                }
                Verdict::Unknown if outcome.client.incarnation == self.me.incarnation => {
                    if let Some(pending) = self.writes.pending.get_mut(&id)
                        && pending.renew(log_time)
                    {
                        pending.last_dispatch = None;
                        needs_dispatch = true;
                        continue;
                    }
                }
                _ => {}
            }
            let Some(pending) = self.writes.pending.remove(&id) else { continue };
            #[cfg(feature = "plants")]
            self.writes.last_applied.insert(pending.caller.connection, outcome.index);
            if pending.caller.is_internal()
                && outcome.verdict == Verdict::Done(Reply::Ok)
                && let Some(id) = Proposal::executed_txn(&pending.proposal)
            {
                // The part's keys are locked now, so this replica knows what its replay will reply.
                let PendingWrite { caller, to, deadline, .. } = pending;
                let read = DryRun { id, own_part: None }.into();
                let step = HeldStep::DryRun(PendingRead { caller, read, to, deadline });
                self.after_delivery(outcome.index, step, node);
                continue;
            }
            let answer = match outcome.verdict {
                Verdict::Done(reply) => Response::Reply(reply),
                Verdict::DigestMismatch => Response::Failed(Failure::NumberReused),
                Verdict::Unknown | Verdict::Retry | Verdict::Stale | Verdict::Closed { .. } => {
                    Response::Failed(Failure::Unknown)
                }
            };
            self.answer_after_delivery(id.0, outcome.index, pending.caller, answer, node);
        }
        if needs_dispatch {
            self.dispatch_pending(node);
        }
        let has_transactions = self.leading.has_transactions();
        if has_transactions {
            self.finish_applied_batches(&answered, node);
        }
        if !self.has_waiting() {
            self.raft.keep_awake(node.now, false);
        }
        needs_dispatch || was_returned || has_transactions
    }

    /// Answers a local run with an empty prefix, for [`InjectedBug::DeclineUnlogged`].
    pub(super) fn answer_unlogged(&mut self, id: Id, node: &mut GroupContext<'_>) {
        if let Some(pending) = self.writes.pending.remove(&id) {
            node.answer(pending.caller, Response::Reply(Reply::Array(Vec::new())));
        }
    }

    /// Returns to the router a write whose entry had no effect.
    fn return_write(&mut self, id: Id, reason: ReturnReason, node: &mut GroupContext<'_>) {
        if let Some(pending) = self.writes.pending.remove(&id) {
            let routed = pending.into_routed(id);
            node.returned.push_back(Returned { group: self.id, routed, reason });
        }
    }

    /// Returns to the router the writes whose target matches `predicate`.
    pub(super) fn return_writes(
        &mut self,
        reason: ReturnReason,
        predicate: &mut dyn FnMut(Target) -> bool,
        node: &mut GroupContext<'_>,
    ) {
        for id in self.writes.pending.select(|_| true) {
            if self.writes.pending.get_mut(&id).is_some_and(|pending| predicate(pending.to)) {
                self.return_write(id, reason, node);
            }
        }
    }

    /// Matches an entry to its waiter by index alone, for [`InjectedBug::WaiterByIndexAlone`].
    #[cfg(feature = "plants")]
    fn waits_for_index(&self, id: Id, index: kontiki_types::Index) -> Id {
        if !injected(InjectedBug::WaiterByIndexAlone) {
            return id;
        }
        self.writes.pending.select(|write| write.index == index).first().copied().unwrap_or(id)
    }

    /// Records that a snapshot has skipped entries, whose outcomes will never be reported.
    pub(super) fn outcomes_skipped(&mut self) {
        self.writes.pending.update_all(|pending| pending.skipped = true);
    }

    /// Dispatches all pending writes to a new leader.
    pub(super) fn redispatch_writes(&mut self, node: &mut GroupContext<'_>) {
        self.writes.pending.update_all(|pending| pending.last_dispatch = None);
        self.dispatch_pending(node);
    }

    pub(crate) fn dispatch_pending(&mut self, node: &mut GroupContext<'_>) {
        let mut writes = std::mem::take(&mut self.writes.pending);
        self.writes.has_undispatched = false;
        for id in writes.select(|pending| pending.last_dispatch.is_none()) {
            let Some(pending) = writes.get_mut(&id) else { continue };
            match self.dispatch(id, pending, node) {
                Dispatch::Sent => {}
                Dispatch::Later => self.writes.has_undispatched = true,
                Dispatch::Refused(failure) => {
                    node.fail(pending.caller, failure);
                    writes.remove(&id);
                }
            }
        }
        self.writes.pending = writes;
    }

    /// Fails the writes that have timed out, and resends those that a leader has left unanswered
    /// for too long.
    pub(super) fn retry_writes(&mut self, node: &mut GroupContext<'_>) {
        let bytes = self.writes.pending.sum(|write| retry_weight(&write.proposal));
        let factor = u32::try_from(bytes / BYTES_PER_RETRY_EXTENSION).unwrap_or(u32::MAX);
        let retry_after = node.config.retry_after.saturating_mul(factor.saturating_add(1));
        for id in self.writes.pending.select(|pending| pending.deadline <= node.now) {
            if let Some(pending) = self.writes.pending.remove(&id) {
                node.fail(pending.caller, pending.failure());
            }
        }
        self.writes.pending.update_all(|pending| {
            if matches!(pending.last_dispatch, Some((_, _, at)) if at + retry_after <= node.now) {
                pending.last_dispatch = None;
            }
        });
        self.dispatch_pending(node);
    }
}

/// Returns the time beyond `request-timeout` in which a request may be transferred and staged.
pub(crate) fn staging_time(request: &RequestBody) -> Duration {
    match request {
        RequestBody::Write(write) if Proposal::is_large_restore(&write.proposal) => QUEUED_MAX,
        RequestBody::Write(write) => transfer_time(write.proposal.len()),
        RequestBody::Read(_) => Duration::ZERO,
    }
}

/// Returns the time that a write or a reply of `bytes` adds to a timeout.
pub(crate) fn transfer_time(bytes: usize) -> Duration {
    let mebibytes = u32::try_from(bytes >> 20).unwrap_or(u32::MAX);
    STAGING_TIME_PER_MIB.saturating_mul(mebibytes).min(QUEUED_MAX)
}

/// Returns the bytes by which a pending write delays resends. The weight of a large one is capped, or
/// no write would be resent before its deadline.
pub(crate) fn retry_weight(proposal: &[u8]) -> usize {
    proposal.len().min(8 * BYTES_PER_RETRY_EXTENSION)
}

/// Returns whether this release can apply a proposal as a write.
pub(crate) fn is_valid_write(proposal: &Bytes) -> bool {
    match decode_write(proposal) {
        Some(Write::Ownership { call }) => required_version_of_call(&call).is_some(),
        write => write.is_some(),
    }
}

/// Returns the cluster version that an entry requires of a group that is served, or `None` if this
/// release cannot apply it.
pub fn required_version(proposal: &Bytes) -> Option<ClusterVersion> {
    match Proposal::decode(proposal).ok()?.body {
        Body::Write(_) => match decode_write(proposal)? {
            Write::Ownership { call } => required_version_of_call(&call),
            write => Some(write.min_cluster_version()),
        },
        Body::Upgrade(version) => Some(version),
        _ => Some(ClusterVersion::OLDEST_SERVED),
    }
}

fn decode_write(proposal: &Bytes) -> Option<Write> {
    match Proposal::decode(proposal) {
        Ok(Proposal { body: Body::Write(write), .. }) => Write::decode(&write.command).ok(),
        _ => None,
    }
}
