//! The messages that a node exchanges for its clients: [pub/sub](crate::pubsub), keyspace
//! notifications, and the [change feeds](crate::change_feed) that invalidate client-side caches.

mod delivery;
mod feeds;

use kontiki_commands::EventFlags;
use kontiki_types::NodeId;

use crate::change_feed::{Publisher, Subscriber};
use crate::peer::BootId;
use crate::pubsub::PubSub;

#[derive(Debug)]
pub(crate) struct Messaging {
    pub(crate) pubsub: PubSub,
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
            feed_publisher,
            feed_subscriber,
            has_tracking_clients: false,
            events: EventFlags::NONE,
        }
    }
}
