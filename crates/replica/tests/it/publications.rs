//! Tests of the messages that transactions publish through the log.

use bytes::Bytes;
use kontiki_commands::command::Write;
use kontiki_commands::command::numbers::IncrBy;
use kontiki_commands::command::txn::publish::Publish;
use kontiki_replica::GroupConfig;
use kontiki_routing::{Caller, ChangeKind, Message, RequestBody, Target};
use kontiki_types::{ClusterVersion, GroupId, NodeId, Slot};

use crate::world::{World, client, session};

/// Returns a cluster in which `b` is in group 1, `a` is in group 2, and node 4 has no replica.
fn world() -> World {
    world_with(&GroupConfig::default())
}

fn world_with(config: &GroupConfig) -> World {
    let groups: &[(u32, &[u64])] = &[(0, &[1, 2, 3]), (1, &[1, 2, 3]), (2, &[1, 2, 3])];
    let mut world = World::with_config(4, groups, |_| ClusterVersion::NEWEST, config);
    world.run(3000);
    world.subscribe_everywhere();
    world
}

fn exec(world: &mut World, node: u64, number: u64, keys: &[&'static str], message: Publish) -> u64 {
    let increments = keys.iter().map(|key| IncrBy { key: Bytes::from(*key), by: 1 }.into());
    let commands = increments.chain([message.into()]).collect();
    let write = session(
        client(number),
        1,
        None,
        keys[0],
        &Write::Exec { watched: Vec::new(), commands },
        world,
    );
    world.request(node, Target::Slot(Slot::of(keys[0].as_bytes())), RequestBody::Write(write))
}

fn publish(world: &mut World, node: u64, number: u64, keys: &[&'static str]) -> u64 {
    let payload = number.to_string().into();
    exec(world, node, number, keys, Publish { is_for_shard: false, channel: "c".into(), payload })
}

/// Returns a node with replicas that leads no data group.
fn follower(world: &World) -> u64 {
    (1..=3).find(|node| [1, 2].iter().all(|group| world.leader(*group) != Some(*node))).unwrap()
}

#[test]
fn reply_and_participants_wait_for_a_lagging_replica() {
    let mut world = world();
    let (gateway, slow) = (world.leader(1).unwrap(), follower(&world));
    world.stall_apply(slow);
    let first = publish(&mut world, gateway, 1, &["b", "a"]);
    world.run(30);
    publish(&mut world, gateway, 2, &["a"]);
    world.run(30);
    assert!(world.take_answer(gateway, first).is_none());
    assert_eq!(world.node(gateway).delivered, ["c 1"]);
    world.resume_apply();
    world.run(30);
    assert!(world.take_answer(gateway, first).is_some());
    for node in world.nodes.values() {
        assert_eq!(node.delivered, ["c 1", "c 2"]);
    }
}

/// The vote of a split transaction comes from a read, not from the reply to its prepare.
#[test]
fn later_transaction_waits_for_a_lagging_replica() {
    let mut world = world();
    let (gateway, slow) = (world.leader(1).unwrap(), follower(&world));
    world.stall_apply(slow);
    publish(&mut world, gateway, 1, &["a"]);
    world.run(30);
    publish(&mut world, gateway, 2, &["b", "a"]);
    world.run(30);
    assert_eq!(world.node(gateway).delivered, ["c 1"]);
    world.resume_apply();
    world.run(30);
    for node in world.nodes.values() {
        assert_eq!(node.delivered, ["c 1", "c 2"]);
    }
}

#[test]
fn barrier_holds_more_replies_than_requests_may_wait() {
    let mut world = world_with(&GroupConfig { waiting_max: 4, ..GroupConfig::default() });
    let (gateway, slow) = (world.leader(1).unwrap(), follower(&world));
    world.stall_apply(slow);
    let mut tickets = Vec::new();
    for number in 1..=8 {
        tickets.push(publish(&mut world, gateway, number, &["b"]));
        world.run(15);
    }
    assert_eq!(world.node(gateway).delivered.len(), 8);
    assert!(tickets.iter().all(|ticket| world.take_answer(gateway, *ticket).is_none()));
    world.resume_apply();
    world.run(30);
    assert!(tickets.iter().all(|ticket| world.take_answer(gateway, *ticket).is_some()));
}

#[test]
fn decision_of_a_new_leader_waits_for_a_lagging_replica() {
    let mut world = world();
    let (old, slow) = (world.leader(1).unwrap(), follower(&world));
    let new = (1..=3).find(|node| ![old, slow].contains(node)).unwrap();
    // A node that only applies slowly would get the message from the new leader.
    world.partitioned.insert(NodeId(slow));
    publish(&mut world, old, 1, &["b", "a"]);
    world.run(30);
    let caller = Caller { connection: 0, ticket: 0 };
    world.core(old).change(GroupId(1), caller, ChangeKind::Transfer(NodeId(new)));
    world.until("the transfer", |world| world.leader(1) == Some(new));
    publish(&mut world, new, 2, &["a"]);
    world.run(60);
    assert_eq!(world.node(new).delivered, ["c 1"]);
    world.partitioned.clear();
    world.run(500);
    for node in world.nodes.values() {
        assert_eq!(node.delivered, ["c 1", "c 2"]);
    }
}

#[test]
fn reply_waits_for_a_node_without_a_replica() {
    let mut world = world();
    let gateway = world.leader(1).unwrap();
    for (number, key) in (1..=6).zip(["b", "a"].into_iter().cycle()) {
        let ticket = publish(&mut world, gateway, number, &[key]);
        world.answer(gateway, ticket);
        assert_eq!(world.node(4).delivered.len() as u64, number);
    }
    world.partitioned.insert(NodeId(4));
    let ticket = publish(&mut world, gateway, 7, &["b"]);
    world.run(100);
    assert!(world.take_answer(gateway, ticket).is_none());
    world.run(300);
    assert!(world.take_answer(gateway, ticket).is_some());
}

#[test]
fn node_with_a_stalled_replica_reads_another_feed() {
    let mut world = world();
    let (gateway, slow) = (world.leader(1).unwrap(), follower(&world));
    world.stall_apply(slow);
    publish(&mut world, gateway, 1, &["b"]);
    world.run(1000);
    assert_eq!(world.node(slow).delivered, ["c 1"]);
    world.resume_apply();
    world.run(100);
    assert_eq!(world.node(slow).delivered, ["c 1"]);
}

#[test]
fn lost_and_duplicated_frames_change_no_delivery() {
    let mut world = world();
    (world.loss_interval, world.duplicate_interval) = (7, 5);
    for number in 1..=30 {
        let ticket = publish(&mut world, 4, number, &["b"]);
        world.answer(4, ticket);
    }
    world.run(2000);
    let expected: Vec<String> = (1..=30).map(|number| format!("c {number}")).collect();
    for node in world.nodes.values() {
        assert_eq!((&node.delivered, node.missed), (&expected, 0));
    }
}

#[test]
fn dead_replica_delays_only_one_reply() {
    let mut world = world();
    let gateway = world.leader(1).unwrap();
    world.partitioned.insert(NodeId(follower(&world)));
    for (number, millis) in [(1, 400), (2, 10)] {
        let ticket = publish(&mut world, gateway, number, &["b"]);
        world.run(millis);
        assert!(world.take_answer(gateway, ticket).is_some());
    }
}

#[test]
fn failover_neither_loses_nor_repeats_a_message() {
    for millis in 0..5 {
        let mut world = world();
        let gateway = follower(&world);
        let ticket = publish(&mut world, gateway, 1, &["b"]);
        world.run(millis);
        world.partitioned.insert(NodeId(world.leader(1).unwrap()));
        world.answer(gateway, ticket);
        world.partitioned.clear();
        world.run(1000);
        for node in world.nodes.values() {
            assert_eq!(
                (&node.delivered[..], node.missed),
                (&["c 1".to_owned()][..], 0),
                "{millis} ms"
            );
        }
    }
}

#[test]
fn transaction_cannot_publish_a_control_message() {
    let mut world = world();
    let channel = Bytes::from_static(Message::CONTROL_CHANNEL);
    let ticket = exec(
        &mut world,
        1,
        1,
        &["b"],
        Publish { is_for_shard: true, channel, payload: "x".into() },
    );
    world.answer(1, ticket);
    assert!(world.nodes.values().all(|node| node.delivered.is_empty()));
}
