//! Tests of validated runs in read rounds, through local and remote replicas.

use std::time::Duration;

use kontiki_commands::command::read_round::{RunAnswer, RunBuilder, RunVerdict};
use kontiki_commands::command::strings::Get;
use kontiki_routing::{FIRST_GROUP, RequestBody, Response, Target};
use kontiki_types::{GroupId, NodeId, Slot};
use kontiki_values::Reply;

use crate::world::{World, client, set};

/// A key of group 1, which is on node 1, and a key of group 2, which is not.
const KEYS: [&str; 2] = ["b", "a"];

fn world() -> World {
    let mut world = World::new(3, &[(0, &[1, 2]), (1, &[1, 2]), (2, &[3])]);
    world.wait_for_leaders(&[0, 1, 2]);
    for (seq, key) in (1..).zip(KEYS) {
        let write = RequestBody::Write(set(client(1), seq, key, key, &world));
        let ticket = world.request(1, Target::Slot(Slot::of(key.as_bytes())), write);
        assert!(matches!(world.answer(1, ticket), Response::Reply(Reply::Ok)));
    }
    world
}

fn start(world: &mut World, keys: &[&'static str]) -> u64 {
    let mut run = RunBuilder::with_capacity(0);
    for &key in keys {
        run.push(Slot::of(key.as_bytes()), 1, &Get { key: key.into() }.into());
    }
    let run = RequestBody::Read(run.finish(0).0.into());
    world.request(1, Target::Replica(FIRST_GROUP), run)
}

fn outcome(world: &mut World, ticket: u64) -> (Vec<Reply>, RunVerdict) {
    match world.answer(1, ticket) {
        Response::Reply(reply) => RunAnswer::decode(&reply).expect("an outcome"),
        Response::Failed(failure) => panic!("{failure:?}"),
    }
}

fn values(keys: &[&'static str]) -> (Vec<Reply>, RunVerdict) {
    let verdict = RunVerdict { length: keys.len(), share_a_time: true, ..RunVerdict::default() };
    (keys.iter().map(|&key| Reply::Bulk(key.into())).collect(), verdict)
}

#[test]
fn runs_share_their_requests() {
    let mut world = world();
    let before = world.frame_bytes;
    let tickets: Vec<u64> = (0..200).map(|_| start(&mut world, &KEYS)).collect();
    for ticket in tickets {
        assert_eq!(outcome(&mut world, ticket), values(&KEYS));
    }
    // The headers of two forwarded requests alone would be larger.
    let bytes = (world.frame_bytes - before) / 200;
    assert!(bytes < 60, "{bytes} bytes per run");
}

#[test]
fn unavailable_group_delays_only_its_own_runs() {
    let mut world = world();
    world.partitioned.insert(NodeId(3));
    let begin = world.now;
    let [stalled, other] = [&KEYS[..], &KEYS[..1]].map(|keys| start(&mut world, keys));
    assert_eq!(outcome(&mut world, other), values(&KEYS[..1]));
    assert!(world.now.since(begin) < Duration::from_millis(100));
    let (replies, verdict) = outcome(&mut world, stalled);
    assert_eq!((replies, verdict.unavailable), (Vec::new(), vec![GroupId(2)]));
}
