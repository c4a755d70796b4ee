//! Tests of the coordinator's decision on a cross-group transaction.

use bytes::Bytes;
use kontiki_commands::TxnId;
use kontiki_commands::command::numbers::IncrBy;
use kontiki_commands::command::txn::barrier::barrier_key;
use kontiki_commands::command::txn::protocol::{Control, Txn};
use kontiki_commands::command::{Parsed, Write};
use kontiki_routing::{Coordination, RequestBody, Response, SessionWrite, Target};
use kontiki_types::{
    ClientId, ClusterVersion, GroupId, Incarnation, LogId, LogTime, NodeId, Seq, Slot,
};
use kontiki_values::Reply;

use crate::world::{World, client, get, session};

/// A key of group 1, which coordinates, and a key of group 2.
const KEYS: [&str; 2] = ["b", "a"];

fn world() -> World {
    let mut world = upgraded_world(&[(0, &[1, 2, 3]), (1, &[1, 2, 3]), (2, &[1, 2, 3])]);
    let routing = world.core(1).routing_table();
    assert_eq!(KEYS.map(|key| routing.owner(slot(key))), [Some(GroupId(1)), Some(GroupId(2))]);
    world
}

fn upgraded_world(groups: &[(u32, &[u64])]) -> World {
    let mut world = World::new(3, groups);
    world.wait_for_leaders(&groups.iter().map(|(id, _)| *id).collect::<Vec<_>>());
    world.until("the newest cluster version", |world| {
        let mut machines = world.nodes.values().flat_map(|node| node.machines.values());
        machines.all(|machine| machine.cluster_version() == ClusterVersion::NEWEST)
    });
    world
}

fn slot(key: &str) -> Slot {
    Slot::of(key.as_bytes())
}

/// Builds a transaction that increments both keys.
fn increment_both(seq: u64, world: &World) -> SessionWrite {
    let commands = KEYS.map(|key| Parsed::Write(IncrBy { key: key.into(), by: 1 }.into()));
    let exec = Write::Exec { watched: Vec::new(), commands: commands.into() };
    session(client(1), seq, None, KEYS[0], &exec, world)
}

fn send(world: &mut World, write: SessionWrite) -> u64 {
    world.request(1, Target::Slot(slot(KEYS[0])), RequestBody::Write(write))
}

fn reply(world: &mut World, node: u64, ticket: u64) -> Reply {
    match world.answer(node, ticket) {
        Response::Reply(reply) => reply,
        Response::Failed(failure) => panic!("{failure:?}"),
    }
}

fn both(count: i64) -> Reply {
    Reply::Array(vec![Reply::Integer(count); 2])
}

#[track_caller]
fn assert_counters(world: &mut World, count: &'static str) {
    for key in KEYS {
        let ticket = world.request(2, Target::Slot(slot(key)), get(key));
        assert_eq!(reply(world, 2, ticket), Reply::Bulk(count.into()), "{key}");
    }
}

/// The coordinator used to take a missing result for a rejection, and aborted the participant.
#[test]
fn commit_without_a_reported_result_takes_effect_in_all_groups() {
    let mut world = world();
    world.omits_verdicts = true;
    let write = increment_both(1, &world);
    let ticket = send(&mut world, write);
    assert_eq!(reply(&mut world, 1, ticket), both(1));
    assert_counters(&mut world, "1");
}

/// A duplicate's commit has no effect, although it rejects no request.
#[test]
fn duplicate_unlocks_its_participant_without_waiting_for_recovery() {
    let mut world = world();
    let write = increment_both(1, &world);
    let start = world.now;
    for _ in 0..2 {
        let ticket = send(&mut world, write.clone());
        assert_eq!(reply(&mut world, 1, ticket), both(1));
        assert_counters(&mut world, "1");
    }
    assert!(world.now.since(start).as_millis() < 500, "{:?}", world.now.since(start));
}

/// Submits a control entry to group 2, as request `seq` of the barrier's owner.
fn control(world: &mut World, seq: u64, control: Control) -> Reply {
    let write = session(client(2), seq, None, KEYS[1], &control.into(), world);
    let ticket = world.request(1, Target::Group(GroupId(2)), RequestBody::Write(write));
    reply(world, 1, ticket)
}

fn acquire_barrier(world: &mut World) -> TxnId {
    let key = world.core(1).routing_table().key_in_each_group(barrier_key)[&GroupId(2)].clone();
    let id = TxnId { client: client(2), seq: Seq(1) };
    let txn = Txn { id, coordinator_slot: Slot::of(&key), deadline: LogTime(u64::MAX) };
    control(world, 1, Control::AcquireBarrier(txn, key));
    id
}

#[test]
fn renewal_extends_a_barrier_but_never_recreates_it() {
    let mut world = world();
    let id = acquire_barrier(&mut world);
    let write = increment_both(1, &world);
    let ticket = send(&mut world, write);
    for seq in 2..8 {
        world.run(500);
        assert_eq!(control(&mut world, seq, Control::RenewBarrier(id)), Reply::Ok);
        assert!(world.take_answer(1, ticket).is_none(), "the transaction has passed the barrier");
    }
    assert_eq!(reply(&mut world, 1, ticket), both(1));

    assert_eq!(control(&mut world, 8, Control::RenewBarrier(id)), Reply::Nil);
    let (start, write) = (world.now, increment_both(2, &world));
    let ticket = send(&mut world, write);
    assert_eq!(reply(&mut world, 1, ticket), both(2));
    assert!(world.now.since(start).as_millis() < 100, "the barrier was recreated");
}

/// A barrier that skipped a group would certify a torn backup.
#[test]
fn barrier_covers_groups_whose_leaders_are_unknown() {
    let mut routing = world().core(1).routing_table();
    routing.groups.remove(&GroupId(2));
    assert_eq!(routing.key_in_each_group(barrier_key).len(), 2);
}

#[test]
fn abandoned_barrier_delays_transactions_for_about_a_second() {
    let mut world = world();
    let start = world.now;
    acquire_barrier(&mut world);

    let write = increment_both(1, &world);
    let ticket = send(&mut world, write);
    assert_eq!(reply(&mut world, 1, ticket), both(1));
    let delay = world.now.since(start);
    assert!((1000..1500).contains(&delay.as_millis()), "{delay:?}");
}

#[test]
fn plain_write_waits_for_a_barrier_outside_the_log() {
    let mut world = world();
    let id = acquire_barrier(&mut world);
    let write = IncrBy { key: KEYS[1].into(), by: 1 }.into();
    let write = session(client(1), 1, None, KEYS[1], &write, &world);
    let applied = |world: &World| world.nodes[&NodeId(1)].machines[&GroupId(2)].applied().index;
    let before = applied(&world);
    let ticket = world.request(1, Target::Slot(slot(KEYS[1])), RequestBody::Write(write));
    world.run(500);
    assert!(world.take_answer(1, ticket).is_none(), "the write has passed the barrier");
    assert_eq!(applied(&world), before);

    let key = world.core(1).routing_table().key_in_each_group(barrier_key)[&GroupId(2)].clone();
    control(&mut world, 2, Control::ReleaseBarrier(id, key));
    assert_eq!(reply(&mut world, 1, ticket), Reply::Integer(1));
}

/// Node 1 lacks a group, so it coordinates its clients' writes until they conflict with others'.
#[test]
fn aborts_by_barriers_are_not_contention() {
    let mut world = upgraded_world(&[(0, &[1, 2, 3]), (1, &[1]), (2, &[2]), (3, &[1])]);
    let keys = world.core(1).routing_table().key_in_each_group(barrier_key);
    let mut seqs = 1..;
    let mut in_both_groups = |world: &mut World, control: &dyn Fn(Bytes) -> Control| {
        for (group, key) in [GroupId(1), GroupId(3)].into_iter().zip(KEYS) {
            let write = control(keys[&group].clone()).into();
            let write = session(client(2), seqs.next().unwrap(), None, key, &write, world);
            let ticket = world.request(1, Target::Group(group), RequestBody::Write(write));
            reply(world, 1, ticket);
        }
    };
    for count in 1..=8 {
        let id = TxnId { client: client(2), seq: Seq(count) };
        in_both_groups(&mut world, &|key| {
            let txn = Txn { id, coordinator_slot: Slot::of(&key), deadline: LogTime(u64::MAX) };
            Control::AcquireBarrier(txn, key)
        });
        let write = increment_both(count, &world);
        let ticket = send(&mut world, write);
        world.run(20);
        assert!(world.take_answer(1, ticket).is_none(), "the transaction has passed the barrier");
        in_both_groups(&mut world, &|key| Control::ReleaseBarrier(id, key));
        assert_eq!(reply(&mut world, 1, ticket), both(count as i64));
        assert_eq!(world.core(1).coordination(), Coordination::Gateway);
        world.run(200);
    }
}

#[test]
#[should_panic(expected = "the apply stage reported entry 0 after")]
fn results_out_of_log_order_stop_the_core() {
    world().core(1).applied(GroupId(1), LogId::ZERO, LogTime(0), None, Vec::new());
}

/// Sends an `INCR` of each key through `node`, each on a Redis connection of its own.
fn increment_each(world: &mut World, node: u64, keys: &[&'static str]) -> Vec<u64> {
    let send = |(connection, key): (u64, &&'static str)| {
        let client = ClientId { incarnation: Incarnation(100 + node), boot: 1, connection };
        let write =
            session(client, 1, None, key, &IncrBy { key: (*key).into(), by: 1 }.into(), world);
        world.request_on(node, connection, Target::Slot(slot(key)), RequestBody::Write(write))
    };
    (10..).zip(keys).map(send).collect()
}

#[test]
fn connections_share_an_entry_per_group() {
    for gateway in 1..=3 {
        let mut world = upgraded_world(&[(0, &[1, 2, 3]), (1, &[1, 2]), (2, &[1, 2])]);
        world.run(600);
        let applied = |world: &World| world.nodes[&NodeId(1)].machines[&GroupId(2)].applied().index;
        let before = applied(&world);
        let tickets = increment_each(&mut world, gateway, &["a", "b", "a", "a"]);
        let replies: Vec<_> = tickets.iter().map(|it| reply(&mut world, gateway, *it)).collect();
        assert_eq!(replies, [1, 1, 2, 3].map(Reply::Integer));
        world.run(100);
        assert_eq!(applied(&world), before.next());
    }
}

#[test]
fn skipped_members_wait_alone_and_take_effect_once() {
    let mut world = world();
    world.run(600);
    acquire_barrier(&mut world);
    let tickets = increment_each(&mut world, 1, &["a", "a"]);
    world.run(500);
    assert!(tickets.iter().all(|ticket| world.take_answer(1, *ticket).is_none()));
    let replies: Vec<_> = tickets.iter().map(|ticket| reply(&mut world, 1, *ticket)).collect();
    assert_eq!(replies, [1, 2].map(Reply::Integer));
}

#[test]
fn scripts_after_a_large_batch_wait_briefly_for_others() {
    let mut world = world();
    world.run(600);
    let leader = world.leader(1).unwrap();
    let mut connections = 10..;
    let mut send = |world: &mut World, count: usize| -> Vec<u64> {
        let words = ["EVAL", "increment", "1", KEYS[0]].map(Bytes::from);
        let Ok(Parsed::Write(script)) = kontiki_commands::command::parse(&words, 0) else {
            panic!()
        };
        let send = |connection| {
            let client = ClientId { incarnation: Incarnation(100 + leader), boot: 1, connection };
            let write = RequestBody::Write(session(client, 1, None, KEYS[0], &script, world));
            world.request_on(leader, connection, Target::Slot(slot(KEYS[0])), write)
        };
        connections.by_ref().take(count).map(send).collect()
    };
    let finish = |world: &mut World, tickets: Vec<u64>| {
        tickets.into_iter().for_each(|ticket| _ = reply(world, leader, ticket));
        world.nodes[&NodeId(leader)].machines[&GroupId(1)].applied().index
    };
    let tickets = send(&mut world, 16);
    let before = finish(&mut world, tickets);

    let mut tickets = send(&mut world, 1);
    world.run(1);
    tickets.extend(send(&mut world, 7));
    assert_eq!(finish(&mut world, tickets), before.next());

    // The delay, and a round trip to the followers.
    let ticket = send(&mut world, 1)[0];
    world.run(3 + 2 + 1);
    let count = Reply::Array(vec![Reply::Integer(25)]);
    assert!(matches!(world.take_answer(leader, ticket), Some(Response::Reply(it)) if it == count));
}
