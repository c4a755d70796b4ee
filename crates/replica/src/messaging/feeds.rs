//! Both ends of the [change feeds](crate::change_feed).

use std::collections::BTreeSet;

use kontiki_commands::TxnId;
use kontiki_kv::ChangedKeys;
use kontiki_routing::FIRST_GROUP;
use kontiki_shard::GroupRef;
use kontiki_types::{CollectBTree, GroupId, Index, NodeId};

use super::Messaging;
use crate::context::CoreContext;
use crate::effect::Effect;
use crate::peer::FeedMessage;
use crate::placement::generation_of;

// The gateway.
impl Messaging {
    pub(crate) fn subscribe_to_changes(&mut self, context: &mut CoreContext) {
        self.feed_subscriber.want(context.now);
        self.renew_subscription(context);
    }

    pub(crate) fn tick_change_feeds(&mut self, context: &mut CoreContext) {
        if self.has_tracking_clients {
            self.feed_subscriber.want(context.now);
        }
        if self.feed_subscriber.deadline() <= context.now {
            self.renew_subscription(context);
        }
        if self.feed_publisher.has_subscribers() {
            self.feed_publisher.expire(context.now);
        }
    }

    /// Subscribes to a group as soon as its local replica stops serving. Writes are forwarded from
    /// then on, and their answers must not overtake their invalidations.
    pub(crate) fn subscribe_if_unserved(&mut self, group: GroupId, context: &mut CoreContext) {
        let has_keys = || match context.gossip.configuration() {
            Some(known) => known.group(group).is_some(),
            None => group == FIRST_GROUP,
        };
        if self.feed_subscriber.omits(group) && !context.replicas.serves(group) && has_keys() {
            self.renew_subscription(context);
        }
    }

    fn renew_subscription(&mut self, context: &mut CoreContext) {
        let mut groups: BTreeSet<GroupId> = match context.gossip.configuration() {
            Some(known) => known.groups().map(|(group, _)| group).collect_btree(),
            None => [FIRST_GROUP].into(),
        };
        groups.retain(|group| !context.replicas.serves(*group));
        let groups = self.feed_subscriber.renew(groups, context.now);
        context.effects.extend(self.feed_subscriber.take_output().map(Effect::Feed));
        if !groups.is_empty() {
            let message = FeedMessage::Subscribe(groups);
            for peer in context.nodes.peer_ids() {
                context.frames.to(peer).feed(&message);
            }
        }
    }

    pub(crate) fn on_feed_message(
        &mut self,
        from: NodeId,
        message: FeedMessage,
        context: &mut CoreContext,
    ) {
        match message {
            FeedMessage::Subscribe(groups) => self.on_subscribe(from, &groups, context),
            FeedMessage::Report(generation, report) => {
                self.feed_subscriber.on_report(generation, report, context.now);
                context.effects.extend(self.feed_subscriber.take_output().map(Effect::Feed));
            }
        }
    }
}

// The replicas.
impl Messaging {
    pub(crate) fn has_change_subscribers(&self) -> bool {
        self.feed_publisher.has_subscribers()
    }

    pub(crate) fn keys_changed(
        &mut self,
        group: GroupId,
        after: Index,
        upto: Index,
        txn: Option<TxnId>,
        changed: ChangedKeys,
        context: &mut CoreContext,
    ) {
        let Some(replica) = context.replicas.get(group) else { return };
        let group = GroupRef { id: group, joined: generation_of(replica.member().replica) };
        self.feed_publisher.publish(group, after, upto, txn, changed, &mut context.frames);
    }

    fn on_subscribe(&mut self, from: NodeId, groups: &[GroupId], context: &mut CoreContext) {
        self.feed_publisher.subscribe(from, groups, context.now);
        for &group in groups {
            // A replica that is cut off from its leader must not keep a feed alive.
            let replica = context.replicas.get(group).filter(|replica| replica.leader().is_some());
            if let Some(replica) = replica.filter(|_| context.replicas.serves(group)) {
                let group = GroupRef { id: group, joined: generation_of(replica.member().replica) };
                let applied = replica.applied_index();
                self.feed_publisher.heartbeat(from, group, applied, &mut context.frames);
            }
        }
    }
}
