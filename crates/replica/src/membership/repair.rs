//! The replacement of a dead node's replicas (`replace-after`), and their return.
//!
//! A lost node stays a member. Only the desired placements change, so a repair is as safe as any
//! other membership change, even if the node is merely out of reach.

use std::collections::BTreeMap;

use kontiki_shard::balance::Placements;
use kontiki_types::{CollectBTree, GroupId, NodeId};

use super::automation::Automation;
use super::planner::Planner;

/// The reason why a lost replica stays where it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Obstacle {
    NoLeader,
    NoNode,
    Zones,
    DiskSpace,
}

/// The desired placements, as one pass changes them.
pub(super) type Draft = BTreeMap<GroupId, Vec<NodeId>>;

impl Planner {
    /// Adds the overdue nodes to the lost ones, and removes those that have their replicas back.
    pub(super) fn update_lost_nodes(&self, next: &mut Automation) {
        if next.replace_after_ms == 0 && next.lost.is_empty() {
            return next.zones.clear();
        }
        let is_member = |node: &NodeId| self.staying().any(|it| it == *node);
        next.zones.extend(self.policy.nodes.clone());
        next.zones.retain(|node, zone| !zone.is_empty() && is_member(node));

        let draft: Draft = self.placements().into_iter().collect_btree();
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
        for node in self.seen.overdue.iter().filter(|node| is_member(node)) {
            let groups = draft.iter().filter(|(_, nodes)| nodes.contains(node)).map(|(id, _)| *id);
            next.lost.entry(*node).or_insert_with(|| groups.collect());
        }
    }

    /// Adds the repairs to the policy's `changes`, and drops those that must wait.
    pub(super) fn plan_repairs(&self, current: &Placements, changes: Placements) -> Placements {
        let automation = &self.roster.automation;
        if *automation == Automation::default() {
            return changes;
        }
        let mut draft: Draft = current.iter().cloned().collect_btree();
        for (id, nodes) in changes {
            let before = &draft[&id];
            let is_requested = before.len() != nodes.len()
                || before.iter().any(|it| self.policy.retired.contains(it));
            let fits = || {
                nodes
                    .iter()
                    .all(|node| before.contains(node) || self.has_room_for(&draft, id, *node))
            };
            if is_requested || !automation.is_paused && fits() {
                draft.insert(id, nodes);
            }
        }
        for (&lost, groups) in automation.lost.iter().filter(|_| !automation.is_paused) {
            for (id, _) in current {
                let swap = match self.is_alive(lost) {
                    false if automation.replace_after_ms > 0 && draft[id].contains(&lost) => {
                        self.replacement(&draft, *id, lost).ok().map(|new| (lost, new))
                    }
                    true if groups.contains(id) && !self.is_balanced() => {
                        self.stand_in(&draft, *id, lost).map(|old| (old, lost))
                    }
                    _ => None,
                };
                if let Some(((old, new), nodes)) = swap.zip(draft.get_mut(id)) {
                    nodes.iter_mut().filter(|node| **node == old).for_each(|node| *node = new);
                }
            }
        }
        current
            .iter()
            .filter_map(|(id, before)| draft.remove_entry(id).filter(|(_, after)| after != before))
            .collect()
    }

    /// Returns whether the policy gives a returning node its share.
    fn is_balanced(&self) -> bool {
        self.policy.balances && self.configuration.as_ref().is_some_and(|it| it.groups().len() > 1)
    }

    /// Returns the node that should take over a lost node's replica.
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
        require(Obstacle::DiskSpace, &|node| self.has_room_for(draft, group, node))?;
        let cost = |node: &NodeId| {
            (neighbours(*node), self.seen.sick.contains(node), replica_count(draft, *node))
        };
        candidates.into_iter().min_by_key(cost).ok_or(Obstacle::NoNode)
    }

    /// Returns the node that should give its replica back to one that has returned.
    fn stand_in(&self, draft: &Draft, group: GroupId, returned: NodeId) -> Option<NodeId> {
        let nodes = draft.get(&group).filter(|nodes| !nodes.contains(&returned))?;
        let is_eligible = self.is_ready(returned)
            && !self.policy.retired.contains(&returned)
            && self.has_room_for(draft, group, returned);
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

    /// Returns whether a node's disk can take a group, besides those that are on their way to it.
    fn has_room_for(&self, draft: &Draft, group: GroupId, node: NodeId) -> bool {
        let is_voter = |id| self.seen.groups.get(id).is_some_and(|it| it.nodes.contains(&node));
        let incoming = draft
            .iter()
            .filter(|(id, nodes)| **id == group || nodes.contains(&node) && !is_voter(*id));
        self.has_room(node, incoming.filter_map(|(id, _)| self.seen.group_bytes.get(id)).sum())
    }

    /// Returns whether a node's disk can take `bytes` twice: as a snapshot or log, and as state.
    pub(super) fn has_room(&self, node: NodeId, bytes: u64) -> bool {
        self.seen
            .reports
            .get(&node)
            .is_some_and(|it| it.free_bytes.is_none_or(|free| free / 2 > bytes))
    }
}

fn replica_count(draft: &Draft, node: NodeId) -> usize {
    draft.values().filter(|nodes| nodes.contains(&node)).count()
}
