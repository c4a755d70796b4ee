//! Entries that contradict the commit protocol are reported. The protocol's own races are not.

use bytes::Bytes;
use kontiki_commands::command::txn::encoding::encode_field;
use kontiki_commands::command::txn::legacy_v2::TxnStep;
use kontiki_commands::command::txn::protocol::{Commit, CommitRecord, Payload, Reads, Step, Txn};
use kontiki_commands::{Body, Proposal, ScriptEffects, command};
use kontiki_types::{GroupId, LogTime, Slot};
use kontiki_values::{Reply, Store, layout};

use crate::participant::{id, prepare, resolve, submit};
use crate::support::group::{Group, WINDOW, Write, bulk, done};

fn txn() -> Txn {
    Txn { id: id(1), coordinator_slot: Slot::of(b"home"), deadline: LogTime(WINDOW) }
}

fn garbage() -> Payload {
    Payload { staged: 0, tail: Bytes::from_static(b"\xff") }
}

fn chunks(staged: u64) -> Payload {
    Payload { staged, tail: Bytes::new() }
}

/// Stages a whole part, which appends to `k`, as one chunk.
fn stage(number: u64) -> Step {
    let Step::Prepare { part, .. } = prepare(1, Reads::default()) else { unreachable!() };
    Step::Stage { txn: txn(), number, chunk: part.tail, frees: false }
}

fn prepare_with(payload: Payload) -> Step {
    let mut step = prepare(1, Reads::default());
    if let Step::Prepare { part, .. } = &mut step {
        *part = payload;
    }
    step
}

fn commit_entry(effects: Payload) -> Proposal {
    let record = CommitRecord { txn: txn(), participants: vec![GroupId(2)], epoch: 1 };
    let commit = Commit { record, keyspace: None, valid_until: None, frees: false, effects };
    Proposal { timestamp: LogTime(0), body: Body::Commit(Box::new(commit)) }
}

fn commit(group: &mut Group, effects: Payload) {
    assert_eq!(group.apply(&[commit_entry(effects)]), []);
}

fn no_effects() -> Payload {
    let (keys, versions, scripts, runs) = Default::default();
    let effects =
        ScriptEffects { now: LogTime(0), directly_after: None, keys, versions, scripts, runs };
    Payload { staged: 0, tail: encode_field(&effects) }
}

#[track_caller]
fn assert_reported(group: &mut Group, what: &str) {
    let reports = group.take_contradictions();
    assert!(matches!(&reports[..], [report] if report.contains(what)), "{reports:?}");
}

#[test]
fn participant_reports_contradicting_steps() {
    let valid = || prepare(1, Reads::default());
    for (first, second, reply, what) in [
        (stage(0), prepare_with(garbage()), Reply::Nil, "undecodable part"),
        (valid(), prepare_with(chunks(1)), Reply::Nil, "second, different prepare"),
        (valid(), stage(0), Reply::Ok, "new chunk"),
        (stage(0), resolve(1, true), Reply::Ok, "without this participant's vote"),
    ] {
        let mut group = Group::new();
        submit(&mut group, 1, first);
        assert_eq!(submit(&mut group, 2, second), done(reply), "{what}");
        assert_reported(&mut group, what);
    }
}

#[test]
fn committed_part_that_is_lost_unlocks_without_writing() {
    for chunk in [None, Some(garbage().tail.into())] {
        let mut group = Group::new();
        submit(&mut group, 1, stage(0));
        assert_eq!(submit(&mut group, 2, prepare_with(chunks(1))), done(Reply::Ok));
        let mut store = group.machine.into_store();
        let key = layout::txn_chunk(id(1).client, id(1).seq, 0);
        store.commit(&mut vec![(key, chunk)], store.applied()).unwrap();
        let mut group = Group::with_store(store);
        assert_eq!(submit(&mut group, 3, resolve(1, true)), done(Reply::Ok));
        assert_reported(&mut group, "entry 3: committed part is missing or undecodable");
        assert_eq!(group.query("GET k"), Reply::Nil);
    }
}

#[test]
fn coordinator_reports_broken_commits_and_second_decisions() {
    let mut group = Group::new();
    commit(&mut group, garbage());
    assert_reported(&mut group, "undecodable effects");
    submit(&mut group, 1, stage(0));
    // Reserving memory for this many chunks used to panic.
    commit(&mut group, chunks(u64::MAX));
    assert_reported(&mut group, "missing chunks");
    commit(&mut group, no_effects());
    commit(&mut group, no_effects());
    assert_reported(&mut group, "second commit");
    submit(&mut group, 2, resolve(1, false));
    assert_reported(&mut group, "abort of a committed transaction");
}

#[test]
fn duplicates_and_overtaken_steps_are_not_reported() {
    let mut group = Group::new();
    for _ in 0..2 {
        for (seq, step) in (1..).zip([stage(0), prepare_with(chunks(1)), resolve(1, true)]) {
            submit(&mut group, seq, step);
        }
    }
    // The answer to a stale query, after the commit record was deleted.
    submit(&mut group, 4, resolve(1, false));
    assert_eq!(group.query("GET k"), bulk("1"));
    assert_eq!(group.take_contradictions(), [""; 0]);

    let mut group = Group::new();
    let Txn { id, coordinator_slot, deadline } = txn();
    let abort = command::Write::TxnV2 {
        step: Box::new(TxnStep::Withdraw { id, coordinator_slot, deadline }),
    };
    group.write(Write::from_command(9, 1, coordinator_slot, &abort).proposal());
    for (seq, step) in (1..).zip([stage(0), resolve(1, false), stage(1), prepare_with(chunks(2))]) {
        submit(&mut group, seq, step);
    }
    commit(&mut group, chunks(2));
    assert_eq!(group.take_contradictions(), [""; 0]);
}

#[test]
fn reports_are_bounded() {
    let mut group = Group::new();
    group.apply(&vec![commit_entry(garbage()); 100]);
    assert_eq!(group.take_contradictions().len(), 64);
}
