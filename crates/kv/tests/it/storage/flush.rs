//! Rules "many slots" (FLUSHALL, SCAN, DBSIZE) and "slot incarnations" (dead rows).

use std::collections::BTreeSet;

use kontiki_kv::Verdict;
use kontiki_types::Slot;
use kontiki_values::Reply;

use crate::support::group::{Group, Write, bulk, done};

fn filled(keys: u64) -> Group {
    let mut group = Group::new();
    let sets: Vec<_> = (0..keys)
        .map(|number| {
            let expiry = if number % 3 == 0 { " PX 5000" } else { "" };
            Write::new(number, 1, &format!("SET key{number} v{expiry}")).proposal()
        })
        .collect();
    group.apply(&sets);
    group
}

#[test]
fn flush_is_immediate_and_gc_incremental() {
    let mut group = filled(2_000);
    let full = group.rows();
    assert_eq!(group.run("FLUSHALL"), Reply::Ok);
    for (request, empty) in [
        ("DBSIZE", Reply::Integer(0)),
        ("KEYS *", Reply::Array(Vec::new())),
        ("RANDOMKEY", Reply::Nil),
        ("GET key1", Reply::Nil),
    ] {
        assert_eq!(group.query(request), empty, "{request}");
    }
    assert_eq!(group.machine.next_due(), None);
    assert!(group.rows() + 100 > full, "the entry itself deletes little");
    assert!(group.machine.dead_rows().unwrap() > 0);
    group.run("SET key1 new");
    assert_eq!(group.query("DBSIZE"), Reply::Integer(1));
    assert_eq!(group.query("KEYS *"), Reply::Array(vec![bulk("key1")]));
    let rows_before = group.rows();
    for number in 0..100 {
        group.run(&format!("SET again{number} v"));
    }
    assert!(group.rows() < rows_before, "garbage collection outpaces writes");
    while group.machine.run_gc_step().unwrap() {}
    assert_eq!(group.machine.dead_rows().unwrap(), 0);
    assert_eq!(group.query("DBSIZE"), Reply::Integer(101));
    let hash = group.hash();
    assert_eq!(group.rows(), 101);
    assert!(!group.machine.run_gc_step().unwrap());
    assert_eq!(group.hash(), hash);
}

/// Garbage collection must not delete rows written after the flush (rule "slot incarnations"), even
/// across a restart and repeated flushes.
#[test]
fn gc_keeps_new_keys() {
    let mut group = filled(1_000);
    for round in 0..5 {
        group.run("FLUSHALL");
        for number in 0..200 {
            group.run(&format!("SET key{number} round{round} PX 900000"));
        }
        group = Group::of(group.reopened());
        assert_eq!(group.query("DBSIZE"), Reply::Integer(200));
    }
    while group.machine.run_gc_step().unwrap() {}
    for number in 0..200 {
        assert_eq!(group.query(&format!("GET key{number}")), bulk("round4"));
    }
    group.tick(900_000);
    assert_eq!(group.query("DBSIZE"), Reply::Integer(0));
}

/// Garbage collection is partway through a high slot when a flush leaves dead rows in a lower one.
#[test]
fn flush_during_gc_is_collected() {
    let (low, high) = ("{foo}", "{a}");
    assert!(Slot::of(low.as_bytes()) < Slot::of(high.as_bytes()));
    let mut group = Group::new();
    let fill = |group: &mut Group, tag: &str, keys: usize| {
        let sets = (0..keys).map(|number| format!("SET {tag}{number} v"));
        sets.for_each(|request| drop(group.run(&request)));
    };
    fill(&mut group, high, 500);
    group.run("FLUSHALL");
    group.run("DEL none");
    assert!(group.rows() > 0);
    fill(&mut group, low, 5);
    group.run("FLUSHALL");
    while group.machine.run_gc_step().unwrap() {}
    assert_eq!(group.rows(), 0);
}

#[test]
fn flush_keeps_records_and_versions() {
    let mut group = Group::new();
    let incr = Write::new(1, 1, "INCR n");
    group.write(incr.clone().proposal());
    group.run("SET k v");
    let version = group.version("k");
    group.run("FLUSHALL");
    assert_eq!(group.write(incr.proposal()), done(Reply::Integer(1)), "not run again");
    assert_eq!(group.query("GET n"), Reply::Nil);
    assert!(group.version("k") > version);
    let flush = Write::new(2, 1, "FLUSHALL");
    group.write(flush.clone().proposal());
    group.run("SET later v");
    assert_eq!(
        group.write(flush.proposal()),
        done(Reply::Ok),
        "a retried flush does not run again"
    );
    assert_eq!(group.query("GET later"), bulk("v"));
}

#[test]
fn flush_within_batch_keeps_later_writes() {
    let mut group = filled(10);
    let verdicts = group.apply(&[
        Write::new(101, 1, "SET before v PX 100").proposal(),
        Write::new(102, 1, "FLUSHALL").proposal(),
        Write::new(103, 1, "SET after v PX 100").proposal(),
        Write::new(104, 1, "APPEND before w").proposal(),
    ]);
    assert_eq!(verdicts[3], done(Reply::Integer(1)));
    assert_eq!(group.query("DBSIZE"), Reply::Integer(2));
    while group.machine.run_gc_step().unwrap() {}
    assert_eq!(group.query("DBSIZE"), Reply::Integer(2));
    group.tick(100);
    assert_eq!(group.query("KEYS *"), Reply::Array(vec![bulk("before")]));
}

#[test]
fn scan_skips_garbage() {
    let mut group = filled(500);
    group.run("FLUSHALL");
    for number in 0..300 {
        group.run(&format!("SET key{number} v"));
        group.run(&format!("SET {{tag}}{number} v"));
    }
    let mut seen = BTreeSet::new();
    let mut cursor = "0".to_string();
    loop {
        let Reply::Array(answer) = group.query(&format!("SCAN {cursor} COUNT 7")) else { panic!() };
        let [Reply::Bulk(next), Reply::Array(keys)] = &answer[..] else { panic!("{answer:?}") };
        for key in keys {
            let Reply::Bulk(key) = key else { panic!("{key:?}") };
            assert!(seen.insert(key.clone()), "{key:?} twice");
        }
        cursor = String::from_utf8(next.to_vec()).unwrap();
        if cursor == "0" {
            break;
        }
    }
    assert_eq!(seen.len(), 600);
    assert_eq!(group.query("DBSIZE"), Reply::Integer(600));
}

#[test]
fn dbsize_counts_every_key_once() {
    let mut group = Group::new();
    let sizes = [
        ("SET a 1", 1),
        ("SET a 2", 1),
        ("MSET b 1 c 1 b 2", 3),
        ("RENAME a d", 3),
        ("COPY d e", 4),
        ("GETDEL e", 3),
        ("DEL e b", 2),
        ("EXPIREAT c 0", 1),
        ("APPEND x 1", 2),
        ("SETNX x 1", 2),
    ];
    for (request, size) in sizes {
        let reply = group.run(request);
        assert!(!matches!(reply, Reply::Error(_)), "{request}: {reply:?}");
        assert_eq!(group.query("DBSIZE"), Reply::Integer(size), "{request}");
    }
}

#[test]
fn randomkey_covers_all_keys() {
    let mut group = Group::new();
    for number in 0..20 {
        group.run(&format!("SET {{same}}{number} v"));
        group.run(&format!("SET {number} v"));
    }
    let mut drawn = BTreeSet::new();
    for choice in 0..2_000u64 {
        let choice = choice.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let parsed =
            kontiki_commands::command::parse(&crate::support::group::args("RANDOMKEY"), choice)
                .unwrap();
        let kontiki_commands::command::Parsed::Read(read) = parsed else { panic!() };
        let answer = group.machine.query(&read, kontiki_types::LogTime(0)).unwrap();
        drawn.insert(format!("{answer:?}"));
    }
    assert_eq!(drawn.len(), 40);
}

#[test]
fn deferred_flush_has_no_effect() {
    let mut group = Group::new();
    let second = Write::new(1, 2, "FLUSHALL").low(1).after(1);
    group.run("SET k v");
    assert_eq!(group.write(second.proposal()), Verdict::Retry);
    assert_eq!(group.query("DBSIZE"), Reply::Integer(1));
}
