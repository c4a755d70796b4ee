//! Rule "connection order": the writes of one connection on one slot take effect in the order sent.

use kontiki_kv::Verdict;
use kontiki_values::Reply;

use crate::support::group::{Group, WINDOW, Write, bulk, done};

/// `SET k 1` and `SET k 2` are pipelined, and the first is rejected once and retried. Without the
/// rule, the final value would be 1.
#[test]
fn missing_predecessor_defers_write() {
    let mut group = Group::new();
    let first = Write::new(1, 1, "SET k 1").low(1);
    let second = Write::new(1, 2, "SET k 2").low(1).after(1);
    assert_eq!(group.write(second.clone().proposal()), Verdict::Retry);
    assert_eq!(group.query("GET k"), Reply::Nil);
    assert_eq!(group.write(first.clone().proposal()), done(Reply::Ok));
    assert_eq!(group.write(second.proposal()), done(Reply::Ok));
    assert_eq!(group.write(first.proposal()), done(Reply::Ok), "a late copy changes nothing");
    assert_eq!(group.query("GET k"), bulk("2"));
}

#[test]
fn predecessor_below_low_mark_is_complete() {
    let mut group = Group::new();
    group.write(Write::new(1, 1, "SET k 1").proposal());
    let third = Write::new(1, 3, "SET k 3").low(3).after(2).proposal();
    assert_eq!(group.write(third), done(Reply::Ok), "the low mark covers the predecessor");
}

#[test]
fn predecessor_must_be_on_same_slot() {
    let mut group = Group::new();
    group.write(Write::new(1, 1, "SET {a}k v").low(1).proposal());
    let second = Write::new(1, 2, "SET {b}k v").low(1).after(1).proposal();
    assert_eq!(group.write(second), Verdict::Retry);
}

#[test]
fn pipeline_in_one_batch_applies_in_order() {
    let mut group = Group::new();
    let sent = |seq: u64| {
        let write = Write::new(1, seq, &format!("APPEND k {seq}")).low(1);
        if seq == 1 { write.proposal() } else { write.after(seq - 1).proposal() }
    };
    let shuffled: Vec<_> = [2, 1, 2, 3, 5, 4, 5].into_iter().map(sent).collect();
    let verdicts = group.apply(&shuffled);
    let sent_back = verdicts.iter().filter(|verdict| **verdict == Verdict::Retry).count();
    assert_eq!(sent_back, 2);
    assert_eq!(group.query("GET k"), bulk("12345"));
}

/// The predecessor was never acknowledged, and its record expired with its deadline. Whether it
/// executed is unknown, so this write is deferred until its own deadline rejects it.
#[test]
fn expired_predecessor_counts_as_missing() {
    let mut group = Group::new();
    group.write(Write::new(1, 1, "SET k 1").low(1).proposal());
    let second = Write::new(1, 2, "SET k 2").low(1).after(1).at(WINDOW + 1);
    assert_eq!(group.write(second.clone().proposal()), Verdict::Retry);
    assert_eq!(group.write(second.with_timestamp(3 * WINDOW).proposal()), Verdict::Unknown);
    assert_eq!(group.query("GET k"), bulk("1"));
}

#[test]
fn deferred_write_raises_low_mark() {
    let mut group = Group::new();
    let first = Write::new(1, 1, "INCR n").low(1);
    group.write(first.clone().proposal());
    let third = Write::new(1, 3, "INCR n").low(2).after(2).proposal();
    assert_eq!(group.write(third), Verdict::Retry);
    assert_eq!(group.write(first.proposal()), Verdict::Unknown);
}
