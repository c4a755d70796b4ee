//! Scenarios for the pub/sub faults that the generated clients have found.

use std::time::Duration;

use kontiki_commands::EventFlags;
use kontiki_replica::GroupConfig;
use kontiki_resp::Reply;
use kontiki_routing::ChangeKind;
use kontiki_types::NodeId;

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
    let received = |client: ClientId| {
        let own = || all.iter().filter(move |it| it.0 == client).map(|it| &it.2);
        let numbers = own().filter_map(|event| match event {
            StreamEvent::Reply(Reply::Array(parts)) => number_in(&parts[2]),
            _ => None,
        });
        (numbers.collect(), own().any(|event| matches!(event, StreamEvent::Closed)))
    };
    (received(channel), received(events))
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
fn a_snapshot_disconnects_only_the_subscribers_of_notifications() {
    let (channel, (_, is_disconnected)) = subscribe_during(1 << 10, add_spare);
    assert_eq!(channel, everything());
    assert!(is_disconnected);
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
fn leader_changes_neither_repeat_nor_lose_notifications() {
    let (_, (mut events, is_disconnected)) = subscribe_during(1 << 30, |cluster, number| {
        if let Some(leader) = cluster.leader().filter(|_| number % 2 == 0) {
            cluster.change(leader, ChangeKind::Transfer(NodeId(leader.0 % 3 + 1)));
        }
    });
    // Those of different leaders may overtake each other.
    events.sort_unstable();
    assert_eq!((events, is_disconnected), everything());
}
