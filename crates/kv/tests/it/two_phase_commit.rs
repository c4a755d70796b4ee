//! The replicated steps of two-phase commit, at the coordinator and the participants.

use bytes::Bytes;
use kontiki_kv::command::{Parsed, Read, Write as Command};
use kontiki_kv::{
    Decision, Gate, Kind, MemStore, Reply, RequestId, TxnId, TxnStep, Values, Verdict, WITHDRAWN,
    barrier_key,
};
use kontiki_types::{LogTime, Seq, Slot};

use crate::ownership::Hands;
use crate::support::group::{Group, WINDOW, Write, bulk, done, read, write};

const CLIENT: u64 = 1;
/// The connection id of the participant's leader, which queries the coordinator.
const LEADER: u64 = 2;

fn home() -> Slot {
    Slot::of(b"own")
}

fn id(seq: u64) -> TxnId {
    TxnId { client: Write::new(CLIENT, seq, "GETDEL own").request.client, seq: Seq(seq) }
}

fn step(step: TxnStep) -> Command {
    Command::Joint { step: Box::new(step) }
}

fn decide(seq: u64) -> Write {
    let held = vec![("other".into(), None)];
    let write = Box::new(write("MSET own 1 other 2"));
    let own = vec!["own".into()];
    let decision = Decision { id: id(seq), home: home(), own, held, write, stamp: None };
    Write::of(CLIENT, seq, home(), &step(TxnStep::Decide(decision)))
}

/// Queries the coordinator for the decision on transaction `number`.
fn ask(group: &mut Group, number: u64, seq: u64) -> Verdict {
    let deadline = LogTime(WINDOW);
    let question = step(TxnStep::Withdraw { id: id(number), home: home(), deadline });
    group.write(Write::of(LEADER, seq, home(), &question).proposal())
}

#[test]
fn held_keys_wait_only_for_a_decision_that_is_still_to_be_told() {
    let mut group = Group::new();
    assert_eq!(group.write(decide(1).proposal()), done(Reply::Ok));
    let answer = |is_kept| done(Reply::Array(vec![Reply::Integer(is_kept), Reply::Ok]));
    assert_eq!(ask(&mut group, 1, 1), answer(1));
    let forget = step(TxnStep::Forget { id: id(1), home: home() });
    group.write(Write::of(LEADER, 2, home(), &forget).proposal());
    assert_eq!(ask(&mut group, 1, 3), answer(0));
}

#[test]
fn a_request_that_was_refused_keeps_no_keys() {
    let mut group = Group::new();
    group.write(Write::new(CLIENT, 1, "INCRBY own 1").proposal());
    let answer = ask(&mut group, 1, 1);
    assert_eq!(answer, done(Reply::Array(vec![Reply::Integer(0), Reply::Integer(1)])));
}

#[test]
fn what_was_withdrawn_has_no_effect_any_more() {
    let mut group = Group::new();
    assert_eq!(ask(&mut group, 1, 1), done(Reply::Integer(WITHDRAWN)));
    assert_eq!(group.write(decide(1).proposal()), Verdict::DigestMismatch);
    assert_eq!(group.query("GET own"), Reply::Nil);
    assert_eq!(group.write(decide(2).proposal()), done(Reply::Ok));
    assert_eq!(group.query("GET own"), bulk("1"));
}

#[test]
fn who_holds_a_key_answers_its_value_only_if_somebody_needs_it() {
    let mut group = Group::new();
    group.write(Write::new(CLIENT, 1, "RPUSH own a b").proposal());
    for (seq, unread, kind, is_full) in
        [(2, vec![], Kind::List, true), (3, vec!["own".into()], Kind::String, false)]
    {
        let (deadline, watched) = (LogTime(WINDOW), Vec::new());
        let (id, keys) = (id(seq), vec!["own".into(), "none".into()]);
        let hold = TxnStep::Hold {
            id,
            home: home(),
            deadline,
            keys,
            unread,
            watched,
            frees: false,
            stamp: None,
        };
        let Verdict::Done(reply) =
            group.write(Write::of(CLIENT, seq, home(), &step(hold)).proposal())
        else {
            panic!("not held")
        };
        let Values(values) = Values::read(&reply).unwrap();
        let [Some(own), None] = &values[..] else { panic!("{values:?}") };
        assert_eq!((own.kind, !own.form.is_empty()), (kind, is_full));
        let release = TxnStep::Release { id, keys: vec![("own".into(), None)], record: None };
        group.write(Write::of(LEADER, seq, home(), &step(release)).proposal());
    }
    assert_eq!(group.query("LLEN own"), Reply::Integer(2));
}

#[test]
fn reads_with_versions_are_of_one_state() {
    let mut group = Group::new();
    group.write(Write::new(CLIENT, 1, "SET own 1").proposal());
    let get = |key: &str| Parsed::Read(read(&format!("GET {key}")));
    let question =
        Read::Dated { reads: vec![get("own"), get("none")], watched: vec!["own".into()] };
    let versions = |group: &Group| {
        let Reply::Array(mut both) = group.ask(&question) else { panic!("no array") };
        assert_eq!(both[0], Reply::Array(vec![bulk("1"), Reply::Nil]));
        both.pop()
    };
    let before = versions(&group);
    let Some(Reply::Array(each)) = &before else { panic!("no versions") };
    assert!(each.len() == 3 && each[0] == each[2]);
    assert_eq!(versions(&group), before);
    group.write(Write::new(CLIENT, 2, "SET own 1").proposal());
    assert_ne!(versions(&group), before);
}

/// A client that times out retries its transaction at another node, which assigns a new transaction
/// id.
#[test]
fn a_stamped_transaction_is_carried_out_once() {
    let mut group = Group::new();
    let stamp = RequestId { slot: home(), ..RequestId::of(&Write::new(9, 4, "SET own x").request) };
    let attempt = |seq, stamp: &RequestId| {
        let (held, own) = (vec![("other".into(), None)], vec!["own".into()]);
        let (write, stamp) = (Box::new(write("RPUSH own 1")), Some(stamp.clone()));
        let decision = Decision { id: id(seq), home: home(), own, held, write, stamp };
        Write::of(CLIENT, seq, home(), &step(TxnStep::Decide(decision))).proposal()
    };
    for seq in [1, 2] {
        assert_eq!(group.write(attempt(seq, &stamp)), done(Reply::Integer(1)));
    }
    // If another group stores the record, deduplication is up to that group.
    let elsewhere = RequestId { slot: Slot::of(b"other"), ..stamp.clone() };
    assert_eq!(group.write(attempt(3, &elsewhere)), done(Reply::Integer(2)));
    // The record is freed once the client has acknowledged the reply.
    let next = RequestId { seq: Seq(5), low: Seq(5), ..stamp.clone() };
    assert_eq!(group.write(attempt(4, &next)), done(Reply::Integer(3)));
    let late = group.write(attempt(5, &stamp));
    assert!(matches!(late, Verdict::Done(Reply::Error(line)) if line.starts_with(b"UNKNOWN ")));
    assert_eq!(group.query("LLEN own"), Reply::Integer(3));
}

#[test]
fn a_group_that_releases_the_first_key_keeps_the_record() {
    let mut group = Group::new();
    let stamp = RequestId { slot: home(), ..RequestId::of(&Write::new(9, 4, "SET own x").request) };
    let hold = |seq| {
        let (deadline, stamp) = (LogTime(WINDOW), Some(stamp.clone()));
        let hold = TxnStep::Hold {
            id: id(seq),
            home: Slot::of(b"other"),
            deadline,
            keys: vec!["own".into()],
            unread: Vec::new(),
            watched: Vec::new(),
            frees: false,
            stamp,
        };
        Write::of(CLIENT, seq, home(), &step(hold)).proposal()
    };
    let release = |seq, number| {
        let (id, keys) = (id(seq), vec![("own".into(), None)]);
        let release =
            TxnStep::Release { id, keys, record: Some((stamp.clone(), Reply::Integer(7))) };
        Write::of(LEADER, number, home(), &step(release)).proposal()
    };
    // This transaction held no lock, so its record is ignored.
    group.write(release(1, 1));
    assert!(matches!(group.write(hold(1)), Verdict::Done(Reply::Bulk(_))));
    group.write(release(1, 2));
    assert_eq!(group.write(hold(2)), done(Reply::Array(vec![Reply::Integer(7)])));
    // The duplicate prepare took no lock.
    assert_eq!(group.write(Write::new(5, 1, "SET own 1").proposal()), done(Reply::Ok));
}

#[test]
fn at_rest_no_other_joint_write_begins_and_those_under_way_end() {
    let mut group = Group { machine: Hands::over(MemStore::new()), log: Vec::new() };
    let hold = |seq: u64, key: Bytes| {
        let (home, deadline) = (Slot::of(&key), LogTime(WINDOW));
        let (id, keys) = (id(seq), vec![key]);
        let step = step(TxnStep::Hold {
            id,
            home,
            deadline,
            keys,
            unread: Vec::new(),
            watched: Vec::new(),
            frees: false,
            stamp: None,
        });
        Write::of(CLIENT, seq, home, &step).proposal()
    };
    let release = |seq: u64, key: Bytes| {
        let slot = Slot::of(&key);
        let step = TxnStep::Release { id: id(seq), keys: vec![(key, None)], record: None };
        Write::of(LEADER, seq, slot, &self::step(step)).proposal()
    };
    let is_held = |verdict| matches!(verdict, Verdict::Done(Reply::Bulk(_)));
    assert!(is_held(group.write(hold(1, "first".into()))));
    assert!(is_held(group.write(hold(2, barrier_key(0)))));
    let (slot, gate) = (Slot::of(&barrier_key(0)), Gate::Frozen);
    for key in ["second".into(), barrier_key(1)] {
        assert_eq!(group.write(hold(3, key)), Verdict::Closed { slot, gate });
    }
    // Single-group writes proceed.
    assert_eq!(group.run("SET plain 1"), Reply::Ok);
    assert_eq!(group.write(release(1, "first".into())), done(Reply::Ok));
    assert_eq!(group.query("DBSIZE"), Reply::Integer(1));
    assert_eq!(group.write(release(2, barrier_key(0))), done(Reply::Ok));
    assert!(is_held(group.write(hold(4, "second".into()))));
}
