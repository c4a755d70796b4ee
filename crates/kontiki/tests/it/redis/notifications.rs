//! Keyspace notifications: subscribers on every node receive the same events as on redis-server.

use crate::support::{Cluster, Redis, WireClient, temp_dir, until};

/// Single-slot commands, so that their events have the same order in any store.
const COMMANDS: &str = "SET {a}1 x
APPEND {a}1 y
EXPIRE {a}1 100
RENAME {a}1 {a}2
COPY {a}2 {a}1
DEL {a}1 {a}2
RPUSH list 1 2 3
LPOP list 3
HSET hash f 1
HINCRBY hash f 2
XADD stream 1-1 f v
XGROUP CREATE stream g 0
XREADGROUP GROUP g c STREAMS stream >
ZADD zset 1 a
MOVE zset 1
GET nosuch
EVAL return{redis.call('SET',KEYS[1],1),redis.call('INCR',KEYS[1])} 1 counter
INCR zset";

/// A subscriber to all events.
struct Subscriber(WireClient);

impl Subscriber {
    fn new(address: &str) -> Self {
        let mut client = WireClient::new(address);
        client.run("PSUBSCRIBE __key*__:*");
        Self(client)
    }

    /// Returns the events received so far.
    fn drain(&mut self) -> Vec<String> {
        let mut events = Vec::new();
        let mut reply = self.0.run("PING");
        while reply[1] != "$pong" {
            events.push(reply.concat());
            reply = self.0.receive();
        }
        events
    }

    /// Returns the next `count` events.
    fn next(&mut self, count: usize) -> Vec<String> {
        (0..count).map(|_| self.0.receive().concat()).collect()
    }
}

fn check_notifications(groups: u32) {
    let Some(redis) = Redis::start() else { return };
    let (_root, dir) = temp_dir();
    let cluster = Cluster::up(&dir, groups);
    let mut theirs = (WireClient::new(&redis.address), Subscriber::new(&redis.address));
    let mut ours: Vec<(WireClient, Subscriber)> = cluster
        .nodes
        .iter()
        .map(|node| &node.resp)
        .map(|address| (WireClient::new(address), Subscriber::new(address)))
        .collect();

    let setting = "CONFIG SET notify-keyspace-events KEA";
    assert_eq!(theirs.0.run(setting), ours[0].0.run(setting));
    let config = theirs.0.run("CONFIG GET notify-keyspace-events");
    for (client, _) in &mut ours {
        until("the setting", || {
            (client.run("CONFIG GET notify-keyspace-events") == config).then_some(())
        });
    }
    for (index, command) in COMMANDS.lines().enumerate() {
        theirs.0.run(command);
        let expected = theirs.1.drain();
        ours[index % 3].0.run(command);
        for (node, (_, subscriber)) in ours.iter_mut().enumerate() {
            assert_eq!(subscriber.next(expected.len()), expected, "{command} at node {node}");
        }
    }
    // An expiry event must arrive without any further command.
    theirs.0.run("SET short 1 PX 20");
    ours[0].0.run("SET short 1 PX 20");
    let expected = theirs.1.next(6);
    for (_, subscriber) in &mut ours {
        assert_eq!(subscriber.next(6), expected);
        assert_eq!(subscriber.drain(), [""; 0], "no event comes twice");
    }
}

#[test]
#[ignore = "nightly"]
fn nightly_notifications_match_redis_in_one_group() {
    check_notifications(1);
}

#[test]
#[ignore = "slow"]
fn notifications_match_redis_when_sharded() {
    check_notifications(3);
}

#[test]
#[ignore = "slow"]
fn setting_survives_full_restart() {
    let (_root, dir) = temp_dir();
    let name = "notify-keyspace-events";
    // Each case: the configured value at startup, the value expected in effect, and the value that
    // a client then sets.
    for (configured, in_effect, set) in [("xE", "xE", "AK"), ("xE", "AK", "AK"), ("", "", "")] {
        let settings = [("KONTIKI_NOTIFY_KEYSPACE_EVENTS", configured)];
        let cluster = Cluster::with_settings(3, &dir, 1, &settings);
        for node in 0..3 {
            let config = cluster.client(node).text(&["CONFIG", "GET", name]);
            assert_eq!(config, format!("{name}\n{in_effect}"));
        }
        cluster.client(0).text(&["CONFIG", "SET", name, set]);
        for node in 0..3 {
            let mut client = cluster.client(node);
            until("the setting", || {
                client.text(&["CONFIG", "GET", name]).ends_with(set).then_some(())
            });
        }
    }
}
