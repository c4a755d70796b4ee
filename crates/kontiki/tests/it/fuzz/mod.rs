//! A seeded fuzzer for the Redis commands, against a real sharded cluster.
//!
//! Requests are generated from the command table, so a new command is covered without a change
//! here. They are sent alone, in MULTI, from scripts and functions, and as restricted users. The
//! fuzzer checks that
//! - no node exits, or uses more than 1.5 times its `memory`;
//! - every request gets a well-formed reply, and a bystander does not wait for long;
//! - restricted users neither see nor change protected data;
//! - a restart, and a backup followed by a restore, preserve all data.
//!
//! `KONTIKI_FUZZ_SEED` and `KONTIKI_FUZZ_REQUESTS` override the seed and the number of requests.

mod fixture;
mod generator;
mod grammar;
mod machine;
mod parsing;
mod session;
mod values;
mod watchdog;

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::Ordering;
use std::thread;
use std::time::{Duration, Instant, SystemTime};

use bytes::Bytes;
use kontiki_commands::table::{Entry, Flag};
use kontiki_resp::Reply;
use kontiki_sim::random::Random;
use kontiki_testkit::form::parameter;
use kontiki_testkit::shape::Shape;

use crate::support::{Cluster, TIMEOUT, figure, is_full, kontiki, scaled, temp_dir, until};
use fixture::{DEFAULT, RESTRICTED, Role};
use generator::Request;
use grammar::Grammar;
use session::{abbreviate, contains, exchange, words};
use values::pick;
use watchdog::{MEMORY_MIB, Watchdog};

/// Requests per round. Each round has a new cluster and the next seed, so it can be replayed
/// independently.
const ROUND_REQUESTS: u64 = 20_000;

/// Time after which a blocked command's connection is dropped.
const BLOCKED_TIMEOUT: Duration = Duration::from_millis(50);

fn setting(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|number| number.parse().expect("a number"))
}

fn seed() -> u64 {
    setting("KONTIKI_FUZZ_SEED").unwrap_or(1)
}

/// The requests of one connection.
struct Case {
    role: &'static Role,
    pipeline: Vec<Request>,
    /// The commands that were generated for it.
    entries: Vec<&'static Entry>,
    may_block: bool,
}

/// The source of cases. It deals commands from a shuffled deck, so that even a short run has every
/// command.
struct CaseGenerator {
    random: Random,
    grammars: Vec<Grammar>,
    deck: Vec<usize>,
}

impl CaseGenerator {
    fn next_request(&mut self, role: &Role) -> (&'static Entry, Request) {
        if self.deck.is_empty() {
            self.deck.extend(0..self.grammars.len());
        }
        let index = self.deck.swap_remove(self.random.below(self.deck.len() as u64) as usize);
        let grammar = &self.grammars[index];
        (grammar.entry, generator::request(grammar, role.targets_protected_keys, &mut self.random))
    }

    fn case(&mut self) -> Case {
        let role =
            if self.random.chance(300) { pick(&mut self.random, &RESTRICTED) } else { &DEFAULT };
        let mut pipeline = Vec::new();
        if role.rules.is_some() {
            pipeline.push(words(&format!("AUTH {0} {0}", role.name)));
        }
        if self.random.chance(300) {
            pipeline.push(words("HELLO 3"));
        }
        if role.may_select && self.random.chance(200) {
            pipeline.push(words("SELECT 1"));
        }
        let (entry, request) = self.next_request(role);
        if entry.name == "publish" && self.random.chance(500) {
            // Publishing costs little unless there is a pattern to match. RESP3 allows both on one
            // connection.
            let subscribe = vec!["PSUBSCRIBE".into(), values::pattern(&mut self.random)];
            pipeline.extend([words("HELLO 3"), subscribe]);
        }
        let mut entries = vec![entry];
        let is_small = request.iter().map(|arg| arg.len() + 8).sum::<usize>() < 1000;
        let times = if is_small && self.random.chance(15) {
            *pick(&mut self.random, &[100, 2000])
        } else {
            1
        };
        let mut may_block = false;
        match self.random.below(4) {
            0 | 1 => {
                may_block = entry.is(Flag::Blocking);
                pipeline.push(request);
            }
            2 => {
                pipeline.push(words("MULTI"));
                pipeline.extend(vec![request; times]);
                // AUTH and RESET may legitimately change the user, and DISCARD lets a later command
                // block.
                let ends = |entry: &Entry| {
                    entry.is(Flag::NoAuth) || ["exec", "discard"].contains(&entry.name)
                };
                while !entries.iter().any(|entry| ends(entry)) && self.random.chance(600) {
                    let (entry, request) = self.next_request(role);
                    entries.push(entry);
                    pipeline.push(if self.random.chance(200) {
                        self.scripted(request, 1)
                    } else {
                        request
                    });
                }
                pipeline.push(words("EXEC"));
            }
            _ => pipeline.push(self.scripted(request, times)),
        }
        Case { role, pipeline, entries, may_block }
    }

    /// Wraps a request in a script or function call, with or without declaring its keys.
    fn scripted(&mut self, request: Request, times: usize) -> Request {
        let (command, program) = *pick(
            &mut self.random,
            &[
                ("EVAL", fixture::RUN),
                ("EVAL", fixture::RUN),
                ("EVAL_RO", fixture::RUN),
                ("FCALL", "run"),
            ],
        );
        let declared =
            kontiki_commands::table::keys_of(&request).ok().filter(|_| self.random.chance(500));
        let keys: Vec<Bytes> = declared.into_iter().flatten().cloned().collect();
        let head = vec![command.into(), program.into(), keys.len().to_string().into()];
        [head, keys, vec![times.to_string().into()], request].concat()
    }
}

/// Sends `count` requests, and returns how many cases were answered without an error.
fn fuzz(cluster: &Cluster, watchdog: &Watchdog, seed: u64, count: u64) -> u64 {
    let mut cases =
        CaseGenerator { random: Random::new(seed), grammars: grammar::all(), deck: Vec::new() };
    let admin = &cluster.nodes[0].resp;
    let (mut sent, mut succeeded, mut protected) = (0, 0, None);
    while sent < count && !watchdog.is_stopped() {
        let expected = protected.get_or_insert_with(|| {
            fixture::install(admin);
            fixture::protected(admin)
        });
        let Case { role, pipeline, entries, may_block } = cases.case();
        let node = pick(&mut cases.random, &cluster.nodes);
        sent += entries.len() as u64;
        watchdog.begin(format!("request {sent} of seed {seed}: {}", abbreviate(&pipeline)));
        let start = Instant::now();
        let replies = match exchange(
            &node.resp,
            &pipeline,
            if may_block { BLOCKED_TIMEOUT } else { TIMEOUT },
        ) {
            Ok(replies) => replies,
            Err(error) if may_block && error.kind() == ErrorKind::WouldBlock => Vec::new(),
            Err(error) => {
                watchdog.report(&format!("no valid reply: {error}"));
                Vec::new()
            }
        };
        if start.elapsed() > Duration::from_secs(2) {
            println!("request {sent} took {:?}: {}", start.elapsed(), abbreviate(&pipeline));
        }
        // The cluster is healthy, so a request that times out has either stalled it or can never
        // finish. The trailing space excludes INFO's `errorstat_CLUSTERDOWN:`.
        let timed_out =
            |reply| ["UNKNOWN outcome", "CLUSTERDOWN "].iter().any(|code| contains(reply, code));
        if is_full() && replies.iter().any(timed_out) {
            watchdog.report("the request timed out");
        }
        succeeded += u64::from(!replies.iter().any(|reply| matches!(reply, Reply::Error(_))));

        if role.rules.is_none() {
            // Commands such as FLUSHALL, SWAPDB and FUNCTION FLUSH destroy the fixture.
            if entries.iter().any(|entry| entry.is(Flag::Write) && entry.key_specs.is_empty()) {
                protected = None;
            }
            continue;
        }
        // After a failed login, the pipeline has run as `default`.
        if matches!(replies.first(), Some(Reply::Error(_))) {
            protected = None;
            continue;
        }
        if role.canaries.iter().any(|canary| replies.iter().any(|reply| contains(reply, canary))) {
            watchdog.report(&format!("user {} has read protected data", role.name));
        }
        if !watchdog.is_stopped() && fixture::protected(admin) != *expected {
            watchdog.report(&format!("user {} has changed protected data", role.name));
            protected = None;
        }
    }
    succeeded
}

fn start(data: &Path, dir: &Path) -> Cluster {
    let mut program = Command::new("bash");
    program.args(["-c", &format!("exec \"$0\" \"$@\" --memory {MEMORY_MIB}MiB")]).arg(kontiki());
    Cluster::with_shape(program, Shape::new(3, 3).or_selected(), data, dir)
}

fn run(arguments: &[&str], paths: &[&Path]) {
    let output =
        Command::new(kontiki()).args(arguments).args(paths).output().expect("run the command");
    assert!(output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
}

fn assert_same(before: &BTreeMap<String, String>, after: &BTreeMap<String, String>, event: &str) {
    for name in before.keys().chain(after.keys()) {
        assert_eq!(after.get(name), before.get(name), "{name} after the {event}");
    }
}

fn round(watchdog: &Watchdog, seed: u64, count: u64) {
    println!(
        "replay: KONTIKI_FUZZ_SEED={seed} KONTIKI_FUZZ_REQUESTS={count} \
         cargo test -p kontiki -- --include-ignored fuzz::"
    );
    let (_root, dir) = temp_dir();
    let (data, backup, restored) = (dir.join("data"), dir.join("backup"), dir.join("restored"));
    let started_at = SystemTime::now();

    let cluster = start(&data, &dir);
    let before = watchdog.guard(&cluster, || {
        let succeeded = thread::scope(|scope| {
            let fuzzer = scope.spawn(|| fuzz(&cluster, watchdog, seed, count));
            watchdog.run_bystander(&cluster, TIMEOUT / 2, || fuzzer.is_finished());
            fuzzer.join().expect("the fuzzer ends")
        });
        assert!(!watchdog.is_stopped(), "{}", watchdog.findings().join("\n"));
        figure("fuzzing_seconds", started_at.elapsed().unwrap_or_default().as_secs());
        figure("cases_without_error", succeeded);
        assert!(succeeded >= count / 5, "only {succeeded} cases got past the parser and the ACL");
        // A write whose connection was dropped may still be in flight.
        let snapshot = || fixture::snapshot(&cluster.nodes[0].resp, started_at);
        until("a quiet store", || Some(snapshot()).filter(|first| *first == snapshot()))
    });
    cluster.kill_all();

    watchdog.begin("the restart and the backup".to_owned());
    let cluster = start(&data, &dir);
    watchdog.guard(&cluster, || {
        assert_same(&before, &fixture::snapshot(&cluster.nodes[1].resp, started_at), "restart");
        run(&["backup", "--addr", &cluster.nodes[2].grpc], &[&backup]);
    });
    drop(cluster);

    watchdog.begin("the restore".to_owned());
    let cluster = start(&restored, &dir);
    watchdog.guard(&cluster, || {
        run(&["restore", "--addr", &cluster.nodes[0].grpc], &[&backup]);
        assert_same(&before, &fixture::snapshot(&cluster.nodes[2].resp, started_at), "restore");
    });
}

#[test]
#[ignore = "slow"]
fn requests_harm_neither_nodes_clients_nor_data() {
    let count =
        setting("KONTIKI_FUZZ_REQUESTS").unwrap_or(parameter("REQUESTS", scaled(10_000, 2000)));
    let watchdog = Watchdog::default();
    for (seed, sent) in (seed()..).zip((0..count).step_by(ROUND_REQUESTS as usize)) {
        round(&watchdog, seed, ROUND_REQUESTS.min(count - sent));
    }
    figure("requests", count);
    figure("peak_memory_mib", watchdog.peak_mib.load(Ordering::Relaxed));
    figure("longest_bystander_wait_ms", watchdog.longest_wait_ms.load(Ordering::Relaxed));
    let findings = watchdog.findings();
    assert!(findings.is_empty(), "{}", findings.join("\n"));
}
