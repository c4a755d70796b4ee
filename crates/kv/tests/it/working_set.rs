//! Memory limits of speculative execution, in a store of two groups.

use std::sync::atomic::Ordering::Relaxed;

use kontiki_commands::command::{self, Parsed};
use kontiki_commands::{Execution, Plan, Proposal, ScriptEffects, SpeculationFailure};
use kontiki_types::{ClusterVersion, LogTime};
use kontiki_values::Reply;

use crate::speculation::script;
use crate::support::group::{Group, args, bulk, parsed};
use crate::support::two_groups::{Coordinator, OTHER, OWN};

const MIB: u64 = 1 << 20;
const EFFECTS: &str = "effects-bytes-max";
const EXECUTION: &str = "execution-bytes-max";

fn exec(requests: &[String]) -> command::Write {
    let commands: Vec<Parsed> = requests.iter().map(|request| parsed(request)).collect();
    command::Write::Exec { watched: Vec::new(), commands }
}

fn eval(requests: &[String]) -> command::Write {
    script(&requests.iter().map(|request| args(request)).collect::<Vec<_>>())
}

fn single(request: &str) -> command::Write {
    crate::support::group::write(request)
}

/// Repeats requests, with `#` replaced by the iteration number.
fn repeated(requests: &[&str], times: usize) -> Vec<String> {
    let iteration = |nth: usize| requests.iter().map(move |it| it.replace('#', &nth.to_string()));
    (0..times).flat_map(iteration).collect()
}

fn payload_bytes(plan: &Plan) -> u64 {
    plan.participants.values().chain([&plan.own]).map(|part| part.payload.len() as u64).sum()
}

fn reply(plan: &Plan) -> Reply {
    ScriptEffects::decode(&plan.own.payload).unwrap().runs.remove(0).reply
}

#[track_caller]
fn assert_refused(plan: &Plan, limit: &str) {
    let Reply::Error(line) = reply(plan) else { panic!("the request fits {limit}") };
    assert!(String::from_utf8_lossy(&line).contains(limit), "{line:?}");
    let has_effects = plan.participants.values().chain([&plan.own]).any(|part| !part.frees);
    assert!(!has_effects && payload_bytes(plan) < 4096);
}

#[test]
fn superseded_values_are_not_logged() {
    let store = Coordinator::new(MIB);
    store.run(OWN, "SETRANGE {own}string 65535 x");
    store.fill(OWN, "SADD {own}set", 64);
    for (requests, check, expected) in [
        (&["COPY {own}string to REPLACE"][..], "STRLEN to", 65536),
        (&["RENAME {own}string to", "RENAME to {own}string"], "EXISTS to", 0),
        (&["BITOP NOT to {own}string"], "BITCOUNT to", 8 * 65536 - 4),
        (&["SUNIONSTORE to {own}set"], "SCARD to", 64),
        (&["SORT {own}set ALPHA STORE to"], "LLEN to", 64),
    ] {
        for write in [exec, eval].map(|build| build(&repeated(requests, 20))) {
            let plan = store.plan(write);
            assert!(matches!(reply(&plan), Reply::Array(_)), "{requests:?}");
            assert!(payload_bytes(&plan) < 80 << 10, "{requests:?}");
        }
        store.commit_participant(&store.plan(exec(&repeated(requests, 20))));
        assert_eq!(store.0.group(OTHER).query(check), Reply::Integer(expected), "{requests:?}");
        *store.0.group(OTHER) = Group::new();
        store.0.group(OTHER).apply(&[Proposal::upgrade(LogTime(0), ClusterVersion::THIRD)]);
    }
}

#[test]
fn value_that_a_later_effect_needs_is_logged() {
    for (source, between, check) in [
        ("SET {own}from 7", "COPY {t}7 {t}kept", "GET {t}kept"),
        ("SET {own}from 7", "SORT {t}ids GET {t}* STORE {t}kept", "LINDEX {t}kept 0"),
        ("RPUSH {own}from 7", "RPOPLPUSH {t}7 {t}kept", "LINDEX {t}kept 0"),
    ] {
        let store = Coordinator::new(MIB);
        store.run(OWN, source);
        store.run(OTHER, "RPUSH {t}ids 7");
        let copy = "COPY {own}from {t}7 REPLACE";
        store.commit_participant(&store.plan(exec(&repeated(&[copy, between, copy], 1))));
        assert_eq!(store.0.group(OTHER).query(check), bulk("7"), "{between}");
    }
}

#[test]
fn effects_are_limited() {
    let store = Coordinator::new(2 * MIB);
    store.run(OWN, "SETRANGE {own}string 65535 x");
    store.run(OWN, &format!("RPUSH {{own}}list {}", "x".repeat(64 << 10)));
    store.fill(OWN, "SADD {own}set", 64);
    for requests in [
        &["COPY {own}string to#"][..],
        &["COPY {own}string to REPLACE", "APPEND to x"],
        &["SUNIONSTORE to# {own}set"],
        &["SORT {own}set ALPHA STORE to#"],
        &["RPOPLPUSH {own}list list", "RPOPLPUSH list {own}list"],
    ] {
        for build in [exec, eval] {
            let fitting = store.plan(build(&repeated(requests, 3)));
            assert!(matches!(reply(&fitting), Reply::Array(_)), "{requests:?}");
            assert_refused(&store.plan(build(&repeated(requests, 10))), EFFECTS);
        }
    }
}

#[test]
fn oversized_collection_is_refused_before_it_is_loaded() {
    for (memory, fits) in [(4 * MIB, false), (8 * MIB, true)] {
        let store = Coordinator::new(memory);
        store.fill(OTHER, "RPUSH list", 900);
        for request in ["RENAME list {own}to", "COPY list {own}to"] {
            let plan = store.plan(single(request));
            if fits {
                assert!(payload_bytes(&plan) > 900 << 10);
            } else {
                assert_refused(&plan, EFFECTS);
                assert_eq!(store.0.fetched_pages.load(Relaxed), 0);
            }
        }
    }
}

#[test]
fn read_set_is_limited() {
    let store = Coordinator::new(MIB);
    let request = format!("EXISTS {}#", "k".repeat(10_000));
    assert_refused(&store.plan(eval(&repeated(&[&request], 100))), EFFECTS);
}

#[test]
fn pages_of_earlier_commands_are_evicted() {
    let store = Coordinator::new(MIB);
    (0..10).for_each(|nth| store.fill(OTHER, &format!("RPUSH list{nth}"), 200));
    let searches = repeated(&["LPOS list# absent", "LLEN list0"], 10);
    for build in [exec, eval] {
        let plan = store.plan(build(&searches));
        let replies = (0..10).flat_map(|_| [Reply::Nil, Reply::Integer(200)]);
        assert_eq!(reply(&plan), Reply::Array(replies.collect()));
    }
    // An evicted key is still validated.
    let plan = store.plan(exec(&searches));
    assert!(plan.participants[&OTHER].locks.contains(b"list1"));
}

#[test]
fn pages_in_use_are_limited() {
    let store = Coordinator::new(MIB);
    for nth in 0..10 {
        store.fill(OTHER, &format!("SADD set{nth}"), 200);
        store.fill(OTHER, &format!("RPUSH list{nth}"), 200);
    }
    let union = format!("SUNIONSTORE {{own}}to {}", repeated(&["set#"], 10).join(" "));
    let edits = repeated(&["LPOS list# absent", "RPUSH list# x"], 10);
    for write in [single(&union), eval(&[union]), exec(&edits), eval(&edits)] {
        assert_refused(&store.plan(write), EXECUTION);
    }
    // Each half fits, but not in one batch.
    let outcomes = store.execute(&[exec(&edits[..8]), exec(&edits[8..16])]).outcomes;
    assert_eq!(outcomes, [Ok(()), Err(SpeculationFailure::NotAlone)]);
}

#[test]
fn batch_ends_when_its_effects_are_large() {
    let store = Coordinator::new(512 * MIB);
    store.run(OWN, "SETRANGE {own}string 1048575 x");
    let copies: Vec<_> =
        repeated(&["COPY {own}string to#"], 40).iter().map(|request| single(request)).collect();
    let Execution { plan, outcomes, .. } = store.execute(&copies);
    assert!(payload_bytes(&plan.unwrap()) < 18 * MIB);
    assert_eq!(outcomes[39], Err(SpeculationFailure::NotAlone));
}

#[test]
fn write_is_deferred_while_other_executions_use_the_memory() {
    let store = Coordinator::new(512 * MIB);
    store.run(OWN, "SETRANGE {own}string 1048575 x");
    store.0.available.store(0, Relaxed);
    let outcomes =
        |times| store.execute(&[exec(&repeated(&["COPY {own}string to#"], times))]).outcomes;
    assert_eq!(outcomes(1), [Ok(())]);
    assert_eq!(outcomes(8), [Err(SpeculationFailure::Slow)]);
}
