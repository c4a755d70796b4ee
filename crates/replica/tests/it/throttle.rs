//! Tests of writes that wait for a throttle for longer than the request timeout.

use kontiki_routing::{RequestBody, Response, Target};
use kontiki_shard::SlotSet;
use kontiki_types::{GroupId, Slot};
use kontiki_values::Reply;

use crate::world::{World, client, set};

const GROUP: GroupId = GroupId(1);

/// Submits writes through each kind of node, which the throttle that `renew` keeps up admits within 12 s.
fn check_writes_wait_in_order(writes: u64, value_bytes: usize, renew: impl Fn(&mut World, u64)) {
    let mut world = World::new(4, &[(0, &[1, 2, 3]), (1, &[1, 2, 3])]);
    world.wait_for_leaders(&[0, 1]);
    let leader = world.leader(GROUP.0).expect("a leader");
    let (value, mut waiting, mut order) = ("x".repeat(value_bytes), Vec::new(), Vec::new());
    for step in 0..2000 {
        renew(&mut world, leader);
        if step < writes {
            let write = RequestBody::Write(set(client(step), 1, "k", &value, &world));
            let (node, to) = (1 + step % 4, Target::Slot(Slot::of(b"k")));
            waiting.push((step, node, world.request_on(node, 100 + step, to, write)));
        }
        world.run(10);
        waiting.retain(|&(nth, node, ticket)| {
            let Some(answer) = world.take_answer(node, ticket) else { return true };
            assert!(matches!(answer, Response::Reply(Reply::Ok)), "write {nth}: {answer:?}");
            order.push((nth, step));
            false
        });
    }
    assert!(order.iter().map(|(nth, _)| *nth).eq(0..writes), "{order:?}");
    assert!(order.last().is_some_and(|(_, step)| *step > 1000), "{order:?}");
}

#[test]
fn compaction_delays_writes_but_fails_none() {
    check_writes_wait_in_order(12, 64 << 10, |world, leader| {
        world.core(leader).limit_write_rate(GROUP, 64 << 10, 0);
    });
}

#[test]
fn migration_delays_writes_but_fails_none() {
    check_writes_wait_in_order(48, 1, |world, leader| {
        let slot = Slot::of(b"k");
        world.core(leader).throttle(GROUP, SlotSet::range(slot, slot), 8 << 20);
    });
}
