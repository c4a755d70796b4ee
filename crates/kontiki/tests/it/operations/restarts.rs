//! Client-visible behaviour across node restarts.

use std::path::Path;
use std::process::{Command, Stdio};

use kontiki_testkit::process::Process;
use kontiki_types::Slot;

use crate::support::{Client, Cluster, await_probe, kontiki, temp_dir, until};

/// Restarts a node of the cluster. It waits for its ports if the previous process still holds them.
fn restart(cluster: &Cluster, dir: &Path, index: usize) -> Process {
    let (node, id) = (&cluster.nodes[index], index + 1);
    let mut command = Command::new(kontiki());
    command.args(["node", "--id", &id.to_string(), "--listen", &node.resp]);
    command.args(["--listen-grpc", &node.grpc, "--listen-http", &node.http]);
    command.args(["--listen-cluster", "127.0.0.1:0"]);
    command.arg("--dir").arg(dir.join(format!("data/node-{id}")));
    Process::spawn(command.stdout(Stdio::null())).expect("spawn the process")
}

/// Sends a signal to a node, and waits until both ports are closed. A dying process resets
/// connections to a port that is still open.
fn stop(cluster: &Cluster, index: usize, signal: &str) {
    let node = &cluster.nodes[index];
    node.signal(signal);
    for port in [&node.http, &node.resp] {
        until("the node's port to close", || Client::try_new(port).is_none().then_some(()));
    }
}

/// Connects as soon as the node's port is open.
fn connect(cluster: &Cluster, index: usize) -> Client {
    until("the node's port", || Client::try_new(&cluster.nodes[index].resp))
}

#[test]
#[ignore = "slow"]
fn first_commands_after_restart_cover_all_groups() {
    let (_root, dir) = temp_dir();
    // Node 5 has no replica, and sharding is enabled while it is down, so its disk has no record of
    // that.
    let cluster = Cluster::with_nodes(5, &dir.join("data"), &dir, 1);
    stop(&cluster, 4, "KILL");
    cluster.cluster(0, &["enable-sharding", "--timeout", "120"]);
    cluster.cluster(0, &["join", "--group", "2", "--nodes", "1,2,3", "--timeout", "120"]);
    cluster.cluster(0, &["move", "--slots", "2500-2700", "--to", "2", "--timeout", "120"]);
    assert!((2500..=2700).contains(&Slot::of(b"key:0").get()), "a key is in the new group");
    cluster.client(0).fill(30, "v");
    let script = "return redis.call('GET', KEYS[2])";
    let cases: [(&[&str], &str); 3] =
        [(&["DBSIZE"], "30"), (&["EVAL", script, "2", "a", "key:0"], "v"), (&["FLUSHALL"], "OK")];
    for (command, expected) in cases {
        let _node = restart(&cluster, &dir, 4);
        let reply = until("a reply", || match connect(&cluster, 4).run(command) {
            Err(error) if error.starts_with("CLUSTERDOWN") => None,
            reply => Some(reply),
        });
        assert_eq!(reply, Ok(Some(expected.to_owned())), "{command:?}");
    }
    assert_eq!(cluster.client(0).text(&["DBSIZE"]), "0");
}

#[test]
#[ignore = "slow"]
fn connections_survive_restart_of_other_node() {
    let (_root, dir) = temp_dir();
    let cluster = Cluster::with_settings(3, &dir, 3, &[]);
    cluster.client(0).text(&["ACL", "SETUSER", "app", "on", ">pw", "~*", "&*", "+@all"]);
    let (mut user, mut subscriber) = (cluster.client(0), cluster.client(0));
    user.text(&["AUTH", "app", "pw"]);
    subscriber.text(&["SUBSCRIBE", "channel"]);
    let mut check_delivery = |from: usize, message: &str| {
        connect(&cluster, from).text(&["PUBLISH", "channel", message]);
        assert_eq!(subscriber.receive(), format!("message\nchannel\n{message}"));
        assert_eq!(user.text(&["ACL", "WHOAMI"]), "app");
    };
    check_delivery(2, "before");
    stop(&cluster, 2, "TERM");
    let _third = restart(&cluster, &dir, 2);
    check_delivery(2, "after a shutdown");
    let counts = dir.join("data/node-2/publish-counts");
    check_delivery(1, "before");
    until("a checkpoint", || std::fs::read(&counts).ok()?.starts_with(b"clean").then_some(()));
    stop(&cluster, 1, "KILL");
    let _second = restart(&cluster, &dir, 1);
    check_delivery(1, "after a crash");
}

/// Regression test: a group's keys were counted only after its next entry, unless some expire.
#[test]
#[ignore = "slow"]
fn restarted_follower_counts_the_keys_of_idle_groups() {
    if kontiki_testkit::skip::lacks_procfs() {
        return;
    }
    let (_root, dir) = temp_dir();
    let mut cluster = Cluster::with_nodes(3, &dir.join("data"), &dir, 2);
    cluster.client(0).fill(300, "v");
    // With two groups, one node leads none, so its restart causes no election and no new entry.
    let leaders = until("two leaders", || {
        Some([1, 2].map(|group| cluster.leader(0, group))).filter(|[one, other]| one != other)
    });
    let follower = (0..3).find(|node| !leaders.contains(node)).expect("a third node");
    let counts_all = |cluster: &Cluster| {
        let info = cluster.client(follower).run(&["INFO", "keyspace"]).ok()??;
        info.contains("db0:keys=300,").then_some(())
    };
    until("all keys", || counts_all(&cluster));
    // A graceful stop flushes the states, which leaves nothing to replay.
    cluster.terminate(follower);
    cluster.restart(follower).expect("a restart");
    await_probe(&cluster.nodes[follower].http, "/readyz", 200, "ready");
    assert_eq!(counts_all(&cluster), Some(()));
}
