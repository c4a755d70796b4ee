//! Reconciliation of a group's membership with its desired placement, one change at a time.
//!
//! A group's own log is the authority on its membership, and the controller stores only the desired
//! placement (rule "one membership"). The leader compares the two. It adds missing replicas first,
//! so that the replica count never dips, and then removes unwanted ones. An unwanted leader
//! transfers leadership.
//!
//! Finally, leadership goes to the preferred leader from [`leaders`], which balances leaderships
//! over the nodes. Each leader decides from its local view, and [`TransferPacing`] keeps two that disagree
//! from passing a group back and forth.

mod backoff;

use std::collections::{BTreeMap, BTreeSet};

use kontiki_raft::{PeerState, Status};
use kontiki_routing::{ChangeKind, NodeInfo, Readiness};
use kontiki_shard::balance::PlacementPolicy;
use kontiki_shard::{Configuration, balance};
use kontiki_types::{CollectBTree, GroupId, NodeId, ReplicaId};

use crate::ownership::CONTROLLER;

pub use backoff::TransferPacing;

/// Maximum number of controller replicas.
pub const CONTROLLER_REPLICAS_MAX: usize = 5;

/// Maximum lag, in entries, of a follower that may receive leadership.
const LAG_ENTRIES_MAX: u64 = 64;

/// Layout of replica ids in a group that joined after bootstrap: this flag bit, the group's
/// generation, and the index of the entry that added the replica.
const JOINED: u64 = 1 << 63;
const GENERATION_SHIFT: u32 = 31;
const INDEX_MASK: u64 = (1 << GENERATION_SHIFT) - 1;

/// The next reconciliation step for a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Placing {
    /// Make this change.
    Change(ChangeKind),
    /// Try again later: a change is in progress, or a required node is unavailable.
    Wait,
    /// The group matches its desired placement.
    Settled,
}

/// Returns the leader's next step towards having replicas on `wanted`, and `leader`, if any, as the
/// leader. `nodes` lists all known nodes, each with whether it is alive.
pub fn place(
    status: &Status,
    wanted: &[NodeId],
    leader: Option<NodeId>,
    nodes: &[(NodeInfo, bool)],
) -> Placing {
    let membership = &status.membership;
    if membership.is_joint() || status.membership_id.index > status.commit {
        return Placing::Wait;
    }
    let alive = |node: NodeId| nodes.iter().find(|(info, alive)| info.id == node && *alive);
    let is_voter = |node: NodeId| membership.voters.iter().any(|voter| voter.node == node);
    let missing = || wanted.iter().copied().filter(|node| !is_voter(*node));
    // Add all missing voters before removing any.
    if let Some((node, _)) = missing().find_map(alive) {
        return Placing::Change(ChangeKind::Add(node.id, node.incarnation));
    }
    if wanted.is_empty() {
        return Placing::Settled;
    }
    if missing().next().is_some() {
        return Placing::Wait;
    }
    let caught_up = |node: NodeId| {
        status.peers.iter().any(|peer| {
            peer.member.node == node
                && peer.state == PeerState::Replicate
                && peer.matched.0 + LAG_ENTRIES_MAX >= status.commit.0
        })
    };
    let me = status.me.node;
    let members = membership.members().map(|member| member.node);
    let unwanted: Vec<NodeId> = members.filter(|node| !wanted.contains(node)).collect();
    // An unwanted leader transfers leadership, and its successor removes it.
    if unwanted.contains(&me) {
        let may_lead = |node: &NodeId| {
            alive(*node).is_some_and(|(info, _)| info.readiness == Readiness::Ready)
        };
        let candidates = leader.into_iter().chain(wanted.iter().copied());
        let successor = candidates.filter(may_lead).find(|node| caught_up(*node));
        return successor
            .map_or(Placing::Wait, |successor| Placing::Change(ChangeKind::Transfer(successor)));
    }
    // Remove the failed members first, so that the working ones keep their majority.
    let is_working = |node: NodeId| {
        let directory = alive(node).map(|(info, _)| (info.id, info.incarnation));
        membership.members().any(|member| Some((member.node, member.incarnation)) == directory)
    };
    if let Some(node) = unwanted.into_iter().min_by_key(|node| is_working(*node)) {
        return Placing::Change(ChangeKind::Remove(node));
    }
    match leader.filter(|leader| *leader != me) {
        Some(leader) if caught_up(leader) => Placing::Change(ChangeKind::Transfer(leader)),
        Some(_) => Placing::Wait,
        None => Placing::Settled,
    }
}

/// Returns the change that readmits a member whose node is alive on a new data directory. The
/// leader removes the old member, and adds the new one as a learner (rule "who may vote").
pub fn readmission(status: &Status, nodes: &[(NodeInfo, bool)]) -> Option<ChangeKind> {
    status.membership.members().find_map(|member| {
        let (info, _) = nodes.iter().find(|(info, alive)| *alive && info.id == member.node)?;
        (info.incarnation != member.incarnation)
            .then_some(ChangeKind::Add(info.id, info.incarnation))
    })
}

/// Returns the desired placement of an unsharded store's group, which has no controller to record
/// one. `voters` should start with the leader, which then keeps its replica.
pub fn unsharded_nodes(voters: Vec<NodeId>, policy: &PlacementPolicy) -> Vec<NodeId> {
    // Without a fixed size, a leader could not tell that a move is half done.
    let changed =
        policy.replicas.and_then(|_| policy.plan(&vec![(GroupId(0), voters.clone())]).pop());
    changed.map_or(voters, |(_, nodes)| nodes)
}

/// Returns [`controller_nodes`], spread over the zones of `policy`. The number is even if it would
/// otherwise be below the replication factor.
pub fn controller_nodes_in_zones(
    configuration: &Configuration,
    members: &[NodeId],
    policy: &PlacementPolicy,
) -> Vec<NodeId> {
    let hosts: BTreeSet<&NodeId> =
        configuration.groups().flat_map(|(_, it)| &it.nodes).collect_btree();
    let mut nodes = policy.nodes.clone();
    nodes.retain(|node, _| hosts.contains(node));
    let floor = policy.replicas.unwrap_or(0).min(hosts.len()).min(CONTROLLER_REPLICAS_MAX);
    let count = controller_nodes(configuration, members).len().max(floor);
    let policy = PlacementPolicy { nodes, replicas: Some(count), ..PlacementPolicy::default() };
    // Start from all members, so that the policy picks the one to remove after a move's first half.
    let mut current: Vec<NodeId> =
        members.iter().copied().filter(|it| hosts.contains(it)).collect();
    if current.len() < count || current.iter().any(|node| !policy.nodes.contains_key(node)) {
        let (up, down): (Vec<&NodeId>, _) =
            hosts.into_iter().partition(|node| policy.nodes.contains_key(node));
        let added = up.into_iter().chain(down).filter(|node| !members.contains(node));
        current = current.into_iter().chain(added.copied()).take(count).collect();
    }
    unsharded_nodes(current, &policy)
}

/// Returns the preferred leader of each group, balanced over the nodes that are alive and ready.
/// Includes the controller, whose current members are `controller`.
pub fn leaders(
    configuration: &Configuration,
    controller: &[NodeId],
    nodes: &[(NodeInfo, bool)],
) -> BTreeMap<GroupId, NodeId> {
    let up = nodes
        .iter()
        .filter(|(info, alive)| *alive && info.readiness == Readiness::Ready)
        .map(|(info, _)| info.id);
    let up: BTreeSet<NodeId> = up.collect_btree();
    let mut leaders = balance::leaders(configuration, &up);
    let mut controller = controller_nodes(configuration, controller).into_iter();
    if let Some(node) = controller.find(|node| up.contains(node)) {
        leaders.insert(CONTROLLER, node);
    }
    leaders
}

/// Returns the controller's desired placement, which always has an odd number of nodes. Only nodes
/// that host data groups qualify, and current members are preferred.
pub fn controller_nodes(configuration: &Configuration, members: &[NodeId]) -> Vec<NodeId> {
    let mut replicas: BTreeMap<NodeId, usize> = BTreeMap::new();
    for node in configuration.groups().flat_map(|(_, group)| &group.nodes) {
        *replicas.entry(*node).or_default() += 1;
    }
    let max = replicas.len().min(CONTROLLER_REPLICAS_MAX);
    let count = max.saturating_sub(usize::from(max.is_multiple_of(2))).max(1);
    let current = members.iter().copied().filter(|node| replicas.contains_key(node));
    let added = replicas.keys().copied().filter(|node| !members.contains(node));
    current.chain(added).take(count).collect()
}

/// Returns the id of the first replica of a group that joined at the controller's log index
/// `joined`. The id is unique across the group's generations.
pub fn first_replica(joined: u64) -> ReplicaId {
    ReplicaId(JOINED | (joined & u64::from(u32::MAX)) << GENERATION_SHIFT | 1)
}

/// Returns the generation of a replica's group: the controller's log index at which it joined, or 0
/// for an initial group.
pub fn generation_of(replica: ReplicaId) -> u64 {
    if replica.0 & JOINED == 0 { 0 } else { (replica.0 & !JOINED) >> GENERATION_SHIFT }
}

/// Returns the id of the replica added at `index` in the same group as `sibling`. Returns `None`
/// for an initial group, whose replica ids have a different layout.
pub(crate) fn later_replica(sibling: ReplicaId, index: u64) -> Option<ReplicaId> {
    (sibling.0 & JOINED != 0).then_some(ReplicaId(sibling.0 & !INDEX_MASK | index & INDEX_MASK))
}

#[cfg(test)]
mod tests;
