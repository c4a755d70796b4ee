//! Tests of blocked clients: the state machine's watches, and hand-offs.

use bytes::Bytes;
use kontiki_commands::command::{Parsed, Read, parse};
use kontiki_routing::{Caller, FIRST_GROUP, RequestBody, Response, Target};
use kontiki_types::LogTime;
use kontiki_values::Reply;

use crate::world::{World, client, session, set};

const TO: Target = Target::Group(FIRST_GROUP);

fn wait(attempts: Vec<Parsed>) -> RequestBody {
    RequestBody::Read(Read::Wait { client: client(1), since: LogTime(0), is_new: true, attempts })
}

fn block(world: &mut World, key: &str) -> u64 {
    let pop = parse(&["BLPOP".into(), key.to_owned().into(), "0".into()], 0).expect("a command");
    let ticket = world.request(1, TO, wait(vec![pop]));
    world.answer(1, ticket);
    ticket
}

#[test]
fn only_watches_of_departed_clients_are_dropped() {
    let mut world = World::new(1, &[(1, &[1])]);
    world.wait_for_leaders(&[1]);
    block(&mut world, "live");
    for number in 0..1000 {
        let ticket = block(&mut world, &format!("abandoned{number}"));
        world.core(1).request(TO, Caller { connection: 1, ticket }, wait(Vec::new()));
    }
    for (seq, key) in [(1, "abandoned0"), (2, "live")] {
        let write = set(client(2), seq, key, "value", &world);
        let ticket = world.request(1, TO, RequestBody::Write(write));
        world.answer(1, ticket);
    }
    assert_eq!(world.ready_keys, [Bytes::from("live")]);
}

fn send(world: &mut World, node: u64, from: u64, seq: u64, line: &'static str) -> u64 {
    let args: Vec<Bytes> = line.split(' ').map(Bytes::from).collect();
    let body = match parse(&args, 0).expect("a command") {
        Parsed::Read(read) => RequestBody::Read(read),
        Parsed::Write(write) => {
            let after = (seq > 1).then(|| seq - 1);
            RequestBody::Write(session(client(from), seq, after, "k", &write, world))
        }
    };
    world.request(node, TO, body)
}

/// Returns a request's reply, if it has arrived.
fn reply(world: &mut World, node: u64, ticket: u64) -> Option<Reply> {
    world.take_answer(node, ticket).map(|answer| match answer {
        Response::Reply(reply) => reply,
        Response::Failed(failure) => panic!("{failure:?}"),
    })
}

/// Returns a cluster in which client 1 is blocked on `k` at node 1.
fn world_with_waiter() -> World {
    let mut world = World::new(3, &[(1, &[1, 2, 3])]);
    world.run(3000);
    block(&mut world, "k");
    world
}

#[test]
fn later_commands_do_not_overtake_a_blocked_client() {
    let cases =
        [("LPOP k", Reply::Nil), ("DEL k", Reply::Integer(0)), ("LLEN k", Reply::Integer(0))];
    for (line, expected) in cases {
        for node in 1..=3 {
            let mut world = world_with_waiter();
            let push = send(&mut world, 2, 2, 1, "RPUSH k a");
            world.answer(2, push);
            let later = send(&mut world, node, 3, 1, line);
            let unrelated = send(&mut world, node, 4, 1, "SET other 1");
            world.run(30);
            assert_eq!(reply(&mut world, node, unrelated), Some(Reply::Ok));
            let pop = send(&mut world, 1, 1, 1, "LPOP k");
            world.run(15);
            assert_eq!(reply(&mut world, 1, pop), Some(Reply::Bulk("a".into())), "{line}");
            assert_eq!(reply(&mut world, node, later), Some(expected.clone()), "{line} at {node}");
        }
    }
}

/// A gateway of the previous release may send each command as a write that names its predecessor.
#[test]
fn pipeline_waits_for_a_blocked_client_from_its_first_pop() {
    let mut world = world_with_waiter();
    let lines =
        [(1, "RPUSH k a"), (2, "RPUSH k b"), (3, "LPOP k"), (4, "RPUSH k c"), (5, "LPOP k")];
    let tickets = lines.map(|(seq, line)| send(&mut world, 2, 2, seq, line));
    world.run(30);
    let answered = tickets.map(|ticket| reply(&mut world, 2, ticket).is_some());
    assert_eq!(answered, [true, true, false, false, false]);
    send(&mut world, 1, 1, 1, "LPOP k");
    world.run(20);
    assert_eq!(reply(&mut world, 2, tickets[2]), Some(Reply::Bulk("b".into())));
    // The writes behind the held one were sent back.
    world.run(500);
    assert_eq!(reply(&mut world, 2, tickets[4]), Some(Reply::Bulk("c".into())));
}

#[test]
fn unresponsive_clients_hold_a_key_for_a_bounded_time() {
    let mut world = world_with_waiter();
    for _ in 0..20 {
        block(&mut world, "k");
    }
    let push = send(&mut world, 2, 2, 1, "RPUSH k a");
    world.answer(2, push);
    let (pop, read) = (send(&mut world, 2, 2, 2, "LPOP k"), send(&mut world, 3, 3, 1, "LLEN k"));
    world.run(300);
    assert_eq!(reply(&mut world, 2, pop), Some(Reply::Bulk("a".into())));
    assert!(reply(&mut world, 3, read).is_some());
}

#[test]
fn slow_push_and_overdue_wakeup_do_not_shorten_the_hold() {
    let mut world = world_with_waiter();
    (1..=3).for_each(|node| world.stall_apply(node));
    let push = send(&mut world, 2, 2, 1, "RPUSH k a");
    world.run(300);
    world.resume_apply();
    world.answer(2, push);
    let later = send(&mut world, 2, 2, 2, "LPOP k");
    world.run(200);
    send(&mut world, 1, 1, 1, "LPOP k");
    world.run(15);
    assert_eq!(reply(&mut world, 2, later), Some(Reply::Nil));
}
