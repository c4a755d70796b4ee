//! Node and client metadata that is exchanged between nodes.

use kontiki_types::{ClusterVersion, Incarnation, NodeId};

/// A node's addresses and status. It is gossiped, so an address can change without a membership
/// change.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeInfo {
    /// The node's id.
    pub id: NodeId,
    /// The incarnation of its data directory.
    pub incarnation: Incarnation,
    /// The boot counter. The info from the later boot wins.
    pub boot: u32,
    /// The process id.
    pub pid: u32,
    /// The `host:port` for Redis clients; empty if there is none.
    pub resp: String,
    /// The `host:port` for Redis clients that use TLS; empty if there is none.
    pub resp_tls: String,
    /// The `host:port` that the slot map advertises instead of `resp`; empty if there is none.
    pub resp_cluster: String,
    /// The `host:port` that the slot map advertises instead of `resp_tls`; empty if there is none.
    pub resp_cluster_tls: String,
    /// The `host:port` for peers and native clients.
    pub grpc: String,
    /// The `host:port` for metrics and health checks.
    pub http: String,
    /// The lifecycle state. A node that is not ready should be given no leaderships.
    pub readiness: Readiness,
    /// The cluster version of its data directory, which the node has permanently promised to
    /// support.
    pub cluster_version: ClusterVersion,
    /// The highest cluster version that the node will upgrade to, once all others can.
    // Invariant: at least `cluster_version`.
    pub version_max: ClusterVersion,
}

impl NodeInfo {
    /// Restores from `known` the fields that a relaying node with an older release may have
    /// dropped.
    pub fn restore_omitted(&mut self, known: &Self) {
        if known.incarnation == self.incarnation {
            self.cluster_version = self.cluster_version.max(known.cluster_version);
            if known.boot == self.boot {
                self.version_max = self.version_max.max(known.version_max);
                if self.resp_cluster.is_empty() && self.resp_cluster_tls.is_empty() {
                    self.resp_cluster.clone_from(&known.resp_cluster);
                    self.resp_cluster_tls.clone_from(&known.resp_cluster_tls);
                }
            }
        }
        self.version_max = self.version_max.max(self.cluster_version);
    }
}

/// The lifecycle state of a node's process. It only moves forward.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Readiness {
    /// The node is still applying its log.
    Starting,
    /// The node is serving.
    #[default]
    Ready,
    /// The node is shutting down.
    Stopping,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cluster_ports_survive_relay_but_not_restart() {
        let known = NodeInfo { resp_cluster: "a:7161".into(), ..NodeInfo::default() };
        let mut relayed = NodeInfo::default();
        relayed.restore_omitted(&known);
        assert_eq!(relayed, known);
        let mut restarted = NodeInfo { boot: 1, ..NodeInfo::default() };
        restarted.restore_omitted(&known);
        assert_eq!(restarted.resp_cluster, "");
    }
}
