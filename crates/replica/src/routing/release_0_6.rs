//! Forwarding beside 0.6.0, which has no flow control for replies. As a gateway, it also repeats a read
//! if any client's answer has overtaken that read's, so its replies are sent in order.

use kontiki_types::{ClusterVersion, NodeId};

use crate::cluster::Nodes;

/// Returns whether a peer knows [reply windows](super::reply_window).
pub(crate) fn has_reply_windows(nodes: &Nodes, peer: NodeId) -> bool {
    nodes.get(peer).is_some_and(|info| info.cluster_version >= ClusterVersion::SEVENTH)
}
