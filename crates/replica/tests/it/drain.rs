//! Tests of leadership transfer at graceful shutdown.

use kontiki_routing::Readiness;
use kontiki_types::NodeId;

use crate::world::World;

const GROUPS: [u32; 4] = [1, 2, 3, 4];

fn world() -> World {
    let groups: Vec<(u32, &[u64])> = GROUPS.iter().map(|group| (*group, &[1, 2, 3][..])).collect();
    let mut world = World::new(3, &groups);
    world.wait_for_leaders(&GROUPS);
    world
}

#[test]
fn stopping_node_transfers_leaderships() {
    let mut world = world();
    let stopping = world.leader(1).expect("a leader");
    // Let the nodes discover each other.
    world.run(1500);
    world.core(stopping).retire();
    let start = world.now;
    world.until("the node has drained", |world| world.core(stopping).has_retired());
    let elapsed = world.now.since(start).as_millis();
    assert!(elapsed < 50, "{elapsed} ms, as long as an election");
    world.wait_for_leaders(&GROUPS);
    assert!(GROUPS.iter().all(|group| world.leader(*group) != Some(stopping)));
    for other in (1..=3).filter(|node| *node != stopping) {
        let nodes = world.core(other).nodes();
        let info = nodes.iter().find(|(info, _)| info.id == NodeId(stopping));
        let readiness = info.map(|(info, _)| info.readiness);
        assert_eq!(readiness, Some(Readiness::Stopping), "node {other} has missed the shutdown");
    }
}

#[test]
fn drain_completes_without_candidates() {
    let mut world = world();
    let stopping = world.leader(1).expect("a leader");
    world.run(1500);
    for other in (1..=3).filter(|node| *node != stopping) {
        world.core(other).retire();
    }
    world.run(500);
    // All nodes are stopping, so the leader has no transfer candidate and must not wait.
    world.core(stopping).retire();
    world.run(1000);
    for node in 1..=3 {
        assert!(world.core(node).has_retired(), "node {node} still waits");
    }
}
