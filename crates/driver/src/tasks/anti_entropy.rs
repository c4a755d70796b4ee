//! Anti-entropy for the cluster metadata.
//!
//! A node exchanges profiles with a peer when its own has changed, or the peer has restarted. A
//! stable cluster thus sends nothing.

use std::collections::BTreeMap;
use std::time::Duration;

use kontiki_net::proto::NodeProfile;
use kontiki_routing::NodeInfo;
use kontiki_types::{Incarnation, Instant, NodeId};

use crate::context::Context;

/// The delay after a failed exchange.
const RETRY_DELAY: Duration = Duration::from_millis(250);

/// A version of this node's profile, and the boot of the peer that it is sent to.
type Delivery = (u64, Incarnation, u32);

#[derive(Default)]
pub(crate) struct AntiEntropy {
    /// The last seen profile of this node, and the number of its changes.
    own: NodeProfile,
    version: u64,
    peers: BTreeMap<NodeId, PeerSync>,
}

#[derive(Default)]
struct PeerSync {
    delivered: Option<Delivery>,
    /// The exchange in flight, with its ticket.
    in_flight: Option<(u64, Delivery)>,
    retry_at: Instant,
}

impl AntiEntropy {
    pub(crate) fn poll(&mut self, context: &mut Context) -> Instant {
        if self.own != context.metadata.own {
            self.own = context.metadata.own.clone();
            self.version += 1;
        }
        if self.version == 0 {
            return Instant::MAX;
        }
        let (routing, me, mut deadline) = (context.routing.clone(), context.id(), Instant::MAX);
        self.peers.retain(|id, _| routing.nodes.contains_key(id));
        for (info, _) in routing.nodes.values().filter(|(info, _)| info.id != me) {
            let NodeInfo { id, incarnation, boot, .. } = *info;
            let peer = self.peers.entry(id).or_default();
            let delivery = (self.version, incarnation, boot);
            if peer.in_flight.is_some() || peer.delivered == Some(delivery) {
                continue;
            }
            if context.now < peer.retry_at {
                deadline = deadline.min(peer.retry_at);
            } else {
                peer.in_flight = Some((context.exchange(info.clone(), false), delivery));
            }
        }
        deadline
    }

    pub(crate) fn on_exchanged(&mut self, ticket: u64, has_succeeded: bool, now: Instant) {
        for peer in self.peers.values_mut() {
            match peer.in_flight.take_if(|(sent, _)| *sent == ticket) {
                Some((_, delivery)) if has_succeeded => peer.delivered = Some(delivery),
                Some(_) => peer.retry_at = now + RETRY_DELAY,
                None => {}
            }
        }
    }
}
