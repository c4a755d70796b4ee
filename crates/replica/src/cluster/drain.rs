//! Leadership transfer at graceful shutdown, and away from a sick or cordoned node.
//!
//! Without it, each group that a stopping node leads would be leaderless until its followers time out.

use std::collections::BTreeMap;
use std::time::Duration;

use kontiki_raft::PeerState;
use kontiki_routing::Readiness;
use kontiki_types::{GroupId, Instant, NodeId};

use super::nodes::Nodes;
use crate::group::Group;
use crate::replicas::Replicas;

/// Interval between rounds of leadership transfers.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Maximum lag, in entries, of a follower that may receive leadership.
const LAG_ENTRIES_MAX: u64 = 1024;

/// The schedule of leadership transfers.
#[derive(Debug, Default)]
pub(crate) struct Drain {
    /// Time of the next round, if the node is shutting down.
    next_round_at: Option<Instant>,
}

impl Drain {
    pub(crate) fn start(&mut self, now: Instant) {
        self.next_round_at = Some(now);
    }

    /// Returns the time of the next round.
    pub(crate) fn deadline(&self) -> Instant {
        self.next_round_at.unwrap_or(Instant::MAX)
    }

    /// Returns whether a round is due, and if so schedules the next one.
    pub(crate) fn poll(&mut self, now: Instant) -> bool {
        let is_due = self.next_round_at.is_some_and(|at| at <= now);
        if is_due {
            self.next_round_at = Some(now + POLL_INTERVAL);
        }
        is_due
    }
}

/// Returns whether this node leads no group that another node could take over.
pub(crate) fn is_complete(replicas: &Replicas, nodes: &Nodes, now: Instant) -> bool {
    replicas.led().all(|(_, group)| candidates(group, nodes, now).is_empty())
}

/// Chooses a successor for each locally led group that has no transfer in progress: its `preferred`
/// leader, or else the candidate that has received the fewest groups in this round. Only the
/// candidates with the lowest `rank` count, and none without one.
pub(crate) fn plan_transfers<Rank: Ord>(
    replicas: &Replicas,
    nodes: &Nodes,
    rank: impl Fn(NodeId) -> Option<Rank>,
    preferred: &BTreeMap<GroupId, NodeId>,
    now: Instant,
) -> Vec<(GroupId, NodeId)> {
    let mut transfers = Vec::new();
    let mut assigned: BTreeMap<NodeId, usize> = BTreeMap::new();
    for (id, group) in replicas.led().filter(|(_, group)| !group.consensus().is_transferring()) {
        let status = group.consensus().status();
        let mut candidates = candidates(group, nodes, now);
        candidates.retain(|node| {
            status.peers.iter().any(|peer| {
                peer.member.node == *node
                    && peer.state == PeerState::Replicate
                    && peer.matched.0 + LAG_ENTRIES_MAX >= status.commit.0
            })
        });
        let best = candidates.iter().filter_map(|node| rank(*node)).min();
        candidates.retain(|node| best.is_some() && rank(*node) == best);
        let least_assigned = || {
            let count = |node: &NodeId| assigned.get(node).copied().unwrap_or_default();
            candidates.iter().copied().min_by_key(|node| (count(node), *node))
        };
        let preferred = preferred.get(&id).copied().filter(|node| candidates.contains(node));
        if let Some(successor) = preferred.or_else(least_assigned) {
            *assigned.entry(successor).or_default() += 1;
            transfers.push((id, successor));
        }
    }
    transfers
}

/// Returns the transfer candidates for a group: the other voters that are alive and not stopping.
/// Starting nodes are used only if none is ready.
fn candidates(group: &Group, nodes: &Nodes, now: Instant) -> Vec<NodeId> {
    let live_voters = |readiness: Readiness| -> Vec<NodeId> {
        let voters = group.consensus().membership().voters.iter();
        let peers = voters.filter_map(|voter| nodes.peer(voter.node));
        let peers =
            peers.filter(|peer| peer.readiness == readiness && nodes.is_alive(peer.id, now));
        peers.map(|peer| peer.id).collect()
    };
    let ready = live_voters(Readiness::Ready);
    if ready.is_empty() { live_voters(Readiness::Starting) } else { ready }
}
