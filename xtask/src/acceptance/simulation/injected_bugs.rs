//! Mutation testing: the swarm must detect every injected bug. In CI, a Cargo test searches once
//! for each bug that is quick to find.

use anyhow::{Result, ensure};
use std::time::Duration;

use crate::acceptance::runners::discovery;
use crate::acceptance::{Context, Measurements};
use crate::program::Program;

const TIMEOUT: Duration = Duration::from_secs(55 * 60);
const BUGS_MIN: usize = 20;
const SEARCHES: &str = "5";
const SEEDS_MAX: &str = "2000";
const MIGRATION_BUGS_MIN: usize = 11;
const MIGRATION_SEEDS_MAX: &str = "400";

pub(super) fn run(context: &Context) -> Result<Measurements> {
    if context.small {
        return discovery::run(context, "kontiki-sim", &["detects_quick_bugs"]);
    }
    search(context, &[SEARCHES, SEEDS_MAX, "store"], BUGS_MIN)
}

/// Searches for the injected slot migration bugs, which need a sharded cluster.
pub(in crate::acceptance) fn run_migration_bugs(context: &Context) -> Result<Measurements> {
    if context.small {
        return discovery::run(context, "kontiki-sim", &["detects_migration_bugs"]);
    }
    search(context, &[SEARCHES, MIGRATION_SEEDS_MAX, "handoff"], MIGRATION_BUGS_MIN)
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
