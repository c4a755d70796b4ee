//! The audit log.

use std::fs;
use std::process::Command;

use kontiki_testkit::resp;
use serde_json::Value;

use crate::support::{Cluster, TIMEOUT, kontiki, run, temp_dir, until};

#[test]
#[ignore = "slow"]
fn records_who_flushed_and_changed_users_members_and_settings() {
    let (_root, dir) = temp_dir();
    let cluster = Cluster::with_nodes(1, &dir.join("data"), &dir, 1);
    let mut client = cluster.client(0);
    for line in [
        "SET k v",
        "ACL SETUSER ops on >hunter2 ~* +@all -swapdb",
        "AUTH ops hunter2",
        "CONFIG SET maxmemory 1gb",
        "CONFIG SET nonsense 1",
        "SWAPDB 0 1",
        "MULTI",
        "FLUSHDB SYNC",
        "DISCARD",
        "MULTI",
        "FLUSHDB ASYNC",
        "EXEC",
        "EVAL redis.call('flushdb') 0",
        "ACL DELUSER a\n\"b",
    ] {
        let _ = client.run(&line.split(' ').collect::<Vec<_>>());
    }
    cluster.cluster(0, &["enable-sharding", "--yes"]);
    for line in ["backup b", "export e", "restore b --mirror", "import e"] {
        let mut command = Command::new(kontiki());
        command.args(line.split(' ')).args(["--addr", &cluster.nodes[0].grpc]).current_dir(&dir);
        let (is_done, output) = run(&mut command).expect("a binary");
        assert!(is_done, "{line}: {output}");
    }
    // A client cannot evade the log by disconnecting before the reply.
    let mut hasty =
        resp::Client::connect_with(&cluster.nodes[0].resp, TIMEOUT).expect("a connection");
    hasty.send(&["FLUSHALL"]).expect("send the command");
    drop(hasty);

    let log = until("the last record", || {
        let log = fs::read_to_string(dir.join("data/node-1/audit.log")).ok()?;
        (log.contains("FLUSHALL") && log.ends_with('\n')).then_some(log)
    });
    let summary = |line: &str| {
        let record: Value = serde_json::from_str(line).expect("JSON");
        let client = record["client"].as_str().is_some_and(|it| it.starts_with("127.0.0.1:"));
        assert!(client || record["via"] == "script", "{line}");
        let words = [&record["via"], &record["user"]]
            .into_iter()
            .chain(record["action"].as_array().expect("words"));
        words.map(|word| word.as_str().unwrap_or("-")).collect::<Vec<_>>().join(" ")
    };
    assert_eq!(
        log.lines().map(summary).collect::<Vec<_>>(),
        [
            "redis default ACL SETUSER ops on (redacted) ~* +@all -swapdb",
            "redis ops CONFIG SET maxmemory 1gb",
            "redis ops FLUSHDB ASYNC",
            "script - flushdb",
            "redis ops ACL DELUSER a\n\"b",
            "grpc - enable-sharding",
            "grpc - backup b",
            "grpc - export e",
            "grpc - restore b --mirror",
            "grpc - import e",
            "redis default FLUSHALL",
        ]
    );
}
