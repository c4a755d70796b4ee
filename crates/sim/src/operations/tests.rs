//! Directed scenarios on the simulated fleet.

use std::time::Duration;

use kontiki_testkit::form::scaled;

use super::{Fleet, Operator, SimulatedFleet};
use crate::invariants::Checked;
use crate::random::Random;
use crate::seeds::each_seed;

/// One voter of each group deletes itself. In every other run, all nodes then restart.
#[test]
fn voter_with_a_tombstone_is_readmitted_as_a_new_member() {
    each_seed("voter_with_a_tombstone_is_readmitted_as_a_new_member", scaled(40, 2), |seed| {
        readmit(seed).unwrap_or_else(|violation| panic!("{violation}"));
    });
}

fn readmit(seed: u64) -> Checked {
    let mut random = Random::new(seed);
    let mut fleet =
        SimulatedFleet::new(3, 0, if seed.is_multiple_of(2) { 0 } else { 2 }, &mut random)?;
    let mut operator = Operator::new(3, 3, 3, random.fork());
    operator.await_convergence(&mut fleet)?;
    let nodes = operator.members();
    let mut deleted = Vec::new();
    for group in fleet.cluster.groups() {
        let node = nodes[random.below(3) as usize];
        let member = fleet.cluster.status_of(group, node).expect("a replica").raft.me;
        fleet.cluster.delete_replica(group, member);
        deleted.push((group, member));
    }
    fleet.run(Duration::from_millis(random.between(20, 200)))?;
    if random.chance(500) {
        nodes.iter().for_each(|node| fleet.kill(*node));
        nodes.iter().try_for_each(|node| fleet.start(*node, 3))?;
    }
    operator.await_stability(&mut fleet)?;
    for (group, member) in deleted {
        let status = fleet.cluster.status_of(group, member.node).expect("a new replica").raft;
        assert!(status.me.replica > member.replica && status.membership.is_voter(status.me));
    }
    fleet.finish(&nodes)
}
