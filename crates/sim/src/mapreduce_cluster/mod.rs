//! Simulation of a MapReduce coordinator and its workers.
//!
//! The production scheduler and driver run counting jobs with a known result. Messages are dropped, delayed
//! and duplicated. Workers crash, pause, straggle and suffer disk corruption, and the coordinator
//! crashes. The checks are:
//!
//! - Each reduce's output equals that of a sequential run, is committed by an attempt that holds
//!   the grant, and does not change after the job is reported done.
//! - With random keys, each record is in exactly one output.
//! - A driver deletes only its own output, after its job has failed, and never a complete one.
//! - The counters reflect exactly one run of each task.
//! - The scheduler's internal invariants hold after every step.
//! - The job finishes once the faults stop.
//! - In a large job, only the work of faulty workers is repeated.
//! - Workers that fail every task cost a few attempts, and no result.
//! - A *poison* task, which kills every worker, is set aside or fails its job after a few crashes.

mod copier;
mod directory;
mod faults;
mod message;
mod toy;
mod trace;
mod worker;
mod world;

use std::time::Duration;

use crate::invariants::Violation;
use crate::labs::Lab;
use faults::Faults;
use toy::Determinism;
use worker::SLOTS;
use world::{LARGE_WORKERS, World};

const fn scenario(
    name: &'static str,
    about: &'static str,
    run: fn(seed: u64) -> Result<(), Violation>,
) -> Lab {
    Lab { name, about, run }
}

/// All MapReduce scenarios.
pub const SCENARIOS: &[Lab] = &[
    scenario("mr-quiet", "no faults: each task runs once", quiet),
    scenario(
        "mr-network",
        "a tenth of the messages lost, some duplicated, up to 2.2 s late",
        |seed| World::new(seed, Faults { network: true, ..Faults::default() }).run().map(drop),
    ),
    scenario(
        "mr-workers",
        "workers crash, lose their disks, and pause beyond their lease",
        |seed| World::new(seed, Faults { workers: true, ..Faults::default() }).run().map(drop),
    ),
    scenario("mr-coordinator", "the coordinator crashes; no finished map runs again", coordinator),
    scenario("mr-rot", "map outputs are corrupted on disk", |seed| {
        World::new(seed, Faults { rot: true, ..Faults::default() }).run().map(drop)
    }),
    scenario("mr-straggler", "one worker is ten times slower; few tasks run twice", straggler),
    scenario(
        "mr-moments",
        "coordinator and workers fail right after grants and acceptances",
        moments,
    ),
    scenario("mr-maps", "all faults, on a map-only job", |seed| {
        World::new(seed, Faults { maps_only: true, ..Faults::all() }).run().map(drop)
    }),
    scenario("mr-broken", "one or two workers fail every task; nothing is set aside", broken),
    scenario("mr-poison", "one task kills every worker; only that task is blamed", poison),
    scenario(
        "mr-items",
        "all faults, a broken worker and a poison task, on a list of items",
        |seed| {
            let item_retries = Some((seed % 3) as u32);
            let faults = Faults { broken_workers: 1, poison: true, item_retries, ..Faults::all() };
            World::new(seed, faults).run().map(drop)
        },
    ),
    scenario("mr-firewalls", "some or all workers cannot call each other", |seed| {
        let firewalled = [300, 600, 1000][(seed % 3) as usize];
        World::new(seed, Faults { firewalled, ..Faults::default() }).run().map(drop)
    }),
    scenario(
        "mr-large",
        "1,000 maps on 50 workers, with churn, lost scratch space and firewalls",
        large,
    ),
    scenario("mr-hung", "tasks hang on one worker, and their backups finish the job", |seed| {
        let faults = Faults { hangs: true, network: seed & 1 == 0, ..Faults::default() };
        World::new(seed, faults).run().map(drop)
    }),
    scenario("mr-random", "all faults, on maps whose output differs when they run again", random),
    scenario(
        "mr-overlap",
        "users stop drivers, remove the output and start other jobs on it",
        |seed| {
            let (network, coordinator) = (seed & 1 == 0, seed & 2 == 0);
            let faults =
                Faults { overlap: true, network, coordinator, workers: true, ..Faults::default() };
            World::new(seed, faults).run().map(drop)
        },
    ),
    scenario("mr-short-jobs", "many short jobs end while a long one runs", short_jobs),
    scenario("mr-all", "all faults", |seed| World::new(seed, Faults::all()).run().map(drop)),
];

fn quiet(seed: u64) -> Result<(), Violation> {
    let stats = World::new(seed, Faults { failures: false, ..Faults::default() }).run()?;
    demand("Each task runs once without faults", stats.mapped == stats.maps, || {
        format!("{} maps ran {} times", stats.maps, stats.mapped)
    })
}

fn coordinator(seed: u64) -> Result<(), Violation> {
    let faults = Faults { coordinator: true, failures: false, ..Faults::default() };
    let stats = World::new(seed, faults).run()?;
    demand("No finished map runs again", stats.reruns == 0, || {
        format!("{} of {} maps, over {} starts", stats.reruns, stats.maps, stats.starts)
    })
}

/// Runs `mr-moments`, which crashes the coordinator and pauses workers right after a grant or an
/// acceptance.
///
/// # Errors
/// A property was violated.
pub fn moments(seed: u64) -> Result<(), Violation> {
    let faults =
        Faults { coordinator: true, workers: true, critical_points: true, ..Faults::default() };
    World::new(seed, faults).run().map(drop)
}

/// Runs `mr-random`. The seed's low bits choose what differs, and whether the output is in a store.
pub(crate) fn random(seed: u64) -> Result<(), Violation> {
    let determinism = if seed & 3 == 3 { Determinism::Timestamps } else { Determinism::RandomKeys };
    World::new(seed, Faults { determinism, store: seed & 12 == 12, ..Faults::all() })
        .run()
        .map(drop)
}

pub(crate) fn short_jobs(seed: u64) -> Result<(), Violation> {
    let faults = Faults { short_jobs: true, coordinator: seed & 1 == 0, ..Faults::default() };
    let stats = World::new(seed, faults).run()?;
    demand("The long job keeps its output", stats.is_complete, || format!("{stats:?}"))
}

fn straggler(seed: u64) -> Result<(), Violation> {
    let faults = Faults { straggler: true, failures: false, ..Faults::default() };
    let stats = World::new(seed, faults).run()?;
    let allowed = u64::from(stats.maps.div_ceil(10) + stats.reduces.div_ceil(10));
    demand("At most a tenth of the tasks run twice", stats.backups <= allowed, || {
        format!("{} backups for {} maps and {} reduces", stats.backups, stats.maps, stats.reduces)
    })
}

fn broken(seed: u64) -> Result<(), Violation> {
    let broken_workers = 1 + u32::from(seed & 1 == 1);
    // One retry per broken worker must be enough.
    let item_retries = (seed & 2 == 0).then_some(broken_workers);
    let network = seed & 4 == 0;
    let faults =
        Faults { broken_workers, item_retries, network, failures: false, ..Faults::default() };
    let stats = World::new(seed, faults).run()?;
    demand("Broken workers fail no item", stats.set_aside == 0, || format!("{stats:?}"))?;
    // Delayed messages postpone the evidence against a worker.
    let is_avoided = network || stats.botched <= 10 * broken_workers;
    demand("Broken workers are avoided", is_avoided, || format!("{stats:?}"))
}

fn poison(seed: u64) -> Result<(), Violation> {
    let item_retries = (seed & 1 == 0).then_some(1);
    let faults = Faults { poison: true, item_retries, failures: false, ..Faults::default() };
    let stats = World::new(seed, faults).run()?;
    let (set_aside, killed_max) = if item_retries.is_some() { (1, 4) } else { (0, 12) };
    demand("Only a poison item is set aside", stats.set_aside == set_aside, || {
        format!("{stats:?}")
    })?;
    demand("A poison task kills few workers", stats.killed <= killed_max, || format!("{stats:?}"))
}

/// Runs a large job. The seed's low bits disable its faults, so eight seeds cover all combinations.
fn large(seed: u64) -> Result<(), Violation> {
    let [churn, scratch, has_firewalls] = [1, 2, 4].map(|bit| seed & bit == 0);
    let firewalled = if has_firewalls { 50 } else { 0 };
    let faults =
        Faults { large: true, churn, scratch, firewalled, failures: false, ..Faults::default() };
    let stats = World::new(seed, faults).run()?;
    let (shuffle, details) = (stats.shuffle, || format!("{stats:?}"));
    let repeated = stats.mapped - stats.maps;
    demand(
        "Only the maps of faulty workers run again",
        repeated <= shuffle.affected_maps,
        details,
    )?;
    let attempts_max = stats.reduces + SLOTS * shuffle.affected_workers;
    demand(
        "Only the reduces of faulty workers run again",
        shuffle.reduce_attempts <= attempts_max,
        details,
    )?;
    let calls_max = shuffle.reduce_attempts * (LARGE_WORKERS + 2 * repeated);
    demand(
        "A reducer calls each worker once, and again only for lost maps",
        shuffle.calls <= calls_max,
        details,
    )
}

fn demand(
    property: &'static str,
    holds: bool,
    message: impl FnOnce() -> String,
) -> Result<(), Violation> {
    if holds { Ok(()) } else { Err(Violation::new(property, message())) }
}

/// The time limit for a job to finish after the faults stop.
const JOB_TIMEOUT: Duration = Duration::from_secs(600);
