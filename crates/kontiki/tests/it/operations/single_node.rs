//! The first steps of a Redis user: a single node, its growth, and habits that need other words.

use std::fs;
use std::net::Ipv4Addr;
use std::path::Path;
use std::process::Command;

use kontiki_testkit::ports;
use kontiki_testkit::process::Process;

use crate::support::{Client, Nodes, TIMEOUT, await_probe, kontiki, temp_dir};

fn command(dir: &Path, line: &str) -> Command {
    let mut command = Command::new(kontiki());
    command.args(line.split_whitespace()).current_dir(dir);
    command
}

/// Asserts that a command fails with `expected` on stderr, and returns stderr.
#[track_caller]
fn assert_refused(dir: &Path, line: &str, expected: &str) -> String {
    let (_root, logs) = temp_dir();
    let mut process = Process::start(command(dir, line), &logs.join("log"));
    let (status, stderr) = (process.wait(TIMEOUT), process.stderr());
    assert!(!status.success() && stderr.contains(expected), "{line}: {stderr}");
    stderr
}

#[test]
fn one_command_starts_a_durable_node() {
    let (_root, dir) = temp_dir();
    let port =
        ports::free_base_port(&[Ipv4Addr::LOCALHOST], &[0, 100, 160, 200]).expect("free ports");
    let [resp, grpc, http] = [0, 100, 200].map(|offset| format!("127.0.0.1:{}", port + offset));
    let start = |visits: &str| {
        let mut node = command(&dir, &format!("node --port {port} --maxmemory 2gb"));
        // Kubernetes sets this for a service named kontiki.
        node.env("KONTIKI_PORT", "tcp://127.0.0.1:1");
        let node = Process::start(node, &dir.join("log"));
        await_probe(&http, "/readyz", 200, "ready");
        assert_eq!(Client::new(&resp).text(&["INCR", "visits"]), visits, "{}", node.stderr());
        node
    };
    start("1").kill();
    // Neither command starts an empty store beside the data.
    let hint = "--dir kontiki-data/node-1";
    assert_refused(&dir, "node --listen 127.0.0.1:0 --dir kontiki-data", hint);
    assert_refused(&dir, "up --base-port 0 --dir kontiki-data/node-1", &format!("node {hint}"));
    let _node = start("2");
    let limit = Client::new(&resp).text(&["CONFIG", "GET", "maxmemory"]);
    assert_eq!(limit, "maxmemory\n2147483648");
    for tool in ["get k", "cluster status", "cluster slots", "backup file"] {
        for addr in [&resp, &http, &format!("redis://me:swordfish@{resp}/0")] {
            let line = format!("{tool} --addr {addr}");
            let stderr = assert_refused(&dir, &line, &format!("write --addr {grpc}"));
            assert!(!stderr.contains("swordfish"), "{stderr}");
        }
    }
}

#[test]
fn member_without_its_id_or_directory_does_not_bootstrap() {
    let (_root, dir) = temp_dir();
    fs::write(dir.join("id.toml"), "id = 1").expect("a file");
    for (flags, expected) in [
        ("--id 1", "is not formatted"),
        ("--config id.toml", "is not formatted"),
        ("--bootstrap --peer 2=127.0.0.1:1", "the node id is not set"),
        ("--join 127.0.0.1:1", "the node id is not set"),
        ("--cluster-secret text", "the node id is not set"),
        ("--peer-template node{id}:1", "needs cluster-size"),
        ("--cluster-size 3 --peer-template node{id}:1 --hostname laptop", "cannot derive"),
    ] {
        assert_refused(&dir, &format!("node --listen 127.0.0.1:0 {flags}"), expected);
    }
    // The default directory is also that of the first node of `kontiki up`.
    fs::create_dir_all(dir.join("kontiki-data/node-2")).expect("a directory");
    assert_refused(&dir, "node --listen 127.0.0.1:0", "kontiki up");
}

#[test]
fn redis_arguments_get_their_replacement() {
    let (_root, dir) = temp_dir();
    let file = "# Redis\nport 6380\nMaxMemory 2gb\nrequirepass swordfish\nsave \"\"\nhz 10\n";
    fs::write(dir.join("redis.conf"), file).expect("a file");
    fs::write(dir.join("bind.toml"), "bind = \"127.0.0.1\"").expect("a file");
    fs::write(dir.join("bare.toml"), "maxmemory = 2gb").expect("a file");
    let help = command(&dir, "node --help").output().expect("a run").stdout;
    assert!(!String::from_utf8_lossy(&help).contains("]("), "the help has a Markdown link");
    for (line, expected) in [
        ("redis.conf", "kontiki node --config FILE"),
        ("config --check --config bare.toml", "maxmemory = \"2gb\""),
        ("--port 6379", "kontiki node --port"),
        ("up --port 6379", "--base-port 6378"),
        ("cluster status -p 6379", "--addr HOST:PORT"),
        ("node redis.conf", "--config FILE"),
        ("node --appendonly yes", "every write is synced"),
        ("config --check --config bind.toml", "set `listen`"),
    ] {
        assert_refused(&dir, line, expected);
    }
    let stderr = assert_refused(&dir, "node --config redis.conf", "# not translated: hz");
    assert!(stderr.contains("# requirepass") && !stderr.contains("swordfish"), "{stderr}");
    let translation: Vec<&str> = stderr.lines().skip(2).collect();
    fs::write(dir.join("kontiki.toml"), translation.join("\n")).expect("a file");
    let checked = command(&dir, "config --check --config kontiki.toml").output().expect("a run");
    let settings = String::from_utf8_lossy(&checked.stdout);
    for line in ["listen = \"127.0.0.1:6380\"", "maxmemory = \"2GiB\""] {
        assert!(settings.contains(line), "{checked:?}");
    }
}

#[test]
#[ignore = "slow"]
fn grows_into_a_cluster_by_the_documented_steps() {
    if kontiki_testkit::skip::lacks_loopback_aliases() {
        return;
    }
    let page = include_str!("../../../../../docs/operate/deploy.md");
    let (_, section) = page.split_once("## A single node").expect("the section");
    let mut nodes = Nodes::new();
    let dir = nodes.dir.clone();
    let localize = |line: &str| {
        (1..=3).fold(line.to_owned(), |line, id| {
            line.replace(&format!("--port {}", 6378 + id), &format!("--listen {}", nodes.resp(id)))
                .replace(&format!("127.0.0.1:{}", 6478 + id), &nodes.grpc(id))
        })
    };
    let (_, file) = section.split_once("```toml").expect("a file");
    let (file, _) = file.split_once("```").expect("its end");
    fs::write(dir.join("cluster.toml"), localize(file)).expect("a file");
    let lines = section.lines().filter_map(|line| line.strip_prefix("kontiki "));
    let lines: Vec<String> = lines.take(4).map(localize).collect();
    let [single, first, second, third] = &lines[..] else { panic!("{lines:?}") };

    nodes.spawn(1, command(&dir, single));
    nodes.await_ready();
    nodes.client(1).text(&["SET", "k", "v"]);
    // No node can join as long as the first one would bootstrap again.
    let join = format!("node --id 9 --listen {} --join {}", nodes.resp(9), nodes.grpc(1));
    assert_refused(&dir, &join, "is a single node");
    nodes.spawn(2, command(&dir, second));
    await_probe(&nodes.http(2), "/readyz", 503, "is a single node");
    nodes.kill(1);
    nodes.spawn(1, command(&dir, first));
    nodes.spawn(3, command(&dir, third));
    nodes.await_voters(1, |groups| groups == [[1, 2, 3]]);

    nodes.kill(1);
    assert_refused(&dir, &format!("{single} --dir kontiki-data/node-1"), "belongs to a cluster");
    fs::remove_dir_all(dir.join("kontiki-data/node-1")).expect("the directory");
    nodes.spawn(1, command(&dir, first));
    nodes.await_ready();
    nodes.await_voters(1, |groups| groups == [[1, 2, 3]]);
    assert_eq!(nodes.client(1).text(&["GET", "k"]), "v");
}
