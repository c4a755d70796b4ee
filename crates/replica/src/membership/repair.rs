//! The replacement of the replicas on lost nodes (`replace-after`) and on full disks, and their return.
//!
//! A lost node stays a member. Only the desired placements change, so a repair is as safe as any
//! other membership change, even if the node is merely out of reach.

use std::collections::BTreeSet;
use std::time::Duration;

use kontiki_types::{CollectBTree, GroupId, NodeId};

use super::automation::Automation;
use super::planner::{Draft, PlacementPlanner};
use crate::silence;

/// The reason why a replica stays where it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Obstacle {
    NoLeader,
    NoNode,
    Zones,
    DiskSpace,
}

impl PlacementPlanner {
    pub(super) fn replace_after(&self) -> Option<Duration> {
        Some(Duration::from_millis(self.roster.automation.replace_after_ms))
            .filter(|it| !it.is_zero())
    }

    /// Returns the nodes that have been stalled for `replace-after`.
    pub(crate) fn overdue_nodes(&self) -> Vec<NodeId> {
        let is_overdue =
            |node: &NodeId| self.replace_after().is_some_and(|it| self.stall(*node).total >= it);
        self.staying().filter(|node| self.is_unreliable(*node) && is_overdue(node)).collect()
    }

    /// Returns the stopped nodes whose place a new node takes. Under `auto`, that one would get replicas
    /// anyway, so it need not wait for `replace-after`.
    fn superseded_nodes(&self, draft: &Draft) -> Vec<NodeId> {
        let is_stopped =
            |node: &NodeId| !self.is_alive(*node) && self.stall(*node).total >= silence::STOPPED;
        let is_new =
            |node: &NodeId| replica_count(draft, *node) == 0 && !self.policy.retired.contains(node);
        let applies = self.roster.has_auto_groups()
            && self.replace_after().is_some()
            && !self.roster.is_paused();
        let stopped = self.staying().filter(|node| applies && is_stopped(node));
        stopped.filter(|_| self.policy.nodes.keys().any(is_new)).collect()
    }

    pub(super) fn rescues_full_groups(&self) -> bool {
        self.roster.has_auto_groups() || self.replace_after().is_some()
    }

    pub(super) fn has_lost_voter(&self, group: GroupId) -> bool {
        self.roster.automation.lost.keys().any(|it| self.is_voter(group, *it) && self.is_lost(*it))
    }

    /// Adds the overdue nodes to the lost ones, and removes those that have their replicas back.
    pub(super) fn update_lost_nodes(&self, next: &mut Automation) {
        if next.replace_after_ms == 0 && next.lost.is_empty() {
            return next.zones.clear();
        }
        let is_member = |node: &NodeId| self.staying().any(|it| it == *node);
        next.zones.extend(self.policy.nodes.clone());
        next.zones.retain(|node, zone| !zone.is_empty() && is_member(node));

        let draft = self.draft();
        let is_restored = |node: NodeId, groups: &[GroupId]| {
            self.is_ready(node)
                && self.policy.nodes.contains_key(&node)
                && groups.iter().all(|id| {
                    self.stand_in(&draft, *id, node).is_none()
                        && draft.get(id).is_none_or(|nodes| self.has_reached(*id, nodes))
                })
        };
        // A balanced store needs no record of what the node had.
        next.lost.retain(|node, groups| {
            is_member(node) && !is_restored(*node, if self.is_balanced() { &[] } else { groups })
        });
        for node in self
            .seen
            .overdue
            .iter()
            .chain(&self.superseded_nodes(&draft))
            .filter(|node| is_member(node))
        {
            let groups = draft.iter().filter(|(_, nodes)| nodes.contains(node)).map(|(id, _)| *id);
            next.lost.entry(*node).or_insert_with(|| groups.collect());
        }
    }

    /// Moves replicas off lost nodes and full disks, and redirects the copies that wait for space.
    pub(super) fn plan_repairs(&self, draft: &mut Draft) {
        let automation = &self.roster.automation;
        for (&id, &node) in
            self.seen.awaiting_space.iter().filter(|_| self.policy.balances || self.is_automated())
        {
            if !self.is_voter(id, node) {
                self.replace(draft, id, node);
                self.withdraw(draft, id, node);
            }
        }
        if automation.is_paused || !self.is_automated() {
            return;
        }
        let ids: Vec<GroupId> = draft.keys().copied().collect();
        let lost = automation.lost.keys().copied().filter(|it| self.is_lost(*it));
        for node in
            lost.chain(self.superseded_nodes(draft)).filter(|_| self.replace_after().is_some())
        {
            ids.iter().for_each(|id| self.replace(draft, *id, node));
        }
        for &id in ids.iter().filter(|_| self.rescues_full_groups()) {
            // Nodes that join during the move still get their share of it.
            let voters = self.seen.groups.get(&id).map_or(&[][..], |it| &it.nodes);
            if self.lacks_space(&draft[&id]) || self.lacks_space(voters) {
                self.seen.full.iter().for_each(|node| self.replace(draft, id, *node));
            }
        }
        self.relieve_targets(draft);
        for (&node, groups) in
            automation.lost.iter().filter(|(it, _)| !self.is_lost(**it) && !self.is_balanced())
        {
            for &id in groups {
                if let Some(old) = self.stand_in(draft, id, node) {
                    swap(draft, id, old, node);
                }
            }
        }
    }

    /// Moves the groups that are to receive slots off the nodes without space. Those may get space only
    /// by giving away these slots.
    fn relieve_targets(&self, draft: &mut Draft) {
        let tight: Vec<NodeId> = self.staying().filter(|it| self.offered_space(*it) == 0).collect();
        let plan = self.roster.automation.plan.as_ref().filter(|_| !tight.is_empty());
        let remaining = plan.zip(self.configuration.as_ref()).map(|(plan, it)| plan.remaining(it));
        let targets: BTreeSet<GroupId> =
            remaining.into_iter().flatten().map(|(_, to)| to).collect_btree();
        for id in targets {
            tight.iter().for_each(|node| self.replace(draft, id, *node));
        }
    }

    /// Returns whether a group on these nodes refuses writes, because every majority has a full disk.
    pub(super) fn lacks_space(&self, nodes: &[NodeId]) -> bool {
        let is_full = |node: &NodeId| self.seen.full.contains(node);
        let writable = nodes.iter().filter(|node| self.is_alive(**node) && !is_full(node));
        2 * writable.count() <= nodes.len() && nodes.iter().any(is_full)
    }

    /// Moves a group's replica off a node, if it has one there, and another node can take it.
    fn replace(&self, draft: &mut Draft, group: GroupId, old: NodeId) {
        if draft.get(&group).is_some_and(|nodes| nodes.contains(&old))
            && let Ok(new) = self.replacement(draft, group, old)
        {
            swap(draft, group, old, new);
        }
    }

    /// Leaves a replica with the voter that has it, in place of a node that cannot take it. Slots may
    /// then move instead, which they cannot while their group waits for a copy.
    fn withdraw(&self, draft: &mut Draft, group: GroupId, new: NodeId) {
        let can_stay = |node: &&NodeId| {
            self.policy.nodes.contains_key(node)
                && !self.policy.retired.contains(node)
                && draft.get(&group).is_some_and(|nodes| !nodes.contains(node))
        };
        if let Some(&old) =
            self.seen.groups.get(&group).and_then(|it| it.nodes.iter().find(can_stay))
        {
            swap(draft, group, new, old);
        }
    }

    /// Returns whether the policy gives a returning node its share.
    fn is_balanced(&self) -> bool {
        self.policy.balances && self.configuration.as_ref().is_some_and(|it| it.groups().len() > 1)
    }

    /// Returns the node that should take over the replica of `lost`.
    pub(super) fn replacement(
        &self,
        draft: &Draft,
        group: GroupId,
        lost: NodeId,
    ) -> Result<NodeId, Obstacle> {
        if !self.has_live_leader(group) {
            return Err(Obstacle::NoLeader);
        }
        let nodes = &draft[&group];
        let neighbours = |node| self.zone_neighbours(nodes, lost, node);
        // After the loss of a zone, no other zone may become one that the group cannot lose.
        let neighbours_max =
            neighbours(lost).max((nodes.len().saturating_sub(1) / 2).saturating_sub(1));
        let mut candidates: Vec<NodeId> = self.policy.nodes.keys().copied().collect();
        let mut require = |obstacle, is_eligible: &dyn Fn(NodeId) -> bool| {
            candidates.retain(|node| is_eligible(*node));
            if candidates.is_empty() { Err(obstacle) } else { Ok(()) }
        };
        require(Obstacle::NoNode, &|node| {
            !nodes.contains(&node) && !self.policy.retired.contains(&node)
        })?;
        require(Obstacle::Zones, &|node| neighbours(node) <= neighbours_max)?;
        require(Obstacle::DiskSpace, &|node| {
            self.has_space_for(draft, group, node)
                && self.offered_space(node) > 0
                && !self.seen.full.contains(&node)
        })?;
        let cost = |node: &NodeId| {
            let is_unhealthy = self.seen.sick.contains(node) || self.is_unreliable(*node);
            (
                neighbours(*node),
                is_unhealthy,
                !self.is_voter(group, *node),
                replica_count(draft, *node),
            )
        };
        candidates.into_iter().min_by_key(cost).ok_or(Obstacle::NoNode)
    }

    /// Returns the node that should give its replica back to one that has returned.
    fn stand_in(&self, draft: &Draft, group: GroupId, returned: NodeId) -> Option<NodeId> {
        let nodes = draft.get(&group).filter(|nodes| !nodes.contains(&returned))?;
        let is_eligible = self.is_ready(returned)
            && !self.policy.retired.contains(&returned)
            && self.has_space_for(draft, group, returned);
        let keeps_spread = |old: &NodeId| {
            self.zone_neighbours(nodes, *old, returned) <= self.zone_neighbours(nodes, *old, *old)
        };
        let cost = |node: &NodeId| {
            (
                !self.is_alive(*node),
                self.zone_neighbours(nodes, *node, *node),
                replica_count(draft, *node),
                *node,
            )
        };
        nodes.iter().copied().filter(|old| is_eligible && keeps_spread(old)).max_by_key(cost)
    }

    /// Returns how many of `nodes`, other than `replaced`, share the zone of `node`.
    fn zone_neighbours(&self, nodes: &[NodeId], replaced: NodeId, node: NodeId) -> usize {
        let zone = |node: &NodeId| {
            self.policy
                .nodes
                .get(node)
                .or(self.roster.automation.zones.get(node))
                .filter(|it| !it.is_empty())
        };
        nodes
            .iter()
            .filter(|other| {
                **other != replaced && zone(other).is_some() && zone(other) == zone(&node)
            })
            .count()
    }
}

fn swap(draft: &mut Draft, group: GroupId, old: NodeId, new: NodeId) {
    let nodes = draft.get_mut(&group).into_iter().flatten();
    nodes.filter(|node| **node == old).for_each(|node| *node = new);
}

fn replica_count(draft: &Draft, node: NodeId) -> usize {
    draft.values().filter(|nodes| nodes.contains(&node)).count()
}
