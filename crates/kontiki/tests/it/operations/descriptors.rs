//! File descriptor exhaustion. With a low open file limit and more idle connections than that on
//! every port, nodes still serve and compact, and no data is lost across a restart.

use std::net::TcpStream;

use kontiki_testkit::cluster::Node;
use kontiki_testkit::http;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::support::{Client, Cluster, LIMIT, amount, folder, is_full, until};

const VALUE_BYTES: usize = 20_000;

fn value(key: usize) -> String {
    format!("{key:010}").repeat(VALUE_BYTES / 10)
}

/// Raises this process's open file limit, since it holds the client end of every connection.
fn raise_limit() {
    let Rlimit { maximum, .. } = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum })
        .expect("up to the hard limit");
}

/// Opens up to `count` idle connections to each port of each node.
fn idle(nodes: &[Node], count: usize) -> Vec<TcpStream> {
    let ports = nodes.iter().flat_map(|node| [&node.resp, &node.grpc, &node.http]);
    ports.flat_map(|port| (0..count).map_while(move |_| TcpStream::connect(port).ok())).collect()
}

/// Retries until a client is admitted alongside the idle connections.
fn client(cluster: &Cluster, node: usize) -> Client {
    until("a place for a client", || {
        let mut client = cluster.client(node);
        client.run(&["PING"]).is_ok().then_some(client)
    })
}

fn few_files(files: usize, groups: u32, connections: usize, keys: usize) {
    raise_limit();
    let (_root, dir) = folder();
    let cluster = Cluster::with_files(files, &dir, groups);
    // Connect the real clients first, since later connections exceed `maxclients`.
    let mut clients = [client(&cluster, 0), client(&cluster, 1)];
    let silent = idle(&cluster.nodes, connections);
    assert!(silent.len() > connections, "every node takes some");
    for key in 0..keys {
        let (client, name) = (&mut clients[key % 2], format!("k{key}"));
        assert_eq!(client.text(&["SET", &name, &value(key)]), "OK");
    }
    // The HTTP port must respond regardless of the number of idle connections.
    let ready = until("an answer of the HTTP port", || {
        http::get(&cluster.nodes[0].http, "/readyz", LIMIT).ok()
    });
    assert_eq!(ready.status, 200, "{ready:?}");
    cluster.kill_all();
    drop(silent);

    let cluster = Cluster::with_files(files, &dir, groups);
    let mut client = client(&cluster, 2);
    let silent = idle(&cluster.nodes, connections / 10);
    for key in 0..keys {
        assert_eq!(client.text(&["GET", &format!("k{key}")]), value(key), "k{key}");
    }
    drop(silent);
    let log = std::fs::read_to_string(dir.join("log")).expect("a log");
    assert!(!log.contains("damaged") && !log.contains("corrupt"), "{log}");
    assert!(log.contains("connection limits lowered"), "the nodes say that they have few files");
    let put_aside = (1..=3).filter_map(|node| {
        let states =
            std::fs::read_dir(dir.join(format!("data/node-{node}/state"))).expect("states");
        states
            .map(|state| state.expect("a name").file_name())
            .find(|name| name.to_string_lossy().ends_with(".damaged"))
    });
    assert_eq!(put_aside.count(), 0);
}

#[test]
fn nothing_is_lost_with_256_descriptors() {
    few_files(256, amount(300, 12), amount(1100, 300), amount(10_000, 500));
}

#[test]
fn nothing_is_lost_with_1024_descriptors() {
    // In the small form, the other test covers this.
    if is_full() {
        few_files(1024, 300, 1100, 10_000);
    }
}
