//! Tests of the invalidations for the groups that a gateway does not serve.

use bytes::Bytes;
use kontiki_commands::command::Write;
use kontiki_commands::command::numbers::IncrBy;
use kontiki_routing::{RequestBody, Response, Target};
use kontiki_types::{GroupId, NodeId, Slot, SplitMix64};

use crate::world::{World, client, session, set};

const GATEWAY: u64 = 4;

/// Returns a cluster whose gateway has a tracking client, and no replica.
fn world() -> World {
    let groups: &[(u32, &[u64])] = &[(0, &[1, 2, 3]), (1, &[1, 2, 3]), (2, &[1, 2, 3])];
    let mut world = World::new(4, groups);
    world.run(3000);
    world.core(GATEWAY).set_tracking(true);
    world.run(10);
    invalidated(&mut world);
    world
}

/// Sets the key `k` plus `number` through a node, and returns the key.
fn write(world: &mut World, node: u64, number: u64) -> Option<Bytes> {
    let key = format!("k{number}");
    let body = RequestBody::Write(set(client(number), 1, &key, "v", world));
    let ticket = world.request(node, Target::Slot(Slot::of(key.as_bytes())), body);
    assert!(matches!(world.answer(node, ticket), Response::Reply(_)));
    Some(key.into())
}

fn invalidated(world: &mut World) -> Vec<Option<Bytes>> {
    std::mem::take(&mut world.node(GATEWAY).invalidated)
}

#[test]
fn own_write_is_invalidated_once_before_its_answer() {
    let mut world = world();
    world.duplicate_interval = 3;
    for number in 1..20 {
        let key = write(&mut world, GATEWAY, number);
        assert_eq!(invalidated(&mut world), [key]);
    }
    world.run(30_000);
    assert_eq!(invalidated(&mut world), []);
}

#[test]
fn own_cross_group_write_is_invalidated_without_delay() {
    let mut world = world();
    // The group of `b` coordinates, and that of `a` participates.
    let commands = ["b", "a"].map(|key| IncrBy { key: key.into(), by: 1 }.into()).into();
    let exec = Write::Exec { watched: Vec::new(), commands };
    let (start, write) = (world.now, session(client(1), 1, None, "b", &exec, &world));
    let ticket = world.request(GATEWAY, Target::Slot(Slot::of(b"b")), RequestBody::Write(write));
    assert!(matches!(world.answer(GATEWAY, ticket), Response::Reply(_)));
    assert_eq!(invalidated(&mut world), ["b", "a"].map(|key| Some(key.into())));
    assert!(world.now.since(start).as_millis() < 50, "{:?}", world.now.since(start));
}

#[test]
fn failover_empties_no_cache() {
    let mut world = world();
    let leader = world.leader(1).expect("a leader");
    let mut keys: Vec<_> = (1..10).map(|number| write(&mut world, leader, number)).collect();
    world.run(500);
    world.partitioned.insert(NodeId(leader));
    keys.extend((10..20).map(|number| write(&mut world, leader % 3 + 1, number)));
    world.run(5000);
    let mut found = invalidated(&mut world);
    found.sort();
    keys.sort();
    assert_eq!(found, keys);
}

#[test]
fn feed_starts_as_soon_as_the_local_replica_falls_behind() {
    let mut world = World::new(4, &[(1, &[1, 2, GATEWAY])]);
    world.partitioned.insert(NodeId(GATEWAY));
    world.wait_for_leaders(&[1]);
    let leader = world.leader(1).expect("a leader");
    let write = |world: &mut World, node, seq| {
        let body = RequestBody::Write(set(client(node), seq, "k", "v", world));
        let ticket = world.request(node, Target::Group(GroupId(1)), body);
        assert!(matches!(world.answer(node, ticket), Response::Reply(_)));
    };
    (1..=1500).for_each(|seq| write(&mut world, leader, seq));
    world.stall_apply(GATEWAY);
    world.partitioned.clear();
    // Keep the periodic renewal from starting the feed.
    world.until("the gateway knows the leader", |world| {
        let knows_leader = world.core(GATEWAY).leader(GroupId(1)).is_some();
        if !knows_leader {
            world.core(GATEWAY).subscribe_to_changes();
        }
        knows_leader
    });
    world.run(20);
    write(&mut world, GATEWAY, 1);
    assert_eq!(invalidated(&mut world), [None, Some("k".into())]);
}

/// Whatever is lost, the invalidation of a key or of all keys follows each change.
#[test]
fn no_change_is_lost_silently() {
    let mut flushes = 0;
    for seed in 0..3 {
        let (mut world, mut random) = (world(), SplitMix64::new(seed));
        for number in 1..15 {
            world.loss_interval = [0, 5, 7, 11][random.number() as usize % 4];
            world.partitioned.extend((random.number() % 3 == 0).then_some(NodeId(GATEWAY)));
            let key = write(&mut world, 1 + random.number() % 3, number);
            world.run(random.number() % 3000);
            world.partitioned.clear();
            world.run(2500);
            let found = invalidated(&mut world);
            assert!(found.contains(&key) || found.contains(&None), "seed {seed}: {key:?}");
            flushes += usize::from(!found.contains(&key));
        }
    }
    assert!(flushes > 0, "no report was lost");
}

#[test]
fn silence_empties_the_caches_until_it_ends() {
    let mut world = world();
    // The last replica is reachable, but has no leader.
    world.partitioned.extend([1, 2].map(NodeId));
    world.run(6000);
    for _ in 0..3 {
        invalidated(&mut world);
        world.run(1500);
        assert!(invalidated(&mut world).contains(&None));
    }
    world.partitioned.clear();
    world.run(5000);
    invalidated(&mut world);
    let key = write(&mut world, GATEWAY, 1);
    world.run(5000);
    assert_eq!(invalidated(&mut world), [key]);
}

#[test]
fn subscription_ends_after_the_last_tracking_client() {
    let mut world = world();
    assert!((1..=3).all(|node| world.core(node).has_change_subscribers()));
    world.core(GATEWAY).set_tracking(false);
    world.run(15_000);
    assert!((1..=3).all(|node| !world.core(node).has_change_subscribers()));
}
