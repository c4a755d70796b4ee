//! Scalability tests: thousands of operations on one key, within a bounded number of steps.

use std::collections::BTreeMap;

use bytes::Bytes;
use kontiki_resp::Reply;
use kontiki_sim::history::{History, Operation, Outcome, Request};
use kontiki_sim::linearizability::{Budget, Verdict, check};
use kontiki_sim::random::Random;

use super::history;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Mix {
    Register,
    Counter,
    Log,
    Everything,
}

/// Generates a linearizable single-key history from `clients` sequential clients. One call in
/// `unknown` gets no reply, and its client continues under a new id.
fn generate(mix: Mix, seed: u64, operations: usize, clients: usize, unknown: u64) -> History {
    let mut random = Random::new(seed);
    let mut value: Option<Vec<u8>> = None;
    let mut history = History::default();
    // The time at which each client is free again, and the unacknowledged writes that take effect
    // later.
    let mut free: Vec<u64> = vec![0; clients];
    let mut late: BTreeMap<(u64, usize), Vec<String>> = BTreeMap::new();
    // Order the operations by their linearization points.
    let mut planned: Vec<(u64, u64, u64, usize)> = (0..operations)
        .map(|at| {
            let client = at % clients;
            let call = free[client] + random.below(100);
            let point = call + random.below(1000);
            let returned = point + random.below(1000);
            free[client] = returned + 1;
            (point, call, returned, at)
        })
        .collect();
    planned.sort_unstable();
    for (point, call, returned, at) in planned {
        while let Some(entry) = late.first_entry().filter(|entry| entry.key().0 <= point) {
            let words = entry.remove();
            execute(&mut value, &words);
        }
        let words = command(mix, &mut random, at);
        let outcome = if random.below(unknown) == 0 {
            if random.chance(500) {
                late.insert((point + random.below(5000), at), words.clone());
            }
            Outcome::Unknown
        } else {
            Outcome::Known { reply: execute(&mut value, &words), at: returned }
        };
        let words = words.into_iter().map(Bytes::from).collect();
        let client = (at % clients) as u64;
        history.push(Operation { client, request: Request::Command(words), call, outcome });
    }
    // Finish with a read of the final value.
    let end = free.iter().max().copied().unwrap_or(0) + 10_000;
    for (_, words) in late {
        execute(&mut value, &words);
    }
    let words = ["GET".to_owned(), "k".to_owned()];
    let outcome = Outcome::Known { reply: execute(&mut value, &words), at: end + 1 };
    history.push(Operation::command(0, &["GET", "k"], end, outcome));
    history
}

fn command(mix: Mix, random: &mut Random, index: usize) -> Vec<String> {
    let line = match (mix, random.below(10)) {
        (_, 0..4) => "GET k".to_owned(),
        (Mix::Register, _) => format!("SET k {index}"),
        (Mix::Counter, _) => "INCR k".to_owned(),
        (Mix::Log, _) => format!("APPEND k <{index}>"),
        (Mix::Everything, 4) => format!("SET k {index}"),
        (Mix::Everything, 5) => "INCR k".to_owned(),
        (Mix::Everything, 6) => format!("APPEND k {}", index % 7),
        (Mix::Everything, 7) => "GETDEL k".to_owned(),
        (Mix::Everything, 8) => format!("SET k {index} NX"),
        (Mix::Everything, _) => "STRLEN k".to_owned(),
    };
    line.split(' ').map(str::to_owned).collect()
}

fn execute(value: &mut Option<Vec<u8>>, words: &[String]) -> Reply {
    let bulk = |value: &Option<Vec<u8>>| match value {
        Some(value) => Reply::Bulk(value.clone().into()),
        None => Reply::Null,
    };
    let number = value.as_ref().map_or(Some(0), |value| {
        let text = std::str::from_utf8(value).ok()?;
        text.parse::<i64>().ok().filter(|number| number.to_string() == text)
    });
    match words[0].as_str() {
        "GET" => bulk(value),
        "STRLEN" => Reply::Integer(value.as_ref().map_or(0, Vec::len) as i64),
        "GETDEL" => bulk(&value.take()),
        "SET" if words.len() == 4 && value.is_some() => Reply::Null,
        "SET" => {
            *value = Some(words[2].clone().into());
            Reply::Simple("OK".into())
        }
        "APPEND" => {
            let value = value.get_or_insert_default();
            value.extend_from_slice(words[2].as_bytes());
            Reply::Integer(value.len() as i64)
        }
        _ => match number.and_then(|number| number.checked_add(1)) {
            Some(sum) => {
                *value = Some(sum.to_string().into());
                Reply::Integer(sum)
            }
            None => Reply::Error("ERR value is not an integer or out of range".into()),
        },
    }
}

/// Checks a history within a step budget, which is machine-independent.
fn check_within(history: &History, steps: u64) -> Verdict {
    check(history, &Budget { steps, ..Budget::default() })
}

#[test]
fn five_thousand_operations_on_one_key() {
    for mix in [Mix::Register, Mix::Counter, Mix::Log, Mix::Everything] {
        for seed in 1..=3 {
            let history = generate(mix, seed, 5_000, 8, 100);
            let verdict = check_within(&history, 1_000_000);
            assert!(verdict.is_linearizable(), "{verdict:?}");
        }
    }
}

/// Replaces the last reply with a much older one.
#[test]
fn finds_stale_read_in_long_history() {
    for mix in [Mix::Register, Mix::Counter, Mix::Log] {
        for seed in 1..=2 {
            let mut history = generate(mix, seed, 2_000, 8, 100);
            let reads = |operation: &&Operation| {
                matches!(operation.outcome, Outcome::Known { reply: Reply::Bulk(_), .. })
            };
            let early = history.operations.iter().filter(reads).nth(200).expect("a read").clone();
            let at = early.returned().expect("a return");
            let last = history.operations.last_mut().expect("the last");
            let Outcome::Known { at: last_at, .. } = last.outcome else { panic!("an answer") };
            last.outcome = match early.outcome {
                Outcome::Known { reply, .. } => Outcome::Known { reply, at: last_at },
                other => other,
            };
            assert!(last_at > at + 10_000);
            match check_within(&history, 5_000_000) {
                Verdict::Violation(violation) => {
                    assert_eq!(violation.stuck, [2_000], "{violation}");
                    assert!(violation.order.len() > 1_900, "{violation}");
                }
                other => panic!("{other:?}"),
            }
        }
    }
}

/// In both histories, placing `b` too early is a dead end, with many unknown writes left that
/// cannot help.
#[test]
fn unknown_ttl_writes_do_not_explode_search() {
    let unknown: String = (0..30)
        .map(|index| format!("{index}.. PEXPIRE k {}\n{index}.. PERSIST k\n", 2000 + index))
        .collect();
    let read_later = "100..101 SET k a PX 9000 = OK
         110..120 SET k b PX 9000 = OK
         110..120 SET k c PX 9000 = OK
         130..131 PERSIST k = :1
         140..141 GET k = b";
    let gone_before = "100..101 SET k a PX 1000 = OK
         110..3000 SET k b PX 9000 = OK
         120..3000 GET k = nil
         3010..3011 GET k = b";
    for lines in [read_later, gone_before] {
        let verdict = check_within(&history(&format!("{unknown}{lines}")), 20_000);
        assert!(verdict.is_linearizable(), "{verdict:?}");
    }
}
