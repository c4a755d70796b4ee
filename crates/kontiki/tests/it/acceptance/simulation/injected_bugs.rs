//! Mutation testing: the swarm must detect every injected bug.

use anyhow::{Result, ensure};
use std::time::Duration;

use crate::acceptance::{Context, Measurements};
use kontiki_testkit::program::Program;

const TIMEOUT: Duration = Duration::from_secs(55 * 60);
const BUGS_MIN: usize = 20;
const SEARCHES: &str = "5";
const SEEDS_MAX: &str = "2000";
const MIGRATION_BUGS_MIN: usize = 11;
const MIGRATION_SEEDS_MAX: &str = "400";

#[test]
#[ignore = "nightly"]
fn nightly_store_bugs_are_detected() {
    crate::acceptance::check(run);
}

fn run(context: &Context) -> Result<Measurements> {
    search(context, &[SEARCHES, SEEDS_MAX, "store"], BUGS_MIN)
}

/// The injected slot migration bugs need a sharded cluster.
#[test]
#[ignore = "nightly"]
fn nightly_migration_bugs_are_detected() {
    crate::acceptance::check(|context| {
        search(context, &[SEARCHES, MIGRATION_SEEDS_MAX, "handoff"], MIGRATION_BUGS_MIN)
    });
}

/// Returns each bug's median number of seeds to detection over several searches.
fn search(context: &Context, args: &[&str], min: usize) -> Result<Measurements> {
    let output = Program::new("cargo")
        .args(["run", "--quiet", "--locked", "--release", "-p", "kontiki-sim"])
        .args(["--features", "plants", "--example", "plants", "--"])
        .args(args)
        .current_dir(&context.root)
        .output_with_timeout(TIMEOUT)?;
    let rows: Vec<&str> = output.lines().filter(|line| line.contains(" | ")).collect();
    ensure!(rows.len() >= min, "{} injected bugs, fewer than {min}:\n{output}", rows.len());
    let median = |row: &&str| {
        let mut cells = row.split(" | ").map(str::trim);
        Some((cells.next()?.to_owned(), cells.next()?.parse::<u64>().ok()?))
    };
    let medians: Vec<_> = rows.iter().filter_map(median).collect();
    ensure!(medians.len() == rows.len(), "some injected bugs were not detected:\n{output}");
    Ok(medians.into_iter().map(|(name, seeds)| (name, seeds.into())).collect())
}
