//! Rule "exactly once": completion records, low-water marks and deadlines.

use bytes::Bytes;
use kontiki_kv::{RETRY_WINDOW_MAX_MS, Verdict};
use kontiki_values::Reply;

use crate::support::group::{Group, WINDOW, Write, bulk, done, write};

#[test]
fn retry_is_answered_from_record() {
    let mut group = Group::new();
    let incr = Write::new(1, 1, "INCR n");
    assert_eq!(group.write(incr.clone().proposal()), done(Reply::Integer(1)));
    let after = group.version("n");
    assert_eq!(group.write(incr.clone().proposal()), done(Reply::Integer(1)));
    assert_eq!(group.apply(&[incr.clone().proposal(), incr.proposal()]).len(), 2);
    assert_eq!(group.query("GET n"), bulk("1"));
    assert_eq!(group.version("n"), after);
}

#[test]
fn duplicates_in_one_batch_execute_once() {
    let mut group = Group::new();
    let append = Write::new(1, 1, "APPEND k ab");
    let copies = [append.clone().proposal(), append.proposal()];
    assert_eq!(group.apply(&copies), [done(Reply::Integer(2)), done(Reply::Integer(2))]);
    assert_eq!(group.query("GET k"), bulk("ab"));
}

/// Write 5, an INCR, is applied but its reply is lost. The client idles past the deadline, and the
/// record is freed. The retry carries the original deadline, and must not be mistaken for a new
/// write.
#[test]
fn retry_after_deadline_is_unknown() {
    let mut group = Group::new();
    let incr = Write::new(1, 5, "INCR n").low(5);
    assert_eq!(group.write(incr.clone().proposal()), done(Reply::Integer(1)));
    let late = incr.clone().with_timestamp(WINDOW).proposal();
    assert_eq!(group.write(late), done(Reply::Integer(1)), "the deadline itself is in time");
    assert_eq!(group.write(incr.with_timestamp(WINDOW + 1).proposal()), Verdict::Unknown);
    assert_eq!(group.query("GET n"), bulk("1"));
}

/// Mark 6 frees record 5. A delayed copy of write 5 then arrives within its deadline.
#[test]
fn duplicate_below_low_mark_is_rejected() {
    let mut group = Group::new();
    let incr = Write::new(1, 5, "INCR n");
    assert_eq!(group.write(incr.clone().proposal()), done(Reply::Integer(1)));
    assert_eq!(group.write(Write::new(1, 6, "SET other x").proposal()), done(Reply::Ok));
    assert_eq!(group.write(incr.proposal()), Verdict::Unknown);
    assert_eq!(group.query("GET n"), bulk("1"));
}

/// As above, but the only later write is to another slot, and the replica restarts in between.
#[test]
fn low_mark_spans_slots_and_restarts() {
    let mut group = Group::new();
    let incr = Write::new(1, 1, "INCR {a}n");
    group.write(incr.clone().proposal());
    group.write(Write::new(1, 2, "INCR {b}n").proposal());
    let mut group = Group::of(group.reopened());
    assert_eq!(group.write(incr.proposal()), Verdict::Unknown);
    assert_eq!(group.query("GET {a}n"), bulk("1"));
}

/// Write 5 is delayed and never applied, and the mark of write 6 abandons it. Write 5 then arrives
/// at the latest possible deadline.
#[test]
fn low_mark_outlives_earlier_deadlines() {
    let mut group = Group::new();
    let now = 500;
    let lost = Write::new(1, 5, "INCR n").deadline(now + RETRY_WINDOW_MAX_MS);
    let next = Write::new(1, 6, "SET k v").at(now).proposal();
    assert_eq!(group.write(next), done(Reply::Ok));
    for timestamp in
        [now, now + WINDOW + 1, now + RETRY_WINDOW_MAX_MS, now + RETRY_WINDOW_MAX_MS + 1]
    {
        // Writes of other clients cause pages to be checkpointed and dead records to be freed.
        for other in 0..50 {
            let value = format!("SET {other} {}", "x".repeat(100));
            group.write(Write::new(100 + other, 1, &value).at(timestamp).proposal());
        }
        assert_eq!(
            group.write(lost.clone().with_timestamp(timestamp).proposal()),
            Verdict::Unknown
        );
    }
    assert_eq!(group.query("GET n"), Reply::Nil);
}

#[test]
fn rejects_past_or_distant_deadline() {
    let mut group = Group::new();
    group.tick(1_000);
    let with =
        |deadline| Write::new(1, 1, "INCR n").deadline(deadline).with_timestamp(1_000).proposal();
    assert_eq!(group.write(with(999)), Verdict::Unknown);
    assert_eq!(group.write(with(1_000 + RETRY_WINDOW_MAX_MS + 1)), Verdict::Unknown);
    assert_eq!(group.query("GET n"), Reply::Nil);
    assert_eq!(group.write(with(1_000)), done(Reply::Integer(1)));
    let mut group = Group::new();
    assert_eq!(group.write(with(1_000 + RETRY_WINDOW_MAX_MS)), done(Reply::Integer(1)));
}

#[test]
fn own_timestamp_counts_against_deadline() {
    let mut group = Group::new();
    let late = Write::new(1, 1, "SET k v").deadline(5).with_timestamp(6).proposal();
    assert_eq!(group.write(late), Verdict::Unknown);
    assert_eq!(group.now(), 6, "the rejected entry still advances log time");
}

/// Rule "fresh client ids". After a node restarts, a new connection reuses an old connection
/// number. It must count as a different client, as must one on a node whose directory was
/// reformatted.
#[test]
fn new_boot_or_incarnation_is_new_client() {
    let mut group = Group::new();
    let old = Write::new(1, 1, "INCR n");
    assert_eq!(group.write(old.clone().proposal()), done(Reply::Integer(1)));
    let mut restarted = old.clone();
    restarted.request.client.boot += 1;
    assert_eq!(group.write(restarted.proposal()), done(Reply::Integer(2)));
    let mut formatted = old;
    formatted.request.client.incarnation.0 += 1;
    assert_eq!(group.write(formatted.proposal()), done(Reply::Integer(3)));
}

#[test]
fn reused_seq_is_digest_mismatch() {
    let mut group = Group::new();
    group.write(Write::new(1, 1, "SET k first").proposal());
    let other = Write::new(1, 1, "SET k other").proposal();
    assert_eq!(group.write(other), Verdict::DigestMismatch);
    assert_eq!(group.query("GET k"), bulk("first"));
}

#[test]
fn error_replies_are_recorded() {
    let mut group = Group::new();
    group.run("SET k text");
    let incr = Write::new(1, 1, "INCR k");
    let first = group.write(incr.clone().proposal());
    assert!(matches!(&first, Verdict::Done(Reply::Error(_))), "{first:?}");
    group.run("SET k 5");
    assert_eq!(group.write(incr.proposal()), first, "not run again although it would succeed");
    assert_eq!(group.query("GET k"), bulk("5"));
}

#[test]
fn records_are_per_slot() {
    let mut group = Group::new();
    let part = |key: &str| Write::new(1, 1, &format!("DEL {key}")).proposal();
    group.run("SET {a}k v");
    group.run("SET {b}k v");
    for _ in 0..2 {
        assert_eq!(group.write(part("{a}k")), done(Reply::Integer(1)));
        assert_eq!(group.write(part("{b}k")), done(Reply::Integer(1)));
    }
}

/// A client that waits for its replies has a single record, whichever slots it writes to.
#[test]
fn write_frees_previous_record() {
    let mut group = Group::new();
    for seq in 1..=50 {
        group.write(Write::new(1, seq, &format!("SET key{seq} v")).proposal());
    }
    let before = snapshot_bytes(&group);
    for seq in 51..=800 {
        group.write(Write::new(1, seq, &format!("SET key{} v", seq % 50)).proposal());
    }
    let after = snapshot_bytes(&group);
    assert!(after < before + 50 * 4, "{before} bytes, then {after}");
}

#[test]
fn long_reply_is_recorded_and_freed() {
    let mut group = Group::new();
    let long: &'static str = "x".repeat(100_000).leak();
    group.write(Write::new(2, 1, &format!("SET k {long}")).proposal());
    let swap = Write::new(1, 1, "SET k short GET");
    let both = [swap.clone().proposal(), swap.clone().proposal()];
    assert_eq!(group.apply(&both), [done(bulk(long)), done(bulk(long))]);
    let mut group = Group::of(group.reopened());
    assert_eq!(group.write(swap.proposal()), done(bulk(long)));
    let bytes_before = stored_bytes(&group);
    group.write(Write::new(1, 2, "SET other v").proposal());
    assert!(bytes_before > long.len());
    assert!(stored_bytes(&group) < 2_000, "{}", stored_bytes(&group));
}

#[test]
fn long_reply_is_freed_after_deadline() {
    let mut group = Group::new();
    group.run(&format!("SET k {}", "x".repeat(100_000)));
    group.write(Write::new(1, 1, "SET k short GET").proposal());
    for number in 0..3_000 {
        let write = Write::new(2, number + 1, "SET other v").at(WINDOW + 1 + number);
        group.write(write.proposal());
    }
    assert!(stored_bytes(&group) < 200_000, "{}", stored_bytes(&group));
    assert!(!group.machine.store().rows().any(|(_, row)| row.weight() > 50_000));
}

/// The engine rejects keys of 64 KiB or more. A failed commit would stop every replica, since the
/// entry is in all their logs.
#[test]
fn oversized_key_is_an_error_reply() {
    let mut group = Group::new();
    let key = "k".repeat(kontiki_commands::KEY_BYTES_MAX + 1);
    assert!(matches!(group.run(&format!("SET {key} v")), Reply::Error(_)));
    assert!(matches!(group.run(&format!("RENAME k {key}")), Reply::Error(_)));
    assert_eq!(group.run(&format!("SET {} v", &key[1..])), Reply::Ok);
    let longest = group.machine.store().rows().map(|(key, _)| key.len()).max();
    assert!(longest < Some(65_000));
}

/// A nil `EXEC` reply is recorded like any other (rules "connection order" and "key versions").
#[test]
fn nil_exec_reply_is_recorded() {
    let mut group = Group::new();
    let version = group.version("k");
    group.run("SET k changed");
    let exec = kontiki_commands::command::Write::Exec {
        watched: vec![(Bytes::from_static(b"k"), version)],
        commands: vec![kontiki_commands::command::Parsed::Write(write("SET k mine"))],
    };
    let slot = kontiki_types::Slot::of(b"k");
    let exec = Write::from_command(1, 1, slot, &exec);
    assert_eq!(group.write(exec.clone().proposal()), done(Reply::NilArray));
    let set = Write::new(1, 2, "SET k later").low(1).after(1).proposal();
    assert_eq!(group.write(set), done(Reply::Ok), "its successor finds its record");
    assert_eq!(group.write(exec.proposal()), done(Reply::NilArray));
    assert_eq!(group.query("GET k"), bulk("later"));
}

fn snapshot_bytes(group: &Group) -> usize {
    group.machine.export().unwrap().map(|chunk| chunk.unwrap().len()).sum()
}

fn stored_bytes(group: &Group) -> usize {
    group.machine.store().rows().map(|(key, row)| key.len() + row.weight()).sum()
}
