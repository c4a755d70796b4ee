//! Tests of gossip.

use std::sync::Arc;

use kontiki_types::{GroupId, NodeId};

use crate::configurations::{configuration, epoch};
use crate::world::World;

const GROUPS: [GroupId; 2] = [GroupId(1), GroupId(2)];

#[test]
fn configuration_spreads_quickly() {
    let mut world = World::new(5, &[(0, &[1, 2, 3])]);
    world.wait_for_leaders(&[0]);
    let nodes: Vec<NodeId> = (1..=5).map(NodeId).collect();
    for number in 1..4 {
        let newer = Arc::new(configuration(number, &GROUPS, &nodes, &[]));
        world.core(2).set_configuration(newer);
        let before = world.now;
        world.until("all nodes have the configuration", |world| {
            world.nodes.values().all(|node| epoch(&node.core.routing_table()) == number)
        });
        assert!(world.now.since(before).as_millis() < 30, "{:?}", world.now.since(before));
    }
    // An older configuration is ignored.
    world.core(4).set_configuration(Arc::new(configuration(1, &GROUPS, &nodes, &[])));
    world.run(1000);
    assert!(world.nodes.values().all(|node| epoch(&node.core.routing_table()) == 3));
}

#[test]
fn configuration_survives_loss_and_duplication() {
    let mut world = World::new(4, &[(0, &[1, 2, 3])]);
    (world.loss_interval, world.duplicate_interval) = (3, 5);
    world.wait_for_leaders(&[0]);
    let newer = configuration(9, &GROUPS, &[NodeId(1)], &[]);
    world.core(1).set_configuration(Arc::new(newer));
    world.until("all nodes have the configuration", |world| {
        world.nodes.values().all(|node| epoch(&node.core.routing_table()) == 9)
    });
}

#[test]
fn nodes_without_replica_learn_leaders() {
    let mut world = World::new(5, &[(1, &[1, 2, 3]), (2, &[3, 4, 5])]);
    world.wait_for_leaders(&[1, 2]);
    for _ in 0..3 {
        world.until("all nodes know the leaders", |world| {
            [1, 2].iter().all(|&group| {
                let Some(leader) = world.leader(group) else { return false };
                let voters = if group == 1 { [1, 2, 3] } else { [3, 4, 5] };
                world.nodes.iter().filter(|(id, _)| !world.partitioned.contains(id)).all(
                    |(_, node)| {
                        let table = node.core.routing_table();
                        let placement = table.groups.get(&GroupId(group));
                        placement.is_some_and(|placement| {
                            placement.leader == Some(NodeId(leader))
                                && placement.nodes == voters.map(NodeId)
                        })
                    },
                )
            })
        });
        // Partition the leader of group 1, so that another replica takes over.
        world.partitioned.clear();
        let leader = world.leader(1).expect("a leader");
        world.partitioned.insert(NodeId(leader));
        world.run(1500);
    }
}

#[test]
fn steady_state_traffic_is_independent_of_group_count() {
    let few: Vec<(u32, &[u64])> = (1..=2).map(|group| (group, &[1u64][..])).collect();
    let many: Vec<(u32, &[u64])> = (1..=300).map(|group| (group, &[1u64][..])).collect();
    let gossip_bytes = |groups: &[(u32, &[u64])]| {
        let mut world = World::new(2, groups);
        let ids: Vec<u32> = groups.iter().map(|(group, _)| *group).collect();
        world.wait_for_leaders(&ids);
        world.until("node 2 knows all groups", |world| {
            world.core(2).routing_table().groups.len() == groups.len()
        });
        world.run(1000);
        let before = world.frame_bytes;
        world.run(5000);
        world.frame_bytes - before
    };
    assert_eq!(gossip_bytes(&few), gossip_bytes(&many));
}

#[test]
fn routing_version_changes_with_table() {
    let mut world = World::new(3, &[(1, &[1, 2, 3])]);
    let mut seen = std::collections::BTreeMap::new();
    let snapshot = |world: &World| {
        let table = world.nodes[&NodeId(3)].core.routing_table();
        (world.nodes[&NodeId(3)].core.routing_table_version(), format!("{table:?}"))
    };
    for round in 0..200 {
        if round == 100 {
            world.partitioned.insert(NodeId(1));
        }
        world.run(50);
        // Ignore liveness, which is refreshed only every 500 ms.
        let (version, text) = snapshot(&world);
        let text = text.replace("true", "").replace("false", "");
        let known = seen.entry(version).or_insert_with(|| text.clone());
        assert_eq!(*known, text, "version {version} at round {round}");
    }
    assert!(seen.len() > 2 && seen.len() < 20, "{} versions", seen.len());
}
