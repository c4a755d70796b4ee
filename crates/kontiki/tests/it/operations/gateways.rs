//! Commands sent to a node that has no replica of the group that they concern.

use std::process::Command;

use kontiki_client::Options;
use kontiki_testkit::shape::Shape;
use serde_json::Value;

use crate::support::{Cluster, await_probe, kontiki, run, temp_dir, until};

/// The indexes of nodes 4 and 5. Group 1 starts on nodes 1 to 3.
const WITHOUT_GROUP_1: [usize; 2] = [3, 4];

/// Runs a `kontiki cluster` command, and returns its success and both output streams.
fn attempt(cluster: &Cluster, via: usize, line: &str) -> (bool, String) {
    let mut command = Command::new(kontiki());
    command.arg("cluster").args(line.split(' ')).args(["--addr", &cluster.nodes[via].grpc]);
    run(&mut command).expect("run kontiki")
}

/// Runs a `kontiki cluster` command that must fail, and returns its output.
fn refusal(cluster: &Cluster, via: usize, line: &str) -> String {
    let (success, output) = attempt(cluster, via, line);
    assert!(!success, "{line}: {output}");
    output
}

#[test]
fn every_node_administers_and_reports_every_group() {
    let (_root, dir) = temp_dir();
    let Shape { nodes, groups, .. } = Shape::WIDE;
    let cluster = Cluster::with_settings(nodes, &dir, groups, &[]);
    for node in 0..nodes {
        check_status(&cluster, node);
    }
    for via in WITHOUT_GROUP_1 {
        check_changes_are_forwarded(&cluster, via);
        check_leader_is_named(&cluster, via);
    }
}

fn check_status(cluster: &Cluster, via: usize) {
    let groups = until("each group from its leader or the local replica", || {
        let status: Value =
            serde_json::from_str(&cluster.cluster(via, &["status", "--json"])).expect("JSON");
        let groups = status["groups"].as_array().expect("groups").clone();
        let is_local = |group: &&Value| group["answered_by"] == status["answered_by"];
        let remote = groups.iter().filter(|group| !is_local(group));
        (remote.filter(|group| group["answered_by"] == group["leader"]).count() == 2)
            .then_some(groups)
    });
    let ids: Vec<_> = groups.iter().map(|group| &group["id"]).collect();
    assert_eq!(ids, [0, 1, 2, 3, 4, 5]);
}

fn check_changes_are_forwarded(cluster: &Cluster, via: usize) {
    for to in ["2", "2", "1"] {
        let output = cluster.cluster(via, &["transfer", "--group", "1", "--to", to]);
        assert_eq!(output, format!("group 1 is led by node {to}\n"));
    }
    let (success, output) = attempt(cluster, via, "transfer --group 1 --to 1");
    assert!(success && output.contains("may undo this") && output.contains("cordon"), "{output}");
    for (line, expected) in [
        ("transfer --group 1 --to 5", "no voting replica"),
        ("transfer --group 9 --to 1", "there is no group 9"),
        ("add-replica --group 1 --node 2", "already a voter"),
    ] {
        let output = refusal(cluster, via, line);
        assert!(output.contains(expected), "{line}: {output}");
    }
}

fn check_leader_is_named(cluster: &Cluster, via: usize) {
    let leader = || cluster.nodes[cluster.leader(0, 1)].id;
    until("the leader of group 1 in INFO", || {
        let info = cluster.client(via).text(&["INFO", "replication"]);
        info.find(&format!("kontiki_leader_node:{}\r\n", leader()))
    });
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.expect("a runtime");
    let client = kontiki_client::Client::connect([&cluster.nodes[via].grpc], Options::default());
    let client = runtime.block_on(client).expect("a client");
    until("the leader of group 1 in the native status", || {
        let status = runtime.block_on(client.status()).expect("a status");
        (status.leader == Some(leader())).then_some(())
    });
}

#[test]
fn node_without_any_replica_administers_an_unsharded_store() {
    let (_root, dir) = temp_dir();
    let cluster = Cluster::with_settings(5, &dir, 1, &[]);
    let [added, via] = WITHOUT_GROUP_1;
    let mut client = cluster.client(via);
    client.fill(100, "v");

    client.text(&["CONFIG", "SET", "maxmemory", "1"]);
    until("a full store to reject a queued command", || {
        client.text(&["MULTI"]);
        let queued = client.run(&["SET", "k", "v"]);
        client.text(&["DISCARD"]);
        queued.err().filter(|error| error.starts_with("OOM"))
    });
    client.text(&["CONFIG", "SET", "maxmemory", "0"]);

    let output = cluster.cluster(via, &["add-replica", "--node", "4"]);
    assert_eq!(output, "group 1 has voters [1, 2, 3, 4]\n");
    await_probe(&cluster.nodes[added].http, "/metrics", 200, "\nkontiki_keys 100\n");
    let has_series = || {
        let page = await_probe(&cluster.nodes[added].http, "/metrics", 200, "kontiki_keys");
        page.contains("kontiki_raft_commit_index{group=\"1\"}")
    };
    until("the metrics of the added replica", || has_series().then_some(()));
    cluster.cluster(via, &["remove-replica", "--node", "4"]);
    until("no metrics of the removed replica", || (!has_series()).then_some(()));

    cluster.cluster(via, &["enable-sharding", "--yes"]);
    assert_eq!(cluster.cluster(via, &["slots"]).trim(), "0-16383  group 1");
    cluster.cluster(via, &["join", "--group", "2"]);
    cluster.cluster(via, &["move", "--slots", "0-255", "--to", "2"]);
    assert_eq!(client.text(&["DBSIZE"]), "100");
}
