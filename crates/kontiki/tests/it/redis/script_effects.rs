//! Scripts under contention: they are executed speculatively, and only the run that commits may be
//! observable.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use crate::support::{Client, Cluster, temp_dir, until};

/// Keys of the first and of the last of three groups.
const FIRST: &str = "{b}key";
const LAST: &str = "{a}key";

/// Runs a transaction. Returns whether it was executed.
fn exec(client: &mut Client, commands: &[&[&str]]) -> bool {
    client.text(&["MULTI"]);
    commands.iter().for_each(|command| drop(client.text(command)));
    // This client represents a null array by its length, -1.
    client.run(&["EXEC"]).expect("no error").is_some_and(|replies| replies != "-1")
}

fn check_watch_with_scripts(groups: u32) {
    const SET: &str = "return redis.call('SET', KEYS[1], ARGV[1])";
    let (_root, dir) = temp_dir();
    let cluster = Cluster::up(&dir, groups);
    cluster.client(0).text(&["SET", FIRST, "0"]);
    let increment = |number: usize| {
        let mut client = cluster.client(number % 3);
        let attempt = |_: &u32| {
            client.text(&["WATCH", FIRST]);
            let next = (client.text(&["GET", FIRST]).parse::<u64>().unwrap() + 1).to_string();
            match number {
                0 => exec(&mut client, &[&["SET", FIRST, &next], &["INCR", LAST]]),
                1 => exec(&mut client, &[&["EVAL", SET, "2", FIRST, LAST, &next]]),
                _ => exec(&mut client, &[&["EVAL", SET, "1", FIRST, &next]]),
            }
        };
        (0..40).filter(attempt).count()
    };
    let executed: usize = thread::scope(|scope| {
        let clients: Vec<_> = (0..6).map(|number| scope.spawn(move || increment(number))).collect();
        clients.into_iter().map(|client| client.join().expect("no error")).sum()
    });
    assert!(executed > 0);
    assert_eq!(cluster.client(0).text(&["GET", FIRST]), executed.to_string());
}

#[test]
#[ignore = "slow"]
fn watch_protects_scripts_in_one_group() {
    check_watch_with_scripts(1);
}

#[test]
#[ignore = "slow"]
fn watch_protects_scripts_in_three_groups() {
    check_watch_with_scripts(3);
}

#[test]
#[ignore = "slow"]
fn retried_script_publishes_and_counts_once() {
    const RUNS: usize = 12;
    const SCRIPT: &str =
        "local n = redis.call('INCRBY', KEYS[1], 1) redis.call('PUBLISH', 'news', n) return n";
    let (_root, dir) = temp_dir();
    let cluster = Cluster::up(&dir, 3);
    let mut subscriber = cluster.client(1);
    subscriber.text(&["SUBSCRIBE", "news"]);
    let is_done = AtomicBool::new(false);
    let mut replies: Vec<String> = thread::scope(|scope| {
        // Keeps the script's key locked most of the time. Bounded, so that the scripts cannot
        // starve.
        scope.spawn(|| {
            let mut client = cluster.client(2);
            for _ in (0..200).take_while(|_| !is_done.load(Ordering::Relaxed)) {
                exec(&mut client, &[&["INCR", FIRST], &["INCR", LAST]]);
            }
        });
        let mut client = cluster.client(0);
        let replies = (0..RUNS).map(|_| client.text(&["EVAL", SCRIPT, "1", FIRST])).collect();
        is_done.store(true, Ordering::Relaxed);
        replies
    });
    // Sent through the same leader, so it is ordered after the other messages.
    cluster.client(0).text(&["EVAL", "return redis.call('PUBLISH', 'news', 'end')", "1", FIRST]);
    let next = || subscriber.receive().lines().last().map(str::to_owned);
    let mut published: Vec<_> = std::iter::from_fn(next).take_while(|last| last != "end").collect();
    published.sort();
    replies.sort();
    assert_eq!(published, replies);

    let calls = |node| -> Option<usize> {
        let info = cluster.client(node).text(&["INFO", "commandstats"]);
        let line = info.lines().find_map(|line| line.strip_prefix("cmdstat_incrby:calls="))?;
        line.split(',').next()?.parse().ok()
    };
    let counted = || {
        Some((0..cluster.nodes.len()).filter_map(calls).sum::<usize>())
            .filter(|calls| *calls >= RUNS)
    };
    assert_eq!(until("the command statistics", counted), RUNS);
}

#[test]
#[ignore = "slow"]
fn messages_arrive_in_commit_order() {
    const SCRIPT: &str = "for _, key in ipairs(KEYS) do redis.call('RPUSH', key, ARGV[1]) end \
        return redis.call('PUBLISH', 'news', ARGV[1])";
    let (_root, dir) = temp_dir();
    let cluster = Cluster::up(&dir, 3);
    let mut subscribers = [0, 1, 2].map(|node| cluster.client(node));
    for subscriber in &mut subscribers {
        subscriber.text(&["SUBSCRIBE", "news"]);
    }
    let publish = |number: usize| {
        let mut client = cluster.client(number % 3);
        for round in 0..10 {
            let id = &*format!("{number}.{round}");
            let (push, publish) = (["RPUSH", LAST, id], ["PUBLISH", "news", id]);
            match (number + round) % 4 {
                0 => assert!(exec(&mut client, &[&push, &publish])),
                1 => assert!(exec(&mut client, &[&["DEL", FIRST], &push, &publish])),
                2 => drop(client.text(&["EVAL", SCRIPT, "1", LAST, id])),
                _ => drop(client.text(&["EVAL", SCRIPT, "2", FIRST, LAST, id])),
            }
        }
    };
    thread::scope(|scope| (0..6).for_each(|number| drop(scope.spawn(move || publish(number)))));
    for id in cluster.client(0).text(&["LRANGE", LAST, "0", "-1"]).lines() {
        for subscriber in &mut subscribers {
            assert_eq!(subscriber.receive(), format!("message\nnews\n{id}"));
        }
    }
}
