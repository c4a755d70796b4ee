//! The tools that read a whole store, on a node with more groups than a group may have views.

use std::process::Command;

use kontiki_client::{Client, Options};

use crate::support::{Cluster, kontiki, run, temp_dir};

const VIEWS_MAX: usize = 64;
const KEYS: usize = 200;

#[test]
#[ignore = "slow"]
fn every_tool_reads_a_node_with_many_groups() {
    let (_root, dir) = temp_dir();
    let start = |name: &str, groups: usize| {
        // The timeout bounds the snapshot barrier, and the machine may be busy.
        let mut up = Command::new(kontiki());
        up.env("KONTIKI_REQUEST_TIMEOUT", "60s");
        let cluster = Cluster::with_program(up, 1, &dir.join(name), &dir, groups as u32);
        cluster.client(0).fill(KEYS, "v");
        cluster
    };
    let tool = |cluster: &Cluster, line: &str| {
        let (address, mut command) = (&cluster.nodes[0].grpc, Command::new(kontiki()));
        command.args(line.replace("ADDR", address).split(' ')).env("KONTIKI_ADDR", address);
        run(command.current_dir(&dir)).expect("a binary")
    };
    let expect = |cluster: &Cluster, line: &str, text: &str| {
        let (is_done, output) = tool(cluster, line);
        assert!(is_done && output.contains(text), "{line}: {output}");
    };
    let cluster = start("small", VIEWS_MAX + 1);
    expect(&cluster, "backup atomic.backup", "of 65 groups");
    expect(&cluster, "restore --check atomic.backup", "sound: 200 keys");
    expect(&cluster, "export dump.rdb", "200 keys");
    cluster.client(0).text(&["SET", "surplus", "v"]);
    expect(&cluster, "restore --mirror atomic.backup", "200 keys");
    assert_eq!(cluster.client(0).text(&["DBSIZE"]), KEYS.to_string());
    expect(&cluster, "mr run wc --input kontiki://ADDR/ --output counts", "in 200 lines");
    let mut download = Command::new("redis-cli");
    download.args(["-p", cluster.nodes[0].resp_port(), "--rdb", "download.rdb"]);
    match run(download.current_dir(&dir)) {
        Some((is_done, output)) => assert!(is_done && output.contains("success"), "{output}"),
        None => kontiki_testkit::skip::skipped("redis-cli is not installed"),
    }
    drop(cluster);

    // More groups than the client calls at once.
    let cluster = start("large", 130);
    expect(&cluster, "backup --force atomic.backup", "of 130 groups");
    expect(&cluster, "restore --check atomic.backup", "sound: 200 keys");
    expect(&cluster, "export --force dump.rdb", "200 keys");
}

#[test]
fn views_are_limited_per_group() {
    let (_root, dir) = temp_dir();
    let cluster = Cluster::with_settings(1, &dir, 2, &[]);
    cluster.client(0).fill(KEYS, "v");
    tokio::runtime::Runtime::new().expect("a runtime").block_on(async {
        let options = Options { discover: false, ..Options::default() };
        let client = Client::connect([&cluster.nodes[0].grpc], options).await.expect("a client");
        let mut views = Vec::new();
        for group in [1, 2].repeat(VIEWS_MAX) {
            views.push(client.open_view(group).await.expect("a view").view);
        }
        let error = client.open_view(1).await.expect_err("the group is at its limit");
        assert!(error.to_string().contains("64 open views of group 1"), "{error}");
        client.close_view(views[0]).await.expect("closed");
        client.open_view(1).await.expect("a view");
    });
}
