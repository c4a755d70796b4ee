//! The default cluster port of `kontiki node`: which stores open it, and what their clients see.

use std::net::TcpListener;
use std::process::Command;

use kontiki_testkit::skip::lacks_loopback_aliases;

use crate::support::{Client, Nodes, kontiki, until};

const KEYS: usize = 90;

/// Returns the addresses in a node's slot map, in order.
fn advertised(nodes: &Nodes, via: u64) -> Vec<String> {
    let lines = nodes.client(via).text(&["CLUSTER", "NODES"]);
    let addresses = lines.lines().filter_map(|line| line.split([' ', '@']).nth(1));
    let mut addresses: Vec<_> = addresses.map(str::to_owned).collect();
    addresses.sort();
    addresses
}

/// Adds node 2 to a store of one with `--join`, and node 3 through it with automatic membership.
fn grow(nodes: &mut Nodes) {
    let mut joiner = Command::new(kontiki());
    joiner.args(["node", "--id=2", "--listen", &nodes.resp(2), "--join", &nodes.grpc(1)]);
    joiner.args(["--memory=32MiB", "--dir"]).arg(nodes.data(2));
    nodes.spawn(2, joiner);
    until("node 2", || (advertised(nodes, 1).len() == 2).then_some(()));
    nodes.start(3, 3, &[]);
}

#[track_caller]
fn await_advertised(nodes: &Nodes, address: fn(&Nodes, u64) -> String) {
    let expected = [1, 2, 3].map(|id| address(nodes, id));
    until("three nodes", || (advertised(nodes, 1).len() == 3).then_some(()));
    // A node's own entry does not wait for gossip.
    for (id, own) in (1..).zip(&expected) {
        until("the node's start", || {
            let lines = Client::try_new(&nodes.resp(id))?.run(&["CLUSTER", "NODES"]).ok()??;
            let myself = lines.lines().find(|line| line.contains("myself"))?;
            assert!(myself.contains(&format!("{own}@")), "{lines}");
            Some(())
        });
    }
    until("the advertised ports", || (advertised(nodes, 1) == expected).then_some(()));
}

/// Regression test: after `CLUSTER SLOTS`, `FLUSHALL` replied OK and left two thirds of the keys.
#[test]
fn both_kinds_of_client_get_right_totals_at_the_defaults() {
    if lacks_loopback_aliases() {
        return;
    }
    let mut nodes = Nodes::new();
    (1..=3).for_each(|id| nodes.start(id, 3, &["--groups", "3"]));
    nodes.await_ready();
    nodes.client(1).fill(KEYS, "v");
    await_advertised(&nodes, Nodes::cluster_port);
    let size = |address: &String| Client::new(address).text(&["DBSIZE"]).parse::<usize>().ok();
    // The leaders may still be spreading.
    until("each key once", || {
        (advertised(&nodes, 1).iter().map(size).sum::<Option<usize>>()? == KEYS).then_some(())
    });
    let mut plain = nodes.client(1);
    plain.text(&["CLUSTER", "SLOTS"]);
    assert_eq!(plain.text(&["KEYS", "*"]).lines().count(), KEYS);
    assert_eq!(plain.text(&["FLUSHALL"]), "OK");
    assert_eq!(nodes.client(2).text(&["DBSIZE"]), "0");
}

#[test]
#[ignore = "slow"]
fn nodes_that_join_a_new_store_open_the_port() {
    if lacks_loopback_aliases() {
        return;
    }
    let mut nodes = Nodes::new();
    nodes.start(1, 1, &[]);
    nodes.await_ready();
    grow(&mut nodes);
    await_advertised(&nodes, Nodes::cluster_port);
}

#[test]
#[ignore = "slow"]
fn upgraded_store_keeps_its_advertised_ports_when_it_grows() {
    if lacks_loopback_aliases() {
        return;
    }
    let mut nodes = Nodes::new();
    nodes.start(1, 1, &["--cluster-version-max", "6"]);
    nodes.await_ready();
    nodes.kill(1);
    nodes.start(1, 1, &[]);
    nodes.await_ready();
    grow(&mut nodes);
    await_advertised(&nodes, Nodes::resp);
}

#[test]
#[ignore = "slow"]
fn taken_port_is_replaced_and_off_disables_it() {
    if lacks_loopback_aliases() {
        return;
    }
    let mut nodes = Nodes::new();
    let _server = TcpListener::bind(nodes.cluster_port(1)).expect("a reserved port");
    nodes.start(1, 1, &["--groups", "2"]);
    nodes.await_ready();
    let address = advertised(&nodes, 1).remove(0);
    assert!(![nodes.resp(1), nodes.cluster_port(1)].contains(&address), "{address}");
    assert!(Client::new(&address).text(&["INFO", "server"]).contains("redis_mode:cluster"));
    assert!(nodes.process(1).stderr().contains("the default cluster port is in use"));

    nodes.kill(1);
    nodes.start(1, 1, &["--groups", "2", "--listen-cluster", "off"]);
    nodes.await_ready();
    assert_eq!(advertised(&nodes, 1), [nodes.resp(1)]);
}
