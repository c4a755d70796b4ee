//! Differential test of keyspace notifications against Redis 7.4: the same events in the same
//! order.

use std::collections::BTreeMap;

use bytes::Bytes;
use kontiki_commands::command::{Parsed, parse};
use kontiki_commands::{EventFlags, KeyEvent, Proposal};
use kontiki_testkit::redis::Reference;
use kontiki_types::{ClusterVersion, LogTime, Slot};

use crate::support::group::{Group, Write};
use crate::support::redis::{Client, Frame, Protocol, Server};
use crate::support::requests::{FAMILIES, LATER_FAMILIES, Random, request, text, unmixed_request};

/// The number of commands per family.
const COMMANDS: usize = 1000;

/// All event classes, on the keyevent channels.
const FLAGS: &str = "AEn";

/// Commands with random effects, and whole-keyspace commands.
const EXCLUDED: [&str; 3] = ["SPOP", "FLUSHALL", "FLUSHDB"];

#[test]
fn notifications_match_redis() {
    let Some(server) = Server::start() else { return };
    let mut examples = BTreeMap::new();
    for family in FAMILIES {
        let mut pair = Pair::new(&server);
        let mut random = Random(1);
        for _ in 0..COMMANDS {
            let request = request(family, &mut random);
            let name = request[0].to_ascii_uppercase();
            if !EXCLUDED.iter().any(|excluded| excluded.as_bytes() == name) {
                pair.compare(&request);
            }
        }
        examples.append(&mut pair.differences);
    }
    let examples: String = examples.into_values().collect();
    assert!(
        examples.is_empty(),
        "notifications differ from Redis; see AccessMut::notify\n{examples}"
    );
}

#[test]
fn later_commands_notify_like_their_servers() {
    for (reference, family) in LATER_FAMILIES {
        let Some(server) = Server::start_reference(*reference) else { continue };
        let (mut pair, mut random) = (Pair::new(&server), Random(1));
        (0..COMMANDS).for_each(|_| pair.compare(&unmixed_request(family, &mut random)));
        // Later servers create the consumer even if it claims nothing.
        pair.differences.remove(b"XCLAIM".as_slice());
        // Redis emits MSETEX's `expire` before its `set`. We follow Valkey, which has SET's order.
        pair.differences.remove(b"MSETEX".as_slice());
        if *reference == Reference::Valkey {
            pair.compare(&["MSETEX", "2", "a", "1", "b", "2", "EX", "1000"].map(text));
        }
        assert_eq!(pair.differences.into_values().collect::<String>(), "");
    }
}

#[test]
fn cross_database_commands_notify_both() {
    let Some(server) = Server::start() else { return };
    let mut pair = Pair::new(&server);
    for line in [
        "SET a 1",
        "MOVE a 1",
        "SET a 2 EX 100",
        "MOVE a 1",
        "COPY a a DB 1",
        "COPY a a DB 1 REPLACE",
        "COPY a b DB 0",
        "MOVE a 2",
        "SWAPDB 0 1",
        "RENAME a b",
        "SWAPDB 0 0",
        "DEL b",
    ] {
        let request: Vec<Bytes> = line.split(' ').map(text).collect();
        pair.compare(&request);
    }
    assert_eq!(pair.differences.into_values().collect::<String>(), "");
}

#[test]
fn expiry_notifies_once_and_replay_is_marked() {
    let mut group = Group::new();
    group.apply(&[Proposal::upgrade(LogTime(0), ClusterVersion::NEWEST)]);
    let mut notified = |flags: &str, since: u64, entries: &dyn Fn(&mut Group)| {
        group.machine.set_events(EventFlags::parse(flags).expect("valid flags"), LogTime(since));
        entries(&mut group);
        let events = group.take_events().into_iter().filter(|event| !event.origin.is_old);
        events.map(|KeyEvent { name, key, .. }| format_event(name, &key)).collect::<Vec<_>>()
    };
    let set = |group: &mut Group| drop(group.run("SET k v PX 10"));
    assert_eq!(notified("KA", 0, &set), ["set b\"k\"", "expire b\"k\""]);
    assert_eq!(notified("Ex", 0, &|group| group.tick(50)), ["expired b\"k\""]);
    assert_eq!(notified("Ex", 0, &|group| group.tick(90)), [""; 0]);
    assert_eq!(notified("A", 0, &set), [""; 0], "no channel is enabled");
    assert_eq!(notified("KA", 91, &set), [""; 0]);
    assert_eq!(notified("KA", 90, &|group| drop(group.run("INCR k"))), [""; 0]);
}

struct Pair {
    redis: Client,
    listener: Client,
    group: Group,
    commands: u64,
    /// An example of a mismatch for each command.
    differences: BTreeMap<Vec<u8>, String>,
}

impl Pair {
    fn new(server: &Server) -> Self {
        let mut redis = server.connect(Protocol::Resp3);
        redis.call(&["FLUSHALL"]);
        redis.call(&["CONFIG", "SET", "notify-keyspace-events", FLAGS]);
        let mut listener = server.connect(Protocol::Resp3);
        listener.call(&["PSUBSCRIBE", "__keyevent@*"]);
        let mut group = Group::new();
        group.apply(&[Proposal::upgrade(LogTime(0), ClusterVersion::NEWEST)]);
        group.machine.set_events(EventFlags::parse(FLAGS).expect("valid flags"), LogTime(0));
        Self { redis, listener, group, commands: 0, differences: BTreeMap::new() }
    }

    fn compare(&mut self, request: &[Bytes]) {
        let theirs = self.redis_events(request);
        let ours = self.our_events(request);
        if ours != theirs {
            let text = format!("{request:?}\n  ours {ours:?}\n Redis {theirs:?}\n");
            self.differences.entry(request[0].to_ascii_uppercase()).or_insert(text);
        }
    }

    fn redis_events(&mut self, request: &[Bytes]) -> Vec<String> {
        self.redis.call(request);
        let end = [text("ECHO"), text("end of events")];
        self.listener.send(&[&end]);
        let mut events = Vec::new();
        while let Frame::Aggregate(_, parts) = self.listener.receive() {
            let [_, _, Frame::Bulk(_, channel), Frame::Bulk(_, key)] = &parts[..] else {
                panic!("{parts:?}")
            };
            let event = String::from_utf8_lossy(&channel["__keyevent@".len()..]).into_owned();
            events.push(format_event(&event, key));
        }
        events.retain(|event| !event.contains(":expired "));
        events
    }

    fn our_events(&mut self, request: &[Bytes]) -> Vec<String> {
        self.commands += 1;
        let Ok(Parsed::Write(write)) = parse(request, 7) else { return Vec::new() };
        let now = std::time::UNIX_EPOCH.elapsed().expect("after 1970").as_millis() as u64;
        let slot = request.get(1).map_or(Slot::default(), |key| Slot::of(key));
        let write = Write::from_command(self.commands, 1, slot, &write).at(now);
        self.group.write(write.proposal());
        let events = self.group.take_events().into_iter();
        let events = events.filter(|event| event.name != "expired");
        let event = |KeyEvent { name, database, key, .. }| {
            format_event(&format!("{database}__:{name}"), &key)
        };
        events.map(event).collect()
    }
}

fn format_event(name: &str, key: &[u8]) -> String {
    format!("{name} {:?}", text(&String::from_utf8_lossy(key)))
}
