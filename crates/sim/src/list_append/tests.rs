use std::collections::BTreeMap;

use bytes::Bytes;

use super::*;

const SERIALIZABILITY: &str = "Strict serializability";

/// Checks transactions such as `1-2 a0=1 r1=0.0,2.1`: the times of invocation and reply, an append
/// to list 0 that returns 1, and a read of list 1. A reply time of `?` is unknown, and `!` refused.
fn verdict(history: &[&str]) -> Result<(), &'static str> {
    let mut workload = ListAppend::new(Random::new(1));
    let mut outcomes = Vec::new();
    for line in history {
        let mut words = line.split(' ');
        let (invoked, returned) = words.next().unwrap().split_once('-').unwrap();
        let parse = |word: &str| {
            let (is_append, result) = (word.starts_with('a'), word.get(3..).unwrap_or(""));
            let elements = result.split_terminator(',').map(|it| Reply::Bulk(it.to_owned().into()));
            let reply = result.parse().map_or(Reply::Array(elements.collect()), Reply::Integer);
            (Access { list: word[1..2].parse().unwrap(), is_append, seen: None }, reply)
        };
        let (accesses, replies) = words.map(parse).unzip();
        let outcome = match returned {
            "?" => Outcome::Unknown,
            "!" => Outcome::Refused { reason: "CLUSTERDOWN".into(), at: 0 },
            at => known(replies, at.parse().unwrap()),
        };
        outcomes.push((workload.begin(accesses, invoked.parse().unwrap()).0, outcome));
    }
    let completed =
        outcomes.into_iter().try_for_each(|(it, outcome)| workload.complete(it, outcome));
    completed.and_then(|()| workload.check()).map_err(|violation| violation.property)
}

fn known(mut replies: Vec<Reply>, at: u64) -> Outcome {
    let reply = if replies.len() == 1 { replies.remove(0) } else { Reply::Array(replies) };
    Outcome::Known { reply, at }
}

#[test]
fn accepts_valid_histories() {
    for history in [
        &[][..],
        &["1-4 a0=1", "2-3 r0=", "2-3 r0=0.0"],
        &["1-2 r0= a0=1 r0=0.1 a0=2"],
        // An unknown transaction takes effect late, or never.
        &["1-? a0 a1", "2-3 r1=", "4-5 r0=0.0"],
        &["1-? a0 a1", "2-3 r0= r1="],
        // Its element may be the one that nobody has read.
        &["1-? a0 a1", "2-3 a0=2 r1=0.1"],
    ] {
        assert_eq!(verdict(history), Ok(()), "{history:?}");
    }
}

#[test]
fn detects_each_anomaly() {
    for (anomaly, history, property) in [
        ("lost append", &["1-2 a0=1", "3-4 a0=1"][..], "No append is lost or reordered"),
        ("stale read", &["1-2 a0=1", "3-4 a1=1", "5-6 r0="], SERIALIZABILITY),
        ("read from the future", &["3-4 a0=1", "1-2 r0=0.0"], SERIALIZABILITY),
        ("write cycle", &["1-9 a0=1 a1=2", "1-9 a0=2 a1=1"], SERIALIZABILITY),
        ("intermediate read", &["1-9 a0=1 a0=2", "1-9 r0=0.0"], SERIALIZABILITY),
        ("circular flow", &["1-9 a0=1 r1=1.0", "1-9 a1=1 r0=0.0"], SERIALIZABILITY),
        ("read skew", &["1-9 a0=1 a1=1", "1-9 r0=0.0 r1="], SERIALIZABILITY),
        ("write skew", &["1-9 r0= a1=1", "1-9 r1= a0=1"], SERIALIZABILITY),
        ("half of an unknown", &["1-? a0 a1", "2-3 r0=0.0", "4-5 r1="], SERIALIZABILITY),
        ("aborted read", &["1-! a0", "2-3 r0=0.0"], "A refused write has no effect"),
        ("duplicate", &["1-? a0", "2-3 r0=0.0,0.0"], "A write takes effect once"),
        ("own write missed", &["1-2 a0=1 r0="], "A transaction is isolated"),
        ("foreign element", &["1-2 a0=1", "3-4 r1=0.0"], "Valid transactions run"),
    ] {
        assert_eq!(verdict(history), Err(property), "{anomaly}");
    }
}

#[test]
fn long_history_is_valid_until_one_read_is_stale() {
    let mut workload = ListAppend::new(Random::new(7));
    let mut store: BTreeMap<Bytes, Vec<Reply>> = BTreeMap::new();
    for now in 0..10_000 {
        let (invocation, _) = workload.invoke(now);
        let transaction = workload.transactions.last_mut().unwrap();
        transaction.is_script = false;
        let execute = |words: &Vec<Bytes>| {
            let list = store.entry(words[1].clone()).or_default();
            if words[0] == "LRANGE" {
                return Reply::Array(list.clone());
            }
            list.push(Reply::Bulk(words[2].clone()));
            Reply::Integer(list.len() as i64)
        };
        let replies = transaction.request().commands().iter().map(execute).collect();
        let outcome = if now % 13 == 0 { Outcome::Unknown } else { known(replies, now + now % 5) };
        workload.complete(invocation, outcome).unwrap();
    }
    assert_eq!(workload.check(), Ok(()));
    let (stale, _) = workload.begin(vec![Access { list: 3, is_append: false, seen: None }], 20_000);
    workload.complete(stale, known(vec![Reply::Array(Vec::new())], 20_001)).unwrap();
    let violation = workload.check().unwrap_err();
    assert!(violation.seen.contains("T10000") && violation.seen.lines().count() < 8, "{violation}");
}
