//! `recover-with-loss` after `kill -9` of all nodes, during transactions and slot migrations.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use kontiki_testkit::process::Process;
use kontiki_testkit::wait;
use kontiki_types::SplitMix64;

use crate::support::{Client, Cluster, Nodes, TIMEOUT, kontiki, run, scaled, temp_dir};

const WRITERS: usize = 12;
/// The number of keys that are written once, and spread over all slots.
const KEYS: usize = 200;
/// The failpoints at which the migration stops. The last is never reached.
const STAGES: [&str; 6] = [
    "source-complete",
    "source-committed",
    "source-frozen",
    "source-dropped",
    "source-copying",
    "none",
];

/// Returns a writer's counters, which are in two or three groups.
fn counters(writer: usize) -> Vec<String> {
    let tags = ["ab", "bc", "ca", "abc"][writer % 4].chars();
    tags.map(|tag| format!("{{{tag}}}{writer}")).collect()
}

/// Increments a writer's counters in transactions, until the node dies or an outcome is unknown.
fn write(
    mut client: Client,
    writer: usize,
    extra: &[&str],
    acknowledged: &AtomicU64,
) -> Option<()> {
    let mut run = |command: &[&str]| client.try_run(command).ok()?.ok();
    loop {
        run(&["MULTI"])?;
        counters(writer).iter().try_for_each(|key| run(&["INCR", key]).map(drop))?;
        run(extra)?;
        run(&["EXEC"])?;
        acknowledged.fetch_add(1, Ordering::Relaxed);
    }
}

/// Runs a cluster in `dir`, and kills it. Returns each writer's acknowledged transactions.
fn crash(dir: &Path, seed: u64) -> [u64; WRITERS] {
    let stage = STAGES[seed as usize % STAGES.len()];
    fs::write(dir.join(stage), "").expect("a failpoint");
    let mut nodes = Nodes::new();
    nodes.dir = dir.to_owned();
    for id in 1..=3 {
        let mut node = nodes.command(id, 3, &["--groups", "3"]);
        node.env("KONTIKI_MOVE_STOPS", dir);
        nodes.spawn(id, node);
    }
    nodes.await_ready();
    nodes.client(1).fill(KEYS, "v");
    let mut command = Command::new(kontiki());
    command.args(["cluster", "move", "--slots", "0-255", "--to", "2", "--addr", &nodes.grpc(1)]);
    let _migration = Process::start(command, &dir.join("move"));
    let is_stopped = || (1..=3).any(|id| dir.join(format!("{stage}.{id}")).exists());
    wait::until(stage, TIMEOUT, || (stage == "none" || is_stopped()).then_some(()));

    let (acknowledged, large) = (<[AtomicU64; WRITERS]>::default(), "x".repeat(1200 << 10));
    thread::scope(|scope| {
        for (writer, acknowledged) in acknowledged.iter().enumerate() {
            let extra = match writer {
                // A participant stages this value in chunks.
                0 => vec!["SET", "{a}large", &large],
                // This locks all groups, which is impossible during a cutover.
                1 if stage == "none" => vec!["SWAPDB", "1", "2"],
                _ => vec!["PING"],
            };
            let client = nodes.client(writer as u64 % 3 + 1);
            scope.spawn(move || write(client, writer, &extra, acknowledged));
        }
        let target = 30 + SplitMix64::new(seed).number() % 100;
        let total = || acknowledged.iter().map(|it| it.load(Ordering::Relaxed)).sum::<u64>();
        let reached =
            wait::poll(TIMEOUT, Duration::from_millis(3), || (total() >= target).then_some(()));
        // The nodes die one by one, which leaves their logs with different tails.
        (0..3).for_each(|offset| nodes.kill((seed + offset) % 3 + 1));
        assert!(reached.is_some(), "only {} transactions", total());
    });
    acknowledged.map(AtomicU64::into_inner)
}

#[test]
#[ignore = "slow"]
fn any_majority_recovers_whole_transactions_and_migrating_slots() {
    if kontiki_testkit::skip::lacks_loopback_aliases() {
        return;
    }
    let (_root, dir) = temp_dir();
    let target = Cluster::with_settings(1, &dir, 1, &[]);
    let mut client = target.client(0);
    for seed in 0..scaled(6, 2) {
        let (_root, dir) = temp_dir();
        let acknowledged = crash(&dir, seed);
        fs::create_dir_all(dir.join("node-1/stale-1/log")).expect("a directory");
        for survivors in ["12", "23", "31", "2"] {
            let kontiki = |arguments: String| {
                let mut command = Command::new(kontiki());
                let (is_done, output) =
                    run(command.args(arguments.split(' ')).current_dir(&dir)).expect("a binary");
                assert!(is_done, "seed {seed}: {arguments}: {output}");
                output
            };
            let from: String = survivors.chars().map(|id| format!(" --from=node-{id}")).collect();
            let consent = "--i-accept-that-acknowledged-writes-may-be-lost";
            let report = kontiki(format!("recover-with-loss {survivors} {consent}{from}"));
            println!("seed {seed}, nodes {survivors}:\n{report}");
            client.text(&["FLUSHALL"]);
            let restored = kontiki(format!("restore {survivors} --addr {}", target.nodes[0].grpc));
            let is_minority = survivors.len() == 1;
            assert_eq!(report.contains("in doubt: "), is_minority);
            assert_eq!(restored.contains("part of a cross-group transaction"), is_minority);
            if is_minority {
                continue;
            }
            assert_eq!(client.text(&["KEYS", "key:*"]).lines().count(), KEYS);
            for (writer, count) in acknowledged.into_iter().enumerate() {
                let read =
                    |key: &String| client.text(&["INCRBY", key, "0"]).parse().expect("a number");
                let found: Vec<u64> = counters(writer).iter().map(read).collect();
                let is_whole = [count, count + 1].iter().any(|n| found.iter().all(|it| it == n));
                assert!(is_whole, "writer {writer} has {found:?} after {count} transactions");
            }
        }
    }
}
