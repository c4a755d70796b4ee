//! Tests of the flow control for replies to forwarded requests.

use std::time::Duration;

use kontiki_routing::{FIRST_GROUP, Failure, RequestBody, Response, Target};
use kontiki_types::{ClusterVersion, NodeId};
use kontiki_values::Reply;

use crate::world::{World, client, get, set};

const MIB: usize = 1 << 20;
const GROUP: Target = Target::Group(FIRST_GROUP);

/// The node without a replica.
const GATEWAY: u64 = 4;

/// Returns a store whose key `large` has a value of `bytes`.
fn store(bytes: usize, version: fn(NodeId) -> ClusterVersion) -> World {
    let mut world = World::with_versions(4, &[(1, &[1, 2, 3])], version);
    world.wait_for_leaders(&[1]);
    world.run(1000);
    let write = set(client(1), 1, "large", &"x".repeat(bytes), &world);
    let ticket = world.request(1, GROUP, RequestBody::Write(write));
    assert!(matches!(world.answer(1, ticket), Response::Reply(Reply::Ok)));
    world
}

/// Reads `large` on `count` connections of the gateway.
fn read(world: &mut World, count: u64) -> Vec<u64> {
    (0..count).map(|nth| world.request_on(GATEWAY, 100 + nth, GROUP, get("large"))).collect()
}

#[track_caller]
fn assert_value(world: &mut World, ticket: u64, bytes: usize) {
    match world.answer(GATEWAY, ticket) {
        Response::Reply(Reply::Bulk(value)) => assert_eq!(value.len(), bytes),
        other => panic!("{other:?}"),
    }
}

#[test]
fn replies_outlast_the_request_timeout_and_cross_the_network_once() {
    let mut world = store(3 * MIB, |_| ClusterVersion::NEWEST);
    world.distant = Some((NodeId(GATEWAY), Duration::from_millis(80)));
    let (start, sent) = (world.now, world.frame_bytes);
    for ticket in read(&mut world, 24) {
        // Another connection's small reply neither waits for the large ones, nor has them repeated.
        let (small, asked_at) = (world.request(GATEWAY, GROUP, get("absent")), world.now);
        assert!(matches!(world.answer(GATEWAY, small), Response::Reply(Reply::Nil)));
        assert!(world.now.since(asked_at) < Duration::from_millis(200));
        assert_value(&mut world, ticket, 3 * MIB);
    }
    assert!(world.now.since(start) > Duration::from_secs(10));
    assert!(world.frame_bytes - sent < 25 * 3 * MIB as u64);
}

#[test]
fn burst_of_unfragmented_replies_stays_within_a_window() {
    let mut world = store(200_000, |_| ClusterVersion::NEWEST);
    world.distant = Some((NodeId(GATEWAY), Duration::from_millis(50)));
    let sent = world.frame_bytes;
    let tickets = read(&mut world, 200);
    world.run(99);
    assert!((4 * MIB..5 * MIB).contains(&((world.frame_bytes - sent) as usize)));
    tickets.into_iter().for_each(|ticket| assert_value(&mut world, ticket, 200_000));
}

#[test]
fn deferred_replies_survive_lost_frames_and_their_replica() {
    let mut world = store(200_000, |_| ClusterVersion::NEWEST);
    let tickets = read(&mut world, 200);
    world.run(6);
    let leader = world.leader(1).expect("a leader");
    world.partitioned.insert(NodeId(leader));
    (world.loss_interval, world.duplicate_interval) = (29, 7);
    world.run(30_000);
    tickets.into_iter().for_each(|ticket| assert_value(&mut world, ticket, 200_000));
}

#[test]
fn deferred_reads_fail_together_without_a_majority() {
    let mut world = store(3 * MIB, |_| ClusterVersion::NEWEST);
    let tickets = read(&mut world, 50);
    world.run(6);
    let leader = world.leader(1).expect("a leader");
    world.partitioned.extend((1..=3).filter(|node| *node != leader).map(NodeId));
    world.run(20_000);
    let answer = world.take_answer(GATEWAY, tickets[49]);
    assert!(matches!(answer, Some(Response::Failed(Failure::Unavailable))));
    assert_eq!(world.core(GATEWAY).routed_requests(), 0);
}

#[test]
fn previous_release_gets_no_deferral() {
    let mut world = store(200_000, |_| ClusterVersion::OLDEST_SERVED);
    world.distant = Some((NodeId(GATEWAY), Duration::from_millis(50)));
    let tickets = read(&mut world, 50);
    world.run(110);
    assert!(tickets.into_iter().all(|ticket| world.take_answer(GATEWAY, ticket).is_some()));
}
