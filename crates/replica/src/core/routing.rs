//! Request routing across groups and nodes.
//!
//! A request goes to the group that owns its slot in the newest known configuration: to the local
//! replica if there is one that has caught up, and otherwise to another node with a replica
//! ([`crate::routing::forwarding`]). A request that is returned without effect is rerouted until it
//! times out:
//!
//! - *The slot is frozen or unowned.* The request is parked. One request per slot is retried as a
//!   probe: every few milliseconds, and immediately when the configuration or the group's slot
//!   ownership changes. Once the probe succeeds, the others follow. A slot that stays frozen thus
//!   costs only an occasional entry, however many requests wait for it.
//! - *The slot has migrated.* The request goes to the owner in a newer configuration. If none is
//!   known yet, it is parked, and the controller's nodes are asked for one.
//! - *The write's session does not admit it yet.* It is retried after a short delay.
//!
//! [`crate::routed_request`] explains why rerouting never executes a write twice.
//!
//! # TTL reads
//! `TTL` and `PTTL` are served by the leader, whose timestamps define the group's log time. Without
//! writes, followers receive no timestamps, so one that has just started cannot know how long the
//! group has been idle.

use std::collections::BTreeSet;
use std::time::Duration;

use kontiki_commands::command::{Read, Write};
use kontiki_commands::{Body, Proposal};
use kontiki_kv::SlotState;
use kontiki_routing::{Caller, FIRST_GROUP, Failure, PendingRead, RequestBody, Response, Target};
use kontiki_types::{GroupId, Slot};

use super::Core;
use super::internal::InternalCaller;
use crate::effect::Effect;
use crate::group::{Group, SCRIPT_TIMEOUT, staging_time};
use crate::peer::ForwardedAnswer;
use crate::routed_request::{ReturnReason, Returned, Routed, needs_leader, timeout_failure};
use crate::routing::forwarding::InFlight;
use crate::routing::{Change, ReadRounds};
use crate::txn::messages::StepResult;

// Submission.
impl Core {
    /// Submits a request.
    pub fn request(&mut self, to: Target, caller: Caller, request: RequestBody) {
        self.accept_request(to, caller, request, 0);
    }

    /// Resubmits a request. A retried write may already have been applied, so unlike a new write it
    /// keeps an expired deadline, and fails with
    /// [`Failure::Unknown`](kontiki_routing::Failure::Unknown).
    pub fn retry(&mut self, to: Target, caller: Caller, request: RequestBody) {
        let attempts = u32::from(matches!(request, RequestBody::Write(_)));
        self.accept_request(to, caller, request, attempts);
    }

    fn accept_request(&mut self, to: Target, caller: Caller, request: RequestBody, attempts: u32) {
        // A single-group store keeps no load statistics.
        if let (Target::Slot(slot), Some(_)) = (to, self.context.gossip.epoch()) {
            if let RequestBody::Read(read) = &request
                && let Some(libraries) = read.data()
            {
                return self.libraries.push(caller, libraries);
            }
            self.context.load.count(slot, &request);
        }
        let request = match request {
            RequestBody::Read(read @ Read::Wait { .. }) => {
                return self.register_blocked(to, caller, read);
            }
            RequestBody::Read(read)
                if matches!(to, Target::Replica(_)) && self.intercept_local_read(caller, &read) =>
            {
                return;
            }
            request => request,
        };
        let execution_time = match &request {
            RequestBody::Write(write) if Proposal::needs_speculation(&write.proposal) => {
                SCRIPT_TIMEOUT.max(staging_time(&request))
            }
            RequestBody::Write(write) if write.proposal.len() >> 20 > 0 => staging_time(&request),
            _ => Duration::ZERO,
        };
        let deadline = self.context.now + self.config.request_timeout + execution_time;
        let routed = Routed { caller, to, request, deadline, attempts };
        if let RequestBody::Write(write) = &routed.request {
            // Writes that name their group, such as the steps of a migration, are never held.
            let is_batched = matches!(to, Target::Slot(_))
                && self.context.gossip.epoch().is_some()
                && !caller.is_internal();
            if is_batched && self.batcher.is_holding(self.context.now) {
                let bytes = write.proposal.len();
                return self.batcher.hold(routed, bytes);
            }
            // No write overtakes a held one, and only another client's overtakes a round.
            self.release_writes();
            if is_batched {
                self.batcher.record_write(caller);
            }
            if !caller.is_in_event_loop() {
                return self.route_write(routed);
            }
            self.send_write_rounds();
        }
        self.route(routed);
    }

    /// Submits the writes that were held for batching.
    #[inline]
    pub(super) fn release_writes(&mut self) {
        if self.batcher.has_held() {
            for routed in self.batcher.release() {
                self.batcher.record_write(routed.caller);
                self.route_write(routed);
            }
        }
    }

    /// Sets whether reads are disk-bound. If so, [`Effect::Prefetch`] announces reads for
    /// prefetching, and nodes that lead groups forward their reads to each group's leader.
    pub fn set_reads_slow(&mut self, slow: bool) {
        self.forwarder.set_reads_slow(slow);
    }

    /// Returns the number of local clients' requests that are forwarded or waiting for their slot.
    pub fn routed_requests(&self) -> usize {
        self.router.len() + self.forwarder.len()
    }

    /// Submits a request to its group, or parks it behind the requests already waiting for its
    /// slot.
    pub(super) fn route(&mut self, routed: Routed) {
        if self.router.is_parked(routed.to) {
            return self.park(routed, false);
        }
        match self.context.gossip.owner(routed.to) {
            Some(group) => self.submit(group, routed),
            None => {
                self.request_configuration();
                self.park(routed, true);
            }
        }
    }

    /// Submits a request to the local replica. Forwards it instead if that replica is missing or
    /// lagging, or the leader should serve it.
    pub(super) fn submit(&mut self, group: GroupId, routed: Routed) {
        if self.context.replicas.serves(group) {
            if self.repeats_local_write(group, &routed) {
                return self.fail(routed.caller, Failure::Superseded);
            }
            return match self.prefers_leader(group, &routed) {
                true => self.forward(group, routed),
                false if self.intercept_probe(group, &routed) => {}
                false => {
                    self.with_group(group, |group, node| group.submit(routed, node));
                }
            };
        }
        let is_local = self.context.replicas.get(group).is_some_and(|group| !group.is_removed());
        if matches!(routed.to, Target::Replica(_))
            || !is_local && !self.context.gossip.is_known_group(group)
        {
            self.fail(routed.caller, timeout_failure(routed.attempts));
        } else {
            let timestamp =
                self.with_group_clean(group, |group, node| group.estimate_timestamp(node));
            self.forward(
                group,
                routed.with_renewed_deadline(self.context.nodes.me().incarnation, timestamp),
            );
        }
    }

    /// Returns whether a peer has forwarded a write that a caller on this node is waiting for. That
    /// may be the caller's own earlier attempt, which the peer has passed back. It must not supersede
    /// the caller, since nobody awaits its answer. A peer that does will resend it.
    fn repeats_local_write(&self, group: GroupId, routed: &Routed) -> bool {
        let is_peer = |caller: Caller| {
            caller.is_internal()
                && matches!(self.internal.get(caller.ticket), Some(InternalCaller::Peer(..)))
        };
        let RequestBody::Write(write) = &routed.request else { return false };
        let waiting = || self.context.replicas.get(group)?.caller_of((write.client, write.seq));
        is_peer(routed.caller) && waiting().is_some_and(|caller| !is_peer(caller))
    }

    /// Returns whether a read should go to the group's leader, even though the local replica could
    /// serve it.
    pub(super) fn prefers_leader(&self, group: GroupId, routed: &Routed) -> bool {
        let RequestBody::Read(read) = &routed.request else { return false };
        let is_round = self.is_read_round(routed.caller);
        // The caller chose this node deliberately.
        if routed.caller.is_internal() && !is_round || matches!(routed.to, Target::Replica(_)) {
            return false;
        }
        let improves_cache_locality = || {
            self.forwarder.prefers_leader_cache(self.context.now)
                && (is_round || matches!(routed.to, Target::Slot(_)))
                && self.context.gossip.leads_data_group()
        };
        (needs_leader(read) || improves_cache_locality() || self.maxmemory.tracks_access())
            && self.leader(group).is_some_and(|leader| leader.node != self.context.nodes.id())
    }

    /// Fails the request and returns `true` if too many requests are waiting.
    pub(super) fn reject_if_overloaded(&mut self, routed: &Routed) -> bool {
        let is_overloaded = self.routed_requests() >= self.config.waiting_max;
        if is_overloaded {
            let is_definite = routed.attempts == 0;
            let failure = if is_definite { Failure::Overloaded } else { Failure::Unknown };
            self.fail(routed.caller, failure);
        }
        is_overloaded
    }
}

// Answers and returned requests.
impl Core {
    /// Answers an internal or external caller.
    pub(super) fn answer(&mut self, caller: Caller, answer: Response) {
        if caller.is_internal() {
            self.answer_internal(caller.ticket, answer);
        } else {
            self.context.effects.push(Effect::Answer { caller, answer });
        }
    }

    fn fail(&mut self, caller: Caller, failure: Failure) {
        self.answer(caller, Response::Failed(failure));
    }

    /// Delivers the apply stage's answers to [internal](Caller::is_internal) callers.
    pub fn answered(&mut self, answers: Vec<(Caller, Response)>) {
        for (caller, answer) in answers {
            self.answer_internal(caller.ticket, answer);
        }
    }

    fn answer_internal(&mut self, number: u64, answer: Response) {
        match self.internal.remove(number) {
            None => {}
            Some(InternalCaller::Peer(node, forwarded_id, granted)) => {
                self.answer_peer(node, forwarded_id, granted, answer);
            }
            Some(InternalCaller::Probe(caller, to)) => {
                let is_served = matches!(answer, Response::Reply(_));
                self.answer(caller, answer);
                self.on_probe_result(to, is_served);
            }
            Some(InternalCaller::KeyQuery(group, key)) => self.on_key_counts(group, &key, answer),
            Some(InternalCaller::WatchReset(group)) => self.renew_watches(group),
            Some(InternalCaller::HeldReply(number)) => {
                self.on_replica_resolved(number, matches!(answer, Response::Reply(_)))
            }
            Some(InternalCaller::Coordinator(group, ticket)) => {
                let result = match answer {
                    Response::Reply(reply) => StepResult::Reply(reply),
                    Response::Failed(failure) => StepResult::Failed(failure),
                };
                self.on_step_result(group, ticket, result);
            }
            Some(InternalCaller::Reconciler(call)) => self.with_control(|control, context| {
                control.on_reconciler_answer(call, Some(answer), context)
            }),
            Some(InternalCaller::Validation(batch, group)) => {
                self.on_validation(batch, group, answer)
            }
            Some(InternalCaller::WriteRound(round)) => self.on_round_answer(round, answer),
            Some(InternalCaller::ReadRound(id)) => {
                self.with_read_rounds(|rounds, context| rounds.on_answer(id, answer, context));
            }
            Some(InternalCaller::Libraries(purpose)) => self.on_library_answer(purpose, answer),
        }
    }

    /// Retries reads that must wait for log time to pass a key's expiry.
    pub fn retry_expiring_reads(&mut self, group: GroupId, reads: Vec<PendingRead>) {
        if self.context.replicas.get(group).is_none() {
            // The replica was closed in the meantime, so route the reads to another one.
            return reads.into_iter().for_each(|question| self.route(question.into()));
        }
        self.with_group(group, |group, node| group.requeue_reads(reads, node));
    }

    /// Resubmits reads that were deferred on behalf of their caller, with a fresh timeout.
    pub fn resubmit_reads(&mut self, reads: Vec<PendingRead>) {
        let deadline = self.context.now + self.config.request_timeout;
        for question in reads {
            self.route(Routed { deadline, ..Routed::from(question) });
        }
    }

    /// Reroutes reads that hit a slot which the group does not serve. Each comes with the slot and
    /// its gate.
    pub fn reroute_reads(&mut self, group: GroupId, reads: Vec<(PendingRead, Slot, SlotState)>) {
        for (question, slot, slot_state) in reads {
            let (routed, reason) = (question.into(), ReturnReason::Closed(slot, slot_state));
            self.queues.returned.push_back(Returned { group, routed, reason });
        }
    }

    /// Drains the queues of internal answers, of requests returned by groups, and of coordinators.
    pub(super) fn drain_returned(&mut self) {
        loop {
            if let Some((caller, answer)) = self.queues.internal_answers.pop_front() {
                self.answer_internal(caller.ticket, answer);
            } else if let Some(returned) = self.queues.returned.pop_front() {
                self.on_returned(returned);
            } else if let Some(output) = self.queues.txn_outputs.pop_front() {
                self.on_txn_output(output);
            } else {
                return;
            }
        }
    }

    fn on_returned(&mut self, returned: Returned) {
        let Returned { group, mut routed, reason } = returned;
        if routed.caller.is_internal() {
            match self.internal.remove(routed.caller.ticket) {
                None => return,
                // The gateway takes `NotHere` as proof that the write is in no log. Only this node
                // knows better, so it forwards the write itself.
                Some(peer @ InternalCaller::Peer(..))
                    if routed.attempts > 0
                        && matches!(reason, ReturnReason::ReplicaUnavailable) =>
                {
                    self.internal.insert(routed.caller.ticket, peer);
                }
                Some(InternalCaller::Peer(node, forwarded_id, _)) => {
                    let answer = match reason {
                        ReturnReason::Closed(slot, slot_state) => {
                            ForwardedAnswer::Closed { slot, slot_state }
                        }
                        ReturnReason::NotAdmitted => ForwardedAnswer::Retry,
                        ReturnReason::Moved | ReturnReason::ReplicaUnavailable => {
                            ForwardedAnswer::NotHere(self.context.gossip.epoch())
                        }
                    };
                    return self.context.frames.to(node).answer(forwarded_id, &answer);
                }
                Some(
                    kept @ (InternalCaller::Libraries(_)
                    | InternalCaller::ReadRound(_)
                    | InternalCaller::WriteRound(_)),
                ) => {
                    self.internal.insert(routed.caller.ticket, kept);
                }
                Some(InternalCaller::Probe(caller, to)) => {
                    routed.caller = caller;
                    self.on_probe_result(to, matches!(reason, ReturnReason::NotAdmitted));
                }
                Some(InternalCaller::KeyQuery(group, key)) => {
                    return self.dismiss_waiters(group, &key);
                }
                Some(InternalCaller::WatchReset(group)) => return self.renew_watches(group),
                Some(InternalCaller::HeldReply(number)) => {
                    return self.on_replica_resolved(number, false);
                }
                Some(InternalCaller::Coordinator(from, ticket)) => match reason {
                    ReturnReason::Closed(..) | ReturnReason::NotAdmitted => {
                        return self.on_step_result(from, ticket, StepResult::Returned);
                    }
                    ReturnReason::Moved | ReturnReason::ReplicaUnavailable => {
                        let recipient = InternalCaller::Coordinator(from, ticket);
                        self.internal.insert(routed.caller.ticket, recipient);
                    }
                },
                Some(InternalCaller::Validation(batch, _)) => return self.decline_probe(batch),
                Some(InternalCaller::Reconciler(call)) => {
                    return self.with_control(|control, context| {
                        control.on_reconciler_answer(call, None, context)
                    });
                }
            }
        }
        match reason {
            ReturnReason::Moved | ReturnReason::ReplicaUnavailable => self.route(routed),
            ReturnReason::NotAdmitted => self.retry_later(routed),
            ReturnReason::Closed(slot, slot_state) => {
                if routed.to == Target::Group(FIRST_GROUP) && is_confined_to(slot, &routed.request)
                {
                    // The request was addressed before sharding was enabled, when this group owned
                    // every slot.
                    routed.to = Target::Slot(slot);
                }
                self.on_slot_closed(group, routed, slot_state);
            }
        }
    }

    /// Handles a request for a slot that `group` does not currently serve.
    fn on_slot_closed(&mut self, group: GroupId, routed: Routed, slot_state: SlotState) {
        match (routed.to, slot_state) {
            (Target::Slot(_), SlotState::Away) => match self.context.gossip.owner(routed.to) {
                Some(owner) if owner != group => self.route_to(owner, routed),
                _ => {
                    self.request_configuration();
                    self.park(routed, true);
                }
            },
            (Target::Slot(_), _) => self.park(routed, true),
            (Target::Group(_) | Target::Replica(_), SlotState::Away) => {
                // The request is addressed to this group, so it cannot be rerouted.
                let is_definite = routed.attempts <= 1;
                let failure = if is_definite { Failure::NotHere } else { Failure::Unknown };
                self.fail(routed.caller, failure);
            }
            (Target::Group(_) | Target::Replica(_), _) => self.retry_later(routed),
        }
    }

    /// Submits a request to its slot's new owner, or parks it behind the requests already waiting
    /// for the slot.
    fn route_to(&mut self, group: GroupId, routed: Routed) {
        if self.router.is_parked(routed.to) {
            self.router.reset_backoff(routed.to, self.context.now);
            self.park(routed, false);
        } else {
            self.submit(group, routed);
        }
    }

    /// Parks a request until its slot is served. `is_closed` means that the request itself found
    /// the slot unavailable.
    fn park(&mut self, routed: Routed, is_closed: bool) {
        if !self.reject_if_overloaded(&routed)
            && let Some(superseded) = self.router.park(routed, is_closed, self.context.now)
        {
            self.fail(superseded.caller, Failure::Superseded);
        }
    }

    /// Reroutes a request after a delay.
    fn retry_later(&mut self, routed: Routed) {
        if !self.reject_if_overloaded(&routed) {
            self.router.delay(routed, self.context.now, self.config.request_timeout);
        }
    }
}

// Rerouting.
impl Core {
    /// Runs the router's due retries and timeouts.
    pub(super) fn poll_router(&mut self) {
        if !self.router.begin_poll(self.context.now) {
            return;
        }
        if self.router.take_reroute() {
            self.apply_configuration();
        }
        if self.router.begin_sweep(self.context.now, self.config.retry_interval) {
            self.expire_requests();
            self.resend_forwarded();
        }
        self.grant_replies();
        for routed in self.router.take_retries(self.context.now) {
            self.route(routed);
        }
        self.send_probes();
        self.router.end_poll(self.context.now, &self.forwarder);
    }

    /// Reroutes the requests held by groups that do not own their slots in the new configuration.
    fn apply_configuration(&mut self) {
        let Some(configuration) = self.context.gossip.shared_configuration() else { return };
        for id in self.context.replicas.select(Group::has_requests) {
            self.with_group(id, |group, node| {
                group.return_moved_requests(|slot| configuration.owner(slot) == Some(id), node);
            });
        }
        for request in self.forwarder.take_moved(&configuration) {
            self.queues.returned.push_back(request.into_returned(ReturnReason::Moved));
        }
        self.with_read_rounds(ReadRounds::dissolve_moved);
        self.router.reset_backoffs(Change::Ownership, self.context.now, |_| true);
        self.reregister_for_owners();
        self.drain_returned();
    }

    /// Handles possible leader changes in `groups`: reroutes forwarded reads, and updates wait
    /// queues.
    pub(super) fn leaders_changed(&mut self, groups: &BTreeSet<GroupId>) {
        for request in self.forwarder.take_reads(groups) {
            self.queues.returned.push_back(request.into_returned(ReturnReason::Moved));
            self.router.schedule(self.context.now);
        }
        for &group in groups {
            if !self.context.replicas.leads(group) {
                self.wait_queues.remove(group);
            }
        }
        self.reregister_for_leaders(groups);
    }

    /// Reports that a group's slot ownership state has changed, so its parked slots should be
    /// probed again.
    pub fn ownership_changed(&mut self, group: GroupId) {
        self.probe_again(group, Change::Ownership);
    }

    /// Brings the probes of a group's parked slots forward.
    pub(super) fn probe_again(&mut self, group: GroupId, change: Change) {
        if self.router.reset_backoffs(change, self.context.now, |target| {
            self.context.gossip.owner(target) == Some(group)
        }) {
            self.router.schedule(self.context.now);
        }
    }

    /// Fails the requests that have timed out.
    fn expire_requests(&mut self) {
        let mut expired = self.router.take_expired(self.context.now);
        let forwarded = self.forwarder.take_expired(self.context.now, &self.config);
        expired.extend(forwarded.into_iter().map(InFlight::into_routed));
        for routed in expired {
            self.fail(routed.caller, timeout_failure(routed.attempts));
        }
    }

    /// Sends one probe for each slot that is due.
    fn send_probes(&mut self) {
        for target in self.router.next_probes(self.context.now) {
            let Some(group) = self.context.gossip.owner(target) else {
                self.request_configuration();
                continue;
            };
            let number = self.internal.next_number();
            let Some(mut routed) = self.router.begin_probe(target, number) else { continue };
            routed.caller =
                self.internal.insert(number, InternalCaller::Probe(routed.caller, target));
            self.submit(group, routed);
        }
    }

    /// Handles the result of a slot's probe. If the slot is served again, resubmits its parked
    /// requests and probes the group's other slots.
    fn on_probe_result(&mut self, target: Target, is_served: bool) {
        if !is_served {
            return self.router.probe_failed(target, self.context.now);
        }
        let Some(parked) = self.router.unpark(target) else { return };
        match self.context.gossip.owner(target) {
            Some(group) => {
                parked.for_each(|routed| self.submit(group, routed));
                self.ownership_changed(group);
            }
            None => parked.for_each(|routed| self.route(routed)),
        }
    }
}

/// Returns whether all keys of a request are in `slot`. Always `false` for 2PC steps, which are
/// addressed to a group regardless of its slots.
fn is_confined_to(slot: Slot, body: &RequestBody) -> bool {
    let write = match body {
        RequestBody::Read(read) => return read.slot() == Some(slot),
        // A run reports only the slot of its completion record as closed.
        RequestBody::Write(write) if Proposal::is_run(&write.proposal) => return true,
        RequestBody::Write(write) => Proposal::decode(&write.proposal),
    };
    let Ok(Proposal { body: Body::Write(request), .. }) = write else { return false };
    Write::decode(&request.command)
        .is_ok_and(|write| !write.is_bound_to_group() && write.slot() == Some(slot))
}
