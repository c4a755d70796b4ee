//! The leader's admission of writes: to the log, to the lock queue, or to the coordinator.

use bytes::Bytes;
use kontiki_commands::command::import::is_import;
use kontiki_commands::command::keyspace_read::AdvanceTime;
use kontiki_commands::command::run::WriteRun;
use kontiki_commands::command::txn::locks::{Footprint, LockSet};
use kontiki_commands::command::txn::protocol::{Control, Step};
use kontiki_commands::command::write_round::WriteRound;
use kontiki_commands::command::{Parsed, Write};
use kontiki_commands::{Body, Proposal, WriteRequest};
use kontiki_raft::Reason;
use kontiki_types::injection::{InjectedBug, injected};
use kontiki_types::{Index, LogTime, NodeId, Slot};
use kontiki_values::Rules;

use super::{Group, GroupContext};
use crate::ownership::{is_chunk, is_freeze};
use crate::peer::Refusal;
use crate::txn::locks::{QueuedWrite, Requester};
use crate::txn::messages::{LockMessage, LockMessageKind, TxnOutput};
use crate::txn::queue::QueuedRequest;

/// The leader's decision about a write.
pub(super) enum Admission {
    /// Propose this entry now, with this timestamp if it needs a particular one.
    Propose(Bytes, Option<LogTime>),
    /// The leader has queued the write, and will propose it.
    Queued,
    /// Like `Queued`, for a write that it had queued before.
    StillQueued,
    /// The write must be sent again later.
    Later,
}

impl Group {
    /// Decides what to do with a write.
    pub(super) fn admit(&mut self, queued: QueuedWrite, node: &mut GroupContext<'_>) -> Admission {
        let is_script = needs_speculation(&queued.proposal, node);
        let is_large = node.is_large(&queued.proposal);
        let is_plain = !is_script
            && !is_large
            && node.configuration.is_none()
            && !self.leading.has_transactions()
            && !(node.is_store_full && Proposal::is_round(&queued.proposal));
        let has_blocked_clients = self.has_blocked_clients(node);
        if is_plain && !has_blocked_clients || !self.is_leader() {
            return Admission::Propose(queued.proposal, None);
        }
        if self.leading.is_queued(queued.id) {
            return Admission::StillQueued;
        }
        let Some((request, write)) = decode(&queued.proposal) else {
            return Admission::Propose(queued.proposal, None);
        };
        if let Write::Txn { step } = write {
            return self.admit_step(*step, request, queued.proposal, node);
        }
        if let Some(round) = write.data()
            && !injected(InjectedBug::RoundWaitsForMember)
        {
            let shortened = self.skip_waiting_members(round, request, node);
            return Admission::Propose(shortened.unwrap_or(queued.proposal), None);
        }
        if let Some(&AdvanceTime { to }) = write.data() {
            return Admission::Propose(queued.proposal, Some(to));
        }
        if Control::of(&write).is_some_and(|control| self.track_barrier(&control, node)) {
            return Admission::Propose(queued.proposal, None);
        }
        // Only a gateway of the previous release names a predecessor.
        if request
            .predecessor()
            .is_some_and(|after| self.leading.is_queued((request.client, after)))
        {
            return Admission::Later;
        }
        // The coordinator stages the effects of its requests instead.
        if is_large
            && !is_script
            && !self.spans_groups(&write, request.slot, node)
            && let Some(admission) = self.stage(&queued, &request, node)
        {
            return admission;
        }
        if has_blocked_clients && self.hold_for_handoffs(&queued, &write, node) {
            return Admission::Queued;
        }
        self.admit_write(queued, &request, write, node)
    }

    /// Returns the proposal of a round without the members that would have to wait or be refused, if
    /// there are any. Their gateway sends them alone once it has the round's logged verdict.
    fn skip_waiting_members(
        &mut self,
        round: &WriteRound,
        request: WriteRequest,
        node: &mut GroupContext<'_>,
    ) -> Option<Bytes> {
        let (has_blocked_clients, mut shortened) = (self.has_blocked_clients(node), None);
        for (position, command) in round.commands.0.iter().enumerate() {
            let Parsed::Write(write) = command else { continue };
            let mut must_skip = node.is_store_full;
            write.each_key(&mut |key| {
                must_skip |= self.leading.locks.is_key_held(key) || self.throttle.limits(key);
            });
            if must_skip || has_blocked_clients && !self.passes_handoffs(write, node) {
                let round: &mut WriteRound = shortened.get_or_insert_with(|| round.clone());
                round.commands.0[position] = WriteRound::SKIPPED;
            }
        }
        Some(with_command(request, &shortened?.into()))
    }

    /// Mirrors a step of a snapshot barrier in the lock table, so that writes wait there instead of
    /// failing in the log. Returns whether `control` is one.
    fn track_barrier(&mut self, control: &Control, node: &GroupContext<'_>) -> bool {
        let stops_writes = Rules::of(self.state.cluster_version).barrier_stops_writes()
            && !injected(InjectedBug::BarrierAdmitsWrites);
        let locks = &mut self.leading.locks;
        match *control {
            _ if !stops_writes => return false,
            Control::AcquireBarrier(txn, _) => locks.logged_barrier(txn.id, node.now),
            Control::RenewBarrier(id) => locks.renew_barrier(id, node.now),
            // The waiters are woken at the next flush, after this entry.
            Control::ReleaseBarrier(id, _) => locks.release(id),
            _ => return false,
        }
        self.leading.coordinator.record_barrier(node.now);
        true
    }

    /// Admits a write that was held for a hand-off.
    pub(super) fn readmit(&mut self, queued: QueuedWrite, node: &mut GroupContext<'_>) {
        let Some((request, write)) = decode(&queued.proposal) else { return };
        let admission = self.admit_write(queued.clone(), &request, write, node);
        self.finish_admission(&queued, admission, node);
    }

    /// Executes the decision about a write that the leader had queued.
    pub(super) fn finish_admission(
        &mut self,
        queued: &QueuedWrite,
        admission: Admission,
        node: &mut GroupContext<'_>,
    ) {
        match admission {
            Admission::Propose(entry, time) => self.propose_queued(queued, &entry, time, node),
            Admission::Later => self.refuse(queued, Refusal::Overloaded, node),
            Admission::Queued | Admission::StillQueued => {}
        }
    }

    /// Admits a client's write that is not queued yet.
    fn admit_write(
        &mut self,
        queued: QueuedWrite,
        request: &WriteRequest,
        write: Write,
        node: &GroupContext<'_>,
    ) -> Admission {
        let is_script = needs_speculation(&queued.proposal, node);
        let is_coordinated = is_script || self.spans_groups(&write, request.slot, node);
        let locks = (!is_coordinated && !self.leading.locks.is_idle()).then(|| lock_set(&write));
        let is_blocked = locks.as_ref().is_some_and(|locks| self.leading.locks.is_held(locks));
        if !is_coordinated && !is_blocked {
            return Admission::Propose(queued.proposal, None);
        }
        let waiting = self.leading.coordinator.queue.len() + self.leading.locks.queued_writes();
        if waiting >= node.config.waiting_max {
            return Admission::Later;
        }
        if is_coordinated {
            let mut queued = QueuedRequest::new(queued, node.now);
            queued.run_weight = write.data().map(WriteRun::weight);
            queued.is_import = is_import(&write);
            self.choose_execution(&mut queued, (request, &write), node);
            self.leading.coordinator.push(queued);
        } else {
            self.leading.locks.queue_write(queued, locks.unwrap_or_default());
        }
        Admission::Queued
    }

    /// Admits a step of another group's transaction. Steps never wait.
    fn admit_step(
        &mut self,
        step: Step,
        request: WriteRequest,
        proposal: Bytes,
        node: &mut GroupContext<'_>,
    ) -> Admission {
        match step {
            Step::Prepare { txn, timestamp, locks, part, .. }
            | Step::Execute { txn, timestamp, locks, part, .. }
                if (self.leading.locks.may_log(txn.id, &locks, true)
                    || injected(InjectedBug::GrantReplacesCheck)
                        && matches!(locks, LockSet::Hashes(_)))
                    && self.hand_off_prepare(&part, node) =>
            {
                let timestamp = self.leading.locks.timestamp(&locks, timestamp);
                self.leading.locks.logged(txn.id, locks, node.now);
                return Admission::Propose(proposal, Some(timestamp));
            }
            Step::Prepare { txn, .. } | Step::Execute { txn, .. } => {
                // Vote to abort: log an empty write under the request's id, whose reply is not OK.
                self.leading.locks.release(txn.id);
                let empty = Write::Exec { watched: Vec::new(), commands: Vec::new() };
                return Admission::Propose(with_command(request, &empty), None);
            }
            // The waiters are woken at the next flush, after this entry.
            Step::Resolve { id, .. } => self.leading.locks.release(id),
            Step::Stage { .. } => {}
        }
        Admission::Propose(proposal, None)
    }

    /// Returns whether a write has keys in other groups. If its own slot `coordinator_slot` has moved too, the
    /// log returns it to the gateway.
    fn spans_groups(&self, write: &Write, coordinator_slot: Slot, node: &GroupContext<'_>) -> bool {
        let Some(configuration) = node.configuration else { return false };
        let is_foreign =
            |slot| slot != coordinator_slot && configuration.owner(slot) != Some(self.id);
        let mut spans = false;
        write.each_key(&mut |key| {
            spans = spans || is_foreign(Slot::of(key));
        });
        spans
            && configuration.owner(coordinator_slot) == Some(self.id)
            && !write.is_bound_to_group()
    }

    /// Returns the keys that a write declares, by group.
    pub(super) fn declared_footprint(&self, write: &Write, node: &GroupContext<'_>) -> Footprint {
        let configuration = node.configuration;
        let mut footprint = Footprint::default();
        footprint.in_group(self.id);
        if write.covers_keyspace() {
            let owners = configuration.into_iter().flat_map(|known| known.runs());
            for group in owners.filter_map(|(.., owner)| owner).chain([self.id]) {
                *footprint.in_group(group) = LockSet::Group;
            }
        }
        write.each_key(&mut |key| {
            let owner = configuration.and_then(|known| known.owner(Slot::of(key)));
            footprint.in_group(owner.unwrap_or(self.id)).insert(key);
        });
        footprint
    }

    /// Handles a coordinator's request for locks in this group.
    pub(crate) fn on_lock_request(
        &mut self,
        from: NodeId,
        message: LockMessage,
        node: &mut GroupContext<'_>,
    ) {
        let LockMessage { coordinator, id, kind, .. } = message;
        let requester = Requester { node: from, coordinator };
        let grant = match kind {
            _ if !self.is_leader() => return,
            LockMessageKind::Acquire(locks) => {
                self.leading.locks.acquire(id, requester, locks, node.now)
            }
            LockMessageKind::TryAcquire { locks, drains } => {
                let after = if drains { self.last_proposed() } else { Index(0) };
                let time = self.next_timestamp(node.now, node.wall, node.id, node.clocks);
                self.leading.locks.try_acquire((id, requester), locks, after, (node.now, time))
            }
            _ => return self.leading.locks.release(id),
        };
        let kind = grant.map_or(LockMessageKind::Waiting, LockMessageKind::Granted);
        let reply = LockMessage { coordinator, group: self.id, id, kind };
        node.txn_outputs.push_back(TxnOutput::ToNode(from, reply));
    }

    /// Proposes the writes whose locks are free, and grants locks.
    pub(super) fn wake_waiters(&mut self, node: &mut GroupContext<'_>) {
        if self.leading.locks.is_idle() {
            return;
        }
        for write in self.leading.locks.wake(self.last_proposed()) {
            self.leading.coordinator.reschedule();
            let is_held = self.has_blocked_clients(node)
                && decode(&write.proposal)
                    .is_some_and(|(_, decoded)| self.hold_for_handoffs(&write, &decoded, node));
            if !is_held {
                self.propose_queued(&write, &write.proposal, None, node);
            }
        }
        let time = self.next_timestamp(node.now, node.wall, node.id, node.clocks);
        let indexes = (self.state.applied.index, self.last_proposed());
        for (id, Requester { node: to, coordinator }, grant) in
            self.leading.locks.take_grants(indexes, time)
        {
            let kind = LockMessageKind::Granted(grant);
            let reply = LockMessage { coordinator, group: self.id, id, kind };
            node.txn_outputs.push_back(TxnOutput::ToNode(to, reply));
        }
    }

    fn propose_queued(
        &mut self,
        write: &QueuedWrite,
        proposal: &Bytes,
        timestamp: Option<LogTime>,
        node: &mut GroupContext<'_>,
    ) {
        match self.propose_at(proposal, timestamp, node) {
            Ok(id) => {
                write.from.into_iter().for_each(|to| self.raft.commit_is_awaited(to, id.index))
            }
            Err(Reason::StorageFull) => self.refuse(write, Refusal::StorageFull, node),
            Err(_) => self.refuse(write, Refusal::Overloaded, node),
        }
    }

    /// Tells a write's gateway why the write is not in the log.
    pub(super) fn refuse(
        &mut self,
        write: &QueuedWrite,
        reason: Refusal,
        node: &mut GroupContext<'_>,
    ) {
        match write.from {
            Some(from) => node.frames.to(from).refused(self.id, write.id.0, write.id.1, reason),
            None => self.on_refusal(node.id, write.id, reason, node),
        }
    }
}

/// Returns whether the leader must execute a write. In a full store, that gives each command of a run
/// its own `maxmemory` check.
fn needs_speculation(proposal: &[u8], node: &GroupContext<'_>) -> bool {
    Proposal::needs_speculation(proposal) || node.is_store_full && Proposal::is_run(proposal)
}

/// Returns whether a proposal may use a full disk's reserve, because it is part of freeing space: it
/// deletes data, or it changes the cluster so that data can move away.
pub(super) fn may_use_reserve(proposal: &Bytes) -> bool {
    Proposal::only_frees(proposal)
        || Proposal::is_for_ownership(proposal)
            && matches!(decode(proposal), Some((_, Write::Ownership { call })) if !is_chunk(&call))
        // A new controller cannot store the roster before its upgrade.
        || Proposal::decode(proposal).is_ok_and(|it| matches!(it.body, Body::Upgrade(_)))
}

/// Returns the proposal of `write` under the id of `request`.
fn with_command(request: WriteRequest, write: &Write) -> Bytes {
    let mut command = Vec::new();
    write.encode(&mut command);
    Proposal::encode_write(WriteRequest { command: Bytes::new(), ..request }, &command)
}

/// Decodes a proposal that is a write.
pub(super) fn decode(proposal: &Bytes) -> Option<(WriteRequest, Write)> {
    let Body::Write(request) = Proposal::decode(proposal).ok()?.body else { return None };
    let write = Write::decode(&request.command).ok()?;
    Some((request, write))
}

/// Returns the locks that must be free before a write of this group is proposed.
fn lock_set(write: &Write) -> LockSet {
    let mut locks = LockSet::default();
    match write {
        // A freeze fails while its slots have locks, so it would starve without a place in the queue.
        Write::Ownership { call } if is_freeze(call) && !injected(InjectedBug::FrozenWhileHeld) => {
            locks = LockSet::Group
        }
        _ if write.unlocks_keys() => {}
        _ if write.covers_keyspace() => locks = LockSet::Group,
        _ => write.each_key(&mut |key| locks.insert(key)),
    }
    locks
}
