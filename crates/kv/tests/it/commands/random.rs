//! Randomized differential tests against Redis 7.4, and against later servers for their additions.
//!
//! A mismatch is shrunk to a few commands that reproduce it. Set `KONTIKI_ACCEPTANCE=full` to run a
//! million commands.

use std::time::{Duration, Instant};

use kontiki_values::Reply;

use crate::support::group::Group;
use crate::support::pair::{Difference, Pair, Request};
use crate::support::redis::{Protocol, Server};
use crate::support::requests::{
    FAMILIES, Family, LATER_FAMILIES, Random, request, unmixed_request,
};

/// A single request or a transaction.
#[derive(Clone, Debug)]
enum Step {
    Single(Request),
    Transaction(Vec<Request>),
    Select(u8),
}

#[test]
fn random_commands_match_redis() {
    let commands = kontiki_testkit::form::scaled(4000, 500);
    let Some(server) = Server::start() else { return };
    for (seed, protocol) in [(1, Protocol::Resp2), (2, Protocol::Resp3)] {
        for family in FAMILIES {
            println!("seed {seed}, {}", family.name);
            let mut random = Random(seed);
            let steps: Vec<Step> = (0..commands).map(|_| step(family, &mut random)).collect();
            compare(&server, protocol, steps);
        }
    }
}

#[test]
fn later_commands_match_their_servers() {
    let commands = kontiki_testkit::form::scaled(20_000, 1500);
    for (reference, family) in LATER_FAMILIES {
        let Some(server) = Server::start_reference(*reference) else { continue };
        for (seed, protocol) in [(1, Protocol::Resp2), (2, Protocol::Resp3)] {
            let mut random = Random(seed);
            let steps = (0..commands).map(|_| Step::Single(unmixed_request(family, &mut random)));
            compare(
                &server,
                protocol,
                [Step::Select(seed as u8 - 1)].into_iter().chain(steps).collect(),
            );
        }
    }
}

/// Keys change their type back and forth.
#[test]
fn mixed_type_commands_match_redis() {
    const COMMANDS: usize = 10_000;
    const COMMANDS_PER_FAMILY: u64 = 300;
    let seeds = kontiki_testkit::form::scaled(100, 1);
    let Some(server) = Server::start() else { return };
    for seed in 0..seeds {
        println!("seed {seed}");
        let mut random = Random(seed);
        let mut family = &FAMILIES[0];
        let steps = (0..COMMANDS).map(|_| {
            if random.below(COMMANDS_PER_FAMILY) == 0 {
                family = &FAMILIES[random.below(FAMILIES.len() as u64) as usize];
            }
            step(family, &mut random)
        });
        let protocol = if seed % 2 == 0 { Protocol::Resp2 } else { Protocol::Resp3 };
        compare(&server, protocol, steps.collect());
    }
    println!("figure commands {}", seeds as usize * COMMANDS);
}

/// The comparison omits such an index, which Redis truncates.
#[test]
fn lset_rejects_an_index_beyond_32_bits() {
    let mut group = Group::new();
    group.run("RPUSH list a b c");
    for index in [i64::MIN, (1 << 32) + 1, i64::MAX] {
        let reply = group.run(&format!("LSET list {index} x"));
        assert_eq!(reply, Reply::Error("ERR index out of range".into()));
    }
}

/// The databases under test.
const DATABASES: [u8; 3] = [0, 1, 15];

fn step(family: &Family, random: &mut Random) -> Step {
    match random.below(100) {
        0 => Step::Select(random.pick(&DATABASES)),
        1..=5 => Step::Transaction((0..random.below(5)).map(|_| request(family, random)).collect()),
        _ => Step::Single(request(family, random)),
    }
}

/// Runs the steps. On a mismatch, shrinks them and panics.
fn compare(server: &Server, protocol: Protocol, mut steps: Vec<Step>) {
    let Some(mut difference) = run(server, protocol, &mut steps) else { return };
    let deadline = Instant::now() + Duration::from_secs(60);
    let mut chunk_len = steps.len().div_ceil(2);
    while Instant::now() < deadline {
        let mut index = 0;
        while index < steps.len() {
            let mut shrunk = steps.clone();
            shrunk.drain(index..(index + chunk_len).min(steps.len()));
            match run(server, protocol, &mut shrunk) {
                Some(found) => (steps, difference) = (shrunk, found),
                None => index += chunk_len,
            }
        }
        if chunk_len == 1 {
            break;
        }
        chunk_len = chunk_len.div_ceil(2);
    }
    let steps: Vec<String> = steps.iter().map(|step| format!("{step:?}\n")).collect();
    panic!("{}{}", steps.concat(), difference.0);
}

/// Runs the steps on an empty store. Returns the first mismatch, and truncates the steps after it.
fn run(server: &Server, protocol: Protocol, steps: &mut Vec<Step>) -> Option<Difference> {
    let mut pair = Pair::new(server, protocol);
    for (index, step) in steps.iter().enumerate() {
        let result = match step {
            Step::Single(request) => pair.compare(request),
            Step::Transaction(requests) => pair.transaction(requests),
            Step::Select(database) => {
                pair.select(*database);
                Ok(())
            }
        };
        if let Err(difference) = result {
            steps.truncate(index + 1);
            return Some(difference);
        }
    }
    pair.compare_states(&DATABASES).err()
}
