//! Load-based leader balancing.
//!
//! [`leaders`] determines how many groups each node leads. This module swaps pairs of leaderships
//! between nodes while that significantly reduces the busiest node's load. The result is stored in
//! the desired placements, where every leader reads it. It is computed only when a rebalance is
//! requested, so leaderships do not oscillate with load.

use std::collections::{BTreeMap, BTreeSet};

use kontiki_types::{GroupId, NodeId};

use super::{Loads, Placements, leaders, projected_owners};
use crate::controller::{Configuration, Move};

/// A swap must reduce the busiest node's load by at least 1/N of the mean node load. Smaller gains
/// are within sampling noise.
const GAIN_DIVISOR: u64 = 8;

/// Returns reordered desired placements that balance leader load once the active migrations finish.
/// Each node keeps its number of leaderships, and departing groups are unchanged. The result is
/// empty if the gain is small, or if a node in any desired placement is not in `up`.
pub fn balance_leaders_by_load<'a>(
    configuration: &Configuration,
    active: impl Iterator<Item = &'a Move>,
    up: &BTreeSet<NodeId>,
    loads: &Loads,
) -> Placements {
    let mut groups = configuration.groups();
    if groups.any(|(_, group)| group.nodes.iter().any(|node| !up.contains(node))) {
        return Placements::new();
    }
    let (owners, _) = projected_owners(configuration, active);
    let mut work: BTreeMap<GroupId, u64> = BTreeMap::new();
    for (slot, load) in loads {
        if let Some(Some(owner)) = owners.get(usize::from(slot.get())) {
            *work.entry(*owner).or_default() += load.work;
        }
    }
    let current = leaders(configuration, up);
    let mut plan = Plan { configuration, group_load: work, leader: current.clone() };
    while plan.swap_once() {}
    if plan.leader == current {
        return Placements::new();
    }
    let first = |(id, leader): (GroupId, NodeId)| {
        let nodes = &configuration.group(id).filter(|group| !group.is_leaving)?.nodes;
        let others = nodes.iter().copied().filter(|node| *node != leader);
        (nodes.first() != Some(&leader)).then(|| (id, [leader].into_iter().chain(others).collect()))
    };
    plan.leader.into_iter().filter_map(first).collect()
}

struct Plan<'a> {
    configuration: &'a Configuration,
    group_load: BTreeMap<GroupId, u64>,
    leader: BTreeMap<GroupId, NodeId>,
}

impl Plan<'_> {
    fn load_of(&self, group: GroupId) -> u64 {
        self.group_load.get(&group).copied().unwrap_or_default()
    }

    fn may_lead(&self, node: NodeId, group: GroupId) -> bool {
        let group = self.configuration.group(group);
        group.is_some_and(|group| !group.is_leaving && group.nodes.contains(&node))
    }

    /// Swaps one leadership between the busiest node and another node. Returns `false` if no swap
    /// is worthwhile.
    fn swap_once(&mut self) -> bool {
        let mut nodes: BTreeMap<NodeId, u64> = BTreeMap::new();
        for (group, leader) in &self.leader {
            *nodes.entry(*leader).or_default() += self.load_of(*group);
        }
        let Some((&busiest, &max_load)) = nodes.iter().max_by_key(|(node, work)| (**work, **node))
        else {
            return false;
        };
        let gain_min = (nodes.values().sum::<u64>() / nodes.len() as u64 / GAIN_DIVISOR).max(1);
        let mut best: Option<(u64, GroupId, GroupId, NodeId)> = None;
        for (&other, &other_load) in nodes.iter().filter(|(node, _)| **node != busiest) {
            // The other node's candidate groups, sorted by load.
            let led = self.leader.iter().filter(|(_, leader)| **leader == other);
            let mut theirs: Vec<(u64, GroupId)> = led
                .map(|(group, _)| (self.load_of(*group), *group))
                .filter(|(_, group)| self.may_lead(busiest, *group))
                .collect();
            theirs.sort_unstable();
            let ours = self.leader.iter().filter(|(_, leader)| **leader == busiest);
            for (&mine, _) in ours.filter(|(group, _)| self.may_lead(other, **group)) {
                // The ideal swap leaves both nodes with equal load.
                let wanted = self.load_of(mine).saturating_sub((max_load - other_load) / 2);
                let position = theirs.partition_point(|(work, _)| *work < wanted);
                for (work, group) in theirs.iter().skip(position.saturating_sub(1)).take(2) {
                    let moved = self.load_of(mine).saturating_sub(*work);
                    let after = (max_load - moved).max(other_load.saturating_add(moved));
                    let candidate = (after, mine, *group, other);
                    if best.is_none_or(|best| candidate < best) {
                        best = Some(candidate);
                    }
                }
            }
        }
        match best {
            Some((after, mine, theirs, other)) if after.saturating_add(gain_min) <= max_load => {
                self.leader.insert(mine, other);
                self.leader.insert(theirs, busiest);
                true
            }
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Controller;
    use crate::balance::SlotLoad;

    const NODES: [u64; 3] = [1, 2, 3];

    /// Builds nine groups on three nodes, with the given preferred leaders.
    fn configuration(preferred: &[u64]) -> Configuration {
        let nodes = |first: &u64| {
            let others = NODES.iter().filter(|node| *node != first);
            [first].into_iter().chain(others).copied().map(NodeId).collect()
        };
        let groups: Vec<_> = (1..).map(GroupId).zip(preferred.iter().map(nodes)).collect();
        Controller::bootstrap(&groups).configuration().clone()
    }

    fn up(nodes: &[u64]) -> BTreeSet<NodeId> {
        nodes.iter().copied().map(NodeId).collect()
    }

    /// Assigns the given load to each group's first slot.
    fn loads(configuration: &Configuration, work: &[u64]) -> Loads {
        let slot = |id| configuration.slots_of(Some(id)).first().unwrap_or_default();
        let slots = (1..).map(|id| slot(GroupId(id)));
        slots.zip(work).map(|(slot, &work)| (slot, SlotLoad { bytes: 0, work })).collect()
    }

    fn preferred_leaders(configuration: &Configuration, placements: &Placements) -> Vec<u64> {
        let desired =
            |id| placements.iter().find(|(group, _)| *group == id).map(|(_, nodes)| nodes);
        let groups = configuration.groups();
        groups.map(|(id, group)| desired(id).unwrap_or(&group.nodes)[0].0).collect()
    }

    fn node_loads(preferred: &[u64], work: &[u64]) -> Vec<u64> {
        let node_load = |node: &u64| {
            preferred
                .iter()
                .zip(work)
                .filter(|(first, _)| *first == node)
                .map(|(_, work)| work)
                .sum()
        };
        NODES.iter().map(node_load).collect()
    }

    #[test]
    fn spreads_busy_groups_and_is_stable() {
        let before = configuration(&[1, 1, 1, 2, 2, 2, 3, 3, 3]);
        let work = [900, 900, 900, 10, 10, 10, 10, 10, 10];
        let placements =
            balance_leaders_by_load(&before, [].iter(), &up(&NODES), &loads(&before, &work));
        let after = preferred_leaders(&before, &placements);
        assert_eq!(node_loads(&after, &work), [920, 920, 920], "{after:?}");
        let rebalanced = configuration(&after);
        assert!(
            balance_leaders_by_load(
                &rebalanced,
                [].iter(),
                &up(&NODES),
                &loads(&rebalanced, &work)
            )
            .is_empty()
        );
        // Leaders derive the same assignment from the new configuration.
        let led = leaders(&rebalanced, &up(&NODES));
        assert_eq!(led.values().map(|node| node.0).collect::<Vec<_>>(), after);
    }

    #[test]
    fn skips_small_gains_and_down_nodes() {
        let current = configuration(&[1, 2, 3, 1, 2, 3]);
        let even = loads(&current, &[100, 95, 104, 98, 101, 99]);
        assert!(balance_leaders_by_load(&current, [].iter(), &up(&NODES), &even).is_empty());
        assert!(
            balance_leaders_by_load(&current, [].iter(), &up(&NODES), &Loads::new()).is_empty()
        );
        let uneven = loads(&current, &[900, 1, 1, 900, 1, 1]);
        assert!(balance_leaders_by_load(&current, [].iter(), &up(&[1, 2]), &uneven).is_empty());
        assert!(!balance_leaders_by_load(&current, [].iter(), &up(&NODES), &uneven).is_empty());
    }

    #[test]
    fn never_raises_peak_load() {
        let mut random = 1u64;
        for _ in 0..200 {
            let mut random_below = |below: u64| {
                random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                (random >> 33) % below
            };
            let current = configuration(&[1, 2, 3, 1, 2, 3, 1, 2, 3, 1, 2]);
            let work: Vec<u64> = (0..11).map(|_| random_below(1000) * random_below(3)).collect();
            let placements =
                balance_leaders_by_load(&current, [].iter(), &up(&NODES), &loads(&current, &work));
            let before = node_loads(&preferred_leaders(&current, &Placements::new()), &work);
            let preferred = preferred_leaders(&current, &placements);
            assert!(node_loads(&preferred, &work).iter().max() <= before.iter().max());
            for node in NODES {
                let count = preferred.iter().filter(|first| **first == node).count();
                assert!((3..=4).contains(&count), "{preferred:?}");
            }
        }
    }
}
