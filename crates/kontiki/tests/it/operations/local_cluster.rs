//! `kontiki up` beside other servers, and on the directory of a single node.

use std::fs;
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::path::Path;
use std::process::Command;

use kontiki_testkit::cluster::LocalCluster;
use kontiki_testkit::ports;
use kontiki_testkit::process::Process;

use crate::support::{Client, TIMEOUT, await_probe, kontiki, temp_dir, until};

fn start(dir: &Path, log: &str, line: &str) -> Process {
    let mut command = Command::new(kontiki());
    command.args(line.split(' ')).current_dir(dir);
    Process::start(command, &dir.join(log))
}

fn free_base_port() -> u16 {
    let offsets = [1, 2, 3, 101, 102, 103, 161, 162, 163, 200, 201, 202, 203];
    ports::free_base_port(&[Ipv4Addr::LOCALHOST], &offsets).expect("free ports")
}

fn occupy(port: u16) -> TcpListener {
    TcpListener::bind((Ipv4Addr::LOCALHOST, port)).expect("a reserved port")
}

#[test]
#[ignore = "slow"]
fn taken_port_of_any_node_fails_before_anything_is_created() {
    let (_root, dir) = temp_dir();
    // Each waits for its port to be released, so they run side by side.
    let cases =
        [(1, "Redis port of node 1"), (102, "gRPC port of node 2"), (203, "HTTP port of node 3")];
    let runs = cases.map(|(offset, name)| {
        let base = free_base_port();
        let expected = format!("{name}, 127.0.0.1:{}, is in use", base + offset);
        (occupy(base + offset), start(&dir, name, &format!("up --base-port {base}")), expected)
    });
    for (_server, mut up, expected) in runs {
        assert!(!up.wait(TIMEOUT).success() && up.stdout().is_empty(), "{}", up.stdout());
        assert!(up.stderr().contains(&expected), "{}", up.stderr());
    }
    assert!(!dir.join("kontiki-data").exists());
}

#[test]
fn cluster_and_console_ports_fall_back() {
    let ((_root, dir), base) = (temp_dir(), free_base_port());
    let _servers = [161, 200].map(|offset| occupy(base + offset));
    let cluster = LocalCluster::launch(start(&dir, "up", &format!("up --base-port {base}")));
    let stdout = cluster.up.stdout();
    assert!(stdout.ends_with(&format!("ready: redis-cli -p {}\n", base + 1)), "{stdout}");
    assert!(stdout.contains("console: ") && !stdout.contains(&format!(":{}\n", base + 200)));
    let stderr = cluster.up.stderr();
    assert!(stderr.lines().all(|it| !it.starts_with("note: ") || it.contains("debug")), "{stderr}");
    let info = Client::new(&cluster.nodes[0].resp).text(&["CLUSTER", "INFO"]);
    assert!(info.contains("cluster_known_nodes:3"), "{info}");
}

#[test]
fn store_of_a_single_node_is_explained() {
    let ((_root, dir), base) = (temp_dir(), free_base_port());
    let mut node = start(&dir, "node", &format!("node --port {}", base + 1));
    await_probe(&format!("127.0.0.1:{}", base + 201), "/readyz", 200, "ready");
    node.kill();
    let cluster = LocalCluster::launch(start(&dir, "up", "up --groups auto --base-port 0"));
    let stderr = cluster.up.stderr();
    assert_eq!(cluster.nodes.len(), 1);
    assert!(stderr.contains("kontiki-data already holds a store of a single node"), "{stderr}");
    assert!(stderr.contains("another --dir"), "{stderr}");
}

#[test]
fn only_a_new_store_gets_auto_groups() {
    let (_root, dir) = temp_dir();
    let start_and_count = |flags: &str| {
        let line = format!("up --nodes 1 --base-port 0 --dir {flags}");
        let cluster = LocalCluster::launch(start(&dir, "up", &line).with_drop_signal("INT"));
        Client::new(&cluster.nodes[0].resp).text(&["DBSIZE"]);
        let mut status = Command::new(kontiki());
        status.args(["cluster", "status", "--json", "--addr", &cluster.nodes[0].grpc]);
        let status: serde_json::Value =
            serde_json::from_slice(&status.output().expect("a run").stdout).expect("JSON");
        status["groups"].as_array().expect("groups").iter().filter(|it| it["id"] != 0).count()
    };
    assert_eq!(start_and_count("new"), 1);
    assert!(dir.join("new/auto-groups").exists());
    assert_eq!(start_and_count("fixed --groups 3"), 3);
    assert_eq!(start_and_count("fixed"), 3);
    assert!(!dir.join("fixed/auto-groups").exists());

    fs::remove_dir_all(dir.join("new/node-1")).expect("a directory");
    assert_eq!(start_and_count("new --groups 2"), 2);
    assert!(!dir.join("new/auto-groups").exists());
}

#[test]
fn join_waits_for_a_node_that_starts_later() {
    let ((_root, dir), base) = (temp_dir(), free_base_port());
    let line = format!("node --id 2 --dir b --port {} --join 127.0.0.1:{}", base + 2, base + 101);
    let _joining = start(&dir, "joining", &line);
    until("its listeners", || TcpStream::connect((Ipv4Addr::LOCALHOST, base + 102)).ok());
    let _first = start(&dir, "first", &format!("up --nodes 1 --groups 1 --base-port {base}"));
    await_probe(&format!("127.0.0.1:{}", base + 202), "/readyz", 200, "ready");
}

#[test]
#[ignore = "slow"]
fn node_without_a_directory_joins_an_auto_store() {
    let (_root, dir) = temp_dir();
    let up = |flags: &str| {
        LocalCluster::launch(start(&dir, "up", &format!("up {flags}")).with_drop_signal("INT"))
    };
    drop(up("--base-port 0"));
    drop(up("--nodes 5 --base-port 0"));
    fs::remove_dir_all(dir.join("kontiki-data/node-4")).expect("a directory");
    let cluster = up("--base-port 0");
    await_probe(&cluster.nodes[3].http, "/readyz", 200, "ready");
}
