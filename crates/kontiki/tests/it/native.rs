//! The native client against a sharded store. CI also runs these tests on five nodes.

use std::collections::BTreeSet;
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

use bytes::Bytes;
use kontiki_client::blocking::Client;
use kontiki_client::{Compare, Error, Op, OpResult, Options, Reply, Version};
use kontiki_net::proto::kv_client::KvClient;
use kontiki_net::proto::{CommandRequest, OpenSessionRequest, Session};
use kontiki_testkit::shape::Shape;

use crate::support::{Cluster, kontiki, temp_dir, until};

/// Keys that belong to three different groups.
const KEYS: [&str; 3] = ["a", "b", "c"];

fn client(cluster: &Cluster) -> Client {
    client_for(cluster, KEYS[0])
}

/// Connects a client. If a node lacks the group of `key`, the client uses it until it fails.
fn client_for(cluster: &Cluster, key: &str) -> Client {
    let mut addresses: Vec<_> = cluster.nodes.iter().map(|node| node.grpc.clone()).collect();
    addresses.rotate_left(cluster.gateways().for_key(key));
    let options = Options { discover: cluster.nodes.len() <= 3, ..Options::default() };
    Client::connect(addresses, options).expect("a client")
}

#[test]
#[ignore = "slow"]
fn transaction_applies_exactly_once_across_crash() {
    const CLIENTS: usize = 3;
    const EACH: usize = 150;
    let (_root, dir) = temp_dir();
    let cluster = Cluster::up(&dir, 3);
    let completed = AtomicUsize::new(0);
    let reader = client(&cluster);
    thread::scope(|scope| {
        for name in 0..CLIENTS {
            let (client, completed) = (client(&cluster), &completed);
            scope.spawn(move || {
                for number in 0..EACH {
                    let value = format!("{name}.{number} ");
                    // Rotate the keys, so that each comes first in some transactions.
                    let keys = (0..3).map(|at| KEYS[(at + number) % 3]);
                    let appends =
                        keys.map(|key| Op::Append { key: key.into(), value: value.clone().into() });
                    let results = client.transaction([], appends).expect("a reply");
                    assert_eq!(results.map(|results| results.len()), Some(3));
                    completed.fetch_add(1, Ordering::Relaxed);
                }
            });
        }
        while completed.load(Ordering::Relaxed) < CLIENTS * EACH / 3 {
            thread::sleep(Duration::from_millis(5));
        }
        cluster.kill(cluster.leader(1, 1));
    });
    let value = |key| reader.get(key).expect("a reply").expect("a value").value;
    let [first, second, third] = KEYS.map(value);
    assert!(first == second && second == third, "not in one order");
    let text = String::from_utf8(first.to_vec()).expect("text");
    let mut found: Vec<&str> = text.split_whitespace().collect();
    let count = found.len();
    found.sort_unstable();
    found.dedup();
    assert_eq!((count, found.len()), (CLIENTS * EACH, CLIENTS * EACH), "each once");
}

#[test]
fn transaction_compares_versions_across_groups() {
    let (_root, dir) = temp_dir();
    let cluster = Cluster::up(&dir, 3);
    let client = client(&cluster);
    let set = |key: &str, value: &str| Op::Set {
        key: key.to_owned().into(),
        value: value.to_owned().into(),
    };
    let compare = |key: &'static str, version| Compare { key: key.into(), version };
    let absent = KEYS.map(|key| compare(key, Version::ABSENT));
    let sets = || KEYS.map(|key| set(key, "1"));
    assert!(client.transaction(absent.clone(), sets()).expect("a reply").is_some());
    assert_eq!(client.transaction(absent, sets()), Ok(None), "they are there");
    let present =
        KEYS.map(|key| compare(key, client.get(key).expect("a reply").expect("a value").version));
    let gets = KEYS.map(|key| Op::Get { key: key.into() });
    let found = client.transaction(present.clone(), gets).expect("a reply").expect("unchanged");
    for (result, expected) in found.iter().zip(&present) {
        let OpResult::Get(Some(found)) = result else { panic!("{result:?}") };
        assert_eq!((&found.value[..], found.version), (&b"1"[..], expected.version));
    }
    client.set("b", "2").expect("a reply");
    assert_eq!(client.transaction(present, [set("a", "3")]), Ok(None));
    assert_eq!(client.get("a").expect("a reply").expect("a value").value, "1");
}

/// Regression test: across groups, the versions of written keys were reported as 0.
#[test]
fn transaction_reports_fencing_tokens_across_groups() {
    let (_root, dir) = temp_dir();
    let cluster = Cluster::up(&dir, 3);
    let (client, mut redis) = (client(&cluster), cluster.client(0));
    let mut highest = [Version::ABSENT; 3];
    let mut check = |situation: &str| {
        let ops =
            KEYS.into_iter().flat_map(|key| [Op::set(key, "1"), Op::set(key, "2"), Op::get(key)]);
        let results = client.transaction([], ops).expect("a reply").expect("no comparison");
        for ((key, results), highest) in KEYS.iter().zip(results.chunks(3)).zip(&mut highest) {
            let [OpResult::Set(first), OpResult::Set(second), OpResult::Get(Some(read))] = results
            else {
                panic!("{results:?}")
            };
            assert!(
                *highest < *first && first < second,
                "{situation}: {results:?} after {highest}"
            );
            assert_eq!(read.version, *second, "{situation}");
            assert_eq!(client.get(key).expect("a reply").as_ref(), Some(read), "{situation}");
            *highest = client.put_if_version(key, "3", *second).expect("the reported version");
            assert!(*highest > *second, "{situation}");
        }
    };
    check("new keys");
    check("existing keys");
    redis.text(&["DEL", "a", "b", "c"]);
    check("deleted keys");
    for key in KEYS {
        redis.text(&["PEXPIRE", key, "1"]);
    }
    until("the expiry", || (redis.text(&["EXISTS", "a", "b", "c"]) == "0").then_some(()));
    check("expired keys");
    // A watch marker keeps an absent key's version below the marker of a later flush, which hides
    // older versions. The key in another database makes the flush lazy.
    redis.text(&["DEL", "a", "b", "c"]);
    redis.text(&["WATCH", "a", "b", "c"]);
    let neighbours = KEYS.iter().flat_map(|key| (0..2000).map(move |n| format!("{{{key}}}{n}")));
    let pairs: Vec<String> = neighbours.flat_map(|key| [key, "v".to_owned()]).collect();
    redis.text(&["MSET"].into_iter().chain(pairs.iter().map(String::as_str)).collect::<Vec<_>>());
    for key in KEYS {
        redis.text(&["MOVE", &format!("{{{key}}}0"), "1"]);
    }
    redis.text(&["FLUSHDB"]);
    check("watched keys after a flush");
}

#[test]
fn transaction_reports_versions_of_appended_values() {
    let (_root, dir) = temp_dir();
    let cluster = Cluster::up(&dir, 3);
    let client = client(&cluster);
    // An append to a large string is stored as a patch.
    let large = "x".repeat(300_000);
    client.set("b", &large).expect("a reply");
    let ops = ["a", "b"].into_iter().flat_map(|key| [Op::append(key, "y"), Op::get(key)]);
    let results = client.transaction([], ops).expect("a reply").expect("no comparison");
    for (key, result, value) in
        [("a", &results[1], "y".to_owned()), ("b", &results[3], large + "y")]
    {
        let stored = client.get(key).expect("a reply").expect("a value");
        assert!(stored.value == value && *result == OpResult::Get(Some(stored)), "{key}");
    }
}

#[test]
fn commands_return_typed_replies_and_errors() {
    let (_root, dir) = temp_dir();
    let cluster = Cluster::up(&dir, 3);
    let client = client(&cluster);
    let command = |args: &[&str]| client.command(args);
    let text = |text: &'static str| Reply::Text(text.into());
    let run = |args: &[&str]| command(args).expect("a reply");
    assert_eq!(run(&["HSET", "h", "name", "Ada", "age", "36"]), Reply::Integer(2));
    assert_eq!(run(&["hget", "h", "name"]), text("Ada"));
    assert_eq!(run(&["HGET", "h", "none"]), Reply::Nil);
    let fields = [(text("age"), text("36")), (text("name"), text("Ada"))];
    let Reply::Map(mut found) = run(&["HGETALL", "h"]) else { panic!("no map") };
    found.sort_by_key(|(name, _)| name.text().cloned());
    assert_eq!(found, fields);
    assert_eq!(run(&["ZADD", "z", "1.5", "one", "2", "two"]), Reply::Integer(2));
    assert_eq!(run(&["ZSCORE", "z", "one"]), Reply::Number(1.5));
    let pair = |name, score| Reply::List(vec![text(name), Reply::Number(score)]);
    let members = Reply::List(vec![pair("one", 1.5), pair("two", 2.0)]);
    assert_eq!(run(&["ZRANGE", "z", "0", "-1", "WITHSCORES"]), members);
    assert_eq!(run(&["SET", "s", "1", "EX", "100"]), text("OK"));
    // Cross-group writes and reads.
    assert_eq!(run(&["MSET", "a", "1", "b", "2", "c", "3"]), text("OK"));
    assert_eq!(run(&["MGET", "a", "b", "c"]), Reply::List(vec![text("1"), text("2"), text("3")]));
    run(&["SADD", "one", "x", "y"]);
    run(&["SADD", "other", "y", "z"]);
    assert_eq!(run(&["SINTER", "one", "other"]), Reply::List(vec![text("y")]));
    assert_eq!(run(&["RENAME", "one", "another"]), text("OK"));
    assert_eq!(run(&["LPOP", "nothing"]), Reply::Nil);
    assert_eq!(run(&["BLPOP", "nothing", "5"]), Reply::Nil, "it does not wait");
    for (args, reason) in [
        (&["HSET", "a", "field", "value"][..], "WRONGTYPE"),
        (&["HGET", "h"], "wrong number of arguments"),
        (&["NONE"], "unknown command"),
        (&["EVAL", "return 1", "0"], "Redis client"),
        (&["SUBSCRIBE", "news"], "Redis client"),
        (&[], "no name"),
    ] {
        match command(args) {
            Err(Error::NotApplied { message, .. }) => {
                assert!(message.contains(reason), "{message}")
            }
            other => panic!("{args:?}: {other:?}"),
        }
    }
}

/// Regression test: a sharded store refused all of these.
#[test]
fn keyspace_commands_cover_all_groups() {
    let (_root, dir) = temp_dir();
    let cluster = Cluster::up(&dir, 3);
    let client = client(&cluster);
    let run = |args: &[&str]| client.command(args).expect("a reply");
    let texts = |reply: &Reply| -> Vec<String> {
        let Reply::List(items) = reply else { panic!("{reply:?}") };
        items
            .iter()
            .map(|item| String::from_utf8_lossy(item.text().expect("text")).into())
            .collect()
    };
    cluster.client(0).fill(200, "v");
    let all: BTreeSet<String> = (0..200).map(|number| format!("key:{number}")).collect();
    let (mut scanned, mut cursor) = (Vec::new(), "0".to_owned());
    for step in 0.. {
        assert!(step < 1000, "the scan does not end");
        let Reply::List(parts) = run(&["SCAN", &cursor, "COUNT", "7"]) else { panic!("no list") };
        cursor = String::from_utf8_lossy(parts[0].text().expect("a cursor")).into();
        scanned.extend(texts(&parts[1]));
        if cursor == "0" {
            break;
        }
    }
    assert_eq!((scanned.len(), BTreeSet::from_iter(scanned)), (200, all.clone()));
    assert_eq!(BTreeSet::from_iter(texts(&run(&["KEYS", "*"]))), all);
    assert_eq!(run(&["DBSIZE"]), Reply::Integer(200));
    assert!(all.contains(&texts(&Reply::List(vec![run(&["RANDOMKEY"])]))[0]));

    // The patterns name keys of other groups.
    run(&["RPUSH", "list", "a", "b", "c"]);
    run(&["MSET", "a", "3", "b", "1", "c", "2"]);
    assert_eq!(texts(&run(&["SORT_RO", "list", "BY", "*"])), ["b", "c", "a"]);
    assert_eq!(run(&["SORT", "list", "BY", "*", "STORE", "sorted"]), Reply::Integer(3));
    assert_eq!(texts(&run(&["LRANGE", "sorted", "0", "-1"])), ["b", "c", "a"]);

    let ok = Reply::Text("OK".into());
    for (command, size) in [
        (&["SWAPDB", "0", "1"][..], 0),
        (&["FLUSHDB"], 0),
        (&["SWAPDB", "0", "1"], 205),
        (&["FLUSHALL"], 0),
    ] {
        assert_eq!(
            (run(command), run(&["DBSIZE"])),
            (ok.clone(), Reply::Integer(size)),
            "{command:?}"
        );
    }
}

#[test]
fn reply_beyond_the_limit_is_refused() {
    let (_root, dir) = temp_dir();
    let mut program = Command::new(kontiki());
    program.env("KONTIKI_OUTPUT_BYTES_MAX", "8MiB");
    let shape = Shape::new(1, 1).or_selected();
    let cluster = Cluster::with_shape(program, shape, &dir.join("data"), &dir);
    let client = client_for(&cluster, "list");
    let run = |args: &[&str]| client.command(args).expect("a reply");
    let element = "x".repeat(3_000_000);
    for _ in 0..3 {
        run(&["RPUSH", "list", &element]);
    }
    let error = client.command(["LRANGE", "list", "0", "-1"]).map(drop).expect_err("too large");
    assert!(error.to_string().contains("a smaller range"), "{error}");
    assert!(matches!(run(&["LRANGE", "list", "0", "1"]), Reply::List(parts) if parts.len() == 2));
}

/// Backups and MapReduce jobs read these views.
#[test]
#[ignore = "slow"]
fn views_are_transactionally_consistent() {
    const ATTEMPTS: usize = 15;
    let (_root, dir) = temp_dir();
    let cluster = Cluster::up(&dir, 3);
    let is_done = AtomicBool::new(false);
    let written = AtomicUsize::new(0);
    thread::scope(|scope| {
        for first in 0..3 {
            let (client, is_done, written) = (client(&cluster), &is_done, &written);
            scope.spawn(move || {
                while !is_done.load(Ordering::Relaxed) {
                    let number = written.fetch_add(1, Ordering::Relaxed).to_string();
                    let keys = (0..3).map(|at| KEYS[(at + first) % 3]);
                    let sets = keys.map(|key| Op::set(key, &number));
                    client.transaction([], sets).expect("a reply");
                }
            });
        }
        let (mut seen, mut consistent) = (BTreeSet::new(), 0);
        for _ in 0..ATTEMPTS {
            let (values, is_consistent) = values_in_views(&cluster);
            consistent += usize::from(is_consistent);
            assert!(!is_consistent || values.len() <= 1, "of different transactions: {values:?}");
            seen.extend(values);
        }
        is_done.store(true, Ordering::Relaxed);
        assert!(seen.len() > 1, "nothing was written meanwhile");
        assert!(consistent > 0, "no view was transactionally consistent");
    });
}

/// Returns the distinct values of the keys in a set of views, and whether the views claim to be
/// transactionally consistent.
fn values_in_views(cluster: &Cluster) -> (BTreeSet<Vec<u8>>, bool) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.expect("a runtime").block_on(async {
        let addresses = cluster.nodes.iter().map(|node| node.grpc.clone());
        let client = kontiki_client::Client::connect(addresses, Options::default());
        let client = client.await.expect("a client");
        let views = client.open_views().await.expect("views");
        let mut values = BTreeSet::new();
        for view in &views.groups {
            let (any, all) = (Bytes::new(), (0, u64::MAX));
            let page = view.node.read_view(view.opened.view, &any, all, None, 1 << 20);
            let rows = page.await.expect("a page").rows.into_iter();
            values.extend(rows.map(|row| row.value.to_vec()));
            view.node.close_view(view.opened.view).await.expect("closed");
        }
        (values, views.are_whole)
    })
}

/// A client that gets no reply retries its write with the same request id.
#[test]
fn retried_random_command_returns_same_reply() {
    let (_root, dir) = temp_dir();
    let cluster = Cluster::any(3, &dir, 1);
    let client = client_for(&cluster, "set");
    let members: Vec<String> = (0..1000).map(|number| number.to_string()).collect();
    let words = ["SADD", "set"].into_iter().chain(members.iter().map(String::as_str));
    client.command(words).expect("a reply");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let replies = runtime.expect("a runtime").block_on(async {
        let address = &cluster.nodes[cluster.gateways().for_key("set")].grpc;
        let channel = kontiki_net::connect(address, None, None, Duration::from_secs(10)).await;
        let mut kv = KvClient::new(channel.expect("a channel"));
        let opened = kv.open_session(OpenSessionRequest {}).await.expect("a reply").into_inner();
        let deadline_ms = opened.log_time_ms + 60_000;
        let client_id = Bytes::from_static(&[7; 20]);
        let session = Some(Session { client_id, seq: 1, low: 1, deadline_ms });
        let request = CommandRequest { session, args: vec!["SPOP".into(), "set".into()] };
        let mut replies = Vec::new();
        for _ in 0..3 {
            let response = kv.command(request.clone()).await.expect("a reply");
            replies.push(response.into_inner().reply);
        }
        replies
    });
    assert!(
        replies[0].is_some() && replies.iter().all(|reply| *reply == replies[0]),
        "{replies:?}"
    );
    assert_eq!(client.command(["SCARD", "set"]).expect("a reply"), Reply::Integer(999));
}

#[test]
fn batch_reports_failed_operation() {
    let (_root, dir) = temp_dir();
    let cluster = Cluster::any(1, &dir, 1);
    cluster.client(0).text(&["RPUSH", "{a}list", "x"]);
    let append = |key: &'static str| Op::Append { key: key.into(), value: "y".into() };
    let error =
        client(&cluster).batch([append("{a}text"), append("{a}list")]).expect_err("an error");
    assert!(matches!(error, Error::Unknown { .. }), "{error}");
    assert!(error.to_string().contains("WRONGTYPE"), "{error}");
    assert_eq!(cluster.client(0).text(&["GET", "{a}text"]), "y");
}
