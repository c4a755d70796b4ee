//! Delivery of pub/sub messages and keyspace notifications ([`crate::pubsub`]).

use std::collections::BTreeSet;

use kontiki_commands::command::txn::publish::{Publication, Publish};
use kontiki_commands::{Emitted, EventFlags, KeyEvent};
use kontiki_raft::Membership;
use kontiki_routing::{Message, NodeInfo};
use kontiki_types::{CollectBTree, GroupId, NodeId};

use super::Core;
use crate::effect::Effect;
use crate::group::Group;
use crate::ownership::CONTROLLER;
use crate::peer::{BootId, EventSetting, Published};

impl Core {
    /// Broadcasts a message from a local client to all peers.
    pub fn publish(&mut self, message: &Message) {
        self.publish_except(message, &[]);
    }

    /// Like [`Core::publish`], without the peers that are certain to have no subscriber for it.
    pub fn publish_except(&mut self, message: &Message, skipped: &[NodeId]) {
        for peer in self.nodes.peer_ids().filter(|peer| !skipped.contains(peer)) {
            self.pubsub.send(peer, message, self.now, &mut self.frames);
        }
    }

    /// Publishes the keyspace notifications and messages of locally applied entries. Call it before
    /// [`Core::applied`] reports these entries, of which only the last may be a no-op or a configuration.
    pub fn publish_key_events(&mut self, group: GroupId, events: Vec<KeyEvent>) {
        if events.is_empty() {
            return;
        }
        let Some(replica) = self.replicas.get(group) else { return };
        let Some((configuration, is_proposer)) = replica.next_entry_origin() else { return };
        let is_member = configuration.contains(replica.member());
        let peers = if is_proposer { self.peers_outside(configuration) } else { Vec::new() };
        // A new replica replays entries whose events its node has received from their proposers.
        let is_local = is_member || is_proposer;
        let (flags, mut entries) = (self.pubsub.events().flags, Vec::new());
        for event in &events {
            let Some(publication) = Publication::from_event(event) else {
                let messages = Message::from_event(event, flags).filter(|_| is_local);
                messages.for_each(|message| self.deliver(message, &peers));
                continue;
            };
            entries.push(publication.index);
            let is_replay = self.replicas.get(group).is_some_and(|it| it.is_replay(&publication));
            let Publish { is_for_shard, channel, payload } = publication.message;
            let message = Message::from(Emitted { is_for_shard, channel, payload });
            if is_local && !is_replay && !message.is_control() {
                self.deliver(message, &peers);
            }
        }
        if !entries.is_empty() {
            entries.dedup();
            self.with_group(group, |group, node| group.messages_delivered(&entries, node));
        }
    }

    /// Returns the peers whose data directory has no member in a configuration.
    fn peers_outside(&self, configuration: &Membership) -> Vec<NodeId> {
        let is_member = |peer: &NodeInfo| {
            configuration
                .members()
                .any(|it| (it.node, it.incarnation) == (peer.id, peer.incarnation))
        };
        self.nodes.peers().filter(|peer| !is_member(peer)).map(|peer| peer.id).collect()
    }

    /// Delivers a message to the subscribers of this node and of `peers`.
    fn deliver(&mut self, message: Message, peers: &[NodeId]) {
        for &peer in peers {
            self.pubsub.send(peer, &message, self.now, &mut self.frames);
        }
        self.effects.push(Effect::Publish(message));
    }

    /// Returns the peers that get a replica's events from this node, as the proposer of entries that
    /// it may not have applied yet.
    fn dependent_peers(&self, group: GroupId, replica: &Group) -> Vec<NodeId> {
        let notifies = self.pubsub.events().flags != EventFlags::NONE && group != CONTROLLER;
        match (notifies || replica.has_published()) && replica.may_have_unapplied_proposals() {
            true => self.peers_outside(replica.consensus().membership()),
            false => Vec::new(),
        }
    }

    /// Reports to all affected subscribers that a replica will never apply its next entries.
    pub(super) fn skip_entries(&mut self, group: GroupId) {
        let Some(replica) = self.replicas.get(group).filter(|_| group != CONTROLLER) else {
            return;
        };
        self.effects.push(Effect::Skipped);
        self.effects.extend(replica.has_undelivered_messages().then_some(Effect::Missed));
        for peer in self.dependent_peers(group, replica) {
            self.pubsub.signal_gap(peer);
        }
    }

    /// Returns this boot's message count for each peer, to be passed to
    /// [`Core::new`] after a restart.
    ///
    /// Omits peers that get keyspace notifications or logged messages from this node. If the node
    /// crashes, they miss those of committed entries that it has not applied, and no count would
    /// show that.
    pub fn messages_sent(&self) -> Vec<(NodeId, u64)> {
        let mut peers: BTreeSet<NodeId> = self.nodes.peer_ids().collect_btree();
        for node in self.replicas.iter().flat_map(|(id, it)| self.dependent_peers(id, it)) {
            peers.remove(&node);
        }
        peers.into_iter().map(|peer| (peer, self.pubsub.addressed_count(peer))).collect()
    }

    /// Changes `notify-keyspace-events` for the whole cluster.
    pub fn set_events(&mut self, flags: EventFlags) {
        self.pubsub.set_events(flags);
        self.effects.push(Effect::Events(flags));
        self.broadcast_gossip();
    }

    /// Returns the setting `notify-keyspace-events` with its version.
    pub fn event_setting(&self) -> EventSetting {
        self.pubsub.events()
    }

    /// Adopts a `notify-keyspace-events` setting if it is newer than the current one.
    pub(super) fn adopt_events(&mut self, setting: EventSetting) {
        if self.pubsub.adopt_events(setting) {
            self.effects.push(Effect::Events(setting.flags));
        }
    }

    pub(super) fn on_published(&mut self, from: NodeId, published: Published) {
        self.check_message_gap(from, published.life, published.number.saturating_sub(1), None);
        if self.pubsub.accept(from, published.number) {
            self.effects.push(Effect::Publish(published.message));
        }
    }

    /// Checks for a gap, given how many messages a peer has sent to this node in this boot and in
    /// the one before.
    pub(super) fn check_message_gap(
        &mut self,
        from: NodeId,
        boot_id: BootId,
        sent: u64,
        sent_before_restart: Option<u64>,
    ) {
        if self.pubsub.detect_gap(from, boot_id, sent, sent_before_restart) {
            self.effects.push(Effect::Missed);
        }
        self.open_channel(from);
    }

    /// Sends a peer the messages that have waited for its first contact.
    pub(super) fn open_channel(&mut self, from: NodeId) {
        if self.pubsub.open(from) {
            // Send gossip first: it shows the peer that this node's restart has left no gap.
            self.send_gossip(from);
            self.pubsub.send_backlog(from, self.now, &mut self.frames);
        }
    }
}
