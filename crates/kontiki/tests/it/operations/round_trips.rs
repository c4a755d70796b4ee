//! Values survive `export` and `import`, and `DUMP` and `RESTORE`, at any size and with extreme
//! numbers.

use std::path::Path;
use std::process::Command;

use kontiki_testkit::resp::{self, Frame};
use kontiki_types::SplitMix64;
use kontiki_values::Value;
use kontiki_values::rdb::{self, FileWriter};

use crate::support::{
    Cluster, Nodes, Redis, TIMEOUT, kontiki, previous_release, run, scaled, temp_dir,
};

struct Connection(resp::Client);

impl Connection {
    fn new(address: &str) -> Self {
        Self(resp::Client::connect_with(address, TIMEOUT).expect("a connection"))
    }

    /// Sends commands at once, with `blob` in place of the word `BLOB`.
    fn pipeline(&mut self, lines: &[impl AsRef<str>], blob: &[u8]) -> Vec<Frame> {
        for line in lines {
            let words = line.as_ref().split(' ');
            let words = words.map(|word| if word == "BLOB" { blob } else { word.as_bytes() });
            self.0.queue(&words.collect::<Vec<_>>());
        }
        self.0.flush().expect("send the commands");
        lines.iter().map(|_| self.0.read_frame().expect("a reply")).collect()
    }

    /// Returns the first lines of the replies to commands that are separated by semicolons.
    fn headers(&mut self, lines: &str, blob: &[u8]) -> String {
        let replies = self.pipeline(&lines.split("; ").collect::<Vec<_>>(), blob);
        replies.iter().map(|it| it.header().trim_end().to_owned()).collect::<Vec<_>>().join(" ")
    }

    fn dump(&mut self, key: &str) -> Vec<u8> {
        match self.pipeline(&[format!("DUMP {key}")], b"").remove(0) {
            Frame::Bulk(_, payload) => payload,
            other => panic!("DUMP {key}: {other:?}"),
        }
    }

    /// Returns everything that a client can observe of each key, except its encoding.
    fn describe(&mut self, keys: &[String]) -> Vec<(String, Vec<Frame>)> {
        let reads = "PEXPIRETIME K; GET K; LRANGE K 0 -1; SMEMBERS K; HMGET K a b 0 -0; HLEN K; \
                     HPEXPIRETIME K FIELDS 2 a b; ZRANGE K 0 -1 WITHSCORES; XINFO STREAM K FULL COUNT 0";
        let lines = keys.iter().flat_map(|key| reads.split("; ").map(|it| it.replace('K', key)));
        let lines: Vec<String> = lines.collect();
        let replies = self.pipeline(&lines, b"");
        let normalize = |(line, reply): (String, Frame)| {
            let is_layout = |pair: &&[Frame]| matches!(&pair[0], Frame::Bulk(_, name) if name.starts_with(b"radix"));
            let frames = match &line[..2] {
                "ZR" => reply.elements().chunks(2).flat_map(without_sign_of_zero).collect(),
                "SM" => vec![reply.sorted()],
                "XI" => reply
                    .elements()
                    .chunks(2)
                    .filter(|it| !is_layout(it))
                    .flatten()
                    .map(without_active_times)
                    .collect(),
                _ => vec![reply],
            };
            (line, frames)
        };
        lines.into_iter().zip(replies).map(normalize).collect()
    }
}

/// Drops the active times of consumers, for which RDB version 10 has no field.
fn without_active_times(frame: &Frame) -> Frame {
    let Frame::Aggregate(kind, parts) = frame else { return frame.clone() };
    let pairs = parts.chunks(2).filter(|pair| pair[0] != Frame::Bulk(b'$', b"active-time".into()));
    Frame::Aggregate(*kind, pairs.flatten().map(without_active_times).collect())
}

/// Normalizes a member's score. As in Redis 7.0, only the encoding of large sorted sets has -0.
fn without_sign_of_zero(pair: &[Frame]) -> [Frame; 2] {
    match &pair[1] {
        Frame::Bulk(kind, score) if score == b"-0" => {
            [pair[0].clone(), Frame::Bulk(*kind, b"0".into())]
        }
        score => [pair[0].clone(), score.clone()],
    }
}

#[track_caller]
fn tool(cluster: &Cluster, dir: &Path, line: &str) {
    let mut command = Command::new(kontiki());
    command.args(line.split(' ')).args(["--addr", &cluster.nodes[0].grpc]).current_dir(dir);
    let (is_done, output) = run(&mut command).expect("the binary");
    assert!(is_done, "{line}: {output}");
}

/// Command templates for each type, in which `K` is the key, and other single capitals are random.
const TEMPLATES: [&str; 6] = [
    "SET K V; APPEND K V; INCRBY K N; SETBIT K 300000 1; PFADD K V",
    "RPUSH K V V; LPUSH K N; LPOP K",
    "SADD K N; SADD K N V; SREM K V",
    "HSET K V V; HSET K a V b N; HDEL K V; HPEXPIREAT K 70368744177663 FIELDS 1 a; \
     HPEXPIREAT K 4102444800001 FIELDS 1 b",
    "ZADD K S V; ZINCRBY K S V; ZREM K V",
    "XADD K I V V; XADD K I a V; XADD K 5-* a V; XDEL K I I; XTRIM K MINID I; XSETID K I; \
     XSETID K I ENTRIESADDED N; XSETID K I MAXDELETEDID I; XGROUP CREATE K g I MKSTREAM ENTRIESREAD N; \
     XGROUP SETID K g 0 ENTRIESREAD N; XREADGROUP GROUP g V COUNT 2 STREAMS K >; XACK K g I; \
     XCLAIM K g V 0 I FORCE RETRYCOUNT N TIME N; XAUTOCLAIM K g V 0 0; XGROUP DELCONSUMER K g V",
];

/// Streams whose counters wrap around, or whose deleted ids are used again.
const EXTREME_STREAMS: [&str; 3] = [
    "XADD K 1 a b; XSETID K 1 ENTRIESADDED 9223372036854775807; XADD K 2 a b; \
     XGROUP CREATE K g 0 ENTRIESREAD 9223372036854775807; XREADGROUP GROUP g c STREAMS K >",
    "XADD K 1 a b; XADD K 5 a b; XDEL K 5; XSETID K 2; XADD K 3 a BLOB; XADD K 6 a b; XTRIM K MINID 4",
    "XADD K 5 a b; XADD K 9 a b; XDEL K 9; XTRIM K MINID 7; XSETID K 1; XADD K 2 a b; XADD K 3 a b; \
     XDEL K 2",
];

fn generate(key: &str, random: &mut SplitMix64) -> Vec<String> {
    let mut pick = |choices: Vec<&'static str>| choices[random.number() as usize % choices.len()];
    // Streams have by far the most state.
    let templates = pick([&TEMPLATES[..], &[TEMPLATES[5]; 4]].concat());
    let lines: Vec<&str> = (0..30).map(|_| pick(templates.split("; ").collect())).collect();
    let mut expand = |word: &'static str| {
        let choices = match word {
            "K" => return key,
            "V" => "a b 0 -0  \0 \u{e4} 9223372036854775807 BLOB",
            "N" => "0 1 -1 70000 9223372036854775806 9223372036854775807 -9223372036854775808",
            "S" => "0 -0 1.5 inf -inf 5e-324 1.7976931348623157e308",
            "I" => "0-1 1 2 5 5-1 7 9223372036854775808 18446744073709551615-18446744073709551615",
            "T" => "none 4102444800000 9223372036854775807",
            _ => word,
        };
        pick(choices.split(' ').collect())
    };
    let lines = lines.into_iter().chain(["PEXPIREAT K T"]);
    lines.map(|line| line.split(' ').map(&mut expand).collect::<Vec<_>>().join(" ")).collect()
}

#[test]
fn import_reads_whatever_export_writes() {
    let (_root, dir) = temp_dir();
    let cluster = Cluster::any(1, &dir, 3);
    let keys = write_random_values(&cluster);
    check_export_and_import(&cluster, &keys, &dir);
}

/// Up to version 4, `XSETID` can lower a stream's last id below a deleted one.
#[test]
#[ignore = "slow"]
fn import_reads_an_export_of_data_from_version_4() {
    let Some(release) = previous_release() else { return };
    let (_root, dir) = temp_dir();
    let (mut held, data) = (Command::new(release), dir.join("data"));
    held.env("KONTIKI_CLUSTER_VERSION_MAX", "4");
    let keys = write_random_values(&Cluster::with_program(held, 1, &data, &dir, 3));
    check_export_and_import(&Cluster::with_nodes(1, &data, &dir, 3), &keys, &dir);
}

/// Writes values of all types to database 15, and returns their keys.
fn write_random_values(cluster: &Cluster) -> Vec<String> {
    let mut store = Connection::new(&cluster.nodes[0].resp);
    let keys: Vec<String> = (0..scaled(600, 150)).map(|number| format!("key:{number}")).collect();
    let mut random = SplitMix64::new(1);
    store.headers("SELECT 15", b"");
    for (number, key) in keys.iter().enumerate() {
        let lines = match EXTREME_STREAMS.get(number) {
            Some(lines) => lines.split("; ").map(|it| it.replace('K', key)).collect(),
            None => generate(key, &mut random),
        };
        store.pipeline(&lines, &[b'x'; 5000]);
    }
    keys
}

fn check_export_and_import(cluster: &Cluster, keys: &[String], dir: &Path) {
    let mut store = Connection::new(&cluster.nodes[0].resp);
    store.headers("SELECT 15", b"");
    let library = b"#!lua name=lib\nredis.register_function('seven', function() return 7 end)";
    store.headers("FUNCTION LOAD BLOB", library);
    let expected = store.describe(keys);
    tool(cluster, dir, "export all.rdb");
    store.headers("FLUSHALL; FUNCTION FLUSH", b"");
    tool(cluster, dir, "import all.rdb");
    for (actual, expected) in store.describe(keys).iter().zip(&expected) {
        assert_eq!(actual, expected);
    }
    assert_eq!(store.headers("FCALL seven 0", b""), ":7");
}

/// Returns the log index of each group of the first node, added up.
fn log_length(cluster: &Cluster) -> u64 {
    let options = kontiki_client::Options::default();
    let client = kontiki_client::blocking::Client::connect([&cluster.nodes[0].grpc], options);
    let status = client.expect("a client").cluster_status().expect("the status");
    status.groups.iter().map(|group| group.last_index).sum()
}

/// Returns the payload of a list of equal elements.
fn list_payload(count: u8, element_bytes: usize) -> bytes::Bytes {
    let mut content = vec![1, count];
    (0..count).for_each(|_| rdb::put_string(&mut content, &vec![b'x'; element_bytes]));
    rdb::seal(content)
}

#[test]
fn import_batches_by_group_and_drops_expired_collections() {
    for (cross_slot, keys) in [("allow", 3000), ("refuse", 50)] {
        let (_root, dir) = temp_dir();
        let mut file = FileWriter::default();
        for number in 0..keys {
            let (key, value) = (format!("key:{number}"), Value::String("v".into()));
            file.put_key((0, key.as_bytes()), &value, None).expect("a string");
        }
        let in_parts = rdb::value(&list_payload(2, 600_000)).expect("a list");
        file.put_key((0, b"expired"), &in_parts, Some(1000)).expect("a list");
        std::fs::write(dir.join("keys.rdb"), file.finish()).expect("a file");
        let cluster = Cluster::with_settings(1, &dir, 3, &[("KONTIKI_CROSS_SLOT", cross_slot)]);
        let before = log_length(&cluster);
        tool(&cluster, &dir, "import keys.rdb");
        let entries = log_length(&cluster) - before;
        assert!(entries < 300, "{entries} entries for {keys} keys");
        assert_eq!(cluster.client(0).text(&["DBSIZE"]), keys.to_string());
    }
}

/// Creates a key of each type that exceeds a log entry, and returns their names.
fn fill_large(server: &mut Connection) -> [&'static str; 6] {
    for number in 1..=10 {
        let lines = format!(
            "RPUSH list BLOB BLOB; SADD set BLOB; HSET hash {number} BLOB; ZADD zset {number} BLOB; \
             XADD stream {number} f BLOB"
        );
        let replies = server.headers(&lines, &vec![number; 1_000_000]);
        assert!(!replies.contains('-'), "{replies}");
    }
    assert_eq!(server.headers("SETRANGE string 8388607 x", b""), ":8388608");
    ["list", "set", "hash", "zset", "stream", "string"]
}

#[test]
#[ignore = "slow"]
fn restore_accepts_dumps_beyond_an_entry() {
    if kontiki_testkit::skip::lacks_loopback_aliases() {
        return;
    }
    let (_root, dir) = temp_dir();
    let cluster = Cluster::with_nodes(1, &dir.join("data"), &dir, 1);
    let mut source = Connection::new(&cluster.nodes[0].resp);
    let dumps = fill_large(&mut source).map(|key| (key, source.dump(key)));
    drop(cluster);
    // The gateway is the leader, a follower, or a node without a replica.
    let layouts = [["--groups", "1", "--replicas", "3"], ["--groups", "3", "--replicas", "1"]];
    for (layout, dumps) in layouts.into_iter().zip(dumps.chunks(3)) {
        let mut nodes = Nodes::new();
        let limits = ["--memory", "512MiB", "--election-timeout", "2s", "--request-timeout", "20s"];
        (1..=3).for_each(|id| nodes.start(id, 3, &[&layout[..], &limits].concat()));
        nodes.await_ready();
        let mut gateways = [1, 2, 3].map(|id| Connection::new(&nodes.resp(id)));
        for (number, (key, payload)) in dumps.iter().enumerate() {
            let lines =
                "SET copy old; RESTORE copy 4102444800000 BLOB REPLACE ABSTTL; EXPIRETIME copy";
            assert_eq!(gateways[number].headers(lines, payload), "+OK +OK :4102444800", "{key}");
            // Only a node with a replica can send such a reply.
            let is_copy = |it: &mut Connection| matches!(&it.pipeline(&["DUMP copy"], b"")[0], Frame::Bulk(_, it) if it == payload);
            assert!(gateways.iter_mut().any(is_copy), "{key}");
        }
    }
}

#[test]
#[ignore = "slow"]
fn restore_accepts_compressed_dumps_of_redis() {
    let Some(redis) = Redis::start() else { return };
    let (_root, dir) = temp_dir();
    let cluster = Cluster::any(1, &dir, 1);
    let [mut redis, mut store] =
        [&redis.address, &cluster.nodes[0].resp].map(|it| Connection::new(it));
    fill_large(&mut store);
    for key in fill_large(&mut redis) {
        let replies = store.headers("MULTI; DEL copy; RESTORE copy 0 BLOB; EXEC", &redis.dump(key));
        assert_eq!(replies, "+OK +QUEUED +QUEUED *2", "{key}");
        assert!(store.dump("copy") == store.dump(key), "{key}");
    }
    let payload = list_payload(1, 1 << 20);
    for (line, payload, expected) in [
        ("RESTORE copy 0 BLOB", &payload[..], "-BUSYKEY"),
        ("RESTORE new 0 BLOB", &payload[1..], "checksum"),
        ("RESTORE new 0 BLOB", &list_payload(1, 45 << 20), "has an element"),
        ("EVAL return(redis.call('RESTORE','new',0,ARGV[1])) 0 BLOB", &payload, "+OK"),
    ] {
        let reply = store.headers(line, payload);
        assert!(reply.contains(expected), "{line}: {reply}");
    }
}

#[test]
#[ignore = "slow"]
fn import_reads_the_largest_values_of_an_export() {
    let (_root, dir) = temp_dir();
    let cluster = Cluster::any(1, &dir, 3);
    let mut store = Connection::new(&cluster.nodes[0].resp);
    let long_key = "k".repeat(60_000);
    let lines = format!("RPUSH k BLOB; RENAME k {long_key}; XADD k 1 f BLOB");
    assert_eq!(store.headers(&lines, &vec![7; (8 << 20) - 32]), ":1 +OK $3");
    let keys = [&fill_large(&mut store)[..], &["k", &long_key]].concat();
    let expected: Vec<_> = keys.iter().map(|key| store.dump(key)).collect();
    tool(&cluster, &dir, "export all.rdb");
    store.headers("FLUSHALL", b"");
    tool(&cluster, &dir, "import all.rdb");
    for (key, expected) in keys.iter().zip(expected) {
        assert!(store.dump(key) == expected, "{key:.10}");
    }
}
