//! Replica placement.
//!
//! The first node of a placement is the group's preferred leader. Changes are minimal: unaffected
//! groups keep their nodes.

use std::collections::BTreeMap;

use kontiki_types::{CollectBTree, GroupId, NodeId};

use crate::controller::Configuration;

/// New desired placements, by group.
pub type Placements = Vec<(GroupId, Vec<NodeId>)>;

/// Counts the desired replicas on each of `nodes`.
fn counts(configuration: &Configuration, nodes: &[NodeId]) -> BTreeMap<NodeId, usize> {
    let mut counts: BTreeMap<NodeId, usize> = nodes.iter().map(|node| (*node, 0)).collect_btree();
    for node in configuration.groups().flat_map(|(_, group)| &group.nodes) {
        if let Some(count) = counts.get_mut(node) {
            *count += 1;
        }
    }
    counts
}

/// Returns the node outside `group` with the fewest replicas, breaking ties by lowest id.
fn least_loaded(counts: &BTreeMap<NodeId, usize>, group: &[NodeId]) -> Option<NodeId> {
    let free = counts.iter().filter(|(node, _)| !group.contains(node));
    free.min_by_key(|(node, count)| (**count, **node)).map(|(node, _)| *node)
}

/// Places a new group on up to `replicas` of the `nodes` with the fewest replicas. The node that is
/// the preferred leader of the fewest groups comes first.
pub fn choose(configuration: &Configuration, nodes: &[NodeId], replicas: usize) -> Vec<NodeId> {
    let counts = counts(configuration, nodes);
    let mut chosen = Vec::new();
    while chosen.len() < replicas {
        let Some(node) = least_loaded(&counts, &chosen) else { break };
        chosen.push(node);
    }
    let preferred_count = |node: &NodeId| {
        configuration.groups().filter(|(_, group)| group.nodes.first() == Some(node)).count()
    };
    if let Some(index) =
        (0..chosen.len()).min_by_key(|index| chosen.get(*index).map(preferred_count))
    {
        chosen.swap(0, index);
    }
    chosen
}

/// Returns placements that move all replicas off `node`. In each affected group, another of `nodes`
/// takes its position.
///
/// # Errors
/// Returns the id of a group that has no replacement node.
pub fn drain(
    configuration: &Configuration,
    node: NodeId,
    nodes: &[NodeId],
) -> Result<Placements, GroupId> {
    let others: Vec<NodeId> = nodes.iter().copied().filter(|other| *other != node).collect();
    let mut counts = counts(configuration, &others);
    let mut placements = Vec::new();
    for (id, group) in configuration.groups().filter(|(_, group)| group.nodes.contains(&node)) {
        let replacement = least_loaded(&counts, &group.nodes).ok_or(id)?;
        counts.entry(replacement).and_modify(|count| *count += 1);
        let replaced = group.nodes.iter().map(|old| if *old == node { replacement } else { *old });
        placements.push((id, replaced.collect()));
    }
    Ok(placements)
}

/// Returns placements that balance the replica counts of `nodes` to within one, moving at most one
/// replica per group.
pub fn spread(configuration: &Configuration, nodes: &[NodeId]) -> Placements {
    let mut counts = counts(configuration, nodes);
    let mut placements = Vec::new();
    for (id, group) in configuration.groups() {
        let hosts = group.nodes.iter().filter_map(|node| Some((*node, *counts.get(node)?)));
        let Some((fullest, max_count)) = hosts.max_by_key(|(node, count)| (*count, *node)) else {
            continue;
        };
        let Some(replacement) = least_loaded(&counts, &group.nodes) else { continue };
        if counts.get(&replacement).is_none_or(|fewest| *fewest + 1 >= max_count) {
            continue;
        }
        counts.entry(fullest).and_modify(|count| *count -= 1);
        counts.entry(replacement).and_modify(|count| *count += 1);
        let replaced =
            group.nodes.iter().map(|old| if *old == fullest { replacement } else { *old });
        placements.push((id, replaced.collect()));
    }
    placements
}

#[cfg(test)]
mod tests {
    use kontiki_types::{ClientId, Index, LogTime, Seq};

    use super::*;
    use crate::{Command, Controller, Op, Session};

    fn nodes(ids: &[u64]) -> Vec<NodeId> {
        ids.iter().map(|id| NodeId(*id)).collect()
    }

    fn configuration(groups: &[&[u64]]) -> Configuration {
        let mut controller = Controller::new();
        let groups = groups.iter().zip(1..).map(|(ids, id)| (GroupId(id), nodes(ids))).collect();
        let (client, seq) = (ClientId::default(), Seq(1));
        let session = Some(Session { client, seq, deadline: LogTime(0) });
        let command = Command { stamp: LogTime(0), session, op: Op::Join { groups } };
        controller.apply(Index(1), &command);
        controller.configuration().clone()
    }

    #[test]
    fn new_group_uses_least_loaded_nodes() {
        let current = configuration(&[&[1, 2, 3], &[2, 3, 1], &[1, 2, 4]]);
        // Nodes 1 to 5 have 3, 3, 2, 1 and 0 replicas. Node 1 is the preferred leader of two
        // groups, node 2 of one.
        assert_eq!(choose(&current, &nodes(&[1, 2, 3, 4, 5]), 3), nodes(&[5, 4, 3]));
        assert_eq!(choose(&current, &nodes(&[1, 2]), 3), nodes(&[2, 1]));
        assert_eq!(choose(&current, &[], 3), []);
    }

    #[test]
    fn drain_replaces_only_that_node() {
        let current = configuration(&[&[1, 2, 3], &[2, 3, 4], &[4, 1, 2]]);
        let placements = drain(&current, NodeId(1), &nodes(&[1, 2, 3, 4])).unwrap();
        let placement = |id: u32, ids: &[u64]| (GroupId(id), nodes(ids));
        assert_eq!(placements, [placement(1, &[4, 2, 3]), placement(3, &[4, 3, 2])]);
        assert_eq!(drain(&current, NodeId(2), &nodes(&[1, 2, 3])), Err(GroupId(1)));
        assert_eq!(drain(&current, NodeId(9), &nodes(&[1, 2, 3, 4])), Ok(Vec::new()));
    }

    #[test]
    fn spread_gives_new_node_its_share() {
        let current = configuration(&[&[1, 2, 3], &[2, 3, 1], &[3, 1, 2], &[1, 2, 3]]);
        let placements = spread(&current, &nodes(&[1, 2, 3, 4]));
        let on_new = placements.iter().filter(|(_, nodes)| nodes.contains(&NodeId(4))).count();
        assert_eq!((placements.len(), on_new), (3, 3));
        assert!(spread(&current, &nodes(&[1, 2, 3])).is_empty());
        assert!(spread(&configuration(&[]), &nodes(&[1])).is_empty());
    }
}
