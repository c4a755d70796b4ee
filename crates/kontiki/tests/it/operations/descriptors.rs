//! File descriptor exhaustion. With a low open file limit and more idle connections than that on
//! every port, nodes still serve and compact, and no data is lost across a restart.

use std::net::TcpStream;

use kontiki_testkit::cluster::Node;

use crate::support::{Client, Cluster, TIMEOUT, http, scaled, temp_dir, until};

const VALUE_BYTES: usize = 20_000;

fn value(key: usize) -> String {
    format!("{key:010}").repeat(VALUE_BYTES / 10)
}

/// Raises this process's open file limit, since it holds the client end of every connection.
fn raise_limit() {
    kontiki_platform::process::raise_file_limit(u64::MAX).expect("up to the hard limit");
}

/// Opens up to `count` idle connections to each port of each node.
fn open_idle_connections(nodes: &[Node], count: usize) -> Vec<TcpStream> {
    let ports = nodes.iter().flat_map(|node| [&node.resp, &node.grpc, &node.http]);
    ports.flat_map(|port| (0..count).map_while(move |_| TcpStream::connect(port).ok())).collect()
}

/// Retries until a client is admitted alongside the idle connections.
fn client(cluster: &Cluster, node: usize) -> Client {
    until("a free client slot", || {
        let mut client = cluster.client(node);
        client.run(&["PING"]).is_ok().then_some(client)
    })
}

fn check_descriptor_exhaustion(files: usize, groups: u32, connections: usize, keys: usize) {
    raise_limit();
    let (_root, dir) = temp_dir();
    let cluster = Cluster::with_file_limit(files, &dir, groups);
    // Connect the real clients first, since later connections exceed `maxclients`.
    let mut clients = [client(&cluster, 0), client(&cluster, 1)];
    let idle_connections = open_idle_connections(&cluster.nodes, connections);
    assert!(idle_connections.len() > connections, "every node accepts some connections");
    for key in 0..keys {
        let (client, name) = (&mut clients[key % 2], format!("k{key}"));
        assert_eq!(client.text(&["SET", &name, &value(key)]), "OK");
    }
    // The HTTP port must respond regardless of the number of idle connections.
    let ready =
        until("an HTTP response", || http::get(&cluster.nodes[0].http, "/readyz", TIMEOUT).ok());
    assert_eq!(ready.status, 200, "{ready:?}");
    cluster.kill_all();
    drop(idle_connections);

    let cluster = Cluster::with_file_limit(files, &dir, groups);
    let mut client = client(&cluster, 2);
    let idle_connections = open_idle_connections(&cluster.nodes, connections / 10);
    for key in 0..keys {
        assert_eq!(client.text(&["GET", &format!("k{key}")]), value(key), "k{key}");
    }
    drop(idle_connections);
    let log = std::fs::read_to_string(dir.join("log")).expect("a log");
    assert!(!log.contains("damaged") && !log.contains("corrupt"), "{log}");
    assert!(log.contains("connection limits lowered"), "no warning about the open file limit");
    let quarantined = (1..=3).filter_map(|node| {
        let states =
            std::fs::read_dir(dir.join(format!("data/node-{node}/state"))).expect("states");
        states
            .map(|state| state.expect("a name").file_name())
            .find(|name| name.to_string_lossy().ends_with(".damaged"))
    });
    assert_eq!(quarantined.count(), 0);
}

#[test]
#[ignore = "slow"]
fn survives_with_256_descriptors() {
    check_descriptor_exhaustion(256, scaled(300, 12), scaled(1100, 300), scaled(2000, 500));
}

#[test]
#[ignore = "nightly"]
fn nightly_survives_with_1024_descriptors() {
    check_descriptor_exhaustion(1024, scaled(300, 12), 1100, scaled(2000, 200));
}
