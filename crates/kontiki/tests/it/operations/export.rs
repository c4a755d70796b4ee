//! RDB export, compared with a redis-server that has executed the same commands.

use std::fs;
use std::path::Path;
use std::process::Command;

use kontiki_testkit::redis::RedisServer;
use kontiki_testkit::resp::{self, Reply};

use crate::support::{Client, Cluster, TIMEOUT, figure, kontiki, run, scaled, temp_dir, until};

const LIBRARY: &str = "#!lua name=lib\nredis.register_function('seven', function() return 7 end)";

/// Returns the commands that create keys of all types, in two databases.
fn commands(keys: usize) -> impl Iterator<Item = Vec<String>> {
    let words = |line: String| line.split(' ').map(str::to_owned).collect::<Vec<_>>();
    let small = (0..keys).map(|n| match n % 8 {
        0 => format!("SET key:{n} value:{n}"),
        1 => format!("SET key:{n} {n} PXAT 4102444800{:03}", n % 1000),
        2 => format!("RPUSH key:{n} a {n} a"),
        3 => format!("SADD key:{n} 1 {n} {}", if n % 16 == 3 { "x" } else { "-5" }),
        4 => format!("HSET key:{n} field {n} \u{e4} \u{0}"),
        5 => format!("ZADD key:{n} -inf a {n}.5 b"),
        6 => format!("XADD key:{n} {n}-1 field {n}"),
        _ => format!("SETBIT key:{n} {} 1", n % 100),
    });
    // Each of these collections takes several parts of a view.
    let large = (0..3000).flat_map(|n| {
        let text = format!("{n:0>900}");
        [
            format!("RPUSH list {text}"),
            format!("SADD set {text}"),
            format!("HSET hash {n} {text}"),
            format!("ZADD sorted {} {text}", n % 7),
            format!("XADD stream {}-0 field {text}", n + 1),
        ]
    });
    let rest = [
        "XGROUP CREATE stream workers 0",
        "XREADGROUP GROUP workers alice COUNT 5 STREAMS stream >",
        "PEXPIREAT list 4102444800123",
        "XADD emptied 1-1 a b",
        "XDEL emptied 1-1",
        "SELECT 9",
        "SET key:0 other",
    ];
    let library = ["FUNCTION", "LOAD", LIBRARY].map(str::to_owned).into();
    small.chain(large).chain(rest.map(str::to_owned)).map(words).chain([library])
}

fn load(address: &str, keys: usize) {
    let mut client = resp::Client::connect_with(address, TIMEOUT).expect("a connection");
    let mut commands = commands(keys).peekable();
    while commands.peek().is_some() {
        let batch: Vec<Vec<String>> = commands.by_ref().take(500).collect();
        for command in &batch {
            client.queue(&command.iter().map(String::as_bytes).collect::<Vec<_>>());
        }
        client.flush().expect("send the commands");
        for command in &batch {
            let reply = client.read_reply().expect("a reply");
            assert!(!matches!(reply, Reply::Error(_)), "{}: {reply:?}", command[0]);
        }
    }
}

fn redis(dir: &Path, file: &str) -> Option<RedisServer> {
    let dir = dir.to_str().expect("UTF-8");
    RedisServer::start(&["--enable-debug-command", "yes", "--dir", dir, "--dbfilename", file])
}

/// Returns a digest of all keys and values, and the details that it does not cover.
fn fingerprint(redis: &RedisServer) -> Vec<String> {
    let mut client = Client::new(&redis.address().to_string());
    until("Redis to load the file", || client.run(&["PING"]).ok());
    let queries = [
        "DEBUG DIGEST",
        "DBSIZE",
        "PEXPIRETIME list",
        "PEXPIRETIME key:9",
        "XPENDING stream workers",
        "XINFO GROUPS stream",
        "TYPE emptied",
        "FCALL seven 0",
    ];
    queries.map(|query| client.text(&query.split(' ').collect::<Vec<_>>())).into()
}

#[test]
#[ignore = "slow"]
fn redis_loads_the_export_and_the_download() {
    let (_root, dir) = temp_dir();
    let Some(reference) = redis(&dir, "none.rdb") else { return };
    let cluster = Cluster::up(&dir, 3);
    let keys = scaled(50_000, 2000);
    load(&reference.address().to_string(), keys);
    load(&cluster.nodes[0].resp, keys);
    cluster.client(0).text(&["ACL", "SETUSER", "shop", "on", "nopass", "~shop:*", "+@all"]);
    let expected = fingerprint(&reference);

    let started = std::time::Instant::now();
    let mut export = Command::new(kontiki());
    export.args(["export", "export.rdb", "--addr", &cluster.nodes[1].grpc]).current_dir(&dir);
    assert_eq!(run(&mut export), Some((true, format!("{} keys: export.rdb\n", keys + 7))));
    figure("export_ms", started.elapsed().as_millis());
    let download = |login: &[&str]| {
        let mut cli = Command::new("redis-cli");
        cli.args(["-p", cluster.nodes[2].resp_port()]).args(login).args(["--rdb", "download.rdb"]);
        run(cli.current_dir(&dir)).expect("redis-cli")
    };
    let (is_done, output) = download(&["--user", "shop", "--pass", "x"]);
    assert!(!is_done && output.contains("NOPERM"), "{output}");
    let (is_done, output) = download(&[]);
    assert!(is_done, "{output}");
    for file in ["export.rdb", "download.rdb"] {
        assert!(fs::metadata(dir.join(file)).expect("a file").len() > 10 << 20);
        assert_eq!(fingerprint(&redis(&dir, file).expect("a server")), expected, "{file}");
    }
    let refusal = cluster.client(0).run(&["SYNC"]).expect_err("a replica is refused");
    assert!(refusal.contains("replicas are not supported"), "{refusal}");
}
