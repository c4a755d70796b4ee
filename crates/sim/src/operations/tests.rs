//! Directed scenarios on the simulated fleet.

use std::time::Duration;

use kontiki_routing::FIRST_GROUP;
use kontiki_testkit::form::scaled;
use kontiki_types::NodeId;

use super::simulated::keeps_long_log;
use super::{AutomaticMoves, Fleet, Operator, SimulatedFleet};
use crate::history::Request;
use crate::invariants::{Checked, Violation};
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

/// Runs an incident on a converged store with `groups = "auto"`.
fn each_incident(
    name: &str,
    nodes: u64,
    replace_after: u64,
    incident: impl Fn(&mut Operator<SimulatedFleet>, &mut SimulatedFleet, AutomaticMoves) -> Checked,
) {
    each_seed(name, scaled(20, 1), |seed| {
        let mut random = Random::new(seed);
        let mut moves = AutomaticMoves::new(true, 0);
        moves.replace_after = Duration::from_secs(replace_after);
        let shards = if nodes > 3 { nodes as u32 } else { 0 };
        let mut fleet = SimulatedFleet::automatic(nodes, shards, moves, &mut random).unwrap();
        let mut operator = Operator::new(nodes, 6, 3, random).expecting(moves);
        let result = operator.await_convergence(&mut fleet);
        let result = result.and_then(|_| incident(&mut operator, &mut fleet, moves));
        result.unwrap_or_else(|violation| panic!("{violation}\n{:#?}", operator.log()));
    });
}

#[test]
fn repair_fills_no_disk() {
    each_incident("repair_fills_no_disk", 4, 3, |operator, fleet, moves| {
        operator.lose_node_on_tight_disks(fleet, NodeId(4), moves)
    });
}

/// Returns three nodes that keep their whole log, which a new replica therefore replays.
fn fleet_with_long_log() -> Result<SimulatedFleet, Violation> {
    let moves = AutomaticMoves::new(false, 0);
    let seed = (1..).find(|seed| keeps_long_log(&mut Random::new(*seed))).expect("there is one");
    let mut fleet = SimulatedFleet::automatic(3, 0, moves, &mut Random::new(seed))?;
    fleet.run(Duration::from_secs(3))?;
    Ok(fleet)
}

fn tighten(fleet: &mut SimulatedFleet, node: NodeId, free_bytes: u64) {
    // The transactions expect no full disk.
    fleet.is_suspended = true;
    fleet.cluster.set_free_space(node, free_bytes);
    fleet.harmlessness.iter_mut().for_each(|it| it.set_tight(&[node], &fleet.cluster));
}

#[test]
fn disk_that_the_workload_fills_is_not_blamed_on_a_copy() -> Checked {
    let (mut fleet, node) = (fleet_with_long_log()?, NodeId(3));
    tighten(&mut fleet, node, 400 << 10);
    let capacity = fleet.cluster.disk(node).usage().1;
    fleet.write_bulk()?;
    assert!(fleet.cluster.disk(node).usage().1 > capacity, "the disk never ran short");
    Ok(())
}

/// The space vanishes once the copy has been admitted, and the copy outruns the node's next report.
#[test]
fn disk_that_a_copy_fills_is_a_violation() -> Checked {
    let (mut fleet, node) = (fleet_with_long_log()?, NodeId(4));
    fleet.write_bulk()?;
    fleet.start(node, 4)?;
    let end = fleet.cluster.now() + Duration::from_secs(10);
    while !fleet.cluster.has_replica(FIRST_GROUP, node) {
        assert!(fleet.cluster.now() < end, "the copy does not start");
        fleet.run(Duration::from_micros(100))?;
    }
    // Enough for the log, but not for the state too.
    tighten(&mut fleet, node, 1400 << 10);
    let violation = fleet.run(Duration::from_secs(2)).expect_err("the copy does not fit");
    assert_eq!(violation.property, "No copy fills a disk", "{violation}");
    Ok(())
}

/// Scripts are in no slot, so the estimate misses them. The snapshot passes the receiver's check, and
/// has a single chunk.
#[test]
fn underestimated_copy_is_cancelled_before_it_is_sent() -> Checked {
    let moves = AutomaticMoves::new(false, 0);
    let mut fleet = SimulatedFleet::automatic(3, 0, moves, &mut Random::new(1))?;
    fleet.run(Duration::from_secs(3))?;
    fleet.is_suspended = true;
    for number in 0..20 {
        let script = format!("return {number} --{}", "x".repeat(16 << 10));
        let words = vec!["SCRIPT".into(), "LOAD".into(), script.into()];
        fleet.call(NodeId(1), Request::Command(words))?.expect("a digest");
    }
    // Until the log is compacted, it counts towards the estimate.
    fleet.run(Duration::from_secs(4))?;
    let node = NodeId(4);
    fleet.cluster.set_free_space(node, 1100 << 10);
    fleet.start(node, 4)?;
    fleet.run(Duration::from_secs(5))?;
    let is_voter = |fleet: &SimulatedFleet| {
        let status = fleet.cluster.status_of(FIRST_GROUP, node);
        status.is_some_and(|it| it.raft.membership.is_voter(it.raft.me))
    };
    assert!(!is_voter(&fleet));
    fleet.cluster.set_free_space(node, 100 << 20);
    fleet.run(Duration::from_secs(8))?;
    assert!(is_voter(&fleet));
    Ok(())
}

#[test]
fn new_nodes_rescue_a_full_store() {
    each_incident("new_nodes_rescue_a_full_store", 3, 600, |_, fleet, _| {
        fleet.write_bulk()?;
        fleet.is_suspended = true;
        fleet.run(Duration::from_millis(100))?;
        // The second round takes the space that the nodes free by truncating their logs.
        for _ in 0..2 {
            (1..=3).for_each(|id| fleet.cluster.set_free_space(NodeId(id), 100 << 10));
            fleet.run(Duration::from_secs(3))?;
        }
        assert!(!fleet.serves_all_keys(NodeId(1))?);
        let summary = fleet.verdict(NodeId(1))?.unwrap().summary;
        assert!(
            summary.starts_with("Writes fail for all keys: node 1 has a full disk"),
            "{summary}"
        );
        (4..=6).try_for_each(|id| fleet.start(NodeId(id), 6))?;
        fleet.run(Duration::from_secs(12))?;
        let health = fleet.verdict(NodeId(1))?.unwrap();
        assert!(fleet.serves_all_keys(NodeId(1))? && health.groups.len() == 7, "{health:#?}");
        fleet.is_suspended = false;
        fleet.finish(&[NodeId(1), NodeId(4)])
    });
}

#[test]
fn reboot_after_shrinking_drops_no_node() {
    each_incident("reboot_after_shrinking_drops_no_node", 5, 600, |operator, fleet, _| {
        operator.remove(fleet, NodeId(2))?;
        operator.reboot_beyond_size(fleet)
    });
}

#[test]
fn hung_disk_and_crash_loop_are_replaced() {
    each_incident("hung_disk_and_crash_loop_are_replaced", 4, 3, |operator, fleet, moves| {
        operator.disable_node(fleet, NodeId(2), moves, true)?;
        operator.disable_node(fleet, NodeId(3), moves, false)?;
        assert_eq!(operator.log().len(), 2);
        Ok(())
    });
}

#[test]
fn replacement_of_a_dead_node_does_not_shard() {
    each_incident("replacement_of_a_dead_node_does_not_shard", 3, 600, |_, fleet, _| {
        fleet.kill(NodeId(3));
        fleet.run(Duration::from_secs(4))?;
        let advice = fleet.verdict(NodeId(1))?.unwrap().advice.concat();
        assert!(advice.contains("Node 3 is down. Its repair is due in 10 min"), "{advice}");
        fleet.start(NodeId(4), 4)?;
        fleet.run(Duration::from_secs(16))?;
        let groups = fleet.verdict(NodeId(1))?.unwrap().groups;
        let nodes: Vec<Vec<u64>> =
            groups.iter().map(|it| it.replicas.iter().map(|it| it.node).collect()).collect();
        assert_eq!(nodes, [[1, 2, 4]]);
        Ok(())
    });
}
