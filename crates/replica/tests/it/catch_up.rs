//! Tests of catch-up after a node starts.

use kontiki_kv::Reply;
use kontiki_replica::{Answer, Ask, Readiness, Target};
use kontiki_types::{GroupId, NodeId};

use crate::world::{World, client, get, set};

const AWAY: u64 = 3;
const ONE: Target = Target::Group(GroupId(1));

#[test]
fn node_is_ready_after_catching_up() {
    let mut world = World::new(3, &[(1, &[1, 2, 3])]);
    world.cut.insert(NodeId(AWAY));
    world.until_led(&[1]);
    let leader = world.leader(1).expect("a leader");
    for seq in 1..=1500 {
        let write = set(client(leader), seq, "k", &seq.to_string(), &world);
        let ticket = world.ask(leader, ONE, Ask::Write(write));
        assert!(matches!(world.answer(leader, ticket), Answer::Reply(Reply::Ok)));
    }
    let readiness = |world: &mut World| {
        let nodes = world.core(leader).nodes();
        nodes.iter().find(|(info, _)| info.id == NodeId(AWAY)).expect("a node").0.readiness
    };
    world.keep_busy(AWAY);
    world.cut.clear();
    world.run(1000);
    // By now the node has the log, but has not applied it.
    assert_eq!(readiness(&mut world), Readiness::Starting);
    let ticket = world.ask(AWAY, ONE, get("k"));
    let answer = world.answer(AWAY, ticket);
    assert!(
        matches!(answer, Answer::Reply(Reply::Bulk(value)) if value == "1500"),
        "another replica serves the read"
    );
    world.free();
    world.until("the peers see the node as ready", |world| readiness(world) == Readiness::Ready);
}
