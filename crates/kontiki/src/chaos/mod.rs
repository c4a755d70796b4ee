//! `kontiki chaos`: fault injection on real processes, with a linearizability check.
//!
//! The nodes are child processes of this binary, on loopback. They are killed, suspended and
//! restarted, and proxies partition them from each other and from clients. After the faults are
//! healed, every key is read through every node, and the whole history must be linearizable.

mod client;
mod cluster;
mod faults;
mod proxy;

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, bail};
use bytes::Bytes;
use kontiki_sim::history::{History, Outcome};
use kontiki_sim::linearizability::{Budget, Clocks, Verdict, check};
use kontiki_sim::random::Random;
use kontiki_sim::timeline;
use tokio::runtime::Runtime;
use tokio::signal::unix::{SignalKind, signal};

use crate::cli::ChaosArgs;
use client::{Client, ClientContext};
use cluster::Cluster;
use faults::{FaultKind, Faults};
use proxy::Links;

pub(crate) fn run(args: &ChaosArgs) -> Result<()> {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let seed = args.seed.unwrap_or(u64::from(now.subsec_nanos()));
    println!("seed {seed}, {} nodes, {} clients, {} s", args.nodes, args.clients, args.seconds);
    let dir = match &args.dir {
        Some(dir) => dir.clone(),
        None => std::env::temp_dir().join(format!("kontiki-chaos-{}", std::process::id())),
    };
    if dir.exists() {
        bail!("{} exists\nhint: chaos needs a directory that does not exist yet", dir.display());
    }
    let result = run_test(args, seed, &dir);
    match &result {
        Ok(()) if !args.keep => {
            fs::remove_dir_all(&dir).with_context(|| format!("cannot remove {}", dir.display()))?;
        }
        _ => eprintln!("kept: {}", dir.display()),
    }
    result
}

fn run_test(args: &ChaosArgs, seed: u64, dir: &Path) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .context("cannot start the client threads")?;
    let stopped = watch_signals(&runtime)?;
    let mut random = Random::new(seed);
    let mut cluster = Cluster::format(dir, args.nodes)?;
    let links = Links::new(args.nodes);
    for node in &cluster.nodes {
        for (callers, link) in node.links() {
            runtime.block_on(links.serve(node.id, callers, link))?;
        }
    }
    // The proxies are listening, so the nodes can reach each other.
    for id in 1..=args.nodes {
        cluster.start(id)?;
    }
    links.set_pids(cluster.pids());
    let shared = ClientContext {
        addresses: Arc::new(cluster.nodes.iter().map(cluster::Node::resp).collect()),
        start: Instant::now(),
        stop: Arc::default(),
    };
    let clients: Vec<_> = (1..=args.clients)
        .map(|id| runtime.spawn(Client::new(id, shared.clone(), random.fork()).run()))
        .collect();
    // Inject faults until the deadline, an interrupt or the first failure.
    let mut faults = Faults::new(random.fork(), args.nodes);
    let end = Instant::now() + Duration::from_secs(args.seconds);
    let mut failure = None;
    while Instant::now() < end && !stopped.load(Ordering::Relaxed) && failure.is_none() {
        failure = faults.tick(&mut cluster, &links).err();
        failure = failure.or_else(|| cluster.nodes.iter_mut().find_map(|n| n.check().err()));
        thread::sleep(POLL_INTERVAL);
    }
    // Heal the faults and collect the clients' histories.
    shared.stop.store(true, Ordering::Relaxed);
    if failure.is_none() {
        failure = faults.stop(&mut cluster, &links).err();
    }
    let mut history = History::default();
    for client in clients {
        history.operations.extend(runtime.block_on(client).context("a client has panicked")?);
    }
    let under_faults = history.operations.len();
    if failure.is_none() && !stopped.load(Ordering::Relaxed) {
        failure = read_all_keys(&runtime, &shared, args, &mut random, &mut history).err();
        failure = failure.or_else(|| cluster.nodes.iter_mut().find_map(|n| n.check().err()));
    }
    // Stop everything before checking the history.
    cluster.kill_all();
    runtime.shutdown_background();
    if let Some(file) = &args.history {
        fs::write(file, history.to_json_lines())
            .with_context(|| format!("cannot write {}", file.display()))?;
    }
    print_summary(&history, under_faults, &faults);
    check_history(args, &history, dir)?;
    if let Some(error) = failure {
        return Err(error);
    }
    if stopped.load(Ordering::Relaxed) {
        bail!("interrupted before the end of the {} s run", args.seconds);
    }
    Ok(())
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
        .collect();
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

fn print_summary(history: &History, under_faults: usize, faults: &Faults) {
    let counts: Vec<String> = FaultKind::ALL
        .iter()
        .map(|kind| format!("{} {}", kind.name(), faults.counts.get(kind).unwrap_or(&0)))
        .collect();
    println!("faults: {}", counts.join(", "));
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

/// Returns a flag that Ctrl-C and SIGTERM set.
fn watch_signals(runtime: &Runtime) -> Result<Arc<AtomicBool>> {
    let _guard = runtime.enter();
    let (mut interrupt, mut terminate) =
        (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
    let stopped = Arc::new(AtomicBool::new(false));
    let flag = Arc::clone(&stopped);
    runtime.spawn(async move {
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
        }
        flag.store(true, Ordering::Relaxed);
    });
    Ok(stopped)
}

/// Polling interval for faults and process exits.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Time that the nodes get to recover after the last fault: elections, snapshots and reconnects.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(30);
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
    use crate::cli::{Cli, Command};

    #[test]
    fn stale_read_fails_and_writes_timeline() {
        let Command::Chaos(args) = Cli::parse_from(["kontiki", "chaos"]).command else {
            panic!("another command")
        };
        let dir = std::env::temp_dir().join(format!("kontiki-judge-{}", std::process::id()));
        fs::create_dir_all(&dir).expect("create temp dir");
        let known = |reply, at| Outcome::Known { reply, at };
        let mut history = History::default();
        let ok = || Reply::Simple("OK".into());
        history.push(Operation::command(1, &["SET", "k", "old"], 1, known(ok(), 2)));
        history.push(Operation::command(1, &["SET", "k", "new"], 3, known(ok(), 4)));
        assert!(check_history(&args, &history, &dir).is_ok());
        let read = known(Reply::Bulk("old".into()), 6);
        history.push(Operation::command(2, &["GET", "k"], 5, read));
        let error = check_history(&args, &history, &dir).expect_err("a stale read");
        assert!(error.to_string().starts_with("not linearizable: k: "), "{error}");
        let page = fs::read_to_string(dir.join("violation.html")).expect("the page");
        assert!(page.contains("No order explains this answer"));
        assert!(dir.join("history.jsonl").exists());
        fs::remove_dir_all(&dir).expect("remove temp dir");
    }
}
