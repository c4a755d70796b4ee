//! A node's view of the health of all nodes, and the choices that follow from it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kontiki_routing::Readiness;
use kontiki_types::NodeId;

use super::judge::Sickness;

/// The measurements and the judgement of a running node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct NodeVitals {
    /// The node's sickness, if it has one.
    pub sickness: Option<Sickness>,
    /// Whether some running node cannot reach it.
    pub has_broken_link: bool,
    /// The typical time of a sync, or the age of a stalled one.
    pub sync_time: Duration,
    /// The longest pause of its process in the last minute. Up to 250 ms of a pause go unnoticed.
    pub longest_pause: Duration,
    /// The round-trip time to each peer that it reaches.
    pub round_trips: BTreeMap<NodeId, Duration>,
    /// The running nodes that it does not reach.
    pub unreachable: Vec<NodeId>,
    /// Whether it is starting, ready or stopping.
    pub(crate) readiness: Readiness,
    /// Whether it is sick only by hysteresis.
    pub(crate) is_recovering: bool,
}

impl NodeVitals {
    /// Returns the cause of the node's sickness, as a clause for operators.
    pub fn cause(&self) -> Option<String> {
        let millis = self.sync_time.as_millis();
        let peers: Vec<String> = self.unreachable.iter().map(|it| format!("node {it}")).collect();
        Some(match self.sickness? {
            _ if self.is_recovering => "it is still recovering".to_owned(),
            Sickness::SlowDisk => format!("its disk is slow, at {millis} ms per sync"),
            Sickness::FullDisk => "its disk is full".to_owned(),

            Sickness::Partitioned => format!("it has no working link to {}", peers.join(" or ")),
            Sickness::StalledDisk => format!("its disk stalls, with a sync of {millis} ms"),
        })
    }
}

/// The health of a cluster's nodes, as one of them sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ClusterHealth {
    /// The nodes with a current report.
    pub nodes: BTreeMap<NodeId, NodeVitals>,
    /// The nodes from which an operator keeps leaders and Sentinel clients.
    pub cordoned: BTreeSet<NodeId>,
    /// The nodes as which two processes have recently run, with the ids of those.
    pub duplicates: BTreeMap<NodeId, [u32; 2]>,
}

impl ClusterHealth {
    /// Returns a node's sickness, if it has one.
    pub fn sickness(&self, node: NodeId) -> Option<Sickness> {
        self.nodes.get(&node)?.sickness
    }

    /// Returns whether clients should avoid a node: it is sick, and another is not.
    pub fn should_avoid(&self, node: NodeId) -> bool {
        self.sickness(node).is_some() && self.nodes.values().any(|it| it.sickness.is_none())
    }

    /// Returns a node's rank as a leader or as the Sentinel master. Lower is better. Leaders that all
    /// nodes reach keep even a partitioned node's replicas current.
    pub fn rank(&self, node: NodeId) -> impl Ord + Copy + use<> {
        (self.handicap(node), self.has_broken_link(node))
    }

    /// Returns the rank that a node has once it has caught up.
    pub(crate) fn rank_when_ready(&self, node: NodeId) -> impl Ord + Copy + use<> {
        (self.sickness(node), self.cordoned.contains(&node), self.has_broken_link(node))
    }

    /// Returns the node that should replace a running Sentinel master, if any.
    pub fn better_master(&self, master: NodeId) -> Option<NodeId> {
        let ready = self.nodes.iter().filter(|(_, it)| it.readiness == Readiness::Ready);
        let best = ready.map(|(node, _)| *node).min_by_key(|node| self.rank(*node))?;
        (self.nodes.contains_key(&master) && self.handicap(best) < self.handicap(master))
            .then_some(best)
    }

    /// Returns whether both nodes report, and reach each other.
    pub(crate) fn are_linked(&self, from: NodeId, to: NodeId) -> bool {
        self.nodes.contains_key(&from)
            && self.nodes.get(&to).is_some_and(|it| !it.unreachable.contains(&from))
    }

    fn has_broken_link(&self, node: NodeId) -> bool {
        self.nodes.get(&node).is_some_and(|it| it.has_broken_link)
    }

    /// Returns the reasons to keep clients off a node, worst first. The first two fail `/readyz`.
    fn handicap(&self, node: NodeId) -> (Option<Sickness>, bool, bool) {
        let is_starting =
            self.nodes.get(&node).is_some_and(|it| it.readiness == Readiness::Starting);
        (self.sickness(node), is_starting, self.cordoned.contains(&node))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn starting_node_ranks_below_every_ready_one() {
        let vitals = |readiness| NodeVitals { readiness, ..NodeVitals::default() };
        let [starting, cordoned] = [NodeId(1), NodeId(2)];
        let health = ClusterHealth {
            nodes: [(starting, vitals(Readiness::Starting)), (cordoned, vitals(Readiness::Ready))]
                .into(),
            cordoned: [cordoned].into(),
            ..ClusterHealth::default()
        };
        assert!(health.rank(cordoned) < health.rank(starting));
        assert_eq!(health.better_master(starting), Some(cordoned));
        assert_eq!(health.better_master(cordoned), None);
    }
}
