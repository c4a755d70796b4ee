//! Randomized differential tests against Redis 7.4, and against later servers for their additions.
//!
//! A mismatch is shrunk to a few commands that reproduce it. Set `KONTIKI_ACCEPTANCE=full` to run a
//! million commands.

use kontiki_values::Reply;

use crate::support::group::Group;
use crate::support::pair::Pair;
use crate::support::random_steps::{Step, check_steps, step};
use crate::support::redis::{Protocol, Server};
use crate::support::requests::{FAMILIES, LATER_FAMILIES, Random, unmixed_request};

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

fn compare(server: &Server, protocol: Protocol, steps: Vec<Step>) {
    check_steps(steps, || Pair::new(server, protocol));
}
