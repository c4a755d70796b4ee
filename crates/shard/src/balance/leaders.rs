//! Leader placement: assigns each group a leader so that nodes lead equal numbers of groups.
//!
//! The assignment is a pure function of the configuration and the set of live nodes, so every
//! leader computes the same result locally and leaderships do not oscillate. The first node of a
//! group's desired placement is preferred. A failed node's leaderships are spread over the other
//! nodes, and return when it recovers.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use kontiki_types::{GroupId, IndirectSort, NodeId};

use crate::controller::Configuration;

/// Returns each group's preferred leader, chosen from the nodes of its desired placement that are
/// `up`. Omits groups with no live node. Two nodes' leader counts differ by more than one only if
/// no chain of leadership transfers connects them.
pub fn leaders(configuration: &Configuration, up: &BTreeSet<NodeId>) -> BTreeMap<GroupId, NodeId> {
    let mut plan = Plan::new(configuration, up);
    while plan.improve() {}
    plan.leader
}

struct Plan {
    /// Each group's candidate leaders, in order of preference.
    candidates: BTreeMap<GroupId, Vec<NodeId>>,
    leader: BTreeMap<GroupId, NodeId>,
    led: BTreeMap<NodeId, BTreeSet<GroupId>>,
}

impl Plan {
    /// Assigns each group to its first node, or to the candidate with the fewest leaderships if
    /// that node is down.
    fn new(configuration: &Configuration, up: &BTreeSet<NodeId>) -> Self {
        let mut plan =
            Self { candidates: BTreeMap::new(), leader: BTreeMap::new(), led: BTreeMap::new() };
        let mut orphans = Vec::new();
        for (id, group) in configuration.groups() {
            let nodes: Vec<NodeId> =
                group.nodes.iter().copied().filter(|node| up.contains(node)).collect();
            for node in &nodes {
                plan.led.entry(*node).or_default();
            }
            match (group.nodes.first(), nodes.first()) {
                (Some(first), Some(best)) if first == best => plan.assign(id, *best),
                (_, Some(_)) => orphans.push(id),
                _ => continue,
            }
            plan.candidates.insert(id, nodes);
        }
        for id in orphans {
            let nodes = plan.candidates.get(&id).into_iter().flatten().enumerate();
            let least = nodes.min_by_key(|(rank, node)| (plan.count(**node), *rank));
            if let Some(node) = least.map(|(_, node)| *node) {
                plan.assign(id, node);
            }
        }
        plan
    }

    fn count(&self, node: NodeId) -> usize {
        self.led.get(&node).map_or(0, BTreeSet::len)
    }

    fn assign(&mut self, group: GroupId, to: NodeId) {
        if let Some(from) = self.leader.insert(group, to)
            && let Some(led) = self.led.get_mut(&from)
        {
            led.remove(&group);
        }
        self.led.entry(to).or_default().insert(group);
    }

    /// Shifts one leadership along the shortest chain of transfers from some node to one that leads
    /// at least two fewer groups. Returns `false` if there is no such chain.
    fn improve(&mut self) -> bool {
        let mut busiest: Vec<NodeId> = self.led.keys().copied().collect();
        busiest.sort_indirect_by_key(|node| (usize::MAX - self.count(*node), *node));
        for from in busiest {
            if let Some(steps) = self.find_chain(from) {
                steps.into_iter().for_each(|(group, to)| self.assign(group, to));
                return true;
            }
        }
        false
    }

    /// Searches breadth-first for a chain from `from` to a node that leads at least two fewer
    /// groups. Returns the transfers as (group, new leader).
    fn find_chain(&self, from: NodeId) -> Option<Vec<(GroupId, NodeId)>> {
        let from_count = self.count(from);
        // Parent pointers: the group through which each node was reached, and its current leader.
        let mut reached: BTreeMap<NodeId, Option<(GroupId, NodeId)>> =
            BTreeMap::from([(from, None)]);
        let mut next = VecDeque::from([from]);
        while let Some(current) = next.pop_front() {
            for group in self.led.get(&current).into_iter().flatten() {
                for node in self.candidates.get(group).into_iter().flatten() {
                    if reached.contains_key(node) {
                        continue;
                    }
                    reached.insert(*node, Some((*group, current)));
                    if self.count(*node) + 2 <= from_count {
                        return Some(Self::trace_chain(&reached, *node));
                    }
                    next.push_back(*node);
                }
            }
        }
        None
    }

    fn trace_chain(
        reached: &BTreeMap<NodeId, Option<(GroupId, NodeId)>>,
        end: NodeId,
    ) -> Vec<(GroupId, NodeId)> {
        let (mut steps, mut to) = (Vec::new(), end);
        while let Some(Some((group, from))) = reached.get(&to) {
            steps.push((*group, to));
            to = *from;
        }
        steps
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Controller;

    fn configuration(groups: &[&[u64]]) -> Configuration {
        let groups: Vec<_> = (1..).map(GroupId).zip(groups.iter().map(|ids| nodes(ids))).collect();
        Controller::bootstrap(&groups).configuration().clone()
    }

    fn nodes(ids: &[u64]) -> Vec<NodeId> {
        ids.iter().copied().map(NodeId).collect()
    }

    fn led(groups: &[&[u64]], up: &[u64]) -> Vec<u64> {
        let assignment = leaders(&configuration(groups), &nodes(up).into_iter().collect());
        assignment.values().map(|node| node.0).collect()
    }

    fn counts(configuration: &Configuration, up: &[u64]) -> Vec<usize> {
        let up: BTreeSet<NodeId> = nodes(up).into_iter().collect();
        let assignment = leaders(configuration, &up);
        up.iter().map(|node| assignment.values().filter(|leader| *leader == node).count()).collect()
    }

    #[test]
    fn keeps_balanced_preferences() {
        assert_eq!(led(&[&[1, 2, 3], &[2, 3, 1], &[3, 1, 2]], &[1, 2, 3]), [1, 2, 3]);
        assert_eq!(
            led(&[&[1, 2, 3], &[2, 3, 1], &[3, 1, 2], &[1, 2, 3]], &[1, 2, 3]),
            [1, 2, 3, 1]
        );
    }

    #[test]
    fn rebalances_uneven_preferences() {
        assert_eq!(led(&[&[1, 2, 3], &[1, 2, 3], &[1, 2, 3]], &[1, 2, 3]), [2, 3, 1]);
        // Node 1 can shed a leadership to node 3 only via node 2.
        assert_eq!(led(&[&[1, 2], &[1, 2], &[2, 3]], &[1, 2, 3]), [2, 1, 3]);
    }

    #[test]
    fn spreads_leaderships_of_dead_node() {
        let rotating: Vec<Vec<u64>> =
            (0..300u64).map(|index| (0..3).map(|step| 1 + (index + step) % 3).collect()).collect();
        let rotating: Vec<&[u64]> = rotating.iter().map(Vec::as_slice).collect();
        let rotating = configuration(&rotating);
        assert_eq!(counts(&rotating, &[1, 2, 3]), [100, 100, 100]);
        assert_eq!(counts(&rotating, &[1, 3]), [150, 150]);
        assert_eq!(counts(&rotating, &[2]), [300]);
    }

    #[test]
    fn omits_group_without_live_node() {
        assert_eq!(led(&[&[1, 2], &[3, 4]], &[1, 2]), [1]);
        assert_eq!(led(&[&[], &[3]], &[3]), [3]);
    }

    #[test]
    fn constrained_node_gets_its_only_group() {
        // Node 4 can lead only the last group.
        assert_eq!(
            led(&[&[1, 2, 3], &[2, 3, 1], &[3, 1, 2], &[1, 2, 4]], &[1, 2, 3, 4]),
            [1, 2, 3, 4]
        );
    }
}
