//! `redis-mode` and the cluster port: which clients see the whole store.

use std::time::{Duration, Instant};

use crate::support::{Client, Cluster, temp_dir, until};

const KEYS: usize = 90;

fn library_client(cluster: &Cluster, node: usize) -> Client {
    let mut client = cluster.client(node);
    client.text(&["CLIENT", "SETINFO", "LIB-NAME", "shared"]);
    client
}

/// Returns the sum of `DBSIZE` over the nodes in the slot map, as a cluster library computes it.
fn sum_over_masters(cluster: &Cluster) -> usize {
    let nodes = library_client(cluster, 0).text(&["CLUSTER", "NODES"]);
    let addresses = nodes.lines().filter_map(|line| line.split([' ', '@']).nth(1));
    let size = |address| Client::new(address).text(&["DBSIZE"]).parse::<usize>().expect("a number");
    addresses.map(size).sum()
}

#[test]
#[ignore = "slow"]
fn standalone_and_cluster_clients_see_each_key_once() {
    let (_root, dir) = temp_dir();
    // No node has a replica of every group.
    let cluster = Cluster::with_nodes(5, &dir.join("data"), &dir, 5);
    cluster.client(0).fill(KEYS, "v");
    until("each key once", || (sum_over_masters(&cluster) == KEYS).then_some(()));
    library_client(&cluster, 0).text(&["READONLY"]);
    for node in 0..5 {
        let mut plain = library_client(&cluster, node);
        assert_eq!(plain.text(&["KEYS", "*"]).lines().count(), KEYS);
        assert!(plain.text(&["INFO", "server"]).contains("redis_mode:standalone"));
        until("all keys in INFO", || {
            plain.text(&["INFO", "keyspace"]).contains(&format!("db0:keys={KEYS},")).then_some(())
        });
    }
    library_client(&cluster, 0).text(&["FLUSHALL"]);
    assert_eq!(cluster.client(1).text(&["DBSIZE"]), "0");
}

#[test]
#[ignore = "slow"]
fn standalone_mode_disables_cluster_commands() {
    let (_root, dir) = temp_dir();
    let cluster = Cluster::with_settings(1, &dir, 3, &[("KONTIKI_REDIS_MODE", "standalone")]);
    let mut client = cluster.client(0);
    let error = "ERR This instance has cluster support disabled";
    assert_eq!(client.run(&["CLUSTER", "SLOTS"]), Err(error.to_owned()));
    let info = client.text(&["INFO"]);
    assert!(info.contains("redis_mode:standalone") && info.contains("cluster_enabled:0"), "{info}");
}

#[test]
fn script_that_cannot_span_groups_flushes_none() {
    let (_root, dir) = temp_dir();
    let cluster = Cluster::with_settings(1, &dir, 3, &[("KONTIKI_CROSS_SLOT", "refuse")]);
    let mut client = cluster.client(0);
    (0..30).for_each(|key| assert_eq!(client.text(&["SET", &key.to_string(), "v"]), "OK"));
    for command in ["'FLUSHALL'", "'FLUSHDB'", "'SWAPDB', 0, 1"] {
        let reply = client.run(&["EVAL", &format!("return redis.call({command})"), "0"]);
        assert!(reply.expect_err(command).contains("cannot be called from a script"));
    }
    assert_eq!(client.text(&["DBSIZE"]), "30");
}

#[test]
#[ignore = "slow"]
fn cluster_mode_advertises_main_port() {
    let (_root, dir) = temp_dir();
    let cluster = Cluster::with_settings(1, &dir, 3, &[("KONTIKI_REDIS_MODE", "cluster")]);
    let mut client = cluster.client(0);
    let info = client.text(&["INFO"]);
    assert!(info.contains("redis_mode:cluster") && info.contains("cluster_enabled:1"), "{info}");
    assert!(client.text(&["CLUSTER", "NODES"]).contains(&cluster.nodes[0].resp));
}

/// A cluster library refreshes its slot map when a command fails, but not when an idle connection
/// closes.
#[test]
#[ignore = "slow"]
fn shutdown_waits_for_library_connections() {
    let (_root, dir) = temp_dir();
    let cluster = Cluster::with_settings(1, &dir, 3, &[]);
    let nodes = library_client(&cluster, 0).text(&["CLUSTER", "NODES"]);
    let mut idle = Client::new(nodes.split([' ', '@']).nth(1).expect("the cluster port"));
    assert_eq!(idle.text(&["PING"]), "PONG");
    let signalled = Instant::now();
    cluster.nodes[0].signal("TERM");
    assert!(idle.try_receive().is_err());
    assert!(signalled.elapsed() >= Duration::from_secs(1));
}
