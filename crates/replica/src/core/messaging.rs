//! The entry points of [messaging](crate::messaging), and the parts of it that involve gossip.

use kontiki_commands::{KeyEvent, TxnId};
use kontiki_kv::ChangedKeys;
use kontiki_routing::Message;
use kontiki_types::{GroupId, Index, NodeId};

use super::Core;
use crate::effect::Effect;
use crate::peer::{BootId, Published};

impl Core {
    /// Publishes the keyspace notifications and messages of locally applied entries. Call it before
    /// [`Core::applied`] reports these entries, of which only the last may be a no-op or a configuration.
    pub fn publish_key_events(&mut self, group: GroupId, events: Vec<KeyEvent>) {
        if events.is_empty() {
            return;
        }
        let entries = self.messaging.publish_key_events(group, &events, &mut self.context);
        if !entries.is_empty() {
            self.with_group(group, |group, node| group.messages_delivered(&entries, node));
        }
    }

    /// Sends a local client's message to all peers, except those that are certain to have no subscriber.
    pub fn publish(&mut self, message: &Message, skipped: &[NodeId]) {
        self.messaging.publish(message, skipped, &mut self.context);
    }

    /// Returns this boot's message count for each peer, to be passed to
    /// [`Core::new`] after a restart.
    ///
    /// Omits peers that get keyspace notifications or logged messages from this node. If the node
    /// crashes, they miss those of committed entries that it has not applied, and no count would
    /// show that.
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
