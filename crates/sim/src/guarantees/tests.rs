//! Scenarios for the pub/sub faults that the generated clients have found.

use std::time::Duration;

use kontiki_commands::EventFlags;
use kontiki_replica::GroupConfig;
use kontiki_resp::Reply;
use kontiki_routing::ChangeKind;
use kontiki_types::{Instant, NodeId};
use kontiki_wal::disk::Crash;

use super::link::number_in;
use crate::store_cluster::{ClientId, StoreCluster, StoreConfig, StreamEvent};

const SPARE: NodeId = NodeId(4);
const WRITES: usize = 200;

/// A subscriber's received messages, and whether it was disconnected.
type Received = (Vec<usize>, bool);

/// Writes keys while `change` runs, and returns what a channel's subscriber and one of keyspace
/// notifications get on the node that starts without a replica.
fn subscribe_during(
    log_keep_bytes: u64,
    change: impl Fn(&mut StoreCluster, usize),
) -> (Received, Received) {
    let group = GroupConfig { log_keep_bytes, ..GroupConfig::default() };
    let mut cluster = StoreCluster::new(StoreConfig { spares: 1, group, ..Default::default() }, 1);
    cluster.network().keep_order();
    cluster.set_event_flags(EventFlags::parse("E$").unwrap());
    cluster.run(Duration::from_secs(2)).unwrap();
    let [channel, events, writer, publisher] =
        [SPARE, SPARE, NodeId(1), NodeId(1)].map(|it| cluster.open_stream(it).unwrap());
    cluster.send_commands(channel, &[&["SUBSCRIBE", "news"]]);
    cluster.send_commands(events, &[&["SUBSCRIBE", "__keyevent@0__:set"]]);
    cluster.run(Duration::from_secs(1)).unwrap();
    for number in 0..WRITES {
        let key = format!("key:{number}");
        cluster.send_commands(writer, &[&["SET", &key, &"x".repeat(200)]]);
        // In the same pipeline, the message would be part of the write's entry.
        cluster.send_commands(publisher, &[&["PUBLISH", "news", &key]]);
        cluster.run(Duration::from_micros(500 + 3 * number as u64)).unwrap();
        change(&mut cluster, number);
        cluster.run(Duration::from_millis(20)).unwrap();
    }
    cluster.run(Duration::from_secs(2)).unwrap();
    let all = cluster.take_stream_events();
    (received(&all, channel), received(&all, events))
}

fn received(all: &[(ClientId, Instant, StreamEvent)], client: ClientId) -> Received {
    let own = || all.iter().filter(move |it| it.0 == client).map(|it| &it.2);
    let numbers = own().filter_map(|event| match event {
        StreamEvent::Reply(Reply::Array(parts)) => number_in(&parts[2]),
        _ => None,
    });
    (numbers.collect(), own().any(|event| matches!(event, StreamEvent::Closed)))
}

fn add_spare(cluster: &mut StoreCluster, number: usize) {
    if number == WRITES * 3 / 4 {
        let add = ChangeKind::Add(SPARE, cluster.incarnation(SPARE));
        cluster.change(cluster.leader().unwrap(), add);
    }
}

fn everything() -> Received {
    ((0..WRITES).collect(), false)
}

#[test]
fn a_snapshot_loses_no_notification() {
    assert_eq!(subscribe_during(1 << 10, add_spare), (everything(), everything()));
}

#[test]
fn a_replica_that_replays_the_log_repeats_no_notification_and_loses_none_when_removed() {
    let received = subscribe_during(1 << 30, |cluster, number| {
        add_spare(cluster, number);
        if number == WRITES * 7 / 8 {
            assert!(cluster.is_member(SPARE));
            cluster.change(cluster.leader().unwrap(), ChangeKind::Remove(SPARE));
        }
    });
    assert_eq!(received, (everything(), everything()));
}

#[test]
fn leader_changes_neither_repeat_reorder_nor_lose_notifications() {
    let (_, events) = subscribe_during(1 << 30, |cluster, number| {
        if let Some(leader) = cluster.leader().filter(|_| number % 2 == 0) {
            cluster.change(leader, ChangeKind::Transfer(NodeId(leader.0 % 3 + 1)));
        }
    });
    assert_eq!(events, everything());
}

/// Returns a store with a subscriber of `news` on the node without a replica.
fn subscribed_store(seed: u64) -> (StoreCluster, ClientId) {
    let mut cluster = StoreCluster::new(StoreConfig { spares: 1, ..Default::default() }, seed);
    cluster.network().keep_order();
    cluster.run(Duration::from_secs(2)).unwrap();
    let subscriber = cluster.open_stream(SPARE).unwrap();
    cluster.send_commands(subscriber, &[&["SUBSCRIBE", "news"]]);
    cluster.run(Duration::from_secs(1)).unwrap();
    (cluster, subscriber)
}

/// Returns the number of a client's integer replies.
fn replies(all: &[(ClientId, Instant, StreamEvent)], client: ClientId) -> usize {
    let is_reply = |event: &StreamEvent| matches!(event, StreamEvent::Reply(Reply::Integer(_)));
    all.iter().filter(|it| it.0 == client && is_reply(&it.2)).count()
}

#[test]
fn a_leader_dies_and_returns_unnoticed_by_the_subscribers_of_scripts() {
    const SCRIPT: &str = "return redis.call('PUBLISH', 'news', redis.call('INCR', KEYS[1]) - 1)";
    for seed in 0..8 {
        let (mut cluster, subscriber) = subscribed_store(seed);
        let leader = cluster.leader().unwrap();
        for number in 0..WRITES {
            let publisher = cluster.open_stream(NodeId(leader.0 % 3 + 1)).unwrap();
            cluster.send_commands(publisher, &[&["EVAL", SCRIPT, "1", "count"]]);
            cluster.run(Duration::from_millis(1)).unwrap();
            if number == WRITES * 3 / 4 {
                cluster.crash(leader, Crash::Kill(seed));
            }
        }
        cluster.run(Duration::from_secs(3)).unwrap();
        cluster.start(leader).unwrap();
        cluster.run(Duration::from_secs(3)).unwrap();
        assert_eq!(received(&cluster.take_stream_events(), subscriber), everything(), "{seed}");
    }
}

/// The number of 2 MiB messages that overflow a peer's queue.
const BURST: usize = 40;

/// Publishes a burst, and then a message on `news`. Returns that publisher.
fn publish_burst(cluster: &mut StoreCluster) -> ClientId {
    let (publisher, payload) = (cluster.open_stream(NodeId(1)).unwrap(), "x".repeat(2 << 20));
    let mut commands = vec![["PUBLISH", "bulk", &payload]; BURST];
    commands.push(["PUBLISH", "news", "0"]);
    cluster.send_commands(publisher, &commands.iter().map(|it| &it[..]).collect::<Vec<_>>());
    publisher
}

#[test]
fn a_burst_slows_its_publisher_and_disconnects_nobody() {
    let (mut cluster, subscriber) = subscribed_store(1);
    // Otherwise the publishing node would soon skip this one.
    cluster.send_commands(subscriber, &[&["SUBSCRIBE", "bulk"]]);
    cluster.run(Duration::from_millis(100)).unwrap();
    let publisher = publish_burst(&mut cluster);
    cluster.run(Duration::from_secs(5)).unwrap();
    let all = cluster.take_stream_events();
    assert_eq!(
        (replies(&all, publisher), received(&all, subscriber)),
        (BURST + 1, (vec![0], false))
    );
}

#[test]
fn a_dead_node_stops_a_publisher_only_briefly() {
    let (mut cluster, subscriber) = subscribed_store(1);
    cluster.crash(NodeId(2), Crash::LoseAll);
    let publisher = publish_burst(&mut cluster);
    cluster.run(Duration::from_millis(500)).unwrap();
    let mut all = cluster.take_stream_events();
    assert!(replies(&all, publisher) < BURST / 4, "the publisher waits for the node at first");
    cluster.run(Duration::from_secs(2)).unwrap();
    all.extend(cluster.take_stream_events());
    assert_eq!(
        (replies(&all, publisher), received(&all, subscriber)),
        (BURST + 1, (vec![0], false))
    );
}
