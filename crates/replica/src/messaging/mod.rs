//! The messages that a node exchanges for its clients: plain [pub/sub](crate::pubsub), the
//! [event feeds](crate::event_feed) of logged messages and keyspace notifications, and the
//! [change feeds](crate::change_feed) that invalidate client-side caches.

mod events;
mod feeds;
mod release_0_6;

use std::collections::BTreeSet;

use kontiki_commands::EventFlags;
use kontiki_types::{CollectBTree, Instant, NodeId};

use crate::change_feed::{Publisher, Subscriber};
use crate::context::CoreContext;
use crate::event_feed::{Backlogs, Cursors, Readers};
use crate::peer::BootId;
use crate::pubsub::PubSub;

#[derive(Debug)]
pub(crate) struct Messaging {
    pub(crate) pubsub: PubSub,

    // The event feeds.
    backlogs: Backlogs,
    pub(crate) readers: Readers,
    /// `Some` while the node has subscribers, and until `cursors_wanted_until`.
    pub(crate) cursors: Option<Cursors>,
    cursors_wanted_until: Instant,
    /// The time of the cursors' next report, if there are any.
    report_at: Option<Instant>,
    /// The version of the routing table at their last report.
    reported_routing: Option<u64>,

    // The change feeds.
    feed_publisher: Publisher,
    pub(crate) feed_subscriber: Subscriber,
    /// Whether any client of this node has `CLIENT TRACKING` on.
    pub(crate) has_tracking_clients: bool,
    /// The enabled keyspace notifications.
    pub(crate) events: EventFlags,
}

impl Messaging {
    /// `sent_before_restart` has the final message count of the previous boot for each peer.
    pub(crate) fn new(boot_id: BootId, sent_before_restart: Vec<(NodeId, u64)>) -> Self {
        let mut pubsub = PubSub::new(boot_id);
        for (peer, sent) in sent_before_restart {
            pubsub.set_sent_before_restart(peer, sent);
        }
        let (feed_publisher, feed_subscriber) = Default::default();
        Self {
            pubsub,
            backlogs: Backlogs::default(),
            readers: Readers::default(),
            cursors: None,
            cursors_wanted_until: Instant(0),
            report_at: None,
            reported_routing: None,
            feed_publisher,
            feed_subscriber,
            has_tracking_clients: false,
            events: EventFlags::NONE,
        }
    }

    /// Returns the time of the next report or renewal.
    pub(crate) fn deadline(&self) -> Instant {
        self.feed_subscriber.deadline().min(self.report_at.unwrap_or(Instant::MAX))
    }

    /// Sends the reports and probes that are due.
    #[inline]
    pub(crate) fn flush(&mut self, context: &mut CoreContext) {
        self.report_cursors_if_due(context);
        if self.pubsub.needs_poll {
            self.pubsub.poll_windows(context);
        }
    }

    /// Drops the silent readers and the old events.
    pub(crate) fn collect_garbage(&mut self, context: &CoreContext) {
        self.readers.expire(context.now);
        self.trim_backlogs(context);
        self.backlogs.remove_closed(context.now);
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
