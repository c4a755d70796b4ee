//! Subscribers stay connected and get every message, beside a crash or a burst.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use crate::support::{Client, Cluster, temp_dir, until};

fn subscribe(cluster: &Cluster, node: usize) -> Client {
    let mut subscriber = cluster.client(node);
    subscriber.text(&["SUBSCRIBE", "news"]);
    subscriber
}

#[test]
#[ignore = "slow"]
fn script_messages_outlast_the_leader_on_nodes_without_a_replica() {
    const SCRIPT: &str =
        "local n = redis.call('INCR', KEYS[1]) redis.call('PUBLISH', 'news', n) return n";
    // Its slot, 3300, belongs to the first of three groups.
    const KEY: &str = "b";
    let (_root, dir) = temp_dir();
    let mut cluster = Cluster::with_nodes(5, &dir.join("data"), &dir, 3);
    let leader = cluster.leader(0, 1);
    let others: Vec<usize> = (0..5).filter(|node| *node != leader).collect();
    let mut subscribers: Vec<Client> = others.iter().map(|it| subscribe(&cluster, *it)).collect();
    let mut client = cluster.client(others[0]);
    let mut count = || client.run(&["GET", KEY]).ok()??.parse::<u64>().ok();

    let is_done = AtomicBool::new(false);
    thread::scope(|scope| {
        for &node in others.iter().cycle().take(8) {
            let (mut publisher, is_done) = (cluster.client(node), &is_done);
            scope.spawn(move || {
                for _ in (0..5000).take_while(|_| !is_done.load(Ordering::Relaxed)) {
                    drop(publisher.run(&["EVAL", SCRIPT, "1", KEY]));
                }
            });
        }
        until("the first messages", || count().filter(|count| *count > 100));
        cluster.kill(leader);
        let before = until("a new leader", &mut count);
        until("more messages", || count().filter(|count| *count > before + 100));
        is_done.store(true, Ordering::Relaxed);
    });
    cluster.restart(leader).expect("the node starts");
    cluster.await_healthy(others[0]).expect("all nodes are alive");

    let mut publisher = cluster.client(leader);
    let last = until("the last message", || publisher.run(&["EVAL", SCRIPT, "1", KEY]).ok()?);
    for subscriber in &mut subscribers {
        for number in 1..=last.parse::<u64>().expect("a number") {
            assert_eq!(subscriber.receive(), format!("message\nnews\n{number}"));
        }
    }
}

#[test]
#[ignore = "slow"]
fn burst_of_large_messages_disconnects_no_other_subscriber() {
    let (_root, dir) = temp_dir();
    let cluster = Cluster::up(&dir, 1);
    let mut bystanders = [0, 1, 2].map(|node| subscribe(&cluster, node));
    let payload = "x".repeat(2 << 20);
    let mut publisher = cluster.client(0);
    let sent = thread::scope(|scope| {
        // A subscription on every node keeps the publishing node from skipping any.
        for node in 1..3 {
            let mut subscriber = cluster.client(node);
            subscriber.text(&["SUBSCRIBE", "bulk"]);
            // It may be disconnected for reading too slowly.
            scope.spawn(move || (0..96).try_for_each(|_| subscriber.try_receive().map(drop)));
        }
        let burst = (0..16).map(|_| {
            let (mut client, payload) = (cluster.client(0), &payload);
            scope.spawn(move || {
                (0..6).for_each(|_| drop(client.text(&["PUBLISH", "bulk", payload])))
            })
        });
        let burst: Vec<_> = burst.collect();
        let numbers = (0..2000).take_while(|_| !burst.iter().all(|it| it.is_finished()));
        numbers.map(|number| publisher.text(&["PUBLISH", "news", &number.to_string()])).count()
    });
    publisher.text(&["PUBLISH", "news", &sent.to_string()]);
    for bystander in &mut bystanders {
        for number in 0..=sent {
            assert_eq!(bystander.receive(), format!("message\nnews\n{number}"));
        }
    }
}
