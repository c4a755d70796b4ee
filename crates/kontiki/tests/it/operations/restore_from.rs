//! The restore at bootstrap.

use std::fs;
use std::process::Command;
use std::time::Duration;

use kontiki_client::{Options, blocking};

use crate::support::{Cluster, Nodes, await_probe, kontiki, run, until};

const KEYS: usize = 2000;

#[test]
#[ignore = "slow"]
fn restores_once_before_any_client_despite_a_crash() {
    if kontiki_testkit::skip::lacks_loopback_aliases() {
        return;
    }
    let mut nodes = Nodes::new();
    let (backup, archive) = (nodes.dir.join("old.backup"), nodes.dir.join("archive"));
    let old = Cluster::with_settings(1, &nodes.dir, 1, &[]);
    old.client(0).fill(KEYS, "v");
    let mut command = Command::new(kontiki());
    command.args(["backup", "--addr", &old.nodes[0].grpc]).arg(&backup);
    assert!(run(&mut command).expect("a binary").0);
    drop(old);

    // While the location has no backup, no node serves, not even one that joins without the setting.
    fs::create_dir(&archive).expect("a directory");
    let path = archive.to_str().expect("UTF-8");
    let settings =
        ["--groups=2", "--cross-slot=refuse", "--backup-to", path, "--restore-from", path];
    (1..=3).for_each(|id| nodes.start(id, 3, &settings));
    await_probe(&nodes.http(1), "/readyz", 503, "restore-from failed");
    await_probe(&nodes.http(2), "/serving", 503, "waiting for node 1");
    await_probe(&nodes.http(2), "/health", 200, "Loading: ");
    let rejoin = |nodes: &mut Nodes, settings| {
        nodes.kill(3);
        fs::remove_dir_all(nodes.data(3)).expect("a directory");
        nodes.start(3, 3, settings);
    };
    rejoin(&mut nodes, &settings[..2]);
    await_probe(&nodes.http(3), "/readyz", 503, "no reachable peer serves clients");
    let reply = nodes.client(3).run(&["SET", "early", "v"]);
    assert!(format!("{reply:?}").contains("LOADING"), "{reply:?}");
    let options =
        Options { timeout: Duration::from_millis(500), discover: false, ..Options::default() };
    let native =
        until("a session", || blocking::Client::connect([nodes.grpc(2)], options.clone()).ok());
    assert!(native.set("early", "v").is_err());
    assert_eq!(fs::read_dir(&archive).expect("a directory").count(), 0, "a scheduled backup");
    nodes.await_voters(1, |groups| groups.iter().all(|voters| voters.len() == 3));

    let restart = |nodes: &mut Nodes| {
        (1..=3).for_each(|id| nodes.kill(id));
        (1..=3).for_each(|id| nodes.start(id, 3, &settings));
    };
    fs::rename(&backup, archive.join("old.backup")).expect("a backup");
    until("the first restored keys", || {
        let metrics = await_probe(&nodes.http(1), "/metrics", 200, "\nkontiki_keys ");
        (!metrics.contains("\nkontiki_keys 0\n")
            || nodes.process(1).stderr().contains("backup restored"))
        .then_some(())
    });
    println!("before the crash:\n{}", nodes.process(1).stderr());
    restart(&mut nodes);
    await_probe(&nodes.http(2), "/readyz", 200, "ready");
    assert_eq!(nodes.client(2).text(&["DBSIZE"]), KEYS.to_string());

    nodes.client(2).text(&["FLUSHALL"]);
    restart(&mut nodes);
    nodes.await_ready();
    rejoin(&mut nodes, &settings);
    nodes.await_ready();
    assert_eq!(nodes.client(3).text(&["DBSIZE"]), "0");
}

#[test]
#[ignore = "slow"]
fn cluster_that_has_served_clients_is_not_restored() {
    if kontiki_testkit::skip::lacks_loopback_aliases() {
        return;
    }
    // An attempt to restore would fail, and keep the nodes from becoming ready.
    let (mut nodes, settings) = (Nodes::new(), ["--restore-from", "missing.backup"]);
    nodes.start(1, 2, &settings);
    nodes.start(2, 2, &[]);
    nodes.await_ready();
    assert!(nodes.process(1).stderr().contains("restore-from is ignored"));
    (1..=2).for_each(|id| nodes.kill(id));
    (1..=2).for_each(|id| nodes.start(id, 2, &settings));
    nodes.await_ready();
}
