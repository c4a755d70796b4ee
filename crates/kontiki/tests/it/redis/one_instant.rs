//! Commands on many keys, and backups, show a state that existed, on five nodes with three replicas.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use bytes::Bytes;
use kontiki_client::Options;

use crate::support::{Client, Cluster, WireClient, temp_dir};

/// Runs `action` on a new store, while `write` runs in a loop with 0, 1, 2 and so on. Its first call
/// precedes the action.
fn beside_writer(write: impl Fn(&mut Client, usize) + Send, action: impl FnOnce(&Cluster)) {
    struct StopOnDrop<'a>(&'a AtomicBool);
    impl Drop for StopOnDrop<'_> {
        fn drop(&mut self) {
            self.0.store(true, Ordering::Relaxed);
        }
    }
    let ((_root, dir), is_done) = (temp_dir(), &AtomicBool::new(false));
    let cluster = Cluster::with_nodes(5, &dir.join("data"), &dir, 5);
    let mut client = cluster.client(0);
    write(&mut client, 0);
    thread::scope(|scope| {
        let _stop = StopOnDrop(is_done);
        scope.spawn(move || {
            (1..)
                .take_while(|_| !is_done.load(Ordering::Relaxed))
                .for_each(|n| write(&mut client, n));
        });
        action(&cluster);
    });
}

fn name(number: usize) -> String {
    format!("key:{number}")
}

#[test]
#[ignore = "slow"]
fn keyspace_reads_find_a_key_that_keeps_moving() {
    let write = |client: &mut Client, number: usize| {
        let reply = match number.checked_sub(1) {
            None => client.text(&["SET", &name(0), "v"]),
            Some(previous) => client.text(&["RENAME", &name(previous), &name(number)]),
        };
        assert_eq!(reply, "OK");
    };
    beside_writer(write, |cluster| {
        // The nodes' barriers overlap, and each node's callers share theirs.
        thread::scope(|scope| {
            for node in cluster.nodes.iter().cycle().take(15) {
                let mut client = WireClient::new(&node.resp);
                scope.spawn(move || {
                    for _ in 0..20 {
                        for command in ["KEYS *", "RANDOMKEY"] {
                            let reply = client.run(command).concat();
                            assert_eq!(reply.matches("key:").count(), 1, "{command}: {reply}");
                        }
                        assert_eq!(client.run("DBSIZE"), [":1"]);
                    }
                });
            }
        });
    });
}

/// All keys of a transaction share one deadline, and some group has keys that expire at any moment.
#[test]
#[ignore = "nightly"]
fn nightly_dbsize_expires_all_groups_at_one_time() {
    const KEYS: usize = 7;
    let script = "for i = 1, ARGV[2] do redis.call('SET', ARGV[1] .. ':' .. i, 'v', 'PX', 40) end
        return 1";
    let write = |client: &mut Client, number| {
        client.text(&["EVAL", script, "0", &name(number), &KEYS.to_string()]);
    };
    beside_writer(write, |cluster| {
        let (mut client, mut counts) = (cluster.client(3), BTreeSet::new());
        for _ in 0..100 {
            counts.insert(client.text(&["DBSIZE"]).parse::<usize>().expect("a number"));
        }
        assert!(counts.last() > Some(&0), "the script writes nothing");
        assert!(counts.iter().all(|count| count.is_multiple_of(KEYS)), "{counts:?}");
    });
}

#[test]
#[ignore = "slow"]
fn commands_on_megabytes_of_keys_are_atomic() {
    let long: Vec<String> = (0..40).map(|number| name(number) + &"k".repeat(58_000)).collect();
    let many: Vec<String> = (0..41_000).map(|number| format!("{number:036}")).collect();
    for keys in [long, many] {
        let command =
            |name| [name].into_iter().chain(keys.iter().map(String::as_str)).collect::<Vec<_>>();
        let write = |client: &mut Client, number: usize| {
            let pairs = keys.iter().flat_map(|key| [key, "value"]);
            match number % 2 {
                0 => assert_eq!(
                    client.text(&["MSET"].into_iter().chain(pairs).collect::<Vec<_>>()),
                    "OK"
                ),
                _ => assert_eq!(client.text(&command("DEL")), keys.len().to_string()),
            }
        };
        beside_writer(write, |cluster| {
            let mut client = WireClient::new(&cluster.nodes[4].resp);
            for _ in 0..10 {
                let count = client.call(&command("EXISTS")).concat();
                assert!(count == ":0" || count == format!(":{}", keys.len()), "{count}");
                let values = client.call(&command("MGET"));
                let found = values.iter().filter(|it| it.contains("value")).count();
                assert!(values.len() > keys.len(), "{values:?}");
                assert!(found == 0 || found == keys.len(), "MGET finds {found} keys");
            }
        });
    }
}

/// The writer deletes a key only after its successor's write has been acknowledged.
#[test]
#[ignore = "slow"]
fn views_follow_the_order_of_plain_writes() {
    let write = |client: &mut Client, number: usize| {
        assert_eq!(client.text(&["SET", &name(number + 1), "v"]), "OK");
        client.text(&["DEL", &name(number)]);
    };
    beside_writer(write, |cluster| {
        tokio::runtime::Runtime::new().expect("a runtime").block_on(async {
            let client =
                kontiki_client::Client::connect([&cluster.nodes[1].grpc], Options::default());
            let client = client.await.expect("a client");
            for _ in 0..30 {
                let (views, mut numbers) =
                    (client.open_views().await.expect("views"), BTreeSet::new());
                assert!(views.are_whole);
                for view in &views.groups {
                    let (prefix, all) = (Bytes::from("key:"), (0, u64::MAX));
                    let page = view.node.read_view(view.opened.view, &prefix, all, None, 1 << 20);
                    for row in page.await.expect("a page").rows {
                        let number = str::from_utf8(&row.key[prefix.len()..]).expect("text");
                        numbers.insert(number.parse::<usize>().expect("a number"));
                    }
                }
                views.close().await;
                let span = numbers.first().zip(numbers.last()).map(|(first, last)| last - first);
                assert!(matches!(span, Some(0 | 1)), "the views have the keys {numbers:?}");
            }
        });
    });
}
