//! The restore at bootstrap.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use kontiki_client::{Options, blocking};

use crate::support::{Cluster, Nodes, await_probe, kontiki, run, temp_dir, until};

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
    assert!(nodes.process(1).stderr().contains("number of groups, which is not the backup's"));

    nodes.client(2).text(&["FLUSHALL"]);
    restart(&mut nodes);
    nodes.await_ready();
    rejoin(&mut nodes, &settings);
    nodes.await_ready();
    assert_eq!(nodes.client(3).text(&["DBSIZE"]), "0");
}

/// Runs a command in `dir`, which must succeed.
fn tool(dir: &Path, line: &str) {
    let mut command = Command::new(kontiki());
    let (is_done, output) = run(command.args(line.split(' ')).current_dir(dir)).expect("a binary");
    assert!(is_done, "{line}: {output}");
}

#[test]
#[ignore = "slow"]
fn one_member_with_the_setting_restores_for_all() {
    if kontiki_testkit::skip::lacks_loopback_aliases() {
        return;
    }
    let mut nodes = Nodes::new();
    let old = Cluster::with_settings(1, &nodes.dir, 1, &[]);
    old.client(0).fill(100, "v");
    tool(&nodes.dir, &format!("backup old.backup --addr {}", old.nodes[0].grpc));
    drop(old);

    // Node 5 starts last, and has no replica. Its file is missing at first, so all must wait.
    let file = nodes.dir.join("left.backup");
    (1..=4).for_each(|id| nodes.start(id, 5, &["--replicas=3"]));
    nodes.start(5, 5, &["--replicas=3", "--restore-from", file.to_str().expect("UTF-8")]);
    for id in 1..=4 {
        let reason = "waiting for node 5 to restore a backup (restore-from failed";
        await_probe(&nodes.http(id), "/readyz", 503, reason);
    }
    nodes.kill(1);
    nodes.start(1, 5, &["--replicas=3"]);
    await_probe(&nodes.http(1), "/readyz", 503, "waiting for node 5");
    fs::rename(nodes.dir.join("old.backup"), file).expect("a backup");
    nodes.await_ready();
    (1..=5).for_each(|id| assert_eq!(nodes.client(id).text(&["DBSIZE"]), "100"));
}

#[test]
#[ignore = "slow"]
fn directory_yields_the_last_descendant_despite_a_false_start_and_waits_on_a_fork() {
    if kontiki_testkit::skip::lacks_loopback_aliases() {
        return;
    }
    let (_root, dir) = temp_dir();
    let archive = dir.join("backups");
    fs::create_dir(&archive).expect("a directory");
    let back_up = |name: &str, address: &str| {
        tool(&dir, &format!("backup backups/{name}.backup --addr {address}"));
    };
    let single = |name: &str| {
        fs::create_dir_all(dir.join(name)).expect("a directory");
        Cluster::with_nodes(1, &dir.join(name).join("data"), &dir.join(name), 1)
    };
    let recover = || {
        let mut nodes = Nodes::new();
        let mut node = Command::new(kontiki());
        node.args(["node", "--listen", &nodes.resp(1), "--dir"]).arg(nodes.data(1));
        node.arg("--restore-from").arg(&archive);
        nodes.spawn(1, node);
        nodes
    };

    let first = single("first");
    first.client(0).fill(100, "v");
    back_up("first", &first.nodes[0].grpc);
    drop(first);
    let second = single("second");
    second.client(0).text(&["ACL", "SETUSER", "app", "on", "nopass"]);
    back_up("false-start", &second.nodes[0].grpc);

    let mut third = recover();
    third.await_ready();
    assert_eq!(third.client(1).text(&["DBSIZE"]), "100");
    let log = third.process(1).stderr();
    for text in ["first.backup (100 keys, ", " old, ", "false-start.backup (0 keys, ", "has keys"] {
        assert!(log.contains(text), "{text}: {log}");
    }

    // The lineage passes through every kind of recovery, even if the files in between are gone.
    third.client(1).text(&["FLUSHALL"]);
    third.client(1).fill(10, "v");
    third.kill(1);
    let accept = "--i-accept-that-acknowledged-writes-may-be-lost";
    tool(&dir, &format!("recover-with-loss left --from {} {accept}", third.data(1).display()));
    fs::create_dir(dir.join("fourth")).expect("a directory");
    tool(&dir, "restore left --dir fourth/data --nodes 1 --groups 1");
    let fourth = single("fourth");
    back_up("fourth", &fourth.nodes[0].grpc);
    let fifth = recover();
    fifth.await_ready();
    assert_eq!(fifth.client(1).text(&["DBSIZE"]), "10");

    tool(&dir, &format!("restore backups/first.backup --addr {}", second.nodes[0].grpc));
    back_up("fork", &second.nodes[0].grpc);
    let sixth = recover();
    let reason = await_probe(&sixth.http(1), "/readyz", 503, "forked or unrelated");
    // A large backup's count is its trailer's, which includes the system key of a restored store.
    assert!(reason.contains("(11 keys") && !reason.contains(".backup"), "{reason}");
    let log = sixth.process(1).stderr();
    let is_listed = |name| log.contains(&format!("{name}.backup"));
    assert!(is_listed("fork") && is_listed("fourth") && !is_listed("first"), "{log}");
    fs::remove_file(archive.join("fourth.backup")).expect("a backup");
    sixth.await_ready();
    assert_eq!(sixth.client(1).text(&["DBSIZE"]), "100");
}

#[test]
fn directory_waits_for_a_choice_after_a_flush_and_behind_a_corrupt_backup() {
    if kontiki_testkit::skip::lacks_loopback_aliases() {
        return;
    }
    let mut nodes = Nodes::new();
    let archive = nodes.dir.join("backups");
    fs::create_dir(&archive).expect("a directory");
    let old = Cluster::with_settings(1, &nodes.dir, 1, &[]);
    let back_up = |name| tool(&archive, &format!("backup {name} --addr {}", old.nodes[0].grpc));
    old.client(0).fill(100, "v");
    back_up("full.backup");
    old.client(0).text(&["FLUSHALL"]);
    back_up("empty.backup");
    drop(old);
    let start = |nodes: &mut Nodes, source: &Path| {
        nodes.start(1, 1, &["--restore-from", source.to_str().expect("UTF-8")]);
    };

    start(&mut nodes, &archive);
    let reason = await_probe(&nodes.http(1), "/readyz", 503, "follows a mass deletion");
    assert!(reason.contains("(0 keys") && reason.contains("(100 keys"), "{reason}");
    let log = nodes.process(1).stderr();
    assert!(log.contains("empty.backup") && log.contains("full.backup"), "{log}");

    let bytes = fs::read(archive.join("empty.backup")).expect("a backup");
    fs::write(archive.join("empty.backup"), &bytes[..bytes.len() - 1]).expect("a file");
    await_probe(&nodes.http(1), "/readyz", 503, "backup may be newer");

    nodes.kill(1);
    start(&mut nodes, &archive.join("full.backup"));
    nodes.await_ready();
    assert_eq!(nodes.client(1).text(&["DBSIZE"]), "100");
}

#[test]
#[ignore = "slow"]
fn cluster_that_has_served_clients_is_not_restored() {
    if kontiki_testkit::skip::lacks_loopback_aliases() {
        return;
    }
    // An attempt to restore would fail, and keep the nodes from becoming ready.
    let (mut nodes, settings) = (Nodes::new(), ["--restore-from", "missing.backup"]);
    (1..=2).for_each(|id| nodes.start(id, 2, &[]));
    nodes.await_ready();
    (1..=2).for_each(|id| nodes.kill(id));
    (1..=2).for_each(|id| nodes.start(id, 2, &settings));
    nodes.await_ready();
}
