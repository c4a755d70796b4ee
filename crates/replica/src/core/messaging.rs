//! The entry points of [messaging](crate::messaging), and the parts of it that involve gossip.

use kontiki_commands::{KeyEvent, TxnId};
use kontiki_kv::ChangedKeys;
use kontiki_routing::Message;
use kontiki_types::{ClusterVersion, GroupId, Index, NodeId};

use super::Core;
use crate::effect::Effect;
use crate::peer::{BootId, EventMessage, Published};

impl Core {
    /// Publishes the keyspace notifications and messages of locally applied entries. Call it before
    /// [`Core::applied`] reports these entries, of which only the last may be a no-op or a configuration.
    pub fn publish_key_events(&mut self, group: GroupId, events: Vec<KeyEvent>) {
        if events.is_empty() {
            return;
        }
        let first_fed = events.partition_point(|it| it.origin.version < ClusterVersion::SEVENTH);
        let (old, new) = events.split_at(first_fed);
        if !old.is_empty() {
            let entries = self.messaging.publish_without_feed(group, old, &mut self.context);
            if let Some(&last) = entries.last() {
                self.with_group(group, |group, node| {
                    group.record_published(last);
                    group.messages_delivered(&entries, node);
                });
            }
        }
        let entries = self.messaging.append_events(group, new, &mut self.context);
        if !entries.is_empty() {
            self.with_group(group, |group, node| group.messages_delivered(&entries, node));
        }
    }

    /// Sets whether any client of this node has a subscription. Returns whether one may be confirmed:
    /// the node then delivers all later logged messages and keyspace notifications.
    pub fn set_has_subscribers(&mut self, has_subscribers: bool) -> bool {
        self.messaging.set_has_subscribers(has_subscribers, &mut self.context)
    }

    /// Reports that a subscription was confirmed against the result of [`Core::set_has_subscribers`].
    pub fn subscription_confirmed_early(&mut self) {
        self.messaging.cursors.iter_mut().for_each(|cursors| cursors.mark_overdue());
    }

    /// Sends a local client's message to all peers, except those that are certain to have no subscriber.
    pub fn publish(&mut self, message: &Message, skipped: &[NodeId]) {
        self.messaging.pubsub.publish(message, skipped, &mut self.context);
    }

    /// Returns this boot's message count for each peer, to be passed to
    /// [`Core::new`] after a restart.
    ///
    /// At cluster version 6, it omits the peers that get the events of entries from this node. If the
    /// node crashes, they miss those that it has not applied, and no count would show that.
    pub fn messages_sent(&self) -> Vec<(NodeId, u64)> {
        self.messaging.messages_sent(&self.context)
    }

    /// Subscribes to the changes of the groups that this node does not serve, for a client that is
    /// about to start tracking. A peer's reply precedes its replies to later messages.
    pub fn subscribe_to_changes(&mut self) {
        self.messaging.subscribe_to_changes(&mut self.context);
    }

    /// Returns whether a peer needs [`Core::keys_changed`] to be called.
    pub fn has_change_subscribers(&self) -> bool {
        self.messaging.has_change_subscribers()
    }

    /// Reports all keys that the entries after `after`, up to `upto`, have changed, and the
    /// transaction that alone has done so, if any. Call it before [`Core::applied`] reports these
    /// entries, and also if they have changed nothing.
    pub fn keys_changed(
        &mut self,
        group: GroupId,
        (after, upto): (Index, Index),
        txn: Option<TxnId>,
        changed: ChangedKeys,
    ) {
        self.messaging.keys_changed(group, after, upto, txn, changed, &mut self.context);
    }

    pub(super) fn on_event_message(&mut self, from: NodeId, message: EventMessage) {
        let (messaging, context) = (&mut self.messaging, &mut self.context);
        match message {
            EventMessage::Report { cursors } => messaging.on_cursors(from, &cursors, context),
            EventMessage::Ack { group, position, wants_more } => {
                messaging.on_ack(from, (group, position), wants_more, context);
                // Replies may be waiting for this delivery.
                self.with_group(group.id, |_, _| {});
            }
            EventMessage::Batch { batch } => messaging.on_batch(from, batch, context),
            EventMessage::Probe { boot_id, sent } => {
                context.frames.to(from).events(&EventMessage::Echo { boot_id, sent });
            }
            EventMessage::Echo { boot_id, sent } => messaging.pubsub.on_echo(from, boot_id, sent),
        }
    }

    pub(super) fn on_published(&mut self, from: NodeId, published: Published) {
        self.check_message_gap(from, published.boot_id, published.number.saturating_sub(1), None);
        if self.messaging.pubsub.accept(from, published.number) {
            self.context.effects.push(Effect::Publish(published.message));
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
        if self.messaging.pubsub.detect_gap(from, boot_id, sent, sent_before_restart) {
            self.context.effects.push(Effect::MessagesLost);
        }
        self.open_channel(from);
    }

    /// Sends a peer the messages that have waited for its first contact.
    pub(super) fn open_channel(&mut self, from: NodeId) {
        if self.messaging.pubsub.open(from) {
            // Send gossip first: it shows the peer that this node's restart has left no gap.
            self.send_gossip(from);
            self.messaging.pubsub.send_backlog(from, self.context.now, &mut self.context.frames);
        }
    }
}
