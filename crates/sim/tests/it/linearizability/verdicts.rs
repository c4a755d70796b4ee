//! Small histories with known verdicts.

use std::time::Duration;

use kontiki_sim::linearizability::{Budget, Clocks, NoVerdict, Verdict, Violation, check};

use super::history;

fn assert_linearizable(lines: &str) {
    let verdict = check(&history(lines), &Budget::default());
    assert!(verdict.is_linearizable(), "{verdict:?}");
}

fn assert_violation(lines: &str) -> Violation {
    match check(&history(lines), &Budget::default()) {
        Verdict::Violation(violation) => violation,
        other => panic!("no violation: {other:?}"),
    }
}

#[test]
fn accepts_sequential_history() {
    assert_linearizable(
        "1..2 SET k a = OK
         3..4 GET k = a
         5..6 SET k b = OK
         7..8 GET k = b",
    );
}

#[test]
fn rejects_stale_read() {
    let violation = assert_violation(
        "1..2 SET k a = OK
                         3..4 SET k b = OK
                         5..6 GET k = a",
    );
    assert_eq!((violation.order, violation.stuck), (vec![0, 1], vec![2]));
    assert_eq!(violation.states.last(), Some(&vec![Some(b"b".to_vec())]));
}

#[test]
fn accepts_read_of_pending_write() {
    assert_linearizable(
        "1..9 SET k a = OK
         2..3 GET k = nil
         4..5 GET k = a
         6..7 GET k = a",
    );
}

#[test]
fn rejects_vanishing_value() {
    assert_violation(
        "1..9 SET k a = OK
         2..3 GET k = a
         4..5 GET k = nil",
    );
}

#[test]
fn rejects_lost_write() {
    assert_violation(
        "1..2 SET k a = OK
         3..4 GET k = nil",
    );
}

#[test]
fn rejects_unwritten_value() {
    assert_violation(
        "1..2 SET k a = OK
         3..4 GET k = b",
    );
}

#[test]
fn rejects_read_from_future() {
    assert_violation(
        "1..2 GET k = a
         3..4 SET k a = OK",
    );
}

#[test]
fn accepts_any_order_of_concurrent_writes() {
    assert_linearizable(
        "1..10 SET k a = OK
         1..10 SET k b = OK
         2..3 GET k = b
         4..5 GET k = a",
    );
}

#[test]
fn rejects_flipping_write_order() {
    assert_violation(
        "1..10 SET k a = OK
         1..10 SET k b = OK
         11..12 GET k = a
         13..14 GET k = b",
    );
}

#[test]
fn rejects_readers_with_different_orders() {
    assert_violation(
        "1..20 SET k a = OK
         1..20 SET k b = OK
         2..4 GET k = a
         5..7 GET k = b
         8..9 GET k = a",
    );
}

#[test]
fn equal_timestamps_are_concurrent() {
    assert_linearizable(
        "1..5 SET k a = OK
         5..6 GET k = nil",
    );
}

#[test]
fn accepts_late_unknown_write() {
    assert_linearizable(
        "1..2 SET k a = OK
         3.. SET k b
         5..6 GET k = a
         7..8 GET k = b",
    );
}

#[test]
fn accepts_dropped_unknown_write() {
    assert_linearizable(
        "1..2 SET k a = OK
         3.. SET k b
         5..6 GET k = a
         7..8 GET k = a",
    );
}

#[test]
fn rejects_undone_unknown_write() {
    assert_violation(
        "1..2 SET k a = OK
         3.. SET k b
         5..6 GET k = b
         7..8 GET k = a",
    );
}

#[test]
fn rejects_unknown_write_before_call() {
    assert_violation(
        "1..2 GET k = b
         3.. SET k b",
    );
}

#[test]
fn rejects_effect_of_refused_write() {
    assert_violation(
        "1..2 SET k a = OK
         3..4 SET k b = -TRYAGAIN too much is waiting
         5..6 GET k = b",
    );
}

#[test]
fn unknown_error_may_take_effect() {
    assert_linearizable(
        "1..2 SET k a = -UNKNOWN no majority answered in time
         5..6 GET k = nil
         7..8 GET k = a",
    );
}

#[test]
fn accepts_concurrent_increments() {
    assert_linearizable(
        "1..9 INCR n = :2
         1..9 INCR n = :1
         10..11 DECRBY n 5 = :-3
         12..13 GET n = -3",
    );
}

#[test]
fn rejects_duplicate_counter_value() {
    assert_violation(
        "1..9 INCR n = :1
         1..9 INCR n = :1",
    );
}

#[test]
fn rejects_double_increment() {
    assert_violation(
        "1..2 INCR n = :1
         3.. INCR n
         5..6 GET n = 3",
    );
}

#[test]
fn unknown_increments_are_optional() {
    assert_linearizable(
        "1.. INCR n
         1.. INCR n
         1.. INCR n
         5..6 GET n = 1
         7..8 INCR n = :4",
    );
}

#[test]
fn accepts_increment_errors() {
    assert_linearizable(
        "1..2 SET n x = OK
         3..4 INCR n = -ERR value is not an integer or out of range
         5..6 SET n 9223372036854775807 = OK
         7..8 INCR n = -ERR increment or decrement would overflow
         9..10 GET n = 9223372036854775807",
    );
}

#[test]
fn rejects_spurious_error() {
    assert_violation(
        "1..2 SET n 5 = OK
         3..4 INCR n = -ERR value is not an integer or out of range",
    );
}

#[test]
fn accepts_concurrent_appends() {
    assert_linearizable(
        "1..9 APPEND s aa = :5
         1..9 APPEND s bbb = :3
         1.. APPEND s c
         10..11 GET s = bbbaa
         12..13 STRLEN s = :6
         14..15 GET s = bbbaac",
    );
}

#[test]
fn rejects_lost_append() {
    let violation = assert_violation(
        "1..2 APPEND s a = :1
                         3..4 APPEND s b = :2
                         5..6 GET s = b",
    );
    assert_eq!((violation.order, violation.stuck), (vec![0, 1], vec![2]));
}

#[test]
fn rejects_duplicate_append() {
    assert_violation(
        "1.. APPEND s a
         3..4 GET s = aa",
    );
}

#[test]
fn rejects_two_lock_holders() {
    assert_violation(
        "1..9 SET lock a NX = OK
         1..9 SET lock b NX = OK",
    );
}

#[test]
fn accepts_lock_handover() {
    assert_linearizable(
        "1..9 SET lock a NX = OK
         1..9 SETNX lock b = :0
         10..11 GETDEL lock = a
         12..13 SET lock c XX = nil
         14..15 SET lock d NX GET = nil
         16..17 SET lock e XX GET = d
         18..19 EXISTS lock = :1
         20..21 DEL lock = :1
         22..23 DEL lock = :0",
    );
}

#[test]
fn accepts_atomic_transactions() {
    assert_linearizable(
        "1..9 INCR {a}n; APPEND {a}s x = [:1, :1]
         1..9 INCR {a}n; APPEND {a}s y; = [:2, :2]
         10..11 MGET {a}n {a}s {a}t = [2, xy, nil]
         12..13 MSET {a}s p {a}t q = OK
         14..15 EXISTS {a}s {a}s {a}t = :3",
    );
}

#[test]
fn rejects_partial_transaction() {
    let violation = assert_violation(
        "1..9 SET {a}x 1; SET {a}y 1 = [OK, OK]
                         2..3 MGET {a}x {a}y = [1, nil]",
    );
    assert_eq!(violation.keys, ["{a}x", "{a}y"]);
}

#[test]
fn rejects_partial_unknown_transaction() {
    assert_violation(
        "1.. SET {a}x 1; SET {a}y 1;
         2..3 GET {a}x = 1
         4..5 GET {a}y = nil",
    );
}

#[test]
fn unrelated_keys_are_checked_separately() {
    let violation = assert_violation(
        "1..2 SET a 1 = OK
                         1..2 SET b 1 = OK
                         3..4 GET a = 1
                         3..4 GET b = nil",
    );
    assert_eq!((violation.keys, violation.operations), (vec!["b".into()], vec![1, 3]));
}

#[test]
fn accepts_timely_expiry() {
    assert_linearizable(
        "1..2 SET k a PX 100 = OK
         3..4 GET k = a
         102..103 GET k = nil
         104..105 APPEND k b = :1
         106..107 TTL k = :-1
         108..109 EXPIRE k 1 = :1
         110..111 PTTL k = :990
         112..113 PERSIST k = :1
         5000..5001 GET k = b
         5002..5003 GETEX k PX 5 = b
         5050..5051 TTL k = :-2",
    );
}

/// An unread `SET` must not be placed before a read that observes the key's expiry.
#[test]
fn accepts_expiry_before_overwrite() {
    assert_linearizable(
        "1..2 SET k a PX 2 = OK
         5..6 GET k = nil
         5..7 GET k = nil
         5..8 SET k b = OK",
    );
}

#[test]
fn rejects_early_expiry() {
    assert_violation(
        "1..2 SET k a PX 100 = OK
         3..4 GET k = nil",
    );
}

#[test]
fn rejects_resurrected_key() {
    assert_violation(
        "1..2 SET k a PX 100 = OK
         110..111 GET k = nil
         112..113 GET k = a",
    );
}

#[test]
fn late_expiry_needs_skew_bound() {
    let lines = history(
        "1..2 SET k a PX 100 = OK
         500..501 GET k = a",
    );
    assert!(check(&lines, &Budget::default()).is_linearizable());
    let bounded = |behind| {
        let behind = Some(Duration::from_millis(behind));
        let clocks = Clocks { behind, ..Clocks::default() };
        check(&lines, &Budget { clocks, ..Budget::default() })
    };
    assert!(matches!(bounded(390), Verdict::Violation(_)));
    assert!(bounded(398).is_linearizable());
}

#[test]
fn rejects_wrong_reply_type() {
    assert_violation("1..2 GET k = :1");
    assert_violation("1..2 DEL k = nil");
    assert_violation("1..2 SET k a; GET k = [OK]");
}

#[test]
fn exhausted_budget_is_inconclusive() {
    let lines = history(
        "1..9 SET k a = OK
         1..9 SET k b = OK
         10..11 GET k = a",
    );
    let budget = Budget { steps: 1, ..Budget::default() };
    let verdict = check(&lines, &budget);
    assert!(!verdict.is_linearizable());
    assert!(
        matches!(verdict, Verdict::NoVerdict(NoVerdict::OutOfBudget { operations: 3, .. })),
        "{verdict:?}"
    );
}

#[test]
fn unknown_command_is_inconclusive() {
    let verdict = check(&history("1..2 LPUSH k a = :1"), &Budget::default());
    assert!(
        matches!(verdict, Verdict::NoVerdict(NoVerdict::UnknownCommand { operation: 0, .. })),
        "{verdict:?}"
    );
}
