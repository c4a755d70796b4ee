//! Three groups behave like one Redis, on keys without hash tags.
//!
//! The simulator's oracle covers small values in every interleaving. These tests cover what it leaves
//! out: real threads, real sizes, long scripts, and redis-server as the reference.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use crate::support::libraries::Store;
use crate::support::{Client, Redis, WireClient, scaled, until};

/// Keys that belong to groups 1, 2 and 3.
const KEYS: [&str; 3] = ["b", "c", "a"];

const DELETE_BY_KEYS: &str = "local n = 0
    for _, key in ipairs(redis.call('KEYS', ARGV[1])) do n = n + redis.call('DEL', key) end
    return n";
const DELETE_BY_SCAN: &str = "local n, cursor = 0, '0'
    repeat
        local page = redis.call('SCAN', cursor, 'MATCH', ARGV[1], 'COUNT', 100)
        cursor = page[1]
        for _, key in ipairs(page[2]) do n = n + redis.call('DEL', key) end
    until cursor == '0'
    return n";
const FILL: &str = "for i = 1, ARGV[2] do redis.call('SET', ARGV[1] .. i, i * 7 % 1009) end";
const SUM: &str = "local sum = 0
    for i = 1, ARGV[2] do sum = sum + redis.call('GET', ARGV[1] .. i) end
    return sum";

/// Connections to a store of three groups and to redis-server.
struct Pair {
    ours: WireClient,
    theirs: WireClient,
    _servers: (Store, Redis),
}

impl Pair {
    fn start() -> Option<Self> {
        let (redis, store) = (Redis::start()?, Store::with_memory(3, "256MiB"));
        let ours = WireClient::new(&store.cluster.nodes[1].resp);
        Some(Self { ours, theirs: WireClient::new(&redis.address), _servers: (store, redis) })
    }

    #[track_caller]
    fn call(&mut self, arguments: &[&str]) {
        let (ours, theirs) = (self.ours.call(arguments), self.theirs.call(arguments));
        let start = |words: &[String]| format!("{:.200}", words.join(" "));
        let command = arguments.join(" ");
        assert!(ours == theirs, "{command:.200}: {}, not {}", start(&ours), start(&theirs));
    }

    /// Runs commands that are separated by semicolons.
    #[track_caller]
    fn run(&mut self, commands: &str) {
        for command in commands.split(';') {
            self.call(&command.split_whitespace().collect::<Vec<_>>());
        }
    }
}

#[test]
#[ignore = "slow"]
fn large_values_match_redis() {
    let Some(mut pair) = Pair::start() else { return };
    let padding = "x".repeat(1000);
    let fill = |pair: &mut Pair, command: &str, element: &dyn Fn(usize) -> String| {
        for first in (0..5000).step_by(500) {
            let elements: Vec<_> = (first..first + 500).map(element).collect();
            pair.run(&format!("{command} {}", elements.join(" ")));
        }
    };
    for [large, small] in [[KEYS[0], KEYS[2]], [KEYS[2], KEYS[1]]] {
        pair.run("FLUSHALL");
        fill(&mut pair, &format!("RPUSH {large}"), &|number| format!("{number}{padding}"));
        pair.run(&format!(
            "BRPOPLPUSH {large} {small} 1; LMOVE {small} {large} LEFT LEFT;
             LMPOP 2 {small} {large} RIGHT COUNT 3;
             MULTI; LPUSH {large} job; RPUSH {small} job; LINDEX {large} 2500; EXEC;
             COPY {large} copy; RENAME {large} {small}; LRANGE {small} 0 -1; LRANGE copy -2 -1; DEL {small}"
        ));
        fill(&mut pair, &format!("SADD {large}"), &|number| format!("{number}{padding}"));
        pair.run(&format!(
            "SADD {small} 7{padding} other; SINTER {large} {small}; SDIFF {small} {large};
             SMOVE {large} {small} 8{padding}; SMOVE {small} {large} other;
             SUNIONSTORE union {large} {small}; SINTERCARD 2 union {large};
             ZINTERSTORE scores 2 {small} {large}; ZRANGE scores 0 -1 WITHSCORES"
        ));
    }
}

#[test]
#[ignore = "slow"]
fn largest_movable_value_stays_below_twice_memory() {
    let store = Store::with_memory(3, "128MiB");
    let mut client = Client::new(&store.cluster.nodes[0].resp);
    let [first, second, third] = KEYS;
    until("cross-group transactions", || client.run(&["EVAL", "redis.call('FLUSHALL')", "0"]).ok());
    let element = "x".repeat(1 << 10);
    let push = [vec!["RPUSH", third], vec![&element[..]; 1 << 10]].concat();
    (0..15).for_each(|_| drop(client.text(&push)));
    assert_eq!(client.text(&["COPY", third, first]), "1");
    assert_eq!(client.text(&["RENAME", first, second]), "OK");
    for node in &store.cluster.nodes {
        assert_eq!(Client::new(&node.resp).text(&["LLEN", second]), (15 << 10).to_string());
        let peak = kontiki_testkit::procfs::peak_rss_bytes(node.pid);
        assert!(peak.is_none_or(|bytes| bytes < 256 << 20), "node {}: {peak:?}", node.id);
    }
    (0..2).for_each(|_| drop(client.text(&push)));
    let error = client.run(&["RENAME", third, first]).expect_err("an error");
    assert!(error.contains("effects-bytes-max"), "{error}");
}

/// With the smallest `memory`, effects may take 32 MiB.
#[test]
#[ignore = "slow"]
fn effects_are_limited() {
    let store = Store::start(3);
    let mut client = Client::new(&store.cluster.nodes[0].resp);
    let [from, to, _] = KEYS;
    until("cross-group transactions", || client.run(&["EVAL", "redis.call('FLUSHALL')", "0"]).ok());

    // Only the last copy is logged.
    client.text(&["SETRANGE", from, "1048575", "x"]);
    client.text(&["MULTI"]);
    for _ in 0..100 {
        client.text(&["COPY", from, to, "REPLACE"]);
    }
    assert_eq!(client.text(&["EXEC"]), ["1"; 100].join("\n"));
    assert_eq!(client.text(&["STRLEN", to]), "1048576");

    // Each move logs the element, although its reply is dropped.
    client.text(&["DEL", from, to]);
    client.text(&["RPUSH", from, &"x".repeat(1 << 20)]);
    let script = "for i = 1, 100 do
        redis.pcall('RPOPLPUSH', KEYS[2 - i % 2], KEYS[1 + i % 2])
    end
    redis.call('DEL', KEYS[1])";
    let error = client.run(&["EVAL", script, "2", from, to]).expect_err("an error");
    assert!(error.contains("effects-bytes-max"), "{error}");
    assert_eq!([from, to].map(|key| client.text(&["LLEN", key])), ["1", "0"]);
    assert_eq!(client.text(&["RENAME", from, to]), "OK");
}

#[test]
fn scripts_and_transactions_see_all_keys() {
    let Some(mut pair) = Pair::start() else { return };
    for delete in [DELETE_BY_KEYS, DELETE_BY_SCAN] {
        pair.call(&["EVAL", FILL, "0", "item:", "1000"]);
        pair.call(&["EVAL", SUM, "0", "item:", "1000"]);
        pair.run("RPUSH ids 5 300 999 42; SORT ids BY item:* GET item:* GET # STORE sorted");
        pair.run("MULTI; SORT_RO ids BY item:* DESC; LRANGE sorted 0 -1; DBSIZE; KEYS ids; EXEC");
        pair.call(&["EVAL", delete, "0", "item:*"]);
        pair.run("MULTI; SWAPDB 0 1; SET a 1; DBSIZE; SELECT 1; DBSIZE; FLUSHDB; SELECT 0; EXEC");
        pair.call(&["EVAL", "redis.call('FLUSHALL') return redis.call('DBSIZE')", "0"]);
    }
}

#[test]
#[ignore = "slow"]
fn hot_key_serves_every_client() {
    const CLIENTS: usize = 50;
    let (store, rounds) = (Store::start(3), scaled(100, 20));
    for hot in KEYS {
        thread::scope(|scope| {
            for (number, node) in (0..CLIENTS).zip(store.cluster.nodes.iter().cycle()) {
                scope.spawn(move || {
                    let (mut client, own) = (Client::new(&node.resp), format!("{hot}:{number}"));
                    for round in 1..=rounds {
                        for command in [&["MULTI"][..], &["INCR", hot], &["INCR", &own]] {
                            client.text(command);
                        }
                        assert!(client.text(&["EXEC"]).ends_with(&format!("\n{round}")));
                    }
                });
            }
        });
        let total = Client::new(&store.cluster.nodes[0].resp).text(&["GET", hot]);
        assert_eq!(total, (CLIENTS * rounds).to_string());
    }
}

/// The script takes far longer than a write, so it never passes validation without locks.
#[test]
#[ignore = "slow"]
fn long_script_completes_beside_writers() {
    const SCRIPT: &str = "local before = redis.call('MGET', unpack(KEYS))
        for _ = 1, 20000000 do end
        for i, key in ipairs(KEYS) do assert(redis.call('INCR', key) == before[i] + 1) end
        return redis.call('PUBLISH', 'done', #KEYS)";
    let (store, is_done) = (Store::start(3), AtomicBool::new(false));
    let connect = |node: usize| Client::new(&store.cluster.nodes[node].resp);
    let (mut client, mut subscriber) = (connect(0), connect(1));
    subscriber.text(&["SUBSCRIBE", "done"]);
    client.text(&["MSET", KEYS[0], "0", KEYS[1], "0", KEYS[2], "0"]);
    let replies = thread::scope(|scope| {
        for (node, key) in KEYS.into_iter().enumerate() {
            let (mut writer, is_done) = (connect(node), &is_done);
            scope.spawn(move || {
                while !is_done.load(Ordering::Relaxed) {
                    writer.text(&["INCR", key]);
                }
            });
        }
        let replies = [&["1", KEYS[0]][..], &["3", KEYS[0], KEYS[1], KEYS[2]]]
            .map(|keys| client.try_run(&[&["EVAL", SCRIPT], keys].concat()));
        is_done.store(true, Ordering::Relaxed);
        replies
    });
    assert!(replies.iter().all(|reply| matches!(reply, Ok(Ok(_)))), "{replies:?}");
    // Attempts that failed have published nothing.
    client.text(&["PUBLISH", "done", "end"]);
    for message in ["1", "3", "end"] {
        assert_eq!(subscriber.receive(), format!("message\ndone\n{message}"));
    }
}
