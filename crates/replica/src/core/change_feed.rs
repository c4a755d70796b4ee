//! Both ends of the [change feeds](crate::change_feed).

use std::collections::BTreeSet;

use kontiki_commands::TxnId;
use kontiki_kv::ChangedKeys;
use kontiki_routing::FIRST_GROUP;
use kontiki_shard::GroupRef;
use kontiki_types::{CollectBTree, GroupId, Index, NodeId};

use super::Core;
use crate::effect::Effect;
use crate::peer::FeedMessage;
use crate::placement::generation_of;

// The gateway.
impl Core {
    /// Subscribes to the changes of the groups that this node does not serve, for a client that is
    /// about to start tracking. A peer's reply precedes its replies to later messages.
    pub fn subscribe_to_changes(&mut self) {
        self.feed_subscriber.want(self.now);
        self.renew_subscription();
    }

    pub(super) fn tick_change_feeds(&mut self) {
        if self.held_replies.has_tracking_clients {
            self.feed_subscriber.want(self.now);
        }
        if self.feed_subscriber.deadline() <= self.now {
            self.renew_subscription();
        }
        if self.feed_publisher.has_subscribers() {
            self.feed_publisher.expire(self.now);
        }
    }

    /// Subscribes to a group as soon as its local replica stops serving. Writes are forwarded from
    /// then on, and their answers must not overtake their invalidations.
    pub(super) fn subscribe_if_unserved(&mut self, group: GroupId) {
        let has_keys = || match self.gossip.configuration() {
            Some(known) => known.group(group).is_some(),
            None => group == FIRST_GROUP,
        };
        if self.feed_subscriber.omits(group) && !self.replicas.serves(group) && has_keys() {
            self.renew_subscription();
        }
    }

    fn renew_subscription(&mut self) {
        let mut groups: BTreeSet<GroupId> = match self.gossip.configuration() {
            Some(known) => known.groups().map(|(group, _)| group).collect_btree(),
            None => [FIRST_GROUP].into(),
        };
        groups.retain(|group| !self.replicas.serves(*group));
        let groups = self.feed_subscriber.renew(groups, self.now);
        self.effects.extend(self.feed_subscriber.take_output().map(Effect::Feed));
        if !groups.is_empty() {
            let message = FeedMessage::Subscribe(groups);
            for peer in self.nodes.peer_ids() {
                self.frames.to(peer).feed(&message);
            }
        }
    }

    pub(super) fn on_feed_message(&mut self, from: NodeId, message: FeedMessage) {
        match message {
            FeedMessage::Subscribe(groups) => self.on_subscribe(from, &groups),
            FeedMessage::Report(generation, report) => {
                self.feed_subscriber.on_report(generation, report, self.now);
                self.effects.extend(self.feed_subscriber.take_output().map(Effect::Feed));
            }
        }
    }
}

// The replicas.
impl Core {
    /// Returns whether a peer needs [`Core::keys_changed`] to be called.
    pub fn has_change_subscribers(&self) -> bool {
        self.feed_publisher.has_subscribers()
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
        let Some(replica) = self.replicas.get(group) else { return };
        let group = GroupRef { id: group, joined: generation_of(replica.member().replica) };
        self.feed_publisher.publish(group, (after, upto), (txn, changed), &mut self.frames);
    }

    fn on_subscribe(&mut self, from: NodeId, groups: &[GroupId]) {
        self.feed_publisher.subscribe(from, groups, self.now);
        for &group in groups {
            // A replica that is cut off from its leader must not keep a feed alive.
            let replica = self.replicas.get(group).filter(|replica| replica.leader().is_some());
            if let Some(replica) = replica.filter(|_| self.replicas.serves(group)) {
                let group = GroupRef { id: group, joined: generation_of(replica.member().replica) };
                let applied = replica.applied_index();
                self.feed_publisher.heartbeat(from, group, applied, &mut self.frames);
            }
        }
    }
}
