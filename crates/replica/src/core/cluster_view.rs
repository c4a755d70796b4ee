//! The transport of the packets of `ClusterView`, which is in `kontiki-session`.

use kontiki_types::NodeId;

use super::Core;

impl Core {
    /// Returns the peers with which this node can exchange packets of the cluster view.
    pub fn view_peers(&self) -> Vec<NodeId> {
        self.context.nodes.peer_ids().filter(|&peer| self.shares_view_with(peer)).collect()
    }

    /// Sends a packet, unless the peer is not among [`Core::view_peers`].
    pub fn send_view_packet(&mut self, to: NodeId, packet: &[u8]) {
        if self.shares_view_with(to) {
            self.context.frames.to(to).view_packet(packet);
        }
    }

    fn shares_view_with(&self, peer: NodeId) -> bool {
        self.context.nodes.peer(peer).is_some() && !self.context.nodes.is_outdated(peer)
    }
}
