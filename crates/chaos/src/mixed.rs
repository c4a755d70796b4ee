//! The mixed workload: registers, lists, sessions and background traffic, under continuous faults.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use kontiki_sim::history::{History, Outcome};
use kontiki_sim::linearizability::{Budget, Clocks, Verdict, check};
use kontiki_sim::random::Random;
use kontiki_sim::timeline;
use kontiki_types::CollectBTree;
use tokio::runtime::Runtime;
use tokio::task::JoinSet;

use super::Period;
use super::args::ChaosArgs;
use super::connection::ClientContext;
use super::lists::Lists;
use super::registers::Client;
use super::sessions;
use super::testbed::{RECOVERY_TIMEOUT, Testbed};
use super::traffic::Traffic;

/// Runs the workload until the period ends, lets the cluster recover, and checks both histories.
pub(super) fn run(
    testbed: &mut Testbed<'_>,
    period: Period<'_>,
    args: &ChaosArgs,
    dir: &Path,
) -> Result<()> {
    let (runtime, mut random) = (testbed.runtime, testbed.random.fork());
    let context = ClientContext::new(testbed.addresses(), random.number());
    let lists = Lists::new(context.clone(), random.fork());
    let (mut list_clients, mut register_clients) = (JoinSet::new(), Vec::new());
    for id in 1..=args.clients {
        list_clients.spawn_on(lists.clone().run_client(id, random.fork()), runtime.handle());
        register_clients.push(runtime.spawn(Client::new(id, context.clone(), random.fork()).run()));
    }
    for traffic in Traffic::READERS.into_iter().chain(Traffic::WRITERS) {
        traffic.start(runtime, &context, &mut random);
    }
    let sessions = runtime.spawn(sessions::run_client(context.clone(), random.fork()));
    let result = inject_faults(testbed, period, &lists, &mut list_clients);
    context.stop();
    let result = result.and_then(|()| testbed.heal());
    if result.is_err() {
        testbed.cluster.kill_all();
    }
    let mut history = History::default();
    for client in register_clients {
        history.operations.extend(runtime.block_on(client).context("a client has panicked")?);
    }
    let under_faults = history.operations.len();
    let result = result.and_then(|()| {
        runtime.block_on(list_clients.join_all()).into_iter().collect::<Result<()>>()?;
        let checked = runtime.block_on(sessions).context("a client has panicked")??;
        println!("sessions: {checked} renewed or flushed keys checked");
        testbed.await_recovery()?;
        read_all_keys(runtime, &context, args, &mut random, &mut history)?;
        runtime.block_on(lists.read_all(&context.addresses))
    });

    // The history is written and checked even after a failure, which it may explain.
    if let Some(file) = &args.history {
        fs::write(file, history.to_json_lines())
            .with_context(|| format!("cannot write {}", file.display()))?;
    }
    print_summary(&history, under_faults);
    result.and(check_history(args, &history, dir))?;
    ensure!(under_faults > 0, "the clients have sent no request");
    lists.check()
}

/// Injects faults and migrates slots, until the period ends or a node or client fails.
fn inject_faults(
    testbed: &mut Testbed<'_>,
    mut period: Period<'_>,
    lists: &Lists,
    clients: &mut JoinSet<Result<()>>,
) -> Result<()> {
    let committed = || lists.workload().committed();
    while period.continues(format_args!("{} transactions", committed())) {
        testbed.faults.tick(&mut testbed.cluster, &testbed.links)?;
        if testbed.random.chance(MIGRATION_PERMILLE) {
            testbed.migrations.start_random(&mut testbed.random);
        }
        testbed.cluster.check()?;
        if let Some(ended) = clients.try_join_next() {
            ended.context("a client has panicked")??;
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    period.finish()
}

/// Reads every key in the history through every node. Fails unless all nodes recover within
/// `RECOVERY_TIMEOUT`.
fn read_all_keys(
    runtime: &Runtime,
    shared: &ClientContext,
    args: &ChaosArgs,
    random: &mut Random,
    history: &mut History,
) -> Result<()> {
    let keys: BTreeSet<Bytes> = history
        .operations
        .iter()
        .flat_map(|operation| operation.request.commands())
        .flat_map(|words| match &words[0][..] {
            b"MGET" => words[1..].to_vec(),
            _ => vec![words[1].clone()],
        })
        .collect_btree();
    let keys: Vec<Bytes> = keys.into_iter().collect();
    let deadline = Instant::now() + RECOVERY_TIMEOUT;
    let readers: Vec<_> = (0..args.nodes)
        .map(|at| {
            let address = shared.addresses[at as usize];
            let shared = ClientContext { addresses: Arc::new(vec![address]), ..shared.clone() };
            let client = Client::new(args.clients + 1 + at, shared, random.fork());
            runtime.spawn(client.read_all(keys.clone(), deadline))
        })
        .collect();
    for (reader, node) in readers.into_iter().zip(1..) {
        match runtime.block_on(reader).context("a reader has panicked")? {
            Some(operations) => history.operations.extend(operations),
            None => {
                bail!("node {node} did not recover within {RECOVERY_TIMEOUT:?} after the faults")
            }
        }
    }
    Ok(())
}

fn print_summary(history: &History, under_faults: usize) {
    let (mut known, mut refused, mut unknown) = (0, 0, 0);
    let mut reply_times: Vec<u64> = Vec::new();
    for operation in &history.operations {
        match operation.outcome {
            Outcome::Known { at, .. } => {
                known += 1;
                reply_times.push(at);
            }
            Outcome::Refused { .. } => refused += 1,
            Outcome::Unknown => unknown += 1,
        }
    }
    reply_times.sort_unstable();
    let gap = reply_times.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap_or(0);
    println!(
        "operations: {known} answered ({} of them after the faults), {refused} refused, {unknown} of \
         unknown outcome",
        history.operations.len() - under_faults
    );
    println!("longest time without an answer: {:.2} s", gap as f64 / 1e9);
}

fn check_history(args: &ChaosArgs, history: &History, dir: &Path) -> Result<()> {
    let clocks = Clocks { ahead: CLOCK_AHEAD, behind: Some(CLOCK_BEHIND) };
    let start = Instant::now();
    let verdict = check(history, &Budget { clocks, ..Budget::default() });
    eprintln!("checked in {:.2} s", start.elapsed().as_secs_f64());
    match verdict {
        Verdict::Linearizable(effort) => {
            println!(
                "linearizable: {} groups of keys, {} operations on the largest",
                effort.groups, effort.largest
            );
            Ok(())
        }
        Verdict::Violation(violation) => {
            let file = args.timeline.clone().unwrap_or_else(|| dir.join("violation.html"));
            let page = timeline::html(history, &violation);
            fs::write(&file, page).with_context(|| format!("cannot write {}", file.display()))?;
            let lines: PathBuf = dir.join("history.jsonl");
            fs::write(&lines, history.to_json_lines())
                .with_context(|| format!("cannot write {}", lines.display()))?;
            bail!(
                "not linearizable: {violation}\nhint: look at {}; the history is {}",
                file.display(),
                lines.display()
            )
        }
        Verdict::NoVerdict(no_verdict) => bail!("no verdict on linearizability: {no_verdict}"),
    }
}

/// Polling interval for faults and process exits.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The chance, per mille, that a poll starts a slot migration.
const MIGRATION_PERMILLE: u64 = 2;
/// Bounds on the skew between log time and the clients' clock on one machine. A leader derives its
/// timestamps from clock samples that it has received.
const CLOCK_AHEAD: Duration = Duration::from_millis(500);
const CLOCK_BEHIND: Duration = Duration::from_secs(3);

#[cfg(test)]
mod tests {
    use clap::Parser;
    use kontiki_resp::Reply;
    use kontiki_sim::history::Operation;

    use super::*;

    #[test]
    fn stale_read_fails_and_writes_timeline() {
        let args = ChaosArgs::parse_from(["chaos"]);
        let root = tempfile::tempdir().expect("create temp dir");
        let dir = root.path();
        let known = |reply, at| Outcome::Known { reply, at };
        let mut history = History::default();
        let ok = || Reply::Simple("OK".into());
        history.push(Operation::command(1, &["SET", "k", "old"], 1, known(ok(), 2)));
        history.push(Operation::command(1, &["SET", "k", "new"], 3, known(ok(), 4)));
        assert!(check_history(&args, &history, dir).is_ok());
        let read = known(Reply::Bulk("old".into()), 6);
        history.push(Operation::command(2, &["GET", "k"], 5, read));
        let error = check_history(&args, &history, dir).expect_err("a stale read");
        assert!(error.to_string().starts_with("not linearizable: k: "), "{error}");
        let page = fs::read_to_string(dir.join("violation.html")).expect("the page");
        assert!(page.contains("No order explains this answer"));
        assert!(dir.join("history.jsonl").exists());
    }
}
