//! Tests of catch-up after a node starts.

use kontiki_routing::{Readiness, RequestBody, Response, Target};
use kontiki_types::{GroupId, NodeId};
use kontiki_values::Reply;

use crate::world::{World, client, get, set};

const LAGGING_NODE: u64 = 3;
const GROUP_1: Target = Target::Group(GroupId(1));

#[test]
fn node_is_ready_after_catching_up() {
    check_catch_up(1500);
}

/// Regression test: a node with a few slow entries left was ready, and served reads only after them.
#[test]
fn short_backlog_also_delays_readiness() {
    check_catch_up(3);
}

fn check_catch_up(writes: u64) {
    let mut world = World::new(3, &[(1, &[1, 2, 3])]);
    world.partitioned.insert(NodeId(LAGGING_NODE));
    world.wait_for_leaders(&[1]);
    let leader = world.leader(1).expect("a leader");
    for seq in 1..=writes {
        let write = set(client(leader), seq, "k", &seq.to_string(), &world);
        let ticket = world.request(leader, GROUP_1, RequestBody::Write(write));
        assert!(matches!(world.answer(leader, ticket), Response::Reply(Reply::Ok)));
    }
    let readiness = |world: &mut World| {
        let nodes = world.core(leader).nodes();
        nodes.iter().find(|(info, _)| info.id == NodeId(LAGGING_NODE)).expect("a node").0.readiness
    };
    world.stall_apply(LAGGING_NODE);
    world.partitioned.clear();
    world.run(1000);
    // By now the node has the log, but has not applied it.
    assert_eq!(readiness(&mut world), Readiness::Starting);
    let ticket = world.request(LAGGING_NODE, GROUP_1, get("k"));
    let answer = world.answer(LAGGING_NODE, ticket);
    assert!(
        matches!(answer, Response::Reply(Reply::Bulk(value)) if value == writes.to_string()),
        "another replica serves the read"
    );
    world.resume_apply();
    world.until("the peers see the node as ready", |world| readiness(world) == Readiness::Ready);
}
