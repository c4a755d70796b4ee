//! `restore-from` and retention in a bucket with archived backups and unusual names.

use std::process::Command;

use kontiki_testkit::skip::lacks_loopback_aliases;

use crate::support::s3_server::{BUCKET, S3Server, configure};
use crate::support::{Nodes, await_probe, kontiki, run, until};

const PREFIX: &str = "b\u{fc}ro #1 100%";

fn start(server: &S3Server, settings: &[&str]) -> Nodes {
    let mut nodes = Nodes::new();
    let mut node = nodes.command(1, 1, settings);
    configure(&mut node, &server.url());
    nodes.spawn(1, node);
    nodes
}

fn tool(server: &S3Server, nodes: &Nodes, arguments: &[&str]) -> String {
    let mut command = Command::new(kontiki());
    configure(command.args(arguments).env("KONTIKI_ADDR", nodes.grpc(1)), &server.url());
    let (is_done, output) = run(&mut command).expect("a binary");
    assert!(is_done, "{arguments:?}: {output}");
    output
}

#[test]
fn restore_from_skips_an_archived_backup_only_if_it_is_older() {
    if lacks_loopback_aliases() {
        return;
    }
    let (server, url) = (S3Server::start(), format!("s3://{BUCKET}/{PREFIX}"));
    let (old, names) = (start(&server, &[]), ["alt", "gr\u{fc}n [2] %41?"]);
    old.await_ready();
    for name in names {
        old.client(1).text(&["SET", "state", name]);
        tool(&server, &old, &["backup", &format!("{url}/{name}.backup")]);
    }
    server.archive(&format!("{PREFIX}/alt.backup"));
    let listing = tool(&server, &old, &["backups", &url]);
    assert!(listing.contains(&format!("1  {url}/{}.backup", names[1])), "{listing}");
    let count_requests = || {
        let before = server.requests();
        (tool(&server, &old, &["backups", &url]), server.requests() - before)
    };
    let (_, before) = count_requests();
    server.put(&format!("{PREFIX}/unrelated"), vec![0; 1 << 17]);
    assert_eq!(count_requests().1, before + 1);
    tool(&server, &old, &["backup", &format!("{url}/without-extension")]);
    assert!(count_requests().0.contains("without-extension"));
    drop(old);

    let restored = start(&server, &["--restore-from", &url]);
    restored.await_ready();
    assert_eq!(restored.client(1).text(&["GET", "state"]), names[1]);
    let log = restored.process(1).stderr();
    assert!(log.contains("skips an older backup") && log.contains("alt.backup"), "{log}");

    let newest = format!("{PREFIX}/kontiki-0000000000000001-29990101T000000.000Z.backup");
    server.put(&newest, "archived");
    server.archive(&newest);
    let blocked = start(&server, &["--restore-from", &url]);
    await_probe(&blocked.http(1), "/readyz", 503, "restore-from failed");
    assert!(blocked.process(1).stderr().contains("an unreadable backup may be newer"));
}

#[test]
#[ignore = "slow"]
fn retention_passes_an_archived_backup_and_reports_when_it_is_blocked() {
    if lacks_loopback_aliases() {
        return;
    }
    let (server, url) = (S3Server::start(), format!("s3://{BUCKET}/{PREFIX}"));
    server.deny_deletions(true);
    let nodes = start(&server, &["--backup-to", &url, "--backup-interval=1s", "--backup-keep=1"]);
    await_probe(&nodes.http(1), "/health", 200, "backup retention is blocked");
    let status = tool(&server, &nodes, &["cluster", "status"]);
    assert!(status.contains("retention is blocked") && !status.contains(BUCKET), "{status}");

    let backups = || server.objects(PREFIX).into_keys().collect::<Vec<_>>();
    let [archived, expired] = [0, 1].map(|index| backups()[index].clone());
    server.archive(&archived);
    await_probe(&nodes.http(1), "/health", 200, "Retention skips backups that cannot be read");
    server.deny_deletions(false);
    let left = until("retention", || {
        Some(backups()).filter(|names| names.len() == 2 && names[1] != expired)
    });
    assert_eq!(left[0], archived);
    let health = until("an unblocked retention", || {
        Some(await_probe(&nodes.http(1), "/health", 200, "summary"))
            .filter(|it| !it.contains("blocked"))
    });
    assert!(health.contains("Retention skips"), "{health}");
}
