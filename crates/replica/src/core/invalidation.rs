//! Read-your-writes for client-side caches.
//!
//! A node invalidates a key when it applies the change, or gets it from a change feed. A cross-group
//! write could be answered before that, since participants apply it after the commit. On a node with
//! tracking clients, its reply therefore waits for a replica of each participant: the local one, or
//! a remote one, whose report precedes its answer.

use std::collections::BTreeMap;
use std::time::Duration;

use kontiki_kv::command::Write;
use kontiki_kv::command::txn::resolved::AwaitResolved;
use kontiki_kv::{Body, Proposal};
use kontiki_session::types::{Answer, Ask, Caller, Target};
use kontiki_types::{GroupId, Slot};

use super::Core;
use super::internal::InternalCaller;
use crate::routed_request::Routed;

/// The longest that a reply waits. The write has committed, whatever becomes of a participant.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(super) struct HeldReplies {
    pub(super) has_tracking_clients: bool,
    /// The replies by number, each with the number of replicas that it waits for.
    replies: BTreeMap<u64, (usize, Caller, Answer)>,
}

impl Core {
    /// Sets whether any client of this node has `CLIENT TRACKING` on.
    pub fn set_tracking(&mut self, has_tracking_clients: bool) {
        self.held_replies.has_tracking_clients = has_tracking_clients;
    }

    /// Answers a request that another node has served. The participants of a write are then unknown.
    pub(super) fn answer_forwarded(&mut self, routed: &Routed, answer: Answer) {
        if self.held_replies.has_tracking_clients
            && !routed.caller.is_internal()
            && matches!(routed.to, Target::Slot(_))
            && may_span_groups(&routed.request)
        {
            let mut groups = self.replicas.ids();
            groups.extend(self.feed_subscriber.live_groups());
            return self.answer_after_resolve(&groups, routed.caller, answer);
        }
        self.answer(routed.caller, answer);
    }

    /// Answers a committed write once this node has invalidated its keys in `groups`.
    pub(super) fn answer_after_resolve(
        &mut self,
        groups: &[GroupId],
        caller: Caller,
        answer: Answer,
    ) {
        let runs = self.gossip.configuration().into_iter().flat_map(|known| known.runs());
        let mut slots: BTreeMap<GroupId, Slot> =
            runs.filter_map(|(first, _, owner)| Some((owner?, first))).collect();
        slots.retain(|&group, _| {
            groups.contains(&group)
                && (self.replicas.serves(group) || self.feed_subscriber.is_live(group))
        });
        if slots.is_empty() || self.internal.len() >= self.config.waiting_max {
            return self.answer(caller, answer);
        }
        let (number, deadline) = (self.internal.next_number(), self.now + RESOLVE_TIMEOUT);
        self.held_replies.replies.insert(number, (slots.len(), caller, answer));
        for (group, slot) in slots {
            let caller = self.internal.register(InternalCaller::HeldReply(number));
            let to = if self.replicas.serves(group) {
                Target::Replica(group)
            } else {
                Target::Group(group)
            };
            let request = Ask::Read(AwaitResolved { slot }.into());
            self.submit(group, Routed { caller, to, request, deadline, attempts: 0 });
        }
    }

    /// Records that one of the replicas for which a reply waits has caught up, or cannot.
    pub(super) fn on_replica_resolved(&mut self, number: u64) {
        match self.held_replies.replies.remove(&number) {
            Some((1, caller, answer)) => self.answer(caller, answer),
            Some((count, caller, answer)) => {
                self.held_replies.replies.insert(number, (count - 1, caller, answer));
            }
            None => {}
        }
    }
}

fn may_span_groups(request: &Ask) -> bool {
    let Ask::Write(write) = request else { return false };
    let Ok(Proposal { body: Body::Write(decoded), .. }) = Proposal::decode(&write.proposal) else {
        return false;
    };
    Proposal::needs_speculation(&write.proposal)
        || Write::decode(&decoded.command).is_ok_and(|write| write.slot().is_none())
}
