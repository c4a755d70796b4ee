use std::time::{Duration, Instant};

use super::order::{SearchResult, explain, search};
use super::*;
use crate::history::{Operation, Outcome, Request};

const STEPS_MAX: u64 = 10_000;

/// Creates an operation spanning `from` to `to`. A `reply` of `None` means an unknown outcome.
fn call(from: u64, to: u64, words: &[&str], reply: Option<Reply>) -> Operation {
    let request = Request::command(words);
    let outcome = reply.map_or(Outcome::Unknown, |reply| Outcome::Known { reply, at: to });
    Operation { client: from, request, call: from, outcome }
}

fn bulk(text: &'static str) -> Option<Reply> {
    Some(Reply::Bulk(text.into()))
}

fn number(number: i64) -> Option<Reply> {
    Some(Reply::Integer(number))
}

#[test]
fn element_is_popped_once() {
    let push = call(1, 2, &["RPUSH", "l", "a"], number(1));
    let pop = |from, reply| call(from, from + 5, &["BLPOP", "l", "0"], reply);
    let popped = || Some(bulk_array(["l".into(), "a".into()]));
    assert_eq!(search(&[push.clone(), pop(3, popped())], STEPS_MAX), SearchResult::Order);
    assert_eq!(
        search(&[push.clone(), pop(3, popped()), pop(4, None)], STEPS_MAX),
        SearchResult::Order
    );
    let twice = [push.clone(), pop(3, popped()), pop(4, popped())];
    assert_eq!(search(&twice, STEPS_MAX), SearchResult::None);
    assert!(explain(&twice, STEPS_MAX).contains("does not fit"));
    assert_eq!(search(&[push, pop(3, Some(Reply::Null))], STEPS_MAX), SearchResult::None);
}

#[test]
fn spop_may_return_any_member() {
    let add = call(1, 2, &["SADD", "s", "a", "b"], number(2));
    let pop = |reply| call(3, 4, &["SPOP", "s"], reply);
    for (reply, expected) in
        [("a", SearchResult::Order), ("b", SearchResult::Order), ("c", SearchResult::None)]
    {
        assert_eq!(search(&[add.clone(), pop(bulk(reply))], STEPS_MAX), expected, "{reply}");
    }
    // The outcome of the pop is unknown, so either element may be gone.
    let left = call(5, 6, &["SMEMBERS", "s"], Some(bulk_array(["b".into()])));
    assert_eq!(search(&[add, pop(None), left], STEPS_MAX), SearchResult::Order);
}

#[test]
fn script_is_atomic() {
    let script = ["EVAL", scripts::TAKE, "3", "l", "h", "z", "w"];
    let history = |owner| {
        [
            call(1, 2, &["RPUSH", "l", "a"], number(1)),
            call(3, 9, &script, bulk("a")),
            call(4, 5, &["LLEN", "l"], number(0)),
            call(6, 7, &["HGET", "h", "a"], owner),
        ]
    };
    assert_eq!(search(&history(bulk("w")), STEPS_MAX), SearchResult::Order);
    assert_eq!(search(&history(Some(Reply::Null)), STEPS_MAX), SearchResult::None);
}

#[test]
fn entry_is_pending_until_acknowledged() {
    let read = ["XREADGROUP", "GROUP", "g", "c", "COUNT", "1", "STREAMS", "q", ">"];
    let entry = Reply::Array(vec![Reply::Bulk("1-0".into()), bulk_array(["f".into(), "v".into()])]);
    let delivered = Reply::Array(vec![Reply::Bulk("q".into()), Reply::Array(vec![entry])]);
    let history = |pending| {
        [
            call(1, 2, &["XADD", "q", "1-*", "f", "v"], bulk("1-0")),
            call(3, 4, &["XGROUP", "CREATE", "q", "g", "0", "MKSTREAM"], Some(ok())),
            call(5, 6, &read, Some(Reply::Array(vec![delivered.clone()]))),
            call(7, 8, &["XACK", "q", "g", "1-0"], number(pending)),
        ]
    };
    assert_eq!(search(&history(1), STEPS_MAX), SearchResult::Order);
    assert_eq!(search(&history(0), STEPS_MAX), SearchResult::None);
}

#[test]
fn search_stops_at_budget() {
    let start = Instant::now();
    let adds = (0..60).map(|at| call(1, 9, &["RPUSH", "l", &at.to_string()], number(1)));
    let adds: Vec<Operation> = adds.collect();
    assert_ne!(search(&adds, 2000), SearchResult::Order);
    assert!(start.elapsed() < Duration::from_secs(20));
}
