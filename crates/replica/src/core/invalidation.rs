//! Read-your-writes for client-side caches.
//!
//! A node invalidates a key when it applies the change, or gets it from a change feed. A cross-group
//! write could be answered before that, since participants apply it after the commit. On a node with
//! tracking clients, its reply therefore waits for a replica of each participant: the local one, or
//! a remote one, whose report precedes its answer. A tracking client's `PING` waits for all groups.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use kontiki_commands::command::Write;
use kontiki_commands::command::txn::resolved::AwaitResolved;
use kontiki_commands::{Body, Proposal};
use kontiki_routing::{Caller, FIRST_GROUP, Failure, RequestBody, Response, Target};
use kontiki_shard::Configuration;
use kontiki_types::{CollectBTree, GroupId, Slot};
use kontiki_values::Reply;

use super::Core;
use super::internal::InternalCaller;
use crate::routed_request::Routed;

/// The longest that a reply waits. The write has committed, whatever becomes of a participant.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(super) struct HeldReplies {
    replies: BTreeMap<u64, HeldReply>,
}

#[derive(Debug)]
struct HeldReply {
    /// The number of replicas that it waits for.
    awaited: usize,
    caller: Caller,
    /// A write's answer. Without one, the answer tells whether all replicas have caught up.
    answer: Option<Response>,
    is_complete: bool,
}

impl Core {
    /// Sets whether any client of this node has `CLIENT TRACKING` on.
    pub fn set_tracking(&mut self, has_tracking_clients: bool) {
        if self.messaging.has_tracking_clients != has_tracking_clients {
            self.messaging.has_tracking_clients = has_tracking_clients;
            self.broadcast_record_report();
        }
    }

    /// Answers a request that another node has served. The participants of a write are then unknown.
    pub(super) fn answer_forwarded(&mut self, routed: &Routed, answer: Response) {
        if let (RequestBody::Write(write), Target::Slot(_)) = (&routed.request, routed.to)
            && !routed.caller.is_internal()
            && let Some(configuration) = self.context.gossip.configuration()
            && let Some(groups) = possible_participants(
                &write.proposal,
                configuration,
                self.messaging.has_tracking_clients,
            )
        {
            return self.answer_after_resolve(&groups, routed.caller, answer);
        }
        self.answer(routed.caller, answer);
    }

    /// Answers a committed write once this node has invalidated its keys in `groups`.
    pub(super) fn answer_after_resolve(
        &mut self,
        groups: &[GroupId],
        caller: Caller,
        answer: Response,
    ) {
        self.hold_reply(|group| groups.contains(&group), caller, Some(answer));
    }

    /// Answers once this node has invalidated the keys of all acknowledged writes, or fails if it
    /// cannot tell in time.
    pub(super) fn answer_after_invalidations(&mut self, caller: Caller) {
        self.hold_reply(|_| true, caller, None);
    }

    fn hold_reply(
        &mut self,
        is_awaited: impl Fn(GroupId) -> bool,
        caller: Caller,
        answer: Option<Response>,
    ) {
        let mut slots: BTreeMap<GroupId, Slot> = match self.context.gossip.configuration() {
            Some(known) => {
                known.runs().filter_map(|(first, _, owner)| Some((owner?, first))).collect_btree()
            }
            None if answer.is_none() => BTreeMap::from([(FIRST_GROUP, Slot::default())]),
            None => BTreeMap::new(),
        };
        // A group without a feed is probably down, unless there is no subscription yet.
        let awaits_all = !self.messaging.has_tracking_clients;
        slots.retain(|&group, _| {
            is_awaited(group)
                && (awaits_all
                    || self.context.replicas.serves(group)
                    || self.messaging.feed_subscriber.is_live(group))
        });
        let mut held = HeldReply { awaited: slots.len(), caller, answer, is_complete: true };
        if slots.is_empty() || self.internal.len() >= self.config.waiting_max {
            held.is_complete = slots.is_empty();
            return self.release_reply(held);
        }
        let (number, deadline) = (self.internal.next_number(), self.context.now + RESOLVE_TIMEOUT);
        self.held_replies.replies.insert(number, held);
        for (group, slot) in slots {
            let caller = self.internal.register(InternalCaller::HeldReply(number));
            let to = if self.context.replicas.serves(group) {
                Target::Replica(group)
            } else {
                Target::Group(group)
            };
            let request = RequestBody::Read(AwaitResolved { slot }.into());
            self.submit(group, Routed { caller, to, request, deadline, attempts: 0 });
        }
    }

    /// Records that one of the replicas for which a reply waits has caught up, or cannot.
    pub(super) fn on_replica_resolved(&mut self, number: u64, has_caught_up: bool) {
        let Some(mut held) = self.held_replies.replies.remove(&number) else { return };
        (held.awaited, held.is_complete) = (held.awaited - 1, held.is_complete && has_caught_up);
        match held.awaited {
            0 => self.release_reply(held),
            _ => drop(self.held_replies.replies.insert(number, held)),
        }
    }

    fn release_reply(&mut self, HeldReply { caller, answer, is_complete, .. }: HeldReply) {
        let verdict = match is_complete {
            true => Response::Reply(Reply::Ok),
            false => Response::Failed(Failure::Unavailable),
        };
        self.answer(caller, answer.unwrap_or(verdict));
    }
}

/// Returns the groups that may have taken part in a write, as far as their invalidations matter.
/// Those of a flush always do: a late one would empty the cache of a client that starts tracking next.
fn possible_participants(
    proposal: &Bytes,
    configuration: &Configuration,
    has_tracking_clients: bool,
) -> Option<Vec<GroupId>> {
    if !has_tracking_clients && Proposal::is_run(proposal) {
        return None;
    }
    let Body::Write(request) = Proposal::decode(proposal).ok()?.body else { return None };
    let write = Write::decode(&request.command).ok()?;
    if write.covers_keyspace() || has_tracking_clients && Proposal::needs_speculation(proposal) {
        return Some(configuration.groups().map(|(group, _)| group).collect());
    }
    let mut owners = BTreeSet::new();
    if has_tracking_clients {
        write.each_key(&mut |key| owners.extend(configuration.owner(Slot::of(key))));
    }
    (owners.len() > 1).then(|| owners.into_iter().collect())
}
