//! Operator actions for groups that join and leave. A new group is bootstrapped on one node, and
//! then replicated to the others. The replicas of a departed group are removed.

use std::collections::{BTreeMap, BTreeSet};

use kontiki_replica::ownership::CONTROLLER;
use kontiki_routing::FIRST_GROUP;
use kontiki_shard::GroupRef;
use kontiki_types::{CollectBTree, GroupId, Incarnation, Instant, NodeId};

use super::Swarm;
use super::operator::Goal;
use crate::store_cluster::StoreCluster;

/// The maximum number of data groups.
const GROUPS_MAX: usize = 5;

/// The bootstrap progress of joining groups and of a late controller.
#[derive(Debug, Default)]
pub(super) struct GroupBootstrap {
    /// The node on which each joined group is bootstrapped. A claim never changes.
    claims: BTreeMap<GroupRef, (NodeId, Incarnation)>,
    /// The joined groups that are fully replicated.
    replicated: BTreeSet<GroupRef>,
    /// The time at which to enable sharding. The following fields hold the controller's bootstrap
    /// node, whether the group's log has recorded that node, and whether the controller is fully
    /// replicated.
    shard_at: Option<Instant>,
    controller: Option<(NodeId, Incarnation)>,
    is_shared: bool,
    is_controller_replicated: bool,
}

impl GroupBootstrap {
    /// Returns the number of joined groups that are fully replicated.
    pub(super) fn joins(&self) -> u64 {
        self.replicated.len() as u64
    }

    /// Returns whether losing the disk of `node` could lose a group that is not replicated yet.
    pub(super) fn needs(&self, node: NodeId) -> bool {
        let mut claims = self.claims.iter().filter(|(group, _)| !self.replicated.contains(group));
        let controller = self.controller.filter(|_| !self.is_controller_replicated);
        claims.any(|(_, (claimed, _))| *claimed == node)
            || controller.is_some_and(|(claimed, _)| claimed == node)
    }

    /// Schedules sharding to be enabled by time `at`.
    pub(super) fn schedule_sharding(&mut self, at: Instant) {
        self.shard_at = Some(self.shard_at.map_or(at, |before| before.min(at)));
    }

    /// Returns the controller's bootstrap node, once sharding is due. The node's disk must satisfy
    /// `is_healthy`.
    pub(super) fn controller_node(
        &mut self,
        now: Instant,
        cluster: &StoreCluster,
        is_healthy: impl Fn(NodeId) -> bool,
    ) -> Option<NodeId> {
        if self.is_shared || self.shard_at.is_none_or(|at| at > now) {
            return None;
        }
        let chosen = self.controller.or_else(|| {
            let node = cluster.leader_of(FIRST_GROUP).filter(|&node| is_healthy(node))?;
            Some((node, cluster.incarnation(node)))
        });
        self.controller = chosen;
        chosen.map(|(node, _)| node)
    }

    /// Records that the group's log designates `node` to bootstrap the controller.
    pub(super) fn is_shared(&mut self, node: NodeId) {
        self.is_shared = self.controller.is_some_and(|(chosen, _)| chosen == node);
    }
}

impl Swarm {
    /// Returns an id for a new group: one that is unused and has no replicas left.
    pub(super) fn free_group(&self) -> Option<GroupId> {
        let configuration = self.cluster.configuration()?;
        let groups: BTreeSet<GroupId> = configuration.groups().map(|(id, _)| id).collect_btree();
        if groups.len() >= GROUPS_MAX || !self.cluster.all_running() {
            return None;
        }
        let is_free = |id: &GroupId| !groups.contains(id) && !self.cluster.has_any_replica(*id);
        (1..).map(GroupId).find(is_free)
    }

    /// Bootstraps and replicates joined groups, and removes departed ones.
    pub(super) fn reconcile_groups(&mut self) {
        self.reconcile_controller();
        let Some(configuration) = self.cluster.configuration() else { return };
        self.cluster.remove_departed_groups();
        let joined = configuration.groups().filter(|(_, entry)| entry.joined > 0);
        for (id, entry) in joined {
            let group = GroupRef { id, joined: entry.joined };
            if self.bootstrap.replicated.contains(&group) {
                continue;
            }
            let mut nodes = entry.nodes.iter().copied();
            let claim = self.bootstrap.claims.get(&group).copied().or_else(|| {
                let suspects = &self.damage_map.suspects;
                let is_healthy = |node: &NodeId| {
                    self.cluster.is_running(*node)
                        && !suspects.contains(node)
                        && !self.swapped.contains(node)
                };
                let node = nodes.find(is_healthy)?;
                Some((node, self.cluster.incarnation(node)))
            });
            let Some((node, incarnation)) = claim else { continue };
            self.bootstrap.claims.insert(group, (node, incarnation));
            if self.cluster.incarnation(node) == incarnation {
                self.cluster.bootstrap_group(group, node);
            }
            if self.cluster.groups().contains(&id) && self.replicate_group(id, CONTROLLER) {
                self.bootstrap.replicated.insert(group);
            }
        }
    }

    /// Bootstraps and replicates the controller of a store that is enabling sharding.
    fn reconcile_controller(&mut self) {
        let GroupBootstrap {
            controller,
            is_shared,
            is_controller_replicated: is_controller_spread,
            ..
        } = self.bootstrap;
        let Some((node, incarnation)) = controller.filter(|_| is_shared && !is_controller_spread)
        else {
            return;
        };
        if self.cluster.incarnation(node) == incarnation {
            self.cluster.bootstrap_controller(node);
        }
        if self.cluster.groups().contains(&CONTROLLER) {
            self.bootstrap.is_controller_replicated = self.replicate_group(CONTROLLER, FIRST_GROUP);
        }
    }

    /// Returns whether every node with a replica of `reference` has a replica of `group`, too. Adds
    /// missing replicas.
    fn replicate_group(&mut self, group: GroupId, reference: GroupId) -> bool {
        let voters = |target| {
            let leader = self.cluster.leader_of(target)?;
            let membership = self.cluster.membership_of(target, leader)?;
            Some(
                membership
                    .voters
                    .iter()
                    .map(|voter| voter.node)
                    .collect_btree::<BTreeSet<NodeId>>(),
            )
        };
        let Some(current) = voters(group) else { return false };
        // The reference group may have left.
        let all = match self.cluster.groups().contains(&reference) {
            true => voters(reference),
            false => Some(BTreeSet::new()),
        };
        let Some(all) = all else { return false };
        let leaving: BTreeSet<NodeId> = self.operator.leaving().collect_btree();
        let missing = all.into_iter().filter(|node| !current.contains(node));
        let missing: Vec<_> = missing.filter(|node| !leaving.contains(node)).collect();
        for &node in &missing {
            let goal = Goal::Add(node);
            if !self.operator.goals().contains(&goal) {
                self.add_goal_first(goal);
            }
        }
        missing.is_empty() && current.len() > 1
    }

    /// Describes the joined groups that are not yet bootstrapped or fully replicated.
    pub(super) fn pending_groups(&self) -> Vec<String> {
        let Some(configuration) = self.cluster.configuration() else { return Vec::new() };
        let mut pending = Vec::new();
        if let Some((node, incarnation)) = self.bootstrap.controller
            && !self.bootstrap.is_controller_replicated
        {
            let now = self.cluster.incarnation(node);
            pending.push(format!("the controller of {node} ({incarnation:?}, now {now:?})"));
        }
        for (id, entry) in configuration.groups().filter(|(_, entry)| entry.joined > 0) {
            let group = GroupRef { id, joined: entry.joined };
            if !self.bootstrap.replicated.contains(&group) {
                let claim = self.bootstrap.claims.get(&group);
                let now = claim.map(|(node, _)| self.cluster.incarnation(*node));
                pending.push(format!("{group:?} of {claim:?}, now {now:?}"));
            }
        }
        pending
    }
}
