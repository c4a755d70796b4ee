//! Automatic membership, the replication factor and zones.

use std::fs;
use std::process::Command;

use kontiki_testkit::process::Process;

use crate::support::{Cluster, Nodes, await_probe, kontiki, run, temp_dir, until};

const KEYS: usize = 200;

/// Checks that a node serves reads and writes of all keys.
fn check_all_keys(nodes: &Nodes, id: u64) {
    let mut client = nodes.client(id);
    for key in (0..KEYS).map(|number| format!("key:{number}")) {
        // A request may time out during an election on a busy machine.
        let value = until("a reply", || client.run(&["GETSET", &key, "v"]).ok());
        assert_eq!(value.as_deref(), Some("v"), "{key}");
    }
}

pub(super) fn cluster_command(nodes: &Nodes, via: u64, arguments: &[&str]) -> (bool, String) {
    let mut command = Command::new(kontiki());
    run(command.arg("cluster").args(arguments).args(["--addr", &nodes.grpc(via)]))
        .expect("a binary")
}

#[test]
#[ignore = "slow"]
fn unsharded_cluster_bootstraps_heals_grows_and_shrinks() {
    if kontiki_testkit::skip::lacks_loopback_aliases() {
        return;
    }
    let mut nodes = Nodes::new();
    (1..=2).for_each(|id| nodes.start(id, 3, &[]));
    await_probe(&nodes.http(1), "/readyz", 503, "waiting to bootstrap: cannot reach node 3");
    nodes.start(3, 3, &[]);
    nodes.await_ready();
    nodes.client(1).fill(KEYS, "v");

    // A second process with the id of a running node must wait.
    let mut impostor =
        nodes.command(2, 3, &["--listen", &nodes.resp(9), "--advertise", "127.0.0.29"]);
    impostor.arg("--dir").arg(nodes.data(9));
    let impostor = Process::start(impostor, &nodes.dir.join("impostor"));
    await_probe(&nodes.http(9), "/readyz", 503, "node 2 is alive on a different data directory");
    drop(impostor);

    // Without a majority, an emptied node neither joins nor bootstraps.
    [1, 2].into_iter().for_each(|id| nodes.kill(id));
    fs::remove_dir_all(nodes.data(1)).expect("a directory");
    nodes.start(1, 3, &[]);
    await_probe(&nodes.http(1), "/readyz", 503, "only 1 of 3 nodes respond");
    nodes.start(2, 3, &[]);
    nodes.await_ready();
    nodes.kill(3);
    check_all_keys(&nodes, 1);

    (3..=5).for_each(|id| nodes.start(id, 5, &[]));
    nodes.await_voters(1, |groups| groups[0].len() == 5);
    [4, 5].into_iter().for_each(|id| nodes.kill(id));
    check_all_keys(&nodes, 2);

    // Nodes beyond the size lose their replicas once all others agree on it.
    nodes.kill(3);
    nodes.start(3, 3, &[]);
    nodes.await_voters(1, |groups| groups[0].len() == 3);
    check_all_keys(&nodes, 3);
}

#[test]
#[ignore = "slow"]
fn five_replicas_survive_any_two_failures_from_the_start() {
    if kontiki_testkit::skip::lacks_loopback_aliases() {
        return;
    }
    let mut nodes = Nodes::new();
    let settings = ["--groups", "3", "--replicas", "5"];
    (1..=5).for_each(|id| nodes.start(id, 5, &settings));
    nodes.await_ready();
    nodes.client(1).fill(KEYS, "v");
    for (down, up) in [([1, 2], 3), ([3, 5], 1)] {
        down.iter().for_each(|&id| nodes.kill(id));
        check_all_keys(&nodes, up);
        down.iter().for_each(|&id| nodes.start(id, 5, &settings));
        nodes.await_ready();
    }
}

#[test]
#[ignore = "slow"]
fn replication_factor_changes_while_the_store_serves() {
    if kontiki_testkit::skip::lacks_loopback_aliases() {
        return;
    }
    let mut nodes = Nodes::new();
    let file = nodes.dir.join("kontiki.toml");
    fs::write(&file, "groups = 3\n").expect("a file");
    let settings = ["--config", file.to_str().expect("UTF-8")];
    (1..=5).for_each(|id| nodes.start(id, 5, &settings));
    nodes.await_ready();
    nodes.client(1).fill(KEYS, "v");
    let has_replicas =
        |count: usize| move |groups: &[Vec<u64>]| groups[1..].iter().all(|it| it.len() == count);
    assert_eq!(nodes.client(4).text(&["CONFIG", "SET", "replicas", "5"]), "OK");
    nodes.await_voters(1, has_replicas(5));
    // The setting survives a restart of the whole cluster.
    (1..=5).for_each(|id| nodes.kill(id));
    (3..=5).for_each(|id| nodes.start(id, 5, &settings));
    nodes.await_ready();
    check_all_keys(&nodes, 3);
    assert_eq!(nodes.client(5).text(&["CONFIG", "GET", "replicas"]), "replicas\n5");
    (1..=2).for_each(|id| nodes.start(id, 5, &settings));
    nodes.await_ready();

    let (is_done, error) = cluster_command(&nodes, 1, &["remove-replica", "--node", "2"]);
    assert!(!is_done && error.contains("CONFIG SET replicas"), "{error}");
    fs::write(&file, "groups = 3\nreplicas = 3\n").expect("a file");
    (1..=5).for_each(|id| nodes.process(id).signal("HUP"));
    nodes.await_voters(1, has_replicas(3));
    check_all_keys(&nodes, 2);
}

#[test]
#[ignore = "nightly"]
fn nightly_six_nodes_survive_the_failure_of_any_zone() {
    if kontiki_testkit::skip::lacks_loopback_aliases() {
        return;
    }
    let mut nodes = Nodes::new();
    let zone = |id: u64| ["a", "b", "c"][(id as usize - 1) / 2];
    let start =
        |nodes: &mut Nodes, id: u64| nodes.start(id, 6, &["--groups", "3", "--zone", zone(id)]);
    (1..=6).for_each(|id| start(&mut nodes, id));
    nodes.await_ready();
    nodes.client(1).fill(KEYS, "v");
    for (down, up) in [([1, 2], 3), ([3, 4], 6), ([5, 6], 2)] {
        down.iter().for_each(|&id| nodes.kill(id));
        check_all_keys(&nodes, up);
        down.iter().for_each(|&id| start(&mut nodes, id));
        nodes.await_ready();
    }
}

#[test]
#[ignore = "nightly"]
fn nightly_replicas_move_when_the_zones_change() {
    if kontiki_testkit::skip::lacks_loopback_aliases() {
        return;
    }
    let mut nodes = Nodes::new();
    let start =
        |nodes: &mut Nodes, id: u64, zone| nodes.start(id, 5, &["--groups", "2", "--zone", zone]);
    (1..=3).for_each(|id| nodes.start(id, 3, &["--groups", "2", "--zone", "a"]));
    nodes.await_ready();
    nodes.client(1).fill(KEYS, "v");
    await_probe(&nodes.http(1), "/health", 200, "The failure of zone a would stop group 0");
    start(&mut nodes, 4, "b");
    start(&mut nodes, 5, "c");
    let is_spread = |group: &Vec<u64>| group.len() == 3 && group.contains(&4) && group.contains(&5);
    nodes.await_voters(4, |groups| groups.len() == 3 && groups[1..].iter().all(is_spread));
    let (is_done, error) = cluster_command(&nodes, 1, &["drain", "--node", "5"]);
    assert!(!is_done && error.contains("stop the node first"), "{error}");
    let (is_done, error) = cluster_command(&nodes, 1, &["drain", "--node", "9"]);
    assert!(!is_done && error.contains("there is no node 9"), "{error}");
    nodes.await_voters(4, |groups| groups[0].contains(&4) && groups[0].contains(&5));
    (1..=3).for_each(|id| nodes.kill(id));
    check_all_keys(&nodes, 4);
}

#[test]
#[ignore = "slow"]
fn replica_commands_change_the_desired_placement() {
    let (_root, dir) = temp_dir();
    let cluster = Cluster::with_nodes(4, &dir.join("data"), &dir, 2);
    // Node 4 has no replica of group 1 yet.
    let added = cluster.cluster(3, &["add-replica", "--group", "1", "--node", "4"]);
    assert_eq!(added, "group 1 has voters [1, 2, 3, 4]\n");
    let removed = cluster.cluster(1, &["remove-replica", "--group", "1", "--node", "1"]);
    assert_eq!(removed, "group 1 has voters [2, 3, 4]\n");
}
