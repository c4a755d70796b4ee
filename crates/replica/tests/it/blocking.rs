//! Tests of the state machine's watches for blocked clients.

use bytes::Bytes;
use kontiki_kv::command::{Parsed, Read, parse};
use kontiki_replica::{Ask, Caller, FIRST_GROUP, Target};
use kontiki_types::LogTime;

use crate::world::{World, client, set};

const TO: Target = Target::Group(FIRST_GROUP);

fn wait(attempts: Vec<Parsed>) -> Ask {
    Ask::Read(Read::Wait { client: client(1), since: LogTime(0), is_new: true, attempts })
}

fn block(world: &mut World, key: &str) -> u64 {
    let pop = parse(&["LPOP".into(), key.to_owned().into()], 0).expect("a command");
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
        let ticket = world.request(1, TO, Ask::Write(write));
        world.answer(1, ticket);
    }
    let machine = world.node(1).machines.get_mut(&FIRST_GROUP).expect("a replica");
    assert_eq!(machine.changed(), [Bytes::from("live")]);
}
