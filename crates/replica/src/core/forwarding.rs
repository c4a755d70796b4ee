//! Both ends of request forwarding ([`crate::routing::forwarding`]).

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use kontiki_commands::command::Read;
use kontiki_commands::{Body, Proposal};
use kontiki_routing::{Caller, Failure, RequestBody, Response, SessionWrite, Target};
use kontiki_types::{GroupId, NodeId};
use kontiki_values::Reply;

use super::Core;
use super::internal::InternalCaller;
use crate::blocking::{Waiter, WakeTarget};
use crate::group::{Group, is_valid_write, staging_time};
use crate::peer::{
    Forwarded, ForwardedAnswer, ForwardedId, ForwardedRequest, RecordMessage, Subject,
};
use crate::routed_request::{ReturnReason, Routed, is_ordered};
use crate::routing::forwarding;
use crate::routing::release_0_6::has_reply_windows;
use crate::routing::reply_window::ReplyLimits;

impl Core {
    /// Forwards a request to another node.
    pub(super) fn forward(&mut self, group: GroupId, routed: Routed) {
        if self.reject_if_overloaded(&routed) {
            return;
        }
        let number = self.internal.next_number();
        self.forwarder.insert(number, group, routed, self.context.now);
        self.forward_next(number);
        self.router.schedule(self.context.now + self.config.retry_interval);
    }

    /// Resends the forwarded requests that have gone unanswered for too long.
    pub(super) fn resend_forwarded(&mut self) {
        let (nodes, now) = (&self.context.nodes, self.context.now);
        for number in self.forwarder.overdue(nodes, now, self.config.retry_after) {
            self.forward_next(number);
        }
    }

    /// Repeats the requests whose deferred replies have room by now.
    pub(super) fn grant_replies(&mut self) {
        let (limits, context) = (self.reply_limits(), &mut self.context);
        let boot_id = context.nodes.boot_id();
        self.forwarder.grant(boot_id, limits, context.now, &self.config, &mut context.frames);
    }

    fn reply_limits(&self) -> ReplyLimits {
        ReplyLimits::new(self.context.frames.large_bytes())
    }

    /// Resends the requests for `groups` to their new leader. The previous one may be dead, and
    /// without a local replica nothing else would notice before the requests are overdue.
    pub(super) fn resend_to_leader(&mut self, leader: NodeId, groups: &BTreeSet<GroupId>) {
        let is_affected = |group| groups.contains(&group) && !self.context.replicas.serves(group);
        for number in self.forwarder.restart_tries(leader, is_affected) {
            self.forward_next(number);
        }
    }

    /// Sends a forwarded request to the next candidate node, or to the local replica if that can
    /// serve it by now. It may be the only one left.
    fn forward_next(&mut self, number: u64) {
        let Some(request) = self.forwarder.get(number) else { return };
        let group = request.group();
        if self.context.replicas.serves(group) && !self.prefers_leader(group, request.routed()) {
            let request = self.forwarder.remove(number);
            return request.into_iter().for_each(|request| self.route(request.into_routed()));
        }
        let to = self.next_node(group, request.tries());
        let to = to.filter(|node| self.control.fence.admits(*node));
        let id = ForwardedId { boot_id: self.context.nodes.boot_id(), number };
        self.forwarder.send(id, to, self.context.now, &self.config, &mut self.context.frames);
    }

    /// Returns the node to try for a group after `tries` attempts.
    pub(super) fn next_node(&self, group: GroupId, tries: usize) -> Option<NodeId> {
        forwarding::next_node(
            group,
            tries,
            &self.context.nodes,
            &self.context.gossip,
            self.context.now,
        )
    }

    /// Handles the answer to a forwarded request.
    pub(super) fn on_forwarded_answer(
        &mut self,
        from: NodeId,
        id: ForwardedId,
        answer: ForwardedAnswer,
    ) {
        if id.boot_id != self.context.nodes.boot_id() {
            return;
        }
        let number = id.number;
        if self.blocked_clients.contains(number) {
            return self.on_registration_answer(number, &answer);
        }
        // Even a reply that nobody awaits any more has used its sender's window.
        if answer.bytes_max() > self.reply_limits().free_bytes {
            if has_reply_windows(&self.context.nodes, from) {
                self.context.frames.to(from).reply_received(number);
            }
            if self.forwarder.has_deferred() {
                self.router.schedule(self.context.now);
            }
        }
        let Some(request) = self.forwarder.get(number) else { return };
        // If the only node that ever received the write rejects it, it is in no log.
        let is_definite = request.was_sent_only_to(from);
        // Large replies are cheaper to read locally. One that was not sent is retried locally right
        // away, unless it must come from the leader. A round's answer consists of small replies.
        let group = request.group();
        if request.is_read()
            && self.context.replicas.serves(group)
            && answer.is_large()
            && !self.is_read_round(request.routed().caller)
        {
            self.forwarder.on_large_reply(self.context.now);
            let is_local = match (&answer, self.forwarder.get(number)) {
                (ForwardedAnswer::Deferred(_), Some(it)) => {
                    !self.prefers_leader(group, it.routed())
                }
                _ => matches!(answer, ForwardedAnswer::Failed(_)),
            };
            if is_local && let Some(request) = self.forwarder.remove(number) {
                return self.route(request.into_routed());
            }
        }
        match answer {
            ForwardedAnswer::Reply(reply) => self.on_forwarded_reply((from, 0), number, reply),
            ForwardedAnswer::Numbered(order, reply) => {
                self.on_forwarded_reply((from, order), number, reply)
            }
            ForwardedAnswer::Closed { slot, slot_state } => {
                let Some(request) = self.forwarder.remove(number) else { return };
                let returned = request.into_returned(ReturnReason::Closed(slot, slot_state));
                self.queues.returned.push_back(returned);
            }
            ForwardedAnswer::Retry => {
                let Some(request) = self.forwarder.remove(number) else { return };
                self.queues.returned.push_back(request.into_returned(ReturnReason::NotAdmitted));
            }
            ForwardedAnswer::Queued => {
                self.forwarder.on_queued(number, self.context.now, &self.config)
            }
            ForwardedAnswer::Deferred(bytes) => {
                self.forwarder.on_deferred(number, from, bytes, self.context.now, &self.config);
                self.router.schedule(self.context.now);
            }
            ForwardedAnswer::InTransit(bytes) => {
                self.forwarder.on_in_transit(number, from, bytes, self.context.now, &self.config);
            }
            ForwardedAnswer::NotHere(epoch) => {
                if epoch > self.context.gossip.epoch() {
                    self.request_gossip(from);
                }
                self.retry_forwarded(number, is_definite);
            }
            ForwardedAnswer::Failed(failure) => match failure {
                // A duplicate of the request will get the answer on that node.
                Failure::Superseded => {}
                Failure::Unavailable | Failure::NotHere => {
                    self.retry_forwarded(number, is_definite);
                }
                // An earlier attempt may be in a log, so these rejections are not final.
                Failure::StorageFull | Failure::OutOfMemory | Failure::TooLarge if !is_definite => {
                    self.retry_forwarded(number, false);
                }
                // Overload is temporary, so retry.
                Failure::Overloaded => self.retry_forwarded(number, is_definite),
                failure => self.finish_forwarded(number, Response::Failed(failure)),
            },
        }
    }

    /// Delivers a reply, unless it could break the [order of reads](forwarding). `source` is its
    /// sender and its number there, or 0 if it has none.
    fn on_forwarded_reply(&mut self, source: (NodeId, u64), number: u64, reply: Reply) {
        let Some(request) = self.forwarder.remove(number) else { return };
        let (group, since, routed) = (request.group(), request.since(), request.into_routed());
        let is_sharded = self.context.gossip.configuration().is_some();
        if let RequestBody::Read(read) = &routed.request
            && is_ordered(routed.caller, routed.to, read, is_sharded)
        {
            let local = self.context.replicas.get(group).and_then(Group::last_read_at);
            let reader = (routed.caller.connection, group);
            if local.max(self.forwarder.last_rival_answer(reader, source)) >= Some(since) {
                return self.route(routed);
            }
            self.forwarder.record_answer(reader, source, self.context.now);
            let pending =
                self.with_group_clean(group, |group, node| group.take_ordered_reads(node));
            pending.into_iter().flatten().for_each(|read| self.route(read.into()));
        }
        self.answer_forwarded(&routed, Response::Reply(reply));
    }

    fn finish_forwarded(&mut self, number: u64, answer: Response) {
        if let Some(request) = self.forwarder.remove(number) {
            self.answer(request.into_routed().caller, answer);
        }
    }

    /// Tries the next node after a forwarded request was rejected. `is_definite` means that no node
    /// holds a copy.
    fn retry_forwarded(&mut self, mut number: u64, is_definite: bool) {
        if is_definite {
            let new_number = self.internal.next_number();
            self.forwarder.renumber(number, new_number);
            number = new_number;
        }
        let retry_at = self.context.now + self.config.retry_interval;
        if self.forwarder.on_rejected(number, self.context.nodes.peers().len(), retry_at) {
            self.forward_next(number);
        }
    }

    /// Handles a request forwarded by a peer.
    pub(super) fn on_forwarded_request(&mut self, from: NodeId, forwarded: Forwarded) {
        let Forwarded { forwarded_id, group, wait_ms, what: body } = forwarded;
        let is_served = self.context.replicas.serves(group);
        let (granted, body) = match body {
            ForwardedRequest::Granted(bytes, body) => (bytes, *body),
            body => (0, body),
        };
        let request = match body {
            ForwardedRequest::Read(bytes) => Read::decode(&bytes).ok().map(RequestBody::Read),
            ForwardedRequest::Write(proposal) => decode_write(proposal).map(RequestBody::Write),
            ForwardedRequest::Granted(..) => None,
        };
        let Some(request) = request.filter(|_| is_served) else {
            let answer = ForwardedAnswer::NotHere(self.context.gossip.epoch());
            return self.context.frames.to(from).answer(forwarded_id, &answer);
        };
        if let RequestBody::Read(read) = &request
            && let Some(waiter) = Waiter::from_read(read)
        {
            return self.enqueue_waiter(group, WakeTarget::Remote(from, forwarded_id), waiter);
        }
        if self.internal.len() >= self.config.waiting_max {
            let answer = ForwardedAnswer::Failed(Failure::Overloaded);
            return self.context.frames.to(from).answer(forwarded_id, &answer);
        }
        let wait_max = self.config.request_timeout + staging_time(&request);
        let wait = Duration::from_millis(u64::from(wait_ms)).min(wait_max);
        let caller = self.internal.register(InternalCaller::Peer(from, forwarded_id, granted));
        let is_deferrable = granted == 0 && has_reply_windows(&self.context.nodes, from);
        let routed = Routed {
            caller: if is_deferrable { caller.deferrable() } else { caller },
            to: Target::Group(group),
            request,
            deadline: self.context.now + wait,
            attempts: 0,
        };
        self.submit(group, routed);
    }

    /// Answers a forwarded request, or defers a large reply that finds its
    /// [window](crate::routing::reply_window) full.
    pub(super) fn answer_peer(
        &mut self,
        node: NodeId,
        id: ForwardedId,
        granted: usize,
        answer: Response,
    ) {
        let answer = match answer {
            Response::Reply(reply) => ForwardedAnswer::Numbered(self.internal.next_number(), reply),
            Response::Failed(failure) => ForwardedAnswer::Failed(failure),
        };
        let (bytes, limits, now) = (answer.bytes_max(), self.reply_limits(), self.context.now);
        let (frames, mut subject) = (&mut self.context.frames, Subject::Answer(id));
        if bytes > limits.free_bytes && has_reply_windows(&self.context.nodes, node) {
            let windows = &mut self.reply_windows;
            match windows.admit((node, id.number), (bytes, granted), limits, &self.config, now) {
                None => return frames.to(node).answer(id, &ForwardedAnswer::Deferred(bytes)),
                Some(total) if bytes > frames.large_bytes() => {
                    frames.to(node).answer(id, &ForwardedAnswer::InTransit(total));
                }
                Some(_) => {}
            }
            subject = Subject::Reply(id);
        }
        let required = self.records.required_by(node, id.boot_id, frames);
        frames.send_in_order(node, (subject, bytes), now, |frame| {
            if let Some(version) = required {
                frame.record(&RecordMessage::Required { version });
            }
            frame.answer(id, &answer);
        });
    }

    /// Reports the [deferrable](Caller::is_deferrable) reads for whose replies the apply stage has had
    /// no room, each with about the size of that reply.
    pub fn replies_deferred(&mut self, reads: Vec<(Caller, usize)>) {
        for (caller, bytes) in reads {
            if let Some(InternalCaller::Peer(node, id, _)) = self.internal.remove(caller.ticket) {
                self.context.frames.to(node).answer(id, &ForwardedAnswer::Deferred(bytes));
            }
        }
    }
}

/// Decodes a forwarded proposal as a write. Returns `None` if this release cannot apply it.
fn decode_write(proposal: Bytes) -> Option<SessionWrite> {
    if !is_valid_write(&proposal) {
        return None;
    }
    match Proposal::decode(&proposal).ok()?.body {
        Body::Write(write) => Some(SessionWrite { client: write.client, seq: write.seq, proposal }),
        _ => None,
    }
}
