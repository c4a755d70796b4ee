//! Function shipping: a command that is executed at its large value has the reply and the effects
//! that it has at the coordinator.

use std::sync::atomic::Ordering::Relaxed;

use kontiki_commands::command::txn::encoding::decode_field;
use kontiki_commands::command::txn::protocol::Part;
use kontiki_commands::{Plan, ScriptEffects, command};
use kontiki_types::{ClusterVersion, SplitMix64};

use crate::speculation::script;
use crate::support::group::{args, parsed};
use crate::support::two_groups::{Coordinator, OTHER, OWN};

/// `$` is any key, and `#` a small number. Other keys start with the letter of their type.
const REQUESTS: &[&str] = &[
    "SETBIT b# # 1",
    "GETBIT b# #",
    "APPEND b# #",
    "SETRANGE b# 4000# x",
    "GETRANGE b# 0 9",
    "BITCOUNT b#",
    "BITOP XOR b# b# b#",
    "GETEX b# PX 900#",
    "MGET b# {own}b b#",
    "MSETNX $ 1 $ 2",
    "SET $ # KEEPTTL",
    "SET $ #",
    "DEL $ $",
    "EXISTS $ $",
    "TYPE $",
    "PEXPIRE $ #",
    "PTTL $",
    "PERSIST $",
    "RENAME $ $",
    "COPY $ $ REPLACE",
    "MOVE $ 1",
    "STRLEN $",
    "RPUSH l# #",
    "LPOP l#",
    "LMOVE l# l# LEFT RIGHT",
    "LMOVE l# {own}l RIGHT LEFT",
    "LTRIM l# 1 -2",
    "LTRIM l# 0 3",
    "LRANGE l# -2 -1",
    "SADD s# #",
    "SMOVE s# s# #",
    "SMOVE s# {own}s #",
    "SINTERSTORE s# s# s#",
    "SCARD s#",
    "SORT s# BY nosort LIMIT 0 3 GET b* STORE b#",
    "HSET h# # #",
    "HINCRBY h# # 1",
    "HPEXPIRE h# # FIELDS 1 #",
    "HPTTL h# FIELDS 2 # #",
    "HLEN h#",
    "ZINCRBY z# 1.5 #",
    "ZRANK z# #",
    "ZMPOP 2 {own}z z# MAX",
    "ZRANGESTORE z# z# 0 90",
    "XADD x# * f #",
    "XREADGROUP GROUP g c COUNT 1 STREAMS x# >",
    "XREADGROUP GROUP g c COUNT 1 STREAMS x# {own}x x# > > >",
    "XREAD COUNT 1 STREAMS x# {own}x x# # # #",
    "XACK x# g #-0",
    "XPENDING x# g",
];

fn random_request(random: &mut SplitMix64, kind: char) -> String {
    // Commands on one type build on each other's results.
    let is_of_kind =
        |it: &&&str| it.contains(&format!(" {kind}#")) || !it.contains('#') || it.contains('$');
    let requests: Vec<_> = REQUESTS.iter().filter(is_of_kind).collect();
    let request = requests[random.below(requests.len() as u64) as usize];
    let expand = |letter| match letter {
        '$' if random.below(6) == 0 => format!("{{own}}{kind}"),
        '$' => format!("{kind}{}", random.below(3)),
        '#' => random.below(3).to_string(),
        letter => letter.to_string(),
    };
    let request: String = request.chars().map(expand).collect();
    // `COPY` refuses to parse with the same key twice.
    if command::parse(&args(&request), 0).is_ok() { request } else { random_request(random, kind) }
}

/// Returns a store whose keys with the numbers 0 and 1 are large.
fn filled_store() -> Coordinator {
    let store = Coordinator::at_version(u64::MAX, ClusterVersion::NEWEST);
    for (number, count) in [(0, 40), (1, 20), (2, 1)] {
        let element = |nth| format!("{nth:x>1024}");
        let pairs: String = (0..count).map(|nth| format!(" {nth} {}", element(nth))).collect();
        store.run(OTHER, &format!("SETRANGE b{number} {} x", count << 10));
        for command in ["RPUSH l", "SADD s", "HSET h", "ZADD z"] {
            store.run(OTHER, &format!("{command}{number}{pairs}"));
        }
        store.run(OTHER, &format!("HPEXPIRE h{number} 900{number} FIELDS 1 {number}"));
        for nth in 1..=count {
            store.run(OTHER, &format!("XADD x{number} {nth} f {}", element(nth)));
        }
        store.run(OTHER, &format!("XGROUP CREATE x{number} g 0"));
    }
    for request in ["SET {own}b value", "XADD {own}x 1 f v", "XGROUP CREATE {own}x g 0"] {
        store.run(OWN, request);
    }
    store
}

/// Returns the replies and the effects. Read sets may differ in the keys that a command names in vain.
fn results(plan: &Plan) -> impl PartialEq + use<> {
    let runs = ScriptEffects::decode(&plan.own.payload).unwrap().runs;
    let runs: Vec<_> = runs.into_iter().map(|run| (run.reply, run.commands)).collect();
    let part = plan.participants.get(&OTHER).map(|it| decode_field::<Part>(&it.payload).unwrap());
    (runs, part.map(|part| part.writes).unwrap_or_default())
}

#[test]
fn shipped_commands_match_local_execution() {
    let store = filled_store();
    for seed in 0..600 {
        let random = &mut SplitMix64::new(seed);
        let kind = b"blshzx"[seed as usize % 6].into();
        let mut batch: Vec<Vec<String>> = Vec::new();
        for _ in 0..=random.below(3) {
            batch.push((0..=random.below(9)).map(|_| random_request(random, kind)).collect());
        }
        let write = |requests: &Vec<String>| match requests.len() % 2 {
            0 => script(&requests.iter().map(|it| args(it)).collect::<Vec<_>>()),
            _ => {
                let commands = requests.iter().map(|it| parsed(it)).collect();
                command::Write::Exec { watched: Vec::new(), commands }
            }
        };
        let writes: Vec<_> = batch.iter().map(write).collect();
        let execute = |eager_bytes_max| {
            store.0.eager_bytes_max.store(eager_bytes_max, Relaxed);
            let execution = store.execute(&writes);
            (execution.outcomes, execution.plan)
        };
        let (outcomes, local) = execute(u64::MAX);
        for eager_bytes_max in [0, 16 << 10] {
            let (shipped_outcomes, shipped) = execute(eager_bytes_max);
            assert_eq!(shipped_outcomes, outcomes, "seed {seed}: {batch:?}");
            assert!(shipped.as_ref().map(results) == local.as_ref().map(results), "{batch:?}");
            let deadline = |plan: &Option<Plan>| {
                let part = plan.as_ref()?.participants.get(&OTHER)?;
                part.valid_until
            };
            let (shipped, local) = (deadline(&shipped), deadline(&local));
            assert!(
                local.is_none_or(|local| shipped.is_some_and(|it| it <= local)),
                "{shipped:?}, {local:?} at {eager_bytes_max}: {batch:?}"
            );
        }
    }
    assert!(store.0.shipments.load(Relaxed) > 1000);
}

#[test]
fn a_long_series_of_commands_fetches_the_value_once() {
    let store = Coordinator::at_version(u64::MAX, ClusterVersion::NEWEST);
    store.run(OTHER, "SETRANGE bits 1000000 x");
    let fetched = |count: usize| {
        let requests: Vec<_> =
            (0..count).map(|bit| args(&format!("SETBIT bits {bit} 1"))).collect();
        store.plan(script(&requests));
        (store.0.shipments.swap(0, Relaxed), store.0.fetched_bytes.swap(0, Relaxed))
    };
    assert!(matches!(fetched(5), (5, ..1000)));
    assert!(matches!(fetched(2000), (..50, 1_000_000..1_100_000)));
}

#[test]
fn nothing_is_withheld_before_cluster_version_7() {
    let store = Coordinator::at_version(u64::MAX, ClusterVersion::SIXTH);
    store.run(OTHER, "SETRANGE bits 100000 x");
    store.plan(script(&[args("EXISTS bits")]));
    assert!(store.0.fetched_bytes.load(Relaxed) > 100_000);
}
