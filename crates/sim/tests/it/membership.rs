//! Clusters that bootstrap, grow and replace lost disks without an operator.

use std::time::Duration;

use kontiki_routing::{ChangeFailure, ChangeKind};
use kontiki_sim::scenarios::{AutomaticMembership, Bootstrap};
use kontiki_sim::store_cluster::{StoreCluster, StoreConfig};
use kontiki_wal::disk::Crash;

use crate::each_seed;

#[test]
fn one_configuration_bootstraps_one_cluster() {
    each_seed("one_configuration_bootstraps_one_cluster", 1000, |seed| {
        let nodes = [3, 3, 4, 5][seed as usize % 4];
        Bootstrap { nodes }.run(seed).unwrap_or_else(|violation| panic!("{violation}"));
    });
}

#[test]
#[ignore = "nightly"]
fn emptied_and_new_nodes_become_voters() {
    each_seed("emptied_and_new_nodes_become_voters", 4, |seed| {
        let shards = [0, 2][seed as usize % 2];
        AutomaticMembership { shards }.run(seed).unwrap_or_else(|violation| panic!("{violation}"));
    });
}

#[test]
#[ignore = "nightly"]
fn generated_operator_actions_lose_nothing() {
    each_seed("generated_operator_actions_lose_nothing", 10, |seed| {
        let scenario = &kontiki_sim::operations::SCENARIOS[seed as usize % 3];
        (scenario.run)(seed).unwrap_or_else(|violation| panic!("{violation}"));
    });
}

#[test]
#[ignore = "nightly"]
fn ready_nodes_serve_beside_sick_ones() {
    each_seed("ready_nodes_serve_beside_sick_ones", 20, |seed| {
        let scenario = &kontiki_sim::liveness::SCENARIOS[seed as usize % 2];
        (scenario.run)(seed).unwrap_or_else(|violation| panic!("{violation}"));
    });
}

/// A quiescent leader has not noticed that a follower is down, and the change could never commit.
#[test]
fn voter_that_the_majority_needs_is_not_removed() {
    let mut config = StoreConfig::default();
    config.raft.quiesce_after = Some(config.raft.heartbeat);
    let mut cluster = StoreCluster::new(config, 1);
    cluster.run(Duration::from_secs(2)).unwrap();
    let leader = cluster.leader().unwrap();
    let followers: Vec<_> = cluster.node_ids().into_iter().filter(|id| *id != leader).collect();
    cluster.crash(followers[0], Crash::KeepAll);
    cluster.run(Duration::from_secs(1)).unwrap();
    let ticket = cluster.change(leader, ChangeKind::Remove(followers[1]));
    cluster.run(Duration::from_secs(6)).unwrap();
    assert!(matches!(cluster.changed(ticket), Some(Err(ChangeFailure::Refused(_)))));
    assert_eq!(cluster.leader(), Some(leader));
    assert_eq!(cluster.membership(leader).unwrap().voters.len(), 3);
}

/// The leader gives up notifying a removed replica, which would then hold its node's requests for ever.
#[test]
fn replica_removed_while_down_deletes_itself() {
    let mut cluster = StoreCluster::new(StoreConfig::default(), 1);
    cluster.run(Duration::from_secs(2)).unwrap();
    let leader = cluster.leader().unwrap();
    let removed = cluster.node_ids().into_iter().find(|id| *id != leader).unwrap();
    cluster.crash(removed, Crash::KeepAll);
    let ticket = cluster.change(leader, ChangeKind::Remove(removed));
    cluster.run(Duration::from_secs(30)).unwrap();
    assert!(matches!(cluster.changed(ticket), Some(Ok(()))));
    cluster.start(removed).unwrap();
    assert!(cluster.status(removed).is_some());
    cluster.run(Duration::from_secs(5)).unwrap();
    assert!(cluster.status(removed).is_none());
}

/// In this run, a snapshot covers the removal of a voter, and no election follows.
#[test]
#[ignore = "nightly"]
fn replica_learns_the_voters_from_a_snapshot() {
    let mut scenarios = kontiki_sim::operations::SCENARIOS.iter();
    let scenario = scenarios.find(|it| it.name == "operations-auto").expect("the scenario");
    (scenario.run)(181).unwrap_or_else(|violation| panic!("{violation}"));
}
