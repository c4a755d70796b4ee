//! Stores whose nodes have only the password.

use std::fs;
use std::process::Command;

use kontiki_testkit::skip::lacks_loopback_aliases;

use super::fixture::PASSWORD;
use crate::support::{Nodes, TIMEOUT, kontiki, previous_release, until};

const FLAGS: [&str; 2] = ["--requirepass", PASSWORD];

/// With two nodes, a write proves that each admits the other.
fn write(nodes: &Nodes, password: &str) {
    nodes.await_ready();
    let mut client = nodes.client(1);
    client.text(&["AUTH", password]);
    until("a write", || client.run(&["INCR", "writes"]).ok());
}

/// Returns whether node 1 refuses a node without credentials.
fn refuses_stranger(nodes: &Nodes) -> bool {
    let (_root, dir) = crate::support::temp_dir();
    let mut command = Command::new(kontiki());
    command.args([
        "node",
        "--id",
        "9",
        "--listen",
        "127.0.0.1:0",
        "--join",
        &nodes.grpc(1),
        "--dir",
    ]);
    command.arg(dir.join("data"));
    let mut stranger = kontiki_testkit::process::Process::start(command, &dir.join("log"));
    let has_joined = kontiki_testkit::wait::until("an answer", TIMEOUT, || {
        let has_joined = stranger.stdout().contains("listening");
        (has_joined || !stranger.is_running()).then_some(has_joined)
    });
    !has_joined && stranger.stderr().contains("needs the client password")
}

#[test]
#[ignore = "slow"]
fn peers_prove_the_old_or_the_new_password() {
    if lacks_loopback_aliases() {
        return;
    }
    let mut nodes = Nodes::new();
    (1..=2).for_each(|id| nodes.start(id, 2, &FLAGS));
    write(&nodes, PASSWORD);
    assert!(refuses_stranger(&nodes));
    let old = nodes.dir.join("old");
    fs::write(&old, PASSWORD).expect("a file");
    nodes.kill(2);
    let old = old.to_str().expect("text");
    nodes.start(2, 2, &["--requirepass", "new", "--requirepass-old-file", old]);
    write(&nodes, PASSWORD);
}

#[test]
#[ignore = "slow"]
fn store_with_only_a_password_upgrades_node_by_node() {
    let Some(release) = previous_release() else { return };
    if lacks_loopback_aliases() {
        return;
    }
    let mut nodes = Nodes::new();
    for id in 1..=2 {
        let mut old = Command::new(&release);
        old.args(nodes.command(id, 2, &FLAGS).get_args());
        nodes.spawn(id, old);
    }
    write(&nodes, PASSWORD);
    for id in 1..=2 {
        nodes.kill(id);
        nodes.start(id, 2, &FLAGS);
        write(&nodes, PASSWORD);
    }
    until("version 7", || nodes.process(1).stderr().contains("group raised").then_some(()));
    assert!(refuses_stranger(&nodes));
}
