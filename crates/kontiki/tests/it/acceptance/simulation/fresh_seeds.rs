//! Every scenario of `kontiki sim --list` on seeds that no earlier run has used.
//!
//! `SEEDS_SECONDS` is the time budget, and `FIRST_SEED` repeats a run. The budget is exceeded where
//! that is necessary to run every scenario, or to reach full fault coverage.

use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant, UNIX_EPOCH};

use anyhow::{Context as _, Result, ensure};
use kontiki_testkit::program::Program;

use super::coverage::{self, Coverage};
use super::seeds::run_seeds;
use crate::acceptance::{Context, Measurements};

/// The rate at which the default first seed advances. No machine runs seeds this fast, so a run
/// never reaches the seeds of a later one.
const SEEDS_PER_SECOND: u64 = 1_000_000;
/// The longest intended run of one process, far below the timeout that detects a hang.
const BATCH_TIME: Duration = Duration::from_secs(30);
/// The scenarios that use all cores by themselves, and print a summary.
const SWARMS: [&str; 4] = ["swarm", "types", "shards", "transactions"];
const SCENARIOS_MIN: usize = 120;

#[test]
#[ignore = "nightly"]
fn nightly_fresh_seeds_pass_and_cover_every_fault() {
    crate::acceptance::check(run);
}

fn run(context: &Context) -> Result<Measurements> {
    let first = variable("FIRST_SEED", UNIX_EPOCH.elapsed()?.as_secs() * SEEDS_PER_SECOND)?;
    let seconds = variable("SEEDS_SECONDS", 600)?;
    println!("FIRST_SEED={first} SEEDS_SECONDS={seconds}");
    let end = Instant::now() + Duration::from_secs(seconds);

    let list = Program::new(&context.binary).args(["sim", "--list"]).output()?;
    let mut scenarios: Vec<_> = list.lines().filter_map(|line| line.split(' ').next()).collect();
    ensure!(
        scenarios.len() >= SCENARIOS_MIN && SWARMS.iter().all(|name| scenarios.contains(name)),
        "scenarios are missing from:\n{list}"
    );
    // One seed can overrun a small share, so the large shares come last and absorb that. The swarms
    // may overrun theirs for coverage, which must not starve the other scenarios.
    scenarios.sort_by_key(|name| (SWARMS.contains(name), weight(name)));

    let (mut total, mut failures) = (0, Vec::new());
    for (index, &scenario) in scenarios.iter().enumerate() {
        let start = Instant::now();
        let weights: u32 = scenarios[index..].iter().copied().map(weight).sum();
        let share = end.saturating_duration_since(start) * weight(scenario) / weights;
        let search = if SWARMS.contains(&scenario) { run_swarm } else { run_single_threaded };
        match search(context, scenario, first, start + share) {
            Ok(seeds) => {
                println!("{scenario}: {seeds} seeds in {:.1?}", start.elapsed());
                total += seeds;
            }
            Err(error) => {
                println!("{scenario}: FAILED\n{error:#}");
                failures.push(scenario);
            }
        }
    }
    ensure!(failures.is_empty(), "failed: {}", failures.join(", "));
    Ok(Measurements::from_iter([
        ("scenarios".to_owned(), scenarios.len().into()),
        ("seeds".to_owned(), total.into()),
    ]))
}

fn variable(name: &str, default: u64) -> Result<u64> {
    let Some(text) = std::env::var(name).ok().filter(|text| !text.is_empty()) else {
        return Ok(default);
    };
    text.parse().with_context(|| format!("{name}={text} is not a number"))
}

/// Returns a scenario's relative share of the budget. Generated scenarios vary far more between
/// seeds than scripted ones.
fn weight(scenario: &str) -> u32 {
    match scenario {
        "shards" => 200,
        "transactions" | "oracle-shards" => 120,
        "swarm" => 80,
        "types" => 40,
        _ if scenario.starts_with("oracle") || scenario.starts_with("operations") => 60,
        "liveness" | "liveness-shards" => 60,
        _ if scenario.starts_with("mr-") => 4,
        _ => 1,
    }
}

/// Runs a swarm until `end`, and then for as long as its coverage has gaps that may be due to
/// chance. Returns the number of seeds.
fn run_swarm(context: &Context, scenario: &str, first: u64, end: Instant) -> Result<u64> {
    // Cores are idle at the end of a batch, so each should get several seeds.
    let count_min = 8 * cores();
    let (start, mut coverage) = (Instant::now(), Coverage::default());
    loop {
        let count = batch_size(coverage.seeds(), start, end).max(count_min);
        coverage.add(&run_seeds(context, scenario, first + coverage.seeds(), count)?)?;
        if Instant::now() < end {
            continue;
        }
        let seeds = coverage.seeds();
        let gaps = match scenario {
            "swarm" | "shards" => coverage.gaps(scenario == "shards"),
            // These inject the same faults under other workloads.
            _ => Vec::new(),
        };
        if gaps.is_empty() {
            return Ok(seeds);
        }
        ensure!(seeds < coverage::ENOUGH_SEEDS, "after {seeds} seeds: {}", gaps.join("; "));
    }
}

/// Runs a scenario in one process per core until `end`. Returns the number of seeds.
fn run_single_threaded(context: &Context, scenario: &str, first: u64, end: Instant) -> Result<u64> {
    let (start, next) = (Instant::now(), AtomicU64::new(first));
    let work = || -> Result<()> {
        let mut done = 0;
        while done == 0 || Instant::now() < end {
            let count = batch_size(done, start, end).max(1);
            run_seeds(context, scenario, next.fetch_add(count, Ordering::Relaxed), count)?;
            done += count;
        }
        Ok(())
    };
    thread::scope(|scope| {
        let workers: Vec<_> = (0..cores()).map(|_| scope.spawn(work)).collect();
        workers.into_iter().try_for_each(|worker| worker.join().expect("no panic"))
    })?;
    Ok(next.into_inner() - first)
}

fn cores() -> u64 {
    thread::available_parallelism().map_or(1, |cores| cores.get() as u64)
}

/// Returns the size of the next batch, after `done` seeds since `start`. Seeds vary in cost, so a
/// batch aims at half of the remaining time, and at most doubles the count.
fn batch_size(done: u64, start: Instant, end: Instant) -> u64 {
    let time = (end.saturating_duration_since(Instant::now()) / 2).min(BATCH_TIME);
    (done as f64 * time.div_duration_f64(start.elapsed()).min(1.0)) as u64
}
