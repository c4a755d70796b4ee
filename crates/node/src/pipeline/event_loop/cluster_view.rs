//! The driver of the [`ClusterView`](kontiki_replica::ClusterView) and of the change feeds.

use std::sync::atomic::Ordering;

use kontiki_net::PeerEvent;
use kontiki_types::{ClusterVersion, Instant};

use super::{EventLoop, ITERATION_INTERVAL_MAX};

impl EventLoop {
    /// Reports the state of a peer connection, so that no client waits for a dead node.
    pub(super) fn report_connection_to_view(&mut self, event: &PeerEvent) {
        let (node, is_connected) = match *event {
            PeerEvent::Connected(node) => (node, true),
            PeerEvent::Disconnected(node, _) | PeerEvent::RefusedBy(node, _) => (node, false),
            _ => return,
        };
        let mut view = self.node.clients.pubsub.view();
        view.set_peers(&self.core.view_peers());
        view.set_connected(node, is_connected);
        self.poll_view_at = Instant(0);
    }

    /// Delivers the remote groups' invalidations, and has the apply stage collect keys for peers.
    /// It precedes [`EventLoop::poll_view`], so that a feed is live before its client is woken.
    pub(super) fn poll_change_feeds(&mut self) {
        let clients = &self.node.clients;
        let has_subscribers = self.core.has_change_subscribers();
        clients.pubsub.has_change_subscribers.store(has_subscribers, Ordering::Relaxed);
        clients.on_feed_output(self.core.take_feed_output());
    }

    /// Steps the view if it has packets or is due, and dispatches its output.
    pub(super) fn poll_view(&mut self) {
        let (packets, now) = (self.core.take_view_packets(), self.iteration_start);
        if packets.is_empty() && now < self.poll_view_at {
            return;
        }
        self.poll_view_at = now + ITERATION_INTERVAL_MAX / 2;
        let (clients, registry) = (&self.node.clients, &self.node.local.registry);
        let mut view = clients.pubsub.view();
        view.set_peers(&self.core.view_peers());
        view.enable_leases(
            self.node.local.routing_table().cluster_version() >= ClusterVersion::FIFTH,
        );
        for (from, packet) in &packets {
            view.receive(*from, packet, &*self.node, now);
        }
        let mut output = view.poll(&mut clients.pubsub.lock(), now);
        self.node.connections.subscriptions.set_external(view.peer_name_bytes());
        drop(view);

        self.core.set_tracking(!clients.pubsub.tracking().is_off());
        if output.needs_change_feeds {
            self.core.subscribe_to_changes();
        }
        for (to, packet) in &output.packets {
            self.core.send_view_packet(*to, packet);
        }
        for target in output.lost_targets {
            output.invalidations.extend(clients.pubsub.tracking().remove_connection(target));
        }
        registry.deliver_messages(output.invalidations, clients.pubsub.limits().subscribers());
        registry.kill_ids(&output.killed);
        registry.wake_ids(&output.woken);
    }
}
