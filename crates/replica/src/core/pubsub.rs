//! Delivery of pub/sub messages and keyspace notifications ([`crate::pubsub`]).

use std::collections::BTreeSet;

use kontiki_kv::command::txn::publish::{Publication, Publish};
use kontiki_kv::{Emitted, EventFlags, KeyEvent};
use kontiki_session::subscriptions::Message;
use kontiki_types::{CollectBTree, GroupId, NodeId};

use super::Core;
use crate::effect::Effect;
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
    /// [`Core::applied`] reports these entries.
    pub fn publish_key_events(&mut self, group: GroupId, events: Vec<KeyEvent>) {
        if events.is_empty() {
            return;
        }
        let flags = self.pubsub.events().flags;
        let peers = self.peers_without_replica(group);
        let mut entries = Vec::new();
        for event in &events {
            if let Some(publication) = Publication::from_event(event) {
                entries.push(publication.index);
                self.deliver_publication(group, publication);
            } else {
                Message::from_event(event, flags).for_each(|message| self.deliver(message, &peers));
            }
        }
        if !entries.is_empty() {
            entries.dedup();
            self.with_group(group, |group, node| group.messages_delivered(&entries, node));
        }
    }

    fn deliver_publication(&mut self, group: GroupId, publication: Publication) {
        let Some(replica) = self.replicas.get(group).filter(|it| !it.is_replay(&publication))
        else {
            return;
        };
        let Publish { is_for_shard, channel, payload } = publication.message;
        let message = Message::from(Emitted { is_for_shard, channel, payload });
        // The proposer forwards it. Around a leader change, two nodes or none apply it as the leader.
        let forwards = replica.has_proposed(publication.index);
        let members = || replica.consensus().membership().members();
        let peers =
            self.nodes.peer_ids().filter(|peer| forwards && members().all(|it| it.node != *peer));
        let peers: Vec<NodeId> = peers.collect();
        if !message.is_control() {
            self.deliver(message, &peers);
        }
    }

    /// Delivers a message to the subscribers of this node and of `peers`.
    fn deliver(&mut self, message: Message, peers: &[NodeId]) {
        for &peer in peers {
            self.pubsub.send(peer, &message, self.now, &mut self.frames);
        }
        self.effects.push(Effect::Publish(message));
    }

    /// Returns this boot's message count for each peer, to be passed to
    /// [`Core::set_messages_before_restart`] after a restart.
    ///
    /// Omits peers that get keyspace notifications or logged messages from this node. If the node
    /// crashes, they miss those of committed entries that it has not applied, and no count would
    /// show that.
    pub fn messages_sent(&self) -> Vec<(NodeId, u64)> {
        let mut peers: BTreeSet<NodeId> = self.nodes.peer_ids().collect_btree();
        let notifies = self.pubsub.events().flags != EventFlags::NONE;
        let groups = self
            .replicas
            .iter()
            .filter(|(id, group)| notifies && *id != CONTROLLER || group.has_published());
        for node in groups.flat_map(|(group, _)| self.peers_without_replica(group)) {
            peers.remove(&node);
        }
        peers.into_iter().map(|peer| (peer, self.pubsub.addressed_count(peer))).collect()
    }

    /// Sets the final message counts of the previous boot. Peers without a count disconnect their
    /// subscribers.
    pub fn set_messages_before_restart(&mut self, counts: impl IntoIterator<Item = (NodeId, u64)>) {
        for (peer, sent) in counts {
            self.pubsub.set_sent_before_restart(peer, sent);
        }
    }

    /// Changes `notify-keyspace-events` for the whole cluster.
    pub fn set_events(&mut self, flags: EventFlags) {
        self.pubsub.set_events(flags);
        self.effects.push(Effect::Events(flags));
        self.broadcast_gossip();
    }

    /// Sets `notify-keyspace-events` at startup. A higher version on any node overrides it.
    pub fn init_events(&mut self, setting: EventSetting) {
        self.adopt_events(setting);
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
        if self.pubsub.open(from) {
            // Send gossip first: it shows the peer that this node's restart has left no gap.
            self.send_gossip(from);
            self.pubsub.send_backlog(from, self.now, &mut self.frames);
        }
    }
}
