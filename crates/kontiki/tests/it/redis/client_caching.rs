//! Client-side caching (CLIENT TRACKING): clients get invalidations for writes made through any
//! node.

use crate::support::{Cluster, WireClient, folder};

/// Opens a RESP3 connection with tracking enabled.
fn keeping(address: &str) -> WireClient {
    let mut client = WireClient::new(address);
    client.run("HELLO 3");
    assert_eq!(client.run("CLIENT TRACKING ON"), ["+OK"]);
    client
}

/// Returns a command's reply, skipping any push messages before it.
fn ask(client: &mut WireClient, line: &str) -> Vec<String> {
    let mut reply = client.run(line);
    while reply[0].starts_with('>') {
        reply = client.receive();
    }
    reply
}

/// Waits for an invalidation of `key`, or of all keys.
fn hear_of(client: &mut WireClient, key: &str) {
    loop {
        let heard = client.receive();
        assert!(heard.iter().any(|part| part.ends_with("invalidate")), "{heard:?}");
        let last = heard.last().expect("several parts");
        if last[1..] == *key || ["_", "$-1"].contains(&&**last) {
            return;
        }
    }
}

fn changes_reach_every_node(nodes: usize, groups: u32) {
    let (_root, dir) = folder();
    let cluster = Cluster::of_nodes(nodes, &dir.join("data"), &dir, groups);
    let addresses: Vec<&str> = cluster.nodes.iter().map(|node| &*node.resp).collect();
    let mut writers: Vec<WireClient> =
        addresses.iter().map(|address| WireClient::new(address)).collect();
    for (place, address) in addresses.iter().enumerate() {
        let mut client = keeping(address);
        let writer = &mut writers[(place + 1) % nodes];
        for key in ["a", "b", "c"] {
            writer.run(&format!("SET {key} 1"));
            assert_eq!(ask(&mut client, &format!("GET {key}")), ["$1"]);
            writer.run(&format!("INCR {key}"));
            hear_of(&mut client, key);
            assert_eq!(ask(&mut client, &format!("GET {key}")), ["$2"]);
        }
    }
}

#[test]
fn a_key_that_changes_through_another_node_is_told_of() {
    changes_reach_every_node(3, 1);
}

#[test]
fn clients_of_nodes_without_a_replica_keep_nothing_for_long() {
    changes_reach_every_node(4, 3);
}

#[test]
fn expiry_flushes_and_a_node_on_its_own_end_what_clients_keep() {
    let (_root, dir) = folder();
    let cluster = Cluster::up(&dir, 1);
    let mut other = cluster.client(1);
    let mut client = keeping(&cluster.nodes[0].resp);
    other.text(&["SET", "short", "1", "PX", "200"]);
    ask(&mut client, "GET short");
    hear_of(&mut client, "short");
    other.text(&["SET", "a", "1"]);
    ask(&mut client, "GET a");
    other.text(&["FLUSHALL"]);
    hear_of(&mut client, "");

    // RESP2 receives invalidations on a separate, subscribed connection.
    let mut listener = WireClient::new(&cluster.nodes[0].resp);
    let id = listener.run("CLIENT ID")[0].split_off(1);
    listener.run("SUBSCRIBE __redis__:invalidate");
    let mut old = WireClient::new(&cluster.nodes[0].resp);
    assert_eq!(old.run(&format!("CLIENT TRACKING ON REDIRECT {id}")), ["+OK"]);
    old.run("GET a");
    other.text(&["SET", "a", "2"]);
    hear_of(&mut listener, "a");

    // Once its peers are gone, the node can no longer learn of changes.
    (1..3).for_each(|node| cluster.kill(node));
    hear_of(&mut client, "");
    hear_of(&mut listener, "");
}
