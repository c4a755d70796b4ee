//! Tests of request routing, from nodes without a replica and during migrations.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use kontiki_commands::command::expiry::{Expire, ExpireCondition, TimeUnit, Ttl};
use kontiki_commands::command::numbers::IncrBy;
use kontiki_commands::command::strings::{Append, Get, MGet};
use kontiki_commands::command::{Deadline, Read};
use kontiki_replica::ownership::{CONTROLLER, decode_command_reply, encode_command};
use kontiki_routing::{Failure, RequestBody, Response, Target};
use kontiki_shard::{Call, CallReply, Op, Reply as Decision, SlotSet};
use kontiki_types::{GroupId, NodeId, ReplicaId, Slot};
use kontiki_values::Reply;

use crate::configurations::configuration;
use crate::world::{World, client, get, session, set};

/// Group 1 owns the first half of the slots, and group 2 the second. Node 6 has no replica.
const GROUPS: &[(u32, &[u64])] = &[(0, &[1, 2, 3]), (1, &[1, 2, 3]), (2, &[3, 4, 5])];

fn slot_target(key: &str) -> Target {
    Target::Slot(Slot::of(key.as_bytes()))
}

/// Returns keys in the first or the second half of the slots.
fn keys(second: bool) -> impl Iterator<Item = String> {
    let keys = (0..).map(|number| format!("key:{number}"));
    keys.filter(move |key| (Slot::of(key.as_bytes()).get() >= 8192) == second)
}

fn reply(answer: Response) -> Reply {
    match answer {
        Response::Reply(reply) => reply,
        Response::Failed(failure) => panic!("{failure:?}"),
    }
}

fn bulk(text: &str) -> Reply {
    Reply::Bulk(Bytes::copy_from_slice(text.as_bytes()))
}

#[test]
fn any_node_serves_any_slot() {
    let mut world = World::new(6, GROUPS);
    world.wait_for_leaders(&[0, 1, 2]);
    let (low_key, high_key) = (keys(false).next().unwrap(), keys(true).next().unwrap());
    for node in 1..=6 {
        for (index, key) in [&low_key, &high_key].into_iter().enumerate() {
            let value = format!("{node}");
            let write = set(client(node), index as u64 + 1, key, &value, &world);
            let ticket = world.request(node, slot_target(key), RequestBody::Write(write));
            assert_eq!(reply(world.answer(node, ticket)), Reply::Ok);
            let reader = node % 6 + 1;
            let ticket = world.request(reader, slot_target(key), get(key));
            assert_eq!(reply(world.answer(reader, ticket)), bulk(&value));
        }
    }
}

#[test]
fn forwarded_duplicate_does_not_take_the_reply_of_a_local_write() {
    let mut world = World::new(6, GROUPS);
    world.wait_for_leaders(&[0, 1, 2]);
    world.run(1000);
    let (leader, key) = (world.leader(1).expect("a leader"), keys(false).next().unwrap());
    let write = set(client(leader), 1, &key, "value", &world);
    world.stall_apply(leader);
    let tickets = [leader, 6].map(|node| {
        (node, world.request(node, slot_target(&key), RequestBody::Write(write.clone())))
    });
    world.run(50);
    world.resume_apply();
    for (node, ticket) in tickets {
        assert_eq!(reply(world.answer(node, ticket)), Reply::Ok, "node {node}");
    }
}

#[test]
fn slow_reads_are_prefetched() {
    let mut world = World::new(3, &[(1, &[1, 2, 3])]);
    world.wait_for_leaders(&[1]);
    // A follower forwards its reads until it has caught up.
    world.run(1000);
    for node in 1..=3 {
        let ticket = world.request(node, slot_target("k"), get("k"));
        assert_eq!(reply(world.answer(node, ticket)), Reply::Nil);
        assert_eq!(world.node(node).prefetched, []);
        world.core(node).set_reads_slow(true);
        let ticket = world.request(node, slot_target("k"), get("k"));
        world.until("a prefetch", |world| !world.node(node).prefetched.is_empty());
        assert!(world.take_answer(node, ticket).is_none(), "the prefetch came after the answer");
        assert_eq!(
            world.node(node).prefetched,
            [Read::from(Get { key: Bytes::from_static(b"k") })]
        );
        assert_eq!(reply(world.answer(node, ticket)), Reply::Nil);
    }
}

/// Builds three nodes that share three data groups and have disk-bound reads. Also returns a key of
/// group 1, that group's leader, and another node that leads a group.
fn nodes_with_slow_reads() -> (World, String, u64, u64) {
    let mut world = World::new(3, &[0, 1, 2, 3].map(|group| (group, &[1, 2, 3][..])));
    world.wait_for_leaders(&[0, 1, 2, 3]);
    // Let all nodes learn the leaders.
    world.run(1000);
    (1..=3).for_each(|node| world.core(node).set_reads_slow(true));
    let leaders = [1, 2, 3].map(|group| world.leader(group).expect("a leader"));
    let leader = leaders[0];
    let other = leaders.into_iter().find(|node| *node != leader).expect("another leader");
    let is_in_group_1 = |key: &String| owner(&world, 1, key) == Some(GroupId(1));
    let key = keys(false).find(is_in_group_1).expect("a key of any group");
    (world, key, leader, other)
}

/// Returns the nodes that have prefetched rows since the last call.
fn readers(world: &mut World) -> Vec<u64> {
    let has_read = |node: &u64| !std::mem::take(&mut world.node(*node).prefetched).is_empty();
    (1..=3).filter(has_read).collect()
}

#[test]
fn leading_nodes_forward_slow_reads() {
    let (mut world, key, leader, other) = nodes_with_slow_reads();
    for node in 1..=3 {
        let leads = (1..=3).any(|group| world.leader(group) == Some(node));
        let ticket = world.request(node, slot_target(&key), get(&key));
        assert_eq!(reply(world.answer(node, ticket)), Reply::Nil);
        let reader = if leads { leader } else { node };
        assert_eq!(readers(&mut world), [reader], "asked {node}, and {leader} leads");
    }
    // A read addressed to the local replica is not forwarded.
    let ticket = world.request(other, Target::Replica(GroupId(1)), get(&key));
    assert_eq!(reply(world.answer(other, ticket)), Reply::Nil);
    assert_eq!(readers(&mut world), [other]);
    world.core(other).set_reads_slow(false);
    let ticket = world.request(other, slot_target(&key), get(&key));
    assert_eq!(reply(world.answer(other, ticket)), Reply::Nil);
    assert_eq!(readers(&mut world), []);
}

/// Only the leader knows how long a group has been idle; a replica that has just started does not.
#[test]
fn ttl_is_served_by_leader() {
    let (mut world, key, leader, _) = nodes_with_slow_reads();
    let bytes = Bytes::from(key.clone());
    let request = RequestBody::Write(set(client(1), 1, &key, "v", &world));
    let ticket = world.request(leader, slot_target(&key), request);
    assert_eq!(reply(world.answer(leader, ticket)), Reply::Ok);
    let (deadline, condition) = (Deadline::In(100_000), ExpireCondition::default());
    let expire = Expire { key: bytes.clone(), deadline, condition }.into();
    let request = RequestBody::Write(session(client(1), 2, None, &key, &expire, &world));
    let ticket = world.request(leader, slot_target(&key), request);
    assert_eq!(reply(world.answer(leader, ticket)), Reply::Integer(1));
    for idle in 1..=4 {
        world.run(10_000);
        readers(&mut world);
        for node in 1..=3 {
            let ttl = Ttl { key: bytes.clone(), unit: TimeUnit::Milliseconds, absolute: false };
            let ticket = world.request(node, slot_target(&key), RequestBody::Read(ttl.into()));
            let remaining = reply(world.answer(node, ticket));
            let Reply::Integer(remaining) = remaining else { panic!("{remaining:?}") };
            let expected = 100_000 - idle * 10_000;
            assert!(
                (expected - 500..=expected).contains(&remaining),
                "node {node}, {idle}: {remaining}"
            );
            assert_eq!(readers(&mut world), [leader], "asked {node}");
        }
    }
}

#[test]
fn large_reply_keeps_reads_local() {
    let (mut world, key, leader, other) = nodes_with_slow_reads();
    let value = "x".repeat(5 << 20);
    let write = set(client(1), 1, &key, &value, &world);
    let ticket = world.request(other, slot_target(&key), RequestBody::Write(write));
    assert_eq!(reply(world.answer(other, ticket)), Reply::Ok);
    // The first large reply comes from the leader.
    let bytes = Bytes::from(key.clone());
    let twice = RequestBody::Read(MGet { keys: vec![bytes.clone(), bytes] }.into());
    let ticket = world.request(other, slot_target(&key), twice);
    let answer = reply(world.answer(other, ticket));
    assert_eq!(answer, Reply::Array(vec![bulk(&value), bulk(&value)]));
    assert_eq!(readers(&mut world), [leader]);
    for reader in [other, leader, other] {
        let ticket = world.request(other, slot_target(&key), get(&key));
        assert_eq!(reply(world.answer(other, ticket)), bulk(&value));
        assert_eq!(readers(&mut world), [reader]);
        if reader == other {
            world.run(1000);
        }
    }
}

#[test]
fn forwarded_reads_follow_failover() {
    let (mut world, key, leader, other) = nodes_with_slow_reads();
    world.partitioned.insert(NodeId(leader));
    let start = world.now;
    let tickets: Vec<u64> =
        (0..9).map(|_| world.request(other, slot_target(&key), get(&key))).collect();
    for ticket in tickets {
        assert_eq!(reply(world.answer(other, ticket)), Reply::Nil);
    }
    let next = world.leader(1).expect("a leader");
    assert_ne!(next, leader);
    let elapsed = world.now.since(start).as_millis();
    assert!(elapsed < 400, "{elapsed} ms: the reads waited for the resend timeout");
}

#[test]
fn node_without_replica_serves_single_group() {
    let mut world = World::new(4, &[(1, &[1, 2, 3])]);
    world.wait_for_leaders(&[1]);
    let write = set(client(4), 1, "k", "v", &world);
    let ticket = world.request(4, slot_target("k"), RequestBody::Write(write));
    assert_eq!(reply(world.answer(4, ticket)), Reply::Ok);
    let ticket = world.request(4, Target::Group(GroupId(1)), get("k"));
    assert_eq!(reply(world.answer(4, ticket)), bulk("v"));
}

#[test]
fn empty_replica_forwards_requests() {
    let mut world = World::new(4, &[(1, &[1, 2, 3])]);
    world.wait_for_leaders(&[1]);
    let early = world.request(4, slot_target("k"), get("k"));
    world.open_empty(4, 1);
    let write = set(client(4), 1, "k", "v", &world);
    let ticket = world.request(4, slot_target("k"), RequestBody::Write(write));
    assert_eq!(reply(world.answer(4, ticket)), Reply::Ok);
    let ticket = world.request(4, slot_target("k"), get("k"));
    assert_eq!(reply(world.answer(4, ticket)), bulk("v"));
    assert_eq!(reply(world.answer(4, early)), Reply::Nil);
    // A request addressed to that replica is not forwarded.
    let ticket = world.request(4, Target::Replica(GroupId(1)), get("k"));
    let answer = world.answer(4, ticket);
    assert!(matches!(answer, Response::Failed(Failure::Unavailable)), "{answer:?}");
    assert_eq!(world.core(4).routed_requests(), 0);
    // The request fails if no other node is reachable.
    world.partitioned.extend([1, 2, 3].map(NodeId));
    let ticket = world.request(4, Target::Group(GroupId(1)), get("k"));
    let answer = world.answer(4, ticket);
    assert!(matches!(answer, Response::Failed(Failure::Unavailable)), "{answer:?}");
}

#[test]
fn unknown_group_fails_immediately() {
    let mut world = World::new(4, &[(1, &[1, 2, 3])]);
    world.wait_for_leaders(&[1]);
    let ticket = world.request(4, Target::Group(CONTROLLER), get("k"));
    world.run(1);
    let answer = world.take_answer(4, ticket);
    assert!(matches!(answer, Some(Response::Failed(Failure::Unavailable))), "{answer:?}");
}

#[test]
fn large_reply_is_forwarded() {
    let mut world = World::new(4, &[(1, &[1, 2, 3])]);
    world.wait_for_leaders(&[1]);
    let value = "x".repeat(5 << 20);
    let write = set(client(1), 1, "k", &value, &world);
    let ticket = world.request(1, slot_target("k"), RequestBody::Write(write));
    assert_eq!(reply(world.answer(1, ticket)), Reply::Ok);
    let key = Bytes::from_static(b"k");
    let twice = RequestBody::Read(MGet { keys: vec![key.clone(), key] }.into());
    let ticket = world.request(4, slot_target("k"), twice);
    assert!(reply(world.answer(4, ticket)) == Reply::Array(vec![bulk(&value); 2]));
}

#[test]
fn timeout_is_unknown_only_for_sent_writes() {
    let mut world = World::new(4, &[(1, &[1, 2, 3])]);
    world.wait_for_leaders(&[1]);
    world.run(1000);
    world.partitioned.extend([1, 2, 3].map(NodeId));
    let write = set(client(4), 1, "k", "v", &world);
    let write = world.request(4, slot_target("k"), RequestBody::Write(write));
    let read = world.request(4, slot_target("k"), get("k"));
    let answer = world.answer(4, write);
    assert!(matches!(answer, Response::Failed(Failure::Unknown)), "{answer:?}");
    let answer = world.answer(4, read);
    assert!(matches!(answer, Response::Failed(Failure::Unavailable)), "{answer:?}");
    assert_eq!(world.core(4).routed_requests(), 0);
}

/// Sends a write through node 4, and closes the leader between logging and applying it.
fn close_leader_during_write(replicas: &[u64]) -> (World, u64) {
    let mut world = World::new(4, &[(1, replicas)]);
    world.wait_for_leaders(&[1]);
    world.run(1000);
    let leader = world.leader(1).expect("a leader");
    world.stall_apply(leader);
    let add = IncrBy { key: "k".into(), by: 1 }.into();
    let write = session(client(4), 1, None, "k", &add, &world);
    let ticket = world.request(4, slot_target("k"), RequestBody::Write(write));
    world.run(10);
    world.core(leader).close(GroupId(1), ReplicaId(1));
    (world, ticket)
}

#[test]
fn write_logged_by_a_closed_replica_is_not_refused() {
    let (mut world, ticket) = close_leader_during_write(&[1]);
    let answer = world.answer(4, ticket);
    assert!(matches!(answer, Response::Failed(Failure::Unknown)), "{answer:?}");

    let (mut world, ticket) = close_leader_during_write(&[1, 2, 3]);
    assert_eq!(reply(world.answer(4, ticket)), Reply::Integer(1));
    let ticket = world.request(4, slot_target("k"), get("k"));
    assert_eq!(reply(world.answer(4, ticket)), bulk("1"));
}

#[test]
fn forwarded_requests_return_to_a_new_local_replica() {
    let mut world = World::new(2, &[]);
    let write = set(client(1), 1, "k", "v", &world);
    let write = world.request(1, slot_target("k"), RequestBody::Write(write));
    let read = world.request(1, slot_target("other"), get("other"));
    world.run(100);
    world.open_alone(1, 1);
    assert_eq!(reply(world.answer(1, write)), Reply::Ok);
    assert_eq!(reply(world.answer(1, read)), Reply::Nil);
}

#[test]
fn forwarded_writes_survive_failover() {
    let mut world = World::new(6, GROUPS);
    world.wait_for_leaders(&[0, 1, 2]);
    world.run(1000);
    let key = keys(true).next().unwrap();
    let mut expected = 0;
    for round in 0..4 {
        let leader = world.leader(2).expect("a leader");
        let mut tickets = Vec::new();
        for number in 0..20 {
            let seq = round * 20 + number + 1;
            let add = IncrBy { key: key.clone().into(), by: 1 }.into();
            let write = session(client(6), seq, None, &key, &add, &world);
            tickets.push(world.request(6, slot_target(&key), RequestBody::Write(write)));
            if number == 10 {
                world.partitioned.insert(NodeId(leader));
            }
        }
        for ticket in tickets {
            assert!(matches!(reply(world.answer(6, ticket)), Reply::Integer(_)));
            expected += 1;
        }
        let ticket = world.request(6, slot_target(&key), get(&key));
        assert_eq!(reply(world.answer(6, ticket)), bulk(&expected.to_string()));
        world.partitioned.clear();
        world.run(500);
    }
}

#[test]
fn node_without_replica_resends_as_soon_as_a_leader_is_elected() {
    let mut world = World::new(6, GROUPS);
    world.wait_for_leaders(&[0, 1, 2]);
    world.run(1000);
    let key = keys(true).next().unwrap();
    let old = world.leader(2).expect("a leader");
    world.partitioned.insert(NodeId(old));
    let write = set(client(6), 1, &key, "v", &world);
    let requests = [RequestBody::Write(write), get(&key)];
    let tickets = requests.map(|request| world.request(6, slot_target(&key), request));
    world.until("another leader", |world| world.leader(2).is_some_and(|leader| leader != old));
    let elected_at = world.now;
    for ticket in tickets {
        reply(world.answer(6, ticket));
    }
    let elapsed = world.now.since(elected_at).as_millis();
    assert!(elapsed < 50, "{elapsed} ms: the requests waited for the resend timeout");
}

/// Plans a migration of `slots` to a group, retrying while they are part of another migration.
fn plan(world: &mut World, seq: &mut u64, slots: SlotSet, to: GroupId) {
    for _ in 0..200 {
        *seq += 1;
        let parts = vec![(slots.clone(), to)];
        let call = encode_command(&Call::Decide { op: Op::Plan { at: None, parts } });
        let write = session(client(999), *seq, None, "", &call, world);
        let ticket = world.request(6, Target::Group(CONTROLLER), RequestBody::Write(write));
        match decode_command_reply(&reply(world.answer(6, ticket))).expect("a controller reply") {
            CallReply::Decided { reply: Decision::Planned { .. }, .. } => return,
            CallReply::Decided { reply: Decision::Refused { .. }, .. } => world.run(20),
            other => panic!("{other:?}"),
        }
    }
    panic!("the previous migration does not finish");
}

fn owner(world: &World, node: u64, key: &str) -> Option<GroupId> {
    world.nodes[&NodeId(node)].core.routing_table().owner(Slot::of(key.as_bytes()))
}

/// A client that appends its sequence numbers to a key, in pipelined pairs.
struct Appender {
    key: String,
    next: u64,
    node: u64,
    in_flight: Vec<(u64, u64)>,
}

/// Runs writes and reads on all nodes while slots migrate to the other group and back.
fn migrate_under_load(loss_interval: u64, duplicate_interval: u64) -> World {
    let mut world = World::new(6, GROUPS);
    world.wait_for_leaders(&[0, 1, 2]);
    (world.loss_interval, world.duplicate_interval) = (loss_interval, duplicate_interval);
    let mut clients: Vec<Appender> = keys(false)
        .take(8)
        .zip((1..=6).cycle())
        .map(|(key, node)| Appender { key, next: 1, node, in_flight: Vec::new() })
        .collect();
    let everything: SlotSet = (0..8192).filter_map(Slot::new).collect();
    let (mut plans, mut reads) = (0, Vec::<(u64, u64, usize)>::new());
    let mut seen: BTreeMap<usize, usize> = BTreeMap::new();
    for round in 0..2u32 {
        let to = GroupId(2 - round % 2);
        plan(&mut world, &mut plans, everything.clone(), to);
        let mut turns = 0;
        // Run until all nodes know of the migration, and each client has written a few times.
        while (1..=6).any(|node| owner(&world, node, &clients[0].key) != Some(to))
            || turns < 20
            || clients.iter().any(|appender| appender.next <= 10 * (u64::from(round) + 1))
        {
            turns += 1;
            assert!(turns < 400, "the migration or the writes do not finish");
            world.run(20);
            for (index, appender) in clients.iter_mut().enumerate() {
                let node = appender.node;
                appender.in_flight.retain(|&(ticket, number)| {
                    let Some(answer) = world.take_answer(node, ticket) else { return true };
                    let Response::Reply(Reply::Integer(length)) = answer else {
                        panic!("{answer:?} to {} of {}", number, appender.key)
                    };
                    assert_eq!(length, number as i64 * 5, "{} has a wrong length", appender.key);
                    false
                });
                if appender.in_flight.is_empty() {
                    for number in [appender.next, appender.next + 1] {
                        let after = (number > appender.next).then_some(appender.next);
                        let value = format!("{number:04} ").into();
                        let append = Append { key: appender.key.clone().into(), value }.into();
                        let client_id = client(100 + index as u64);
                        let write =
                            session(client_id, number, after, &appender.key, &append, &world);
                        let ticket = world.request(
                            node,
                            slot_target(&appender.key),
                            RequestBody::Write(write),
                        );
                        appender.in_flight.push((ticket, number));
                    }
                    appender.next += 2;
                }
            }
            // Reads must be monotonic.
            let index = turns % clients.len();
            if reads.iter().all(|(_, _, other)| *other != index) {
                let node = turns as u64 % 6 + 1;
                let ticket =
                    world.request(node, slot_target(&clients[index].key), get(&clients[index].key));
                reads.push((node, ticket, index));
            }
            reads.retain(|&(node, ticket, index)| {
                let Some(answer) = world.take_answer(node, ticket) else { return true };
                let length = match reply(answer) {
                    Reply::Bulk(value) => value.len(),
                    Reply::Nil => 0,
                    other => panic!("{other:?}"),
                };
                let before = seen.entry(index).or_default();
                assert!(*before <= length, "non-monotonic read of {}", clients[index].key);
                *before = length;
                false
            });
        }
    }
    (world.loss_interval, world.duplicate_interval) = (0, 0);
    for appender in clients {
        for (ticket, _) in appender.in_flight {
            assert!(matches!(reply(world.answer(appender.node, ticket)), Reply::Integer(_)));
        }
        let expected: String = (1..appender.next).map(|number| format!("{number:04} ")).collect();
        let ticket = world.request(6, slot_target(&appender.key), get(&appender.key));
        assert_eq!(reply(world.answer(6, ticket)), bulk(&expected));
    }
    world
}

#[test]
fn exactly_once_in_order_across_migrations() {
    migrate_under_load(0, 0);
}

#[test]
fn exactly_once_in_order_with_lossy_network() {
    migrate_under_load(23, 7);
}

#[test]
fn parked_requests_probe_cheaply() {
    const CLIENTS: u64 = 500;
    let mut world = World::new(6, GROUPS);
    world.wait_for_leaders(&[0, 1, 2]);
    let key = keys(false).next().unwrap();
    let slot = Slot::of(key.as_bytes()).get();
    let (groups, nodes) = ([GroupId(1), GroupId(2)], [3].map(NodeId));
    // Gossip a false configuration in which group 2 owns the slot.
    let wrong = configuration(100, &groups, &nodes, &[(slot, GroupId(2))]);
    world.core(6).set_configuration(Arc::new(wrong));
    world.run(100);
    let add = IncrBy { key: key.clone().into(), by: 1 }.into();
    let mut tickets = Vec::new();
    for number in 1..=CLIENTS {
        let write = session(client(number), 1, None, &key, &add, &world);
        tickets.push(world.request(6, slot_target(&key), RequestBody::Write(write)));
    }
    world.run(100);
    let entries = |world: &World| world.applied[&(NodeId(4), GroupId(2))];
    let before = entries(&world);
    world.run(2000);
    let new_entries = entries(&world) - before;
    assert!((10..100).contains(&new_entries), "{new_entries} entries");
    assert_eq!(world.core(6).routed_requests() as u64, CLIENTS);
    // The chunks of a large probe change the transactions, which must not cause the next probe.
    let before = entries(&world);
    for _ in 0..500 {
        world.core(6).txns_changed(GroupId(2));
        world.run(1);
    }
    let new_entries = entries(&world) - before;
    assert!((3..25).contains(&new_entries), "{new_entries} entries");
    // A read is preferred as the probe.
    let read = world.request(6, slot_target(&key), get(&key));
    world.run(100);
    let before = entries(&world);
    world.run(1000);
    let new_entries = entries(&world) - before;
    assert!(new_entries < 3, "{new_entries} entries");
    let right = configuration(101, &groups, &nodes, &[]);
    world.core(6).set_configuration(Arc::new(right));
    let start = world.now;
    for ticket in tickets {
        assert!(matches!(reply(world.answer(6, ticket)), Reply::Integer(_)));
    }
    reply(world.answer(6, read));
    let elapsed = world.now.since(start).as_millis();
    assert!(elapsed < 50, "{elapsed} ms");
    assert_eq!(world.core(6).routed_requests(), 0);
    let ticket = world.request(1, slot_target(&key), get(&key));
    assert_eq!(reply(world.answer(1, ticket)), bulk(&CLIENTS.to_string()));
}

/// Requests for a frozen slot wait instead of failing, since Jedis, Lettuce and node-redis pass
/// `TRYAGAIN` on to the application.
#[test]
fn parked_writes_resume_in_order() {
    let mut world = World::new(6, GROUPS);
    world.wait_for_leaders(&[0, 1, 2]);
    let key = keys(false).next().unwrap();
    let slot = Slot::of(key.as_bytes()).get();
    let (groups, nodes) = ([GroupId(1), GroupId(2)], [3].map(NodeId));
    // Gossip a false configuration in which group 2 owns the slot.
    let wrong = configuration(100, &groups, &nodes, &[(slot, GroupId(2))]);
    world.core(6).set_configuration(Arc::new(wrong));
    world.run(100);
    let add = IncrBy { key: key.clone().into(), by: 1 }.into();
    let write = |number: u64, after: Option<u64>, seq: u64, world: &World| {
        RequestBody::Write(session(client(number), seq, after, &key, &add, world))
    };
    let requests =
        [write(1, None, 1, &world), write(1, Some(1), 2, &world), write(2, None, 1, &world)];
    let tickets = requests.map(|request| world.request(6, slot_target(&key), request));
    world.run(4_000);
    assert!(tickets.iter().all(|ticket| world.take_answer(6, *ticket).is_none()));
    let right = configuration(101, &groups, &nodes, &[]);
    world.core(6).set_configuration(Arc::new(right));
    let numbers = tickets.map(|ticket| reply(world.answer(6, ticket)));
    let mut sorted =
        numbers.map(|number| if let Reply::Integer(number) = number { number } else { 0 });
    assert!(sorted[0] < sorted[1], "one client's writes take effect in order: {sorted:?}");
    sorted.sort_unstable();
    assert_eq!(sorted, [1, 2, 3]);
}
