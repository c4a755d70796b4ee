//! The planner: the next roster and the desired placements, as pure functions of a node's view.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use kontiki_raft::Membership;
use kontiki_routing::{CONTROLLER, FIRST_GROUP, GroupPlacement, NodeInfo, Readiness};
use kontiki_shard::balance::{PlacementPolicy, Placements};
use kontiki_shard::{Configuration, REMOVED_NODES_MAX};
use kontiki_types::{CollectBTree, GroupId, Incarnation, NodeId};

use super::automation::{Automation, CapacityReport, GroupSize};
use super::roster::{NodeState, Roster, RosterChange, RosterEntry};
use crate::placement::controller_nodes_in_zones;

/// The default replication factor of a sharded store.
pub const SHARDED_REPLICAS: usize = 3;

/// The time without progress from which a node counts as failing. Its reports are fresher than that.
const STALL_MIN: Duration = Duration::from_secs(2);

/// The desired placements, as one pass changes them.
pub(super) type Draft = BTreeMap<GroupId, Vec<NodeId>>;

/// A node's settings that affect placement.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeSettings {
    /// The data directory on which the node ran with these settings.
    pub incarnation: Incarnation,
    /// The failure domain; empty if it has none.
    pub zone: String,
    /// The setting `cluster-size`, or 0 without automatic membership.
    pub cluster_size: u64,
}

/// The settings of all nodes, as far as one node knows them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterSettings {
    /// The settings of each node, including the local one.
    pub nodes: BTreeMap<NodeId, NodeSettings>,
    /// The replication factor, if it is set.
    pub replicas: Option<usize>,
}

impl ClusterSettings {
    pub(crate) fn of(&self, node: &NodeInfo) -> Option<&NodeSettings> {
        self.nodes.get(&node.id).filter(|settings| settings.incarnation == node.incarnation)
    }

    pub(crate) fn is_automatic(&self, node: &NodeInfo) -> bool {
        self.of(node).is_some_and(|settings| settings.cluster_size > 0)
    }
}

/// A snapshot of a node's view of the cluster, and the plans that follow from it.
#[derive(Clone, Debug, Default)]
pub struct PlacementPlanner {
    pub(crate) roster: Arc<Roster>,
    pub(crate) configuration: Option<Arc<Configuration>>,
    /// The known nodes, each with whether it is alive.
    pub(crate) nodes: Vec<(NodeInfo, bool)>,
    /// The voters of the metadata group, starting with its leader.
    pub(crate) voters: Vec<NodeId>,
    pub(crate) policy: PlacementPolicy,
    /// Whether this node has `cluster-size`.
    pub(crate) has_cluster_size: bool,
    pub(crate) seen: Observations,
}

/// The measurements in a node's view.
#[derive(Clone, Debug, Default)]
pub(crate) struct Observations {
    /// The groups' leaders and voters.
    pub(crate) groups: BTreeMap<GroupId, GroupPlacement>,
    /// The groups' sizes, while slots are being moved.
    pub(crate) sizes: BTreeMap<GroupId, GroupSize>,
    pub(crate) replica_costs: BTreeMap<GroupId, u64>,
    /// The groups whose leaders wait for space on a node.
    pub(crate) awaiting_space: BTreeMap<GroupId, NodeId>,
    pub(crate) reports: BTreeMap<NodeId, CapacityReport>,
    /// The copies that their receivers' reports may not include yet.
    pub(crate) recent_copies: Vec<(GroupId, NodeId)>,
    /// The nodes that are sick while others are not.
    pub(crate) sick: BTreeSet<NodeId>,
    pub(crate) full: BTreeSet<NodeId>,
    pub(crate) stalls: BTreeMap<NodeId, Stall>,
    /// The nodes whose stall is confirmed to exceed `replace-after`.
    pub(crate) overdue: BTreeSet<NodeId>,
}

/// The time for which a node has neither kept up nor advanced in catching up.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Stall {
    pub(crate) current: Duration,
    /// The same, where the short runs of a crash loop do not count as progress.
    pub(crate) total: Duration,
}

impl Stall {
    pub(crate) fn at_least(self, time: Duration) -> Self {
        Self { current: self.current.max(time), total: self.total.max(time) }
    }
}

impl PlacementPlanner {
    /// Derives the policy. `is_long_down` tells a node that was stopped from one that restarts.
    pub(crate) fn with_policy(
        mut self,
        settings: &ClusterSettings,
        me: &NodeInfo,
        is_long_down: impl Fn(NodeId) -> bool,
    ) -> Self {
        self.has_cluster_size = settings.is_automatic(me);
        let available = self.nodes.iter().filter_map(|(info, is_alive)| {
            let is_available =
                *is_alive && info.readiness != Readiness::Stopping && !self.is_lost(info.id);
            Some((info.id, settings.of(info).filter(|_| is_available)?))
        });
        let inactive = self.roster.nodes.iter().filter(|(id, entry)| {
            let has_returned = self.nodes.iter().any(|(info, alive)| info.id == **id && *alive);
            entry.state == NodeState::Leaving || self.roster.has_left(**id) && !has_returned
        });
        let mut policy = PlacementPolicy {
            nodes: available.clone().map(|(id, it)| (id, it.zone.clone())).collect_btree(),
            retired: inactive.map(|(id, _)| *id).collect_btree(),
            replicas: settings.replicas.or_else(|| self.auto_replicas()),
            balances: self.has_cluster_size || self.roster.has_auto_groups(),
        };
        if settings.is_automatic(me) {
            // While the setting changes node by node, the larger size holds.
            let size = available.map(|(_, it)| it.cluster_size).max().unwrap_or(u64::MAX);
            let ids = self.nodes.iter().map(|(info, _)| info.id);
            let members: BTreeSet<NodeId> =
                ids.filter(|id| !policy.retired.contains(id)).collect_btree();
            // After a removal the ids have a gap, and one above the size is no surplus.
            let surplus = (members.len() as u64).saturating_sub(size) as usize;
            let stopped = members.into_iter().rev().filter(|id| id.0 > size && is_long_down(*id));
            policy.retired.extend(stopped.take(if self.roster.is_paused() { 0 } else { surplus }));
            let default = if self.configuration.is_some() { SHARDED_REPLICAS } else { usize::MAX };
            policy.replicas.get_or_insert(default);
        }
        self.policy = policy;
        self
    }

    /// Returns the roster.
    pub fn roster(&self) -> &Roster {
        &self.roster
    }

    /// Returns the placement policy.
    pub fn policy(&self) -> &PlacementPolicy {
        &self.policy
    }

    /// Returns the replication factor, unless it is unset or follows the number of nodes.
    pub(crate) fn fixed_replicas(&self) -> Option<usize> {
        self.policy.replicas.filter(|replicas| *replicas < usize::MAX)
    }

    pub(crate) fn metadata_group(&self) -> GroupId {
        if self.configuration.is_some() { CONTROLLER } else { FIRST_GROUP }
    }

    /// Returns a group's committed desired placement, or `None` if it has none.
    pub fn desired(&self, group: GroupId) -> Option<Vec<NodeId>> {
        let nodes = if group != self.metadata_group() {
            self.configuration.as_ref()?.group(group)?.nodes.clone()
        } else if self.roster.group() == Some(group) {
            self.roster.placement.clone()
        } else {
            self.plan_metadata_group()
        };
        (!nodes.is_empty()).then_some(nodes)
    }

    /// Returns the desired placements of all groups after the changes that are due.
    pub fn planned(&self) -> BTreeMap<GroupId, Vec<NodeId>> {
        let own = (self.metadata_group(), self.plan_metadata_group());
        let all = self.data_placements().into_iter().chain(self.plan_data_groups()).chain([own]);
        all.filter(|(_, nodes)| !nodes.is_empty()).collect_btree()
    }

    /// Checks that the other nodes can take over a node's replicas.
    ///
    /// # Errors
    /// Returns the reason for an operator.
    pub fn check_decommission(&self, node: NodeId) -> Result<(), String> {
        self.check_removal(&[node])
    }

    /// Like [`PlacementPlanner::check_decommission`], for the removal of all of `nodes`.
    ///
    /// # Errors
    /// Returns the reason for an operator.
    pub fn check_removal(&self, nodes: &[NodeId]) -> Result<(), String> {
        let remaining = self.staying().filter(|other| !nodes.contains(other)).count();
        let names: Vec<String> = nodes.iter().map(|node| format!("node {node}")).collect();
        let names = names.join(", ");
        let needed = match &self.configuration {
            Some(it) => it.groups().map(|(_, group)| group.nodes.len()).max().unwrap_or(0),
            None if self.fixed_replicas().is_some() => self.voters.len(),
            None => 0,
        };
        let needed = needed.min(self.policy.replicas.unwrap_or(needed));
        match remaining {
            0 if nodes.len() == 1 => Err(format!("{names} is the last node")),
            0 => Err("no node would remain".to_owned()),
            _ if remaining < needed => Err(format!(
                "no other node can take the replicas of {names}: groups have {needed} \
                 replicas, and only {remaining} of the nodes would remain\n\
                 hint: add a node first, or run `CONFIG SET replicas N` with the final number of nodes"
            )),
            _ => Ok(()),
        }
    }

    /// Returns the data groups of a sharded store whose desired placement must change.
    pub(crate) fn plan_data_groups(&self) -> Placements {
        self.plan(&self.data_placements(), true)
    }

    /// Returns the next roster, if it differs. `has_replica` must err on the side of `true`.
    pub(crate) fn next_roster(
        &self,
        change: Option<(NodeId, RosterChange)>,
        has_replica: impl Fn(NodeId) -> bool,
    ) -> Option<Roster> {
        let mut next = Roster { placement: self.plan_metadata_group(), ..(*self.roster).clone() };
        for (info, is_alive) in &self.nodes {
            let state = match next.state(info.id) {
                // Only the node itself is a reliable source of its address and incarnation.
                Some(_) if !is_alive => continue,
                Some(NodeState::Leaving) => NodeState::Leaving,
                _ => NodeState::Active,
            };
            next.nodes.insert(info.id, RosterEntry::new(state, info));
        }
        let placed = self.data_placements().into_iter().flat_map(|(_, nodes)| nodes);
        let placed: BTreeSet<NodeId> = placed.chain(next.placement.iter().copied()).collect_btree();
        for (&id, entry) in &mut next.nodes {
            let is_drained =
                || self.policy.retired.contains(&id) && !placed.contains(&id) && !has_replica(id);
            let change = change.filter(|(node, _)| *node == id).map(|(_, change)| change);
            entry.state = match (entry.state, change) {
                (NodeState::Active, Some(RosterChange::Decommission))
                    if self.check_decommission(id).is_ok() =>
                {
                    NodeState::Leaving
                }
                (NodeState::Retired, Some(RosterChange::Decommission)) => NodeState::Removed,
                (NodeState::Leaving, Some(RosterChange::Recommission)) => NodeState::Active,
                (NodeState::Removed, Some(RosterChange::Recommission)) => NodeState::Retired,
                (NodeState::Leaving, _) if is_drained() => NodeState::Removed,
                (NodeState::Active, _) if is_drained() => NodeState::Retired,
                (state, _) => state,
            };
            entry.is_cordoned = match (entry.state, change) {
                (NodeState::Removed | NodeState::Retired, _)
                | (_, Some(RosterChange::Uncordon)) => false,
                (_, Some(RosterChange::Cordon)) => self.roster.exists(),
                _ => self.roster.is_cordoned(id),
            };
        }
        let former = self.roster.nodes.keys().rev().filter(|id| self.roster.has_left(**id));
        former.skip(REMOVED_NODES_MAX).for_each(|id| drop(next.nodes.remove(id)));

        if self.roster.exists() {
            next.automation = self.next_automation(change.map(|(_, change)| change));
        }

        let group = self.metadata_group();
        let has_changed = next != *self.roster || self.roster.group() != Some(group);
        has_changed.then(|| Roster { version: self.roster.next_version(group), ..next })
    }

    /// Returns whether a known node is losing its replicas.
    pub(crate) fn is_draining(&self) -> bool {
        self.staying().count() < self.nodes.len()
    }

    /// Returns whether the plans may change without a change of the routing table: a node may be retired
    /// or lost, or a move may be waiting for space.
    pub(crate) fn may_change_with_time(&self) -> bool {
        self.is_draining()
            || self.staying().any(|node| self.is_unreliable(node) || self.seen.sick.contains(&node))
            || !self.seen.full.is_empty()
            || !self.roster.automation.lost.is_empty()
    }

    /// Returns the member to remove next, of which `node` is one, or `None` if the removal must wait.
    /// A group keeps a working voter that it needs in place of a failing one, unless its node is leaving.
    pub(crate) fn next_removal(
        &self,
        membership: &Membership,
        desired: &[NodeId],
        node: NodeId,
    ) -> Option<NodeId> {
        let voters = || membership.voters.iter().map(|voter| voter.node);
        let is_needed = voters().count() % 2 == 1
            && voters().any(|voter| voter == node)
            && voters().any(|voter| self.is_failing(voter))
            && !self.policy.retired.contains(&node);
        let mut unwanted = [node].into_iter().chain(voters().filter(|it| !desired.contains(it)));
        unwanted.find(|it| self.is_failing(*it)).or((!is_needed).then_some(node))
    }

    pub(super) fn is_automated(&self) -> bool {
        self.roster.automation != Automation::default()
    }

    pub(super) fn stall(&self, node: NodeId) -> Stall {
        self.seen.stalls.get(&node).copied().unwrap_or_default()
    }

    /// Returns whether a node is down or stalled.
    pub(super) fn is_failing(&self, node: NodeId) -> bool {
        !self.is_alive(node) || self.stall(node).current >= STALL_MIN
    }

    /// Returns whether a node is failing, or has yet to prove stable after repeated restarts.
    pub(super) fn is_unreliable(&self, node: NodeId) -> bool {
        !self.is_alive(node) || self.stall(node).total >= STALL_MIN
    }

    /// Returns whether the roster lists a node as lost, and it has not recovered.
    pub(super) fn is_lost(&self, node: NodeId) -> bool {
        self.roster.automation.lost.contains_key(&node) && self.is_unreliable(node)
    }

    pub(super) fn is_voter(&self, group: GroupId, node: NodeId) -> bool {
        self.seen.groups.get(&group).is_some_and(|it| it.nodes.contains(&node))
    }

    pub(super) fn draft(&self) -> Draft {
        self.placements().into_iter().collect_btree()
    }

    pub(super) fn is_alive(&self, node: NodeId) -> bool {
        self.nodes.iter().any(|(info, is_alive)| info.id == node && *is_alive)
    }

    pub(super) fn is_ready(&self, node: NodeId) -> bool {
        self.nodes.iter().any(|(info, is_alive)| {
            info.id == node && *is_alive && info.readiness == Readiness::Ready
        })
    }

    pub(super) fn has_live_leader(&self, group: GroupId) -> bool {
        self.seen
            .groups
            .get(&group)
            .and_then(|it| it.leader)
            .is_some_and(|node| self.is_alive(node))
    }

    /// Returns the desired placements of the data groups, whether the store is sharded or not.
    pub(super) fn placements(&self) -> Placements {
        if self.configuration.is_some() {
            return self.data_placements();
        }
        let stored = Some(&self.roster.placement).filter(|nodes| !nodes.is_empty());
        vec![(FIRST_GROUP, stored.unwrap_or(&self.voters).clone())]
    }

    pub(super) fn staying(&self) -> impl Iterator<Item = NodeId> {
        let ids = self.nodes.iter().map(|(info, _)| info.id);
        ids.filter(|id| !self.policy.retired.contains(id))
    }

    fn data_placements(&self) -> Placements {
        let groups = self.configuration.iter().flat_map(|it| it.groups());
        groups.map(|(id, group)| (id, group.nodes.clone())).collect()
    }

    fn plan_metadata_group(&self) -> Vec<NodeId> {
        if let Some(configuration) = &self.configuration {
            // Sorted, so that the plan does not change with the leader.
            let mut voters = self.voters.clone();
            voters.sort_unstable();
            return controller_nodes_in_zones(configuration, &voters, &self.policy);
        }
        let is_manual = self.policy.replicas.is_none() && !self.is_draining();
        let may_repair = !self.roster.automation.lost.is_empty()
            || self.is_automated()
                && !(self.seen.full.is_empty() && self.roster.placement.is_empty());
        if is_manual && !may_repair {
            return Vec::new();
        }
        let mut current = self.placements();
        current.extend(self.plan(&current, !is_manual));
        let planned = current.pop().map(|(_, nodes)| nodes).unwrap_or_default();
        // After a repair, operators change such a group directly again.
        if is_manual && are_same_nodes(&planned, &self.voters) { Vec::new() } else { planned }
    }

    /// Returns the placements that must change. Repairs go first, and so get the space first.
    fn plan(&self, current: &Placements, has_policy: bool) -> Placements {
        let mut draft: Draft = current.iter().cloned().collect_btree();
        self.plan_repairs(&mut draft);
        if has_policy && self.policy.is_active() {
            self.apply_policy(&mut draft);
        }
        let changed =
            |(id, before): &(GroupId, _)| draft.remove_entry(id).filter(|(_, it)| it != before);
        current.iter().filter_map(changed).collect()
    }

    /// Applies the policy. A replica stays on a leaving node until another can take it.
    fn apply_policy(&self, draft: &mut Draft) {
        // Only an unsharded store without a replication factor shrinks with its nodes.
        let floor = match self.fixed_replicas() {
            Some(replicas) => replicas,
            None if self.configuration.is_some() => usize::MAX,
            None => self.staying().count(),
        };
        let current = draft.iter().map(|(id, nodes)| (*id, nodes.clone())).collect();
        let changes =
            self.policy.plan_with(&current, &|id, node| self.suitability(draft, id, node));
        for (id, nodes) in changes {
            let before = &draft[&id];
            let is_ordered = before.len() != nodes.len()
                || before.iter().any(|it| self.policy.retired.contains(it));
            // The earlier changes of this pass may have taken the space.
            let fits =
                |node: &NodeId| before.contains(node) || self.has_space_for(draft, id, *node);
            if nodes.len() >= before.len().min(floor)
                && (is_ordered || !self.roster.is_paused() && !self.has_lost_voter(id))
                && nodes.iter().all(fits)
            {
                draft.insert(id, nodes);
            }
        }
    }
}

pub(super) fn are_same_nodes(one: &[NodeId], other: &[NodeId]) -> bool {
    one.len() == other.len() && one.iter().all(|node| other.contains(node))
}
