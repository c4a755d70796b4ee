//! Backups through pipes and S3, and on a schedule.

use std::fs;
use std::io::Write;
use std::process::{Command, Output, Stdio};

use crate::support::{Cluster, Nodes, await_probe, kontiki, temp_dir, until};

fn command(cluster: &Cluster, arguments: &[&str]) -> Command {
    let mut command = Command::new(kontiki());
    command.args(arguments).args(["--addr", &cluster.nodes[0].grpc]);
    command
}

fn feed(mut command: Command, input: &[u8]) -> Output {
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().expect("spawn the command");
    child.stdin.take().expect("a pipe").write_all(input).expect("write the input");
    child.wait_with_output().expect("run the command")
}

#[test]
#[ignore = "slow"]
fn pipe_carries_a_backup_and_a_truncated_one_writes_nothing() {
    let (_root, dir) = temp_dir();
    let cluster = Cluster::up(&dir, 3);
    cluster.client(0).fill(500, "v");
    let backup = command(&cluster, &["backup", "-"]).current_dir(&dir).output().expect("a backup");
    assert!(String::from_utf8_lossy(&backup.stderr).starts_with("500 keys, "), "{backup:?}");
    assert!(!dir.join("-").exists());
    cluster.client(0).text(&["FLUSHALL"]);

    let truncated =
        feed(command(&cluster, &["restore", "-"]), &backup.stdout[..backup.stdout.len() - 1]);
    assert!(String::from_utf8_lossy(&truncated.stderr).contains("truncated"), "{truncated:?}");
    assert_eq!(cluster.client(1).text(&["DBSIZE"]), "0");
    for arguments in [
        &["restore", "--check", "-"][..],
        &["restore", "-"],
        &["restore", "--replace", "/dev/stdin"],
    ] {
        let restored = feed(command(&cluster, arguments), &backup.stdout);
        assert!(restored.status.success(), "{restored:?}");
    }
    assert_eq!(cluster.client(1).text(&["DBSIZE"]), "500");
}

#[test]
#[ignore = "slow"]
fn schedule_retains_backups_and_outlives_the_node_that_takes_them() {
    if kontiki_testkit::skip::lacks_loopback_aliases() {
        return;
    }
    let mut nodes = Nodes::new();
    let archive = nodes.dir.join("backups");
    fs::create_dir(&archive).expect("a directory");
    let foreign = archive.join("kontiki-0000000000000001-20200101T000000.000Z.backup");
    fs::write(&foreign, "of another cluster").expect("a file");
    let path = archive.to_str().expect("UTF-8");
    let settings =
        ["--groups", "2", "--backup-to", path, "--backup-interval", "1s", "--backup-keep", "2"];
    (1..=3).for_each(|id| nodes.start(id, 3, &settings));
    nodes.await_ready();
    nodes.client(1).fill(100, "v");
    let taken = |nodes: &Nodes, id| {
        nodes.process(id).stderr().matches("scheduled backup completed").count()
    };
    until("three backups", || (taken(&nodes, 1) >= 3).then_some(()));
    assert_eq!(taken(&nodes, 3), 0);
    nodes.kill(1);
    let before = taken(&nodes, 2);
    until("backups by the next node", || (taken(&nodes, 2) >= before + 2).then_some(()));
    await_probe(&nodes.http(3), "/metrics", 200, "\nkontiki_backup_age_seconds ");
    let newest = until("two backups of this cluster", || {
        let entries = fs::read_dir(&archive).expect("a directory").flatten();
        let own: Vec<_> =
            entries.map(|entry| entry.path()).filter(|path| *path != foreign).collect();
        let is_complete = own.iter().all(|path| path.extension().is_some_and(|it| it == "backup"));
        fs::read(own.iter().max().filter(|_| own.len() == 2 && is_complete)?).ok()
    });
    let mut check = Command::new(kontiki());
    check.args(["restore", "--check", "-"]);
    assert!(feed(check, &newest).stdout.starts_with(b"sound: 100 keys"));
    assert!(foreign.exists());
}

#[test]
#[ignore = "slow"]
fn health_reports_failing_backups_and_the_backup_before_a_flush() {
    if kontiki_testkit::skip::lacks_loopback_aliases() {
        return;
    }
    let mut nodes = Nodes::new();
    let start = |nodes: &mut Nodes, name: &str, interval: &str| {
        let mut node = nodes.command(1, 3, &["--backup-keep=1", "--backup-interval", interval]);
        node.arg("--backup-to").arg(nodes.dir.join(name));
        nodes.spawn(1, node);
    };
    let backups = |nodes: &Nodes, name: &str| -> Vec<_> {
        let entries = fs::read_dir(nodes.dir.join(name)).into_iter().flatten().flatten();
        let paths = entries.map(|entry| entry.path());
        paths.filter(|path| path.extension().is_some_and(|it| it == "backup")).collect()
    };
    // Only node 1 has a schedule, and a file is in the way of its directory.
    fs::write(nodes.dir.join("first"), "").expect("a file");
    start(&mut nodes, "first", "1s");
    (2..=3).for_each(|id| nodes.start(id, 3, &[]));
    nodes.await_ready();
    nodes.client(2).fill(100, "v");
    await_probe(&nodes.http(3), "/health", 200, "Degraded: scheduled backups are failing");
    fs::remove_file(nodes.dir.join("first")).expect("a file");
    await_probe(&nodes.http(3), "/health", 200, "Healthy: ");

    nodes.client(2).text(&["FLUSHALL"]);
    await_probe(&nodes.http(3), "/health", 200, "shrank from 100 to 0 keys");
    nodes.kill(1);
    let oldest = backups(&nodes, "first").into_iter().min().expect("a backup");
    let checked = Command::new(kontiki()).args(["restore", "--check"]).arg(oldest).output();
    assert!(checked.expect("a binary").stdout.starts_with(b"sound: 100 keys"));

    start(&mut nodes, "second", "24h");
    until("a backup in the new destination", || backups(&nodes, "second").pop());
}

#[cfg(feature = "s3")]
mod s3 {
    use kontiki_types::SplitMix64;

    use super::*;
    use crate::support::run;
    use crate::support::s3_server::{BUCKET, S3Server, configure};

    #[test]
    #[ignore = "slow"]
    fn backup_streams_to_a_bucket_and_back() {
        let (_root, dir) = temp_dir();
        let (server, cluster) = (S3Server::start(), Cluster::up(&dir, 3));
        // Incompressible values, so that the upload has several parts.
        let mut random = SplitMix64::new(1);
        let mut value =
            || (0..1 << 16).map(|_| format!("{:016x}", random.number())).collect::<String>();
        let values: Vec<String> = (0..18).map(|_| value()).collect();
        for (key, value) in values.iter().enumerate() {
            cluster.client(0).text(&["SET", &key.to_string(), value]);
        }
        let run = |arguments: &[&str]| {
            let mut command = command(&cluster, arguments);
            configure(&mut command, &server.url());
            run(command.current_dir(&dir)).expect("a binary")
        };
        let url = format!("s3://{BUCKET}/daily/store.backup");
        server.fail(2, 0);
        let (is_done, output) = run(&["backup", &url]);
        assert!(is_done && output.starts_with("18 keys") && server.parts() == 2, "{output}");
        assert!(run(&["backup", &url]).1.contains("--force"));
        assert!(run(&["backup", &format!("s3://{BUCKET}/")]).1.contains("names no object"));
        assert!(run(&["restore", &format!("{url}.missing")]).1.contains("no such object"));

        cluster.client(0).text(&["FLUSHALL"]);
        server.fail(0, 1);
        let (is_done, output) = run(&["restore", &url]);
        assert!(is_done, "{output}");
        assert!(cluster.client(1).text(&["GET", "11"]) == values[11]);
        assert!(run(&["export", &format!("s3://{BUCKET}/dump.rdb")]).0);
        assert!(server.objects("dump.rdb")["dump.rdb"].starts_with(b"REDIS"));
        assert_eq!(server.uploads_open(), 0);
    }

    #[test]
    fn only_transient_bad_requests_are_retried() {
        let (_root, dir) = temp_dir();
        let (server, cluster) = (S3Server::start(), Cluster::with_settings(1, &dir, 1, &[]));
        cluster.client(0).fill(10, "v");
        let url = format!("s3://{BUCKET}/store.backup");
        let run = |verb: &str, flag: &str| {
            let mut command = command(&cluster, &[verb, flag, &url]);
            configure(&mut command, &server.url());
            run(command.current_dir(&dir)).expect("a binary")
        };
        for (code, count) in [("RequestTimeout", 4), ("BadDigest", 1), ("Throttling", 1)] {
            server.fail_with_400(code, &["PUT", "POST"], count);
            let (is_done, output) = run("backup", "--force");
            assert!(is_done && server.failures_left() == 0, "{code}: {output}");
        }
        server.fail_with_400("RequestTimeout", &["GET"], 1);
        let (_, output) = run("restore", "--check");
        assert!(output.starts_with("sound: 10 keys") && server.failures_left() == 0, "{output}");

        server.fail_with_400("InvalidArgument", &["PUT"], 2);
        let (is_done, output) = run("backup", "--force");
        assert!(!is_done && output.contains("InvalidArgument"), "{output}");
        assert_eq!((server.failures_left(), server.uploads_open()), (1, 0));
    }

    #[test]
    fn overwrite_succeeds_only_if_the_object_is_replaced() {
        let (_root, dir) = temp_dir();
        let (server, cluster) = (S3Server::start(), Cluster::up(&dir, 1));
        for name in ["backup", "export"] {
            // Values of one length give objects of one length.
            let write = |balance| {
                cluster.client(0).text(&["SET", "balance", balance]);
                let url = format!("s3://{BUCKET}/{name}");
                let mut command = command(&cluster, &[name, "--force", &url]);
                configure(&mut command, &server.url());
                run(command.current_dir(&dir)).expect("a binary").0
            };
            assert!(write("100"), "{name}");
            let old = server.objects(name);
            server.deny_completions(1);
            assert!(!write("101"), "{name}");
            assert_eq!((server.objects(name), server.uploads_open()), (old.clone(), 0));
            server.finish_silently(1);
            assert!(write("102"), "{name}");
            assert_ne!(server.objects(name), old);
        }
    }

    #[test]
    #[ignore = "slow"]
    fn schedule_retains_backups_in_a_bucket() {
        if kontiki_testkit::skip::lacks_loopback_aliases() {
            return;
        }
        let (server, mut nodes) = (S3Server::start(), Nodes::new());
        server.put("store/notes.txt", "kept");
        let prefix = format!("s3://{BUCKET}/store/");
        let mut node = nodes.command(
            1,
            1,
            &["--backup-to", &prefix, "--backup-interval", "1s", "--backup-keep", "1"],
        );
        configure(&mut node, &server.url());
        nodes.spawn(1, node);
        let backups = || server.objects("store/kontiki-").into_keys().collect::<Vec<_>>();
        let first = until("a backup", || backups().pop());
        until("its replacement", || {
            matches!(&backups()[..], [only] if *only != first).then_some(())
        });
        assert_eq!(server.objects("store/notes.txt").len(), 1);
    }
}
