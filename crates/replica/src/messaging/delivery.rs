//! Delivery of pub/sub messages and keyspace notifications ([`crate::pubsub`]).

use std::collections::BTreeSet;

use kontiki_commands::command::txn::publish::{Publication, Publish};
use kontiki_commands::{Emitted, EventFlags, KeyEvent};
use kontiki_raft::Membership;
use kontiki_routing::{Message, NodeInfo};
use kontiki_types::{CollectBTree, GroupId, Index, NodeId};

use super::Messaging;
use crate::context::CoreContext;
use crate::effect::Effect;
use crate::group::Group;
use crate::ownership::CONTROLLER;

impl Messaging {
    pub(crate) fn publish(
        &mut self,
        message: &Message,
        skipped: &[NodeId],
        context: &mut CoreContext,
    ) {
        for peer in context.nodes.peer_ids().filter(|peer| !skipped.contains(peer)) {
            self.pubsub.send(peer, message, context.now, &mut context.frames);
        }
    }

    /// Publishes the events of applied entries. Returns the entries that had messages.
    pub(crate) fn publish_key_events(
        &mut self,
        group: GroupId,
        events: &[KeyEvent],
        context: &mut CoreContext,
    ) -> Vec<Index> {
        let origin = context.replicas.get(group).and_then(|it| Some((it, it.next_entry_origin()?)));
        let Some((replica, (configuration, is_proposer))) = origin else { return Vec::new() };
        let is_member = configuration.contains(replica.member());
        let peers =
            if is_proposer { self.peers_outside(configuration, context) } else { Vec::new() };
        // A new replica replays entries whose events its node has received from their proposers.
        let is_local = is_member || is_proposer;
        let (flags, mut entries) = (self.events, Vec::new());
        for event in events {
            let Some(publication) = Publication::from_event(event) else {
                let messages = Message::from_event(event, flags).filter(|_| is_local);
                messages.for_each(|message| self.deliver(message, &peers, context));
                continue;
            };
            entries.push(publication.index);
            let is_replay =
                context.replicas.get(group).is_some_and(|it| it.is_replay(&publication));
            let Publish { is_for_shard, channel, payload } = publication.message;
            let message = Message::from(Emitted { is_for_shard, channel, payload });
            if is_local && !is_replay && !message.is_control() {
                self.deliver(message, &peers, context);
            }
        }
        entries.dedup();
        entries
    }

    /// Returns the peers whose data directory has no member in a configuration.
    fn peers_outside(&self, configuration: &Membership, context: &CoreContext) -> Vec<NodeId> {
        let is_member = |peer: &NodeInfo| {
            configuration
                .members()
                .any(|it| (it.node, it.incarnation) == (peer.id, peer.incarnation))
        };
        context.nodes.peers().filter(|peer| !is_member(peer)).map(|peer| peer.id).collect()
    }

    /// Delivers a message to the subscribers of this node and of `peers`.
    fn deliver(&mut self, message: Message, peers: &[NodeId], context: &mut CoreContext) {
        for &peer in peers {
            self.pubsub.send(peer, &message, context.now, &mut context.frames);
        }
        context.effects.push(Effect::Publish(message));
    }

    /// Returns the peers that get a replica's events from this node, as the proposer of entries that
    /// it may not have applied yet.
    fn dependent_peers(
        &self,
        group: GroupId,
        replica: &Group,
        context: &CoreContext,
    ) -> Vec<NodeId> {
        let notifies = self.events != EventFlags::NONE && group != CONTROLLER;
        match (notifies || replica.has_published()) && replica.may_have_unapplied_proposals() {
            true => self.peers_outside(replica.consensus().membership(), context),
            false => Vec::new(),
        }
    }

    /// Reports to all affected subscribers that a replica will never apply its next entries.
    pub(crate) fn skip_entries(&mut self, group: GroupId, context: &mut CoreContext) {
        let Some(replica) = context.replicas.get(group).filter(|_| group != CONTROLLER) else {
            return;
        };
        context.effects.push(Effect::EntriesSkipped);
        context.effects.extend(replica.has_undelivered_messages().then_some(Effect::MessagesLost));
        for peer in self.dependent_peers(group, replica, context) {
            self.pubsub.signal_gap(peer);
        }
    }

    pub(crate) fn messages_sent(&self, context: &CoreContext) -> Vec<(NodeId, u64)> {
        let mut peers: BTreeSet<NodeId> = context.nodes.peer_ids().collect_btree();
        for node in
            context.replicas.iter().flat_map(|(id, it)| self.dependent_peers(id, it, context))
        {
            peers.remove(&node);
        }
        peers.into_iter().map(|peer| (peer, self.pubsub.addressed_count(peer))).collect()
    }
}
