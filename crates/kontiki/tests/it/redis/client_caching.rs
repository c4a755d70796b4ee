//! Client-side caching (CLIENT TRACKING): clients get invalidations for writes made through any
//! node.

use std::collections::BTreeSet;
use std::thread;
use std::time::Duration;

use crate::support::{Cluster, WireClient, temp_dir};

/// Opens a RESP3 connection with tracking enabled.
fn connect_tracking(address: &str) -> WireClient {
    let mut client = WireClient::new(address);
    client.run("HELLO 3");
    assert_eq!(client.run("CLIENT TRACKING ON"), ["+OK"]);
    client
}

/// Returns a command's reply, skipping any push messages before it.
fn run_skipping_pushes(client: &mut WireClient, line: &str) -> Vec<String> {
    let mut reply = client.run(line);
    while reply[0].starts_with('>') {
        reply = client.receive();
    }
    reply
}

/// Waits for an invalidation of `key`, or of all keys.
fn await_invalidation(client: &mut WireClient, key: &str) {
    loop {
        let message = client.receive();
        assert!(message.iter().any(|part| part.ends_with("invalidate")), "{message:?}");
        let last = message.last().expect("several parts");
        if last[1..] == *key || ["_", "$-1"].contains(&&**last) {
            return;
        }
    }
}

#[test]
#[ignore = "slow"]
fn write_on_other_node_invalidates() {
    let (_root, dir) = temp_dir();
    let cluster = Cluster::up(&dir, 1);
    let addresses: Vec<&str> = cluster.nodes.iter().map(|node| &*node.resp).collect();
    let mut writers: Vec<WireClient> =
        addresses.iter().map(|address| WireClient::new(address)).collect();
    for (index, address) in addresses.iter().enumerate() {
        let mut client = connect_tracking(address);
        let writer = &mut writers[(index + 1) % addresses.len()];
        for key in ["a", "b", "c"] {
            writer.run(&format!("SET {key} 1"));
            assert_eq!(run_skipping_pushes(&mut client, &format!("GET {key}")), ["$1"]);
            writer.run(&format!("INCR {key}"));
            await_invalidation(&mut client, key);
            assert_eq!(run_skipping_pushes(&mut client, &format!("GET {key}")), ["$2"]);
        }
    }
}

/// Receives invalidations until they cover `keys`, and asserts that none is for all keys.
fn await_each_invalidation(client: &mut WireClient, keys: &[String]) {
    let mut missing: BTreeSet<String> = keys.iter().map(|key| format!("${key}")).collect();
    while !missing.is_empty() {
        let message = client.receive();
        assert!(message[0].starts_with('>') && !message.contains(&"_".into()), "{message:?}");
        missing.retain(|key| !message.contains(key));
    }
}

#[test]
#[ignore = "slow"]
fn groups_without_a_local_replica_are_cached_and_invalidated() {
    let (_root, dir) = temp_dir();
    let cluster = Cluster::with_nodes(5, &dir.join("data"), &dir, 5);
    for (index, node) in cluster.nodes.iter().enumerate() {
        let keys: Vec<String> = (0..30).map(|number| format!("{index}:{number}")).collect();
        let mut listener = WireClient::new(&node.resp);
        listener.run("HELLO 3");
        assert_eq!(listener.run(&format!("CLIENT TRACKING ON BCAST PREFIX {index}:")), ["+OK"]);
        let mut reader = connect_tracking(&node.resp);
        for key in &keys {
            assert_eq!(invalidations_by(&mut reader, &["GET", key]), [""; 0], "{key} is cached");
        }
        let mut writer = cluster.client((index + 1) % 5);
        keys.iter().for_each(|key| drop(writer.text(&["SET", key, "1"])));
        await_each_invalidation(&mut listener, &keys);
        await_each_invalidation(&mut reader, &keys);

        // A client's own write invalidates by its reply, also in a participant.
        for pair in keys.windows(2).take(10) {
            let (first, second) = (&*pair[0], &*pair[1]);
            for write in [&["SET", second, "2"][..], &["MSET", first, "3", second, "3"]] {
                // The other two replicas may each report the last write again, in a longer batch.
                let is_cached = |_| invalidations_by(&mut reader, &["GET", second]).is_empty();
                assert!((0..3).any(is_cached), "{second} is cached");
                assert_eq!(invalidations_by(&mut reader, write), [format!("${second}")]);
            }
        }
    }

    // While changes may go unreported, the cache is emptied again and again.
    let mut listener = WireClient::new(&cluster.nodes[0].resp);
    listener.run("HELLO 3");
    listener.run("CLIENT TRACKING ON BCAST");
    (1..5).for_each(|node| cluster.freeze(node));
    (0..2).for_each(|_| await_invalidation(&mut listener, ""));
    (1..5).for_each(|node| cluster.thaw(node));
}

/// The new group's log starts again at lower indexes.
#[test]
#[ignore = "slow"]
fn group_that_joins_again_still_invalidates() {
    let (_root, dir) = temp_dir();
    let cluster = Cluster::with_nodes(4, &dir.join("data"), &dir, 2);
    let mut writer = cluster.client(0);
    let slot = writer.text(&["CLUSTER", "KEYSLOT", "key"]);
    let mut listener = connect_tracking(&cluster.nodes[3].resp);
    for writes in [300, 5] {
        cluster.cluster(0, &["join", "--group", "9", "--nodes", "1,2,3"]);
        // The feed must start before the group's first change.
        thread::sleep(Duration::from_secs(1));
        cluster.cluster(0, &["move", "--slots", &slot, "--to", "9"]);
        for _ in 0..writes {
            run_skipping_pushes(&mut listener, "GET key");
            writer.text(&["INCR", "key"]);
            let message = listener.receive();
            assert!(message[0].starts_with('>'), "{message:?}");
        }
        cluster.cluster(0, &["leave", "--group", "9"]);
    }
}

#[test]
#[ignore = "slow"]
fn expiry_flush_and_isolation_invalidate() {
    let (_root, dir) = temp_dir();
    let cluster = Cluster::up(&dir, 1);
    let mut other = cluster.client(1);
    let mut client = connect_tracking(&cluster.nodes[0].resp);
    other.text(&["SET", "short", "1", "PX", "200"]);
    run_skipping_pushes(&mut client, "GET short");
    await_invalidation(&mut client, "short");
    other.text(&["SET", "a", "1"]);
    run_skipping_pushes(&mut client, "GET a");
    other.text(&["FLUSHALL"]);
    await_invalidation(&mut client, "");

    // RESP2 receives invalidations on a separate, subscribed connection.
    let mut listener = WireClient::new(&cluster.nodes[0].resp);
    let id = listener.run("CLIENT ID")[0].split_off(1);
    listener.run("SUBSCRIBE __redis__:invalidate");
    let mut resp2_client = WireClient::new(&cluster.nodes[0].resp);
    assert_eq!(resp2_client.run(&format!("CLIENT TRACKING ON REDIRECT {id}")), ["+OK"]);
    resp2_client.run("GET a");
    other.text(&["SET", "a", "2"]);
    await_invalidation(&mut listener, "a");

    // Once its peers are gone, the node can no longer learn of changes.
    (1..3).for_each(|node| cluster.kill(node));
    await_invalidation(&mut client, "");
    await_invalidation(&mut listener, "");
}

/// Runs a command and then `PING`. Returns the last line of each invalidation before `PONG`.
fn invalidations_by(client: &mut WireClient, command: &[&str]) -> Vec<String> {
    let mut keys = Vec::new();
    for command in [command, &["PING"]] {
        let mut reply = client.call(command);
        while reply[0].starts_with('>') {
            keys.extend(reply.pop());
            reply = client.receive();
        }
        assert!(!reply[0].starts_with('-'), "{reply:?}");
    }
    keys
}

#[test]
#[ignore = "slow"]
fn own_cross_group_write_invalidates_by_its_reply() {
    const LIBRARY: &str = "#!lua name=cache\n\
        redis.register_function('get', function(keys) return redis.call('GET', keys[1]) end)";
    let (_root, dir) = temp_dir();
    let cluster = Cluster::up(&dir, 3);
    cluster.client(0).text(&["FUNCTION", "LOAD", LIBRARY]);
    for node in &cluster.nodes {
        WireClient::new(&node.resp).run("FLUSHALL");
        let mut client = connect_tracking(&node.resp);
        // The group of `b` coordinates, and that of `a` participates.
        for (read, write, expected) in [
            ("GET a", "MSET b 1 a 1", "$a"),
            ("GET a", "EVAL redis.call('SET','a',2) 1 b", "$a"),
            ("GET a", "FLUSHALL", "_"),
            ("FCALL get 1 a", "SET a 3", "$a"),
        ] {
            let [read, write] = [read, write].map(|line| line.split(' ').collect::<Vec<_>>());
            assert_eq!(invalidations_by(&mut client, &read), [""; 0], "{read:?}");
            assert_eq!(invalidations_by(&mut client, &write), [expected], "{write:?}");
        }
    }
}
