//! Placement policies: a replication factor, zones and an even load.
//!
//! Planning is deterministic, and repeating it reaches a fixed point: a replica moves only if that
//! spreads its group over more zones, or evens out the load without concentrating the group.

use std::collections::{BTreeMap, BTreeSet};

use kontiki_types::{GroupId, NodeId};

use super::placement::Placements;
use crate::controller::NODES_PER_GROUP_MAX;

/// The constraints on replica placement. The default changes nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PlacementPolicy {
    /// The nodes that can take replicas, with their zones. The zones count only if no name is
    /// empty, so that labelling the nodes one by one moves nothing until the last.
    pub nodes: BTreeMap<NodeId, String>,
    /// The nodes that must lose their replicas.
    pub retired: BTreeSet<NodeId>,
    /// The replication factor, or `None` to keep each group's size.
    pub replicas: Option<usize>,
    /// Whether to balance the number of replicas per node.
    pub balances: bool,
}

/// A node's rating for a new replica of some group.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Suitability {
    /// It may get the replica.
    Suitable,
    /// It gets the replica only if the group lacks one, and no other node is better.
    LastResort,
    /// It must not get the replica.
    Unsuitable,
}

impl PlacementPolicy {
    /// Returns whether the policy can change a placement.
    pub fn is_active(&self) -> bool {
        self.replicas.is_some() || self.balances || self.has_zones() || !self.retired.is_empty()
    }

    /// Returns the placements that must change, given those of all groups.
    pub fn plan(&self, groups: &Placements) -> Placements {
        self.plan_with(groups, &|_, _| Suitability::Suitable)
    }

    /// Like [`PlacementPolicy::plan`], with a rating of the nodes that a group does not have yet.
    #[doc(hidden)]
    pub fn plan_with(
        &self,
        groups: &Placements,
        rate: &dyn Fn(GroupId, NodeId) -> Suitability,
    ) -> Placements {
        let mut planner =
            Balancer { policy: self, has_zones: self.has_zones(), load: BTreeMap::new() };
        for node in groups.iter().flat_map(|(_, nodes)| nodes) {
            *planner.load.entry(*node).or_default() += 1;
        }
        let changed = groups.iter().filter_map(|(id, nodes)| {
            let planned = planner.place(nodes, &|node| rate(*id, node));
            (planned != *nodes).then_some((*id, planned))
        });
        changed.collect()
    }

    fn has_zones(&self) -> bool {
        !self.nodes.is_empty() && self.nodes.values().all(|zone| !zone.is_empty())
    }
}

struct Balancer<'a> {
    policy: &'a PlacementPolicy,
    has_zones: bool,
    /// The number of replicas on each node.
    load: BTreeMap<NodeId, usize>,
}

impl Balancer<'_> {
    fn place(&mut self, current: &[NodeId], rate: &dyn Fn(NodeId) -> Suitability) -> Vec<NodeId> {
        let policy = self.policy;
        let target = policy.replicas.unwrap_or(current.len()).clamp(1, NODES_PER_GROUP_MAX);
        let mut group: Vec<NodeId> =
            current.iter().copied().filter(|node| !policy.retired.contains(node)).collect();
        while group.len() < target
            && let Some(node) = self.best_addition(&group, rate)
        {
            group.push(node);
        }
        // A group with an unavailable replica gives up none of its working ones.
        if group.iter().all(|node| policy.nodes.contains_key(node)) {
            while group.len() > target
                && let Some(at) = self.best_removal(&group)
            {
                group.remove(at);
            }
            if let Some((at, node)) = self.best_swap(&group, rate) {
                group[at] = node;
            }
        }
        if group.is_empty() {
            return current.to_vec();
        }
        current.iter().for_each(|node| *self.load.entry(*node).or_insert(1) -= 1);
        group.iter().for_each(|node| *self.load.entry(*node).or_default() += 1);
        group
    }

    /// Returns the cost of a replica on `node`: the group's other replicas in its zone, then the
    /// node's load.
    fn cost(&self, group: &[NodeId], node: NodeId) -> (usize, usize) {
        let zone = |node: &NodeId| self.policy.nodes.get(node);
        let is_neighbour =
            |other: &&NodeId| self.has_zones && **other != node && zone(other) == zone(&node);
        (group.iter().filter(is_neighbour).count(), self.load.get(&node).copied().unwrap_or(0))
    }

    fn best_addition(
        &self,
        group: &[NodeId],
        rate: &dyn Fn(NodeId) -> Suitability,
    ) -> Option<NodeId> {
        let is_free = |node: &NodeId| !group.contains(node) && !self.policy.retired.contains(node);
        let free = self.policy.nodes.keys().copied().filter(is_free);
        let mut free: Vec<_> = free.map(|node| (self.cost(group, node), node)).collect();
        free.sort_unstable();
        // Rating is costly, so it stops at the first suitable node in the best zone that has any.
        free.chunk_by(|one, other| one.0.0 == other.0.0).find_map(|peers| {
            let find =
                |wanted| peers.iter().map(|(_, node)| *node).find(|node| rate(*node) == wanted);
            find(Suitability::Suitable).or_else(|| find(Suitability::LastResort))
        })
    }

    /// Returns the position of the costliest replica. Ties spare the preferred leader.
    fn best_removal(&self, group: &[NodeId]) -> Option<usize> {
        (0..group.len()).max_by_key(|&at| self.cost(group, group[at]))
    }

    /// Returns the position of a replica that is worth moving, and its new node.
    fn best_swap(
        &self,
        group: &[NodeId],
        rate: &dyn Fn(NodeId) -> Suitability,
    ) -> Option<(usize, NodeId)> {
        let swaps = (0..group.len()).filter_map(|at| {
            let mut rest = group.to_vec();
            let old = rest.remove(at);
            let rate = |node| match node == old || rate(node) == Suitability::Suitable {
                true => Suitability::Suitable,
                false => Suitability::Unsuitable,
            };
            let new = self.best_addition(&rest, &rate).filter(|new| *new != old)?;
            let (before, after) = (self.cost(&rest, old), self.cost(&rest, new));
            let evens_load = self.policy.balances && after.0 == before.0 && after.1 + 1 < before.1;
            (after.0 < before.0 || evens_load).then_some((before, at, new))
        });
        swaps.max().map(|(_, at, new)| (at, new))
    }
}

#[cfg(test)]
mod tests {
    use kontiki_types::SplitMix64;

    use super::*;

    /// Returns a policy with one node per letter, whose zone that letter is. `.` is no zone.
    fn policy(zones: &str, replicas: Option<usize>) -> PlacementPolicy {
        let zones = zones.chars().map(|zone| zone.to_string().replace('.', ""));
        PlacementPolicy {
            nodes: (1..).map(NodeId).zip(zones).collect(),
            replicas,
            ..Default::default()
        }
    }

    fn placements(groups: &[&[u64]]) -> Placements {
        let nodes = groups.iter().map(|ids| ids.iter().copied().map(NodeId).collect());
        (1..).map(GroupId).zip(nodes).collect()
    }

    fn converge(policy: &PlacementPolicy, mut groups: Placements) -> Placements {
        for _ in 0..100 {
            let changes = policy.plan(&groups);
            if changes.is_empty() {
                return groups;
            }
            changes.into_iter().for_each(|(id, nodes)| groups[id.0 as usize - 1].1 = nodes);
        }
        panic!("no fixed point: {policy:?}");
    }

    #[test]
    fn changes_the_replication_factor_and_keeps_the_preferred_leader() {
        let five = converge(&policy(".....", Some(5)), placements(&[&[2, 3, 4]]));
        assert_eq!(five, placements(&[&[2, 3, 4, 1, 5]]));
        assert_eq!(converge(&policy(".....", Some(3)), five), placements(&[&[2, 3, 4]]));
    }

    #[test]
    fn partial_labels_and_unavailable_replicas_move_nothing() {
        assert_eq!(policy("aab.", None).plan(&placements(&[&[1, 2, 3]])), []);
        assert_eq!(policy("aabc", Some(2)).plan(&placements(&[&[1, 2, 9]])), []);
    }

    #[test]
    fn retired_node_is_replaced_within_its_zone() {
        let policy = PlacementPolicy { retired: [NodeId(1)].into(), ..policy("abcba", None) };
        assert_eq!(policy.plan(&placements(&[&[1, 2, 3]])), placements(&[&[2, 3, 5]]));
    }

    #[test]
    fn random_clusters_converge_to_the_widest_spread() {
        for seed in 0..500 {
            let mut random = SplitMix64::new(seed);
            let mut below = |bound: u64| random.number() % bound;
            let (nodes, zone_count) = (1 + below(9), 1 + below(4));
            let zones: String =
                (0..nodes).map(|_| (b'a' + below(zone_count) as u8) as char).collect();
            let replicas = 1 + below(6) as usize;
            let policy =
                PlacementPolicy { balances: below(2) == 0, ..policy(&zones, Some(replicas)) };
            let groups = (1..=1 + below(12) as u32)
                .map(|id| (GroupId(id), (1..=1 + below(nodes)).map(NodeId).collect()));
            let groups = converge(&policy, groups.collect());
            let load = |node: &NodeId| groups.iter().filter(|(_, it)| it.contains(node)).count();
            for (_, group) in &groups {
                assert_eq!(group.len(), replicas.min(nodes as usize), "seed {seed}");
                let in_zone =
                    |zone: &String| group.iter().filter(|it| policy.nodes[it] == *zone).count();
                for member in group {
                    let own = &policy.nodes[member];
                    for (other, zone) in policy.nodes.iter().filter(|it| !group.contains(it.0)) {
                        assert!(in_zone(zone) + 1 >= in_zone(own), "seed {seed}");
                        let is_uneven = zone == own && load(other) + 1 < load(member);
                        assert!(!(policy.balances && is_uneven), "seed {seed}");
                    }
                }
            }
        }
    }
}
