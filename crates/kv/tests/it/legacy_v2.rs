//! The replicated steps of version 2's two-phase commit, at the coordinator and the participants.

use bytes::Bytes;
use kontiki_commands::WriteRequest;
use kontiki_commands::command::txn::barrier::barrier_key;
use kontiki_commands::command::txn::legacy_v2::{Decision, RequestId, TxnStep};
use kontiki_commands::command::{Parsed, Read, Write as Command};
use kontiki_commands::{TxnId, Values, WITHDRAWN};
use kontiki_kv::{SlotState, Verdict};
use kontiki_types::{LogTime, Seq, Slot};
use kontiki_values::{Kind, MemStore, Reply};

use crate::ownership::ImportingOwnership;
use crate::support::group::{Group, WINDOW, Write, bulk, done, read, write};

const CLIENT: u64 = 1;
/// The connection id of the participant's leader, which queries the coordinator.
const LEADER: u64 = 2;

fn coordinator_slot() -> Slot {
    Slot::of(b"own")
}

fn id(seq: u64) -> TxnId {
    TxnId { client: Write::new(CLIENT, seq, "GETDEL own").request.client, seq: Seq(seq) }
}

/// Returns the id of a native client's write, whose completion record is in the coordinator slot.
fn native_request_id() -> RequestId {
    let WriteRequest { client, seq, low, deadline, .. } = Write::new(9, 4, "SET own x").request;
    RequestId { client, seq, low, deadline, slot: coordinator_slot(), digest: 7 }
}

fn step(step: TxnStep) -> Command {
    Command::TxnV2 { step: Box::new(step) }
}

fn commit(seq: u64) -> Write {
    let held = vec![("other".into(), None)];
    let write = Box::new(write("MSET own 1 other 2"));
    let own = vec!["own".into()];
    let decision = Decision {
        id: id(seq),
        coordinator_slot: coordinator_slot(),
        own,
        held,
        write,
        request_id: None,
    };
    Write::from_command(CLIENT, seq, coordinator_slot(), &step(TxnStep::Decide(decision)))
}

/// Queries the coordinator for the decision on transaction `number`.
fn query_decision(group: &mut Group, number: u64, seq: u64) -> Verdict {
    let deadline = LogTime(WINDOW);
    let query =
        step(TxnStep::Withdraw { id: id(number), coordinator_slot: coordinator_slot(), deadline });
    group.write(Write::from_command(LEADER, seq, coordinator_slot(), &query).proposal())
}

#[test]
fn coordinator_reports_pending_commit_record() {
    let mut group = Group::new();
    assert_eq!(group.write(commit(1).proposal()), done(Reply::Ok));
    let answer =
        |has_commit_record| done(Reply::Array(vec![Reply::Integer(has_commit_record), Reply::Ok]));
    assert_eq!(query_decision(&mut group, 1, 1), answer(1));
    let forget = step(TxnStep::Forget { id: id(1), coordinator_slot: coordinator_slot() });
    group.write(Write::from_command(LEADER, 2, coordinator_slot(), &forget).proposal());
    assert_eq!(query_decision(&mut group, 1, 3), answer(0));
}

#[test]
fn unrelated_record_is_not_a_commit() {
    let mut group = Group::new();
    group.write(Write::new(CLIENT, 1, "INCRBY own 1").proposal());
    let answer = query_decision(&mut group, 1, 1);
    assert_eq!(answer, done(Reply::Array(vec![Reply::Integer(0), Reply::Integer(1)])));
}

#[test]
fn abort_fences_late_commit() {
    let mut group = Group::new();
    assert_eq!(query_decision(&mut group, 1, 1), done(Reply::Integer(WITHDRAWN)));
    assert_eq!(group.write(commit(1).proposal()), Verdict::DigestMismatch);
    assert_eq!(group.query("GET own"), Reply::Nil);
    assert_eq!(group.write(commit(2).proposal()), done(Reply::Ok));
    assert_eq!(group.query("GET own"), bulk("1"));
}

#[test]
fn prepare_omits_unread_values() {
    let mut group = Group::new();
    group.write(Write::new(CLIENT, 1, "RPUSH own a b").proposal());
    for (seq, unread, kind, is_full) in
        [(2, vec![], Kind::List, true), (3, vec!["own".into()], Kind::String, false)]
    {
        let (deadline, watched) = (LogTime(WINDOW), Vec::new());
        let (id, keys) = (id(seq), vec!["own".into(), "none".into()]);
        let prepare = TxnStep::Hold {
            id,
            coordinator_slot: coordinator_slot(),
            deadline,
            keys,
            unread,
            watched,
            frees: false,
            request_id: None,
        };
        let Verdict::Done(reply) = group
            .write(Write::from_command(CLIENT, seq, coordinator_slot(), &step(prepare)).proposal())
        else {
            panic!("the prepare failed")
        };
        let Values(values) = Values::read(&reply).unwrap();
        let [Some(own), None] = &values[..] else { panic!("{values:?}") };
        assert_eq!((own.kind, !own.encoding.is_empty()), (kind, is_full));
        let unlock = TxnStep::Release { id, keys: vec![("own".into(), None)], record: None };
        group.write(Write::from_command(LEADER, seq, coordinator_slot(), &step(unlock)).proposal());
    }
    assert_eq!(group.query("LLEN own"), Reply::Integer(2));
}

#[test]
fn versioned_reads_see_one_state() {
    let mut group = Group::new();
    group.write(Write::new(CLIENT, 1, "SET own 1").proposal());
    let get = |key: &str| Parsed::Read(read(&format!("GET {key}")));
    let query = Read::Dated { reads: vec![get("own"), get("none")], watched: vec!["own".into()] };
    let versions = |group: &Group| {
        let Reply::Array(both) = group.execute_read(&query) else { panic!("no array") };
        assert_eq!(both[0], Reply::Array(vec![bulk("1"), Reply::Nil]));
        both.into_iter().nth(1)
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
fn retried_transaction_executes_once() {
    let mut group = Group::new();
    let request_id = native_request_id();
    let attempt = |seq, request_id: &RequestId| {
        let (held, own) = (vec![("other".into(), None)], vec!["own".into()]);
        let (write, request_id) = (Box::new(write("RPUSH own 1")), Some(request_id.clone()));
        let decision = Decision {
            id: id(seq),
            coordinator_slot: coordinator_slot(),
            own,
            held,
            write,
            request_id,
        };
        Write::from_command(CLIENT, seq, coordinator_slot(), &step(TxnStep::Decide(decision)))
            .proposal()
    };
    for seq in [1, 2] {
        assert_eq!(group.write(attempt(seq, &request_id)), done(Reply::Integer(1)));
    }
    // If another group stores the record, deduplication is up to that group.
    let elsewhere = RequestId { slot: Slot::of(b"other"), ..request_id.clone() };
    assert_eq!(group.write(attempt(3, &elsewhere)), done(Reply::Integer(2)));
    // The record is freed once the client has acknowledged the reply.
    let next = RequestId { seq: Seq(5), low: Seq(5), ..request_id.clone() };
    assert_eq!(group.write(attempt(4, &next)), done(Reply::Integer(3)));
    let late = group.write(attempt(5, &request_id));
    assert!(matches!(late, Verdict::Done(Reply::Error(line)) if line.starts_with(b"UNKNOWN ")));
    assert_eq!(group.query("LLEN own"), Reply::Integer(3));
}

#[test]
fn participant_stores_completion_record() {
    let mut group = Group::new();
    let request_id = native_request_id();
    let prepare = |seq| {
        let (deadline, request_id) = (LogTime(WINDOW), Some(request_id.clone()));
        let prepare = TxnStep::Hold {
            id: id(seq),
            coordinator_slot: Slot::of(b"other"),
            deadline,
            keys: vec!["own".into()],
            unread: Vec::new(),
            watched: Vec::new(),
            frees: false,
            request_id,
        };
        Write::from_command(CLIENT, seq, coordinator_slot(), &step(prepare)).proposal()
    };
    let unlock = |seq, number| {
        let (id, keys) = (id(seq), vec![("own".into(), None)]);
        let unlock =
            TxnStep::Release { id, keys, record: Some((request_id.clone(), Reply::Integer(7))) };
        Write::from_command(LEADER, number, coordinator_slot(), &step(unlock)).proposal()
    };
    // This transaction held no lock, so its record is ignored.
    group.write(unlock(1, 1));
    assert!(matches!(group.write(prepare(1)), Verdict::Done(Reply::Bulk(_))));
    group.write(unlock(1, 2));
    assert_eq!(group.write(prepare(2)), done(Reply::Array(vec![Reply::Integer(7)])));
    // The duplicate prepare took no lock.
    assert_eq!(group.write(Write::new(5, 1, "SET own 1").proposal()), done(Reply::Ok));
}

#[test]
fn barrier_before_version_7_blocks_only_new_transactions() {
    let mut group = Group::of(ImportingOwnership::open_machine(MemStore::new()));
    let prepare = |seq: u64, key: Bytes| {
        let (coordinator_slot, deadline) = (Slot::of(&key), LogTime(WINDOW));
        let (id, keys) = (id(seq), vec![key]);
        let step = step(TxnStep::Hold {
            id,
            coordinator_slot,
            deadline,
            keys,
            unread: Vec::new(),
            watched: Vec::new(),
            frees: false,
            request_id: None,
        });
        Write::from_command(CLIENT, seq, coordinator_slot, &step).proposal()
    };
    let unlock = |seq: u64, key: Bytes| {
        let slot = Slot::of(&key);
        let step = TxnStep::Release { id: id(seq), keys: vec![(key, None)], record: None };
        Write::from_command(LEADER, seq, slot, &self::step(step)).proposal()
    };
    let is_locked = |verdict| matches!(verdict, Verdict::Done(Reply::Bulk(_)));
    assert!(is_locked(group.write(prepare(1, "first".into()))));
    assert!(is_locked(group.write(prepare(2, barrier_key(0)))));
    // Both kinds of lock share a table in the store.
    group.machine = ImportingOwnership::open_machine(group.machine.into_store());
    let (slot, slot_state) = (Slot::of(&barrier_key(0)), SlotState::Frozen);
    for key in ["second".into(), barrier_key(1)] {
        assert_eq!(group.write(prepare(3, key)), Verdict::Closed { slot, slot_state });
    }
    // Single-group writes proceed.
    assert_eq!(group.run("SET plain 1"), Reply::Ok);
    assert_eq!(group.write(unlock(1, "first".into())), done(Reply::Ok));
    assert_eq!(group.query("DBSIZE"), Reply::Integer(1));
    assert_eq!(group.write(unlock(2, barrier_key(0))), done(Reply::Ok));
    assert!(is_locked(group.write(prepare(4, "second".into()))));
}
