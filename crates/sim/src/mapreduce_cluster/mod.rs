//! Simulation of a MapReduce coordinator and its workers.
//!
//! The production scheduler runs a counting job with a known result. Messages are dropped, delayed
//! and duplicated. Workers crash, pause, straggle and suffer disk corruption, and the coordinator
//! crashes. The checks are:
//!
//! - Each reduce's output equals that of a sequential run, is committed by an attempt that holds
//!   the grant, and does not change after the job is reported done.
//! - The counters reflect exactly one run of each task.
//! - The scheduler's internal invariants hold after every step.
//! - The job finishes once the faults stop.

mod message;
mod toy;
mod worker;
mod world;

use std::time::Duration;

use crate::invariants::Violation;
use crate::labs::Lab;
use world::{Faults, World};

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

fn straggler(seed: u64) -> Result<(), Violation> {
    let faults = Faults { straggler: true, failures: false, ..Faults::default() };
    let stats = World::new(seed, faults).run()?;
    let allowed = u64::from(stats.maps.div_ceil(10) + stats.reduces.div_ceil(10));
    demand("At most a tenth of the tasks run twice", stats.backups <= allowed, || {
        format!("{} backups for {} maps and {} reduces", stats.backups, stats.maps, stats.reduces)
    })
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
