//! Mutation testing: the swarm must detect every injected bug. In CI, a Cargo test searches once
//! for each bug that is quick to find.

use anyhow::{Result, ensure};
use std::time::Duration;

use crate::acceptance::runners::discovery;
use crate::acceptance::{Context, Figures};
use crate::program::Program;

const LIMIT: Duration = Duration::from_secs(55 * 60);
const LEAST: usize = 20;
const SEARCHES: &str = "5";
const SEEDS_MAX: &str = "2000";
const HANDOFF_LEAST: usize = 11;
const HANDOFF_SEEDS_MAX: &str = "400";

pub(super) fn run(context: &Context) -> Result<Figures> {
    if context.small {
        return discovery::run(context, "kontiki-sim", &["detects_quick_bugs"]);
    }
    by_search(context, &[SEARCHES, SEEDS_MAX, "store"], LEAST)
}

/// Searches for the injected slot migration bugs, which need a sharded cluster.
pub(in crate::acceptance) fn of_handoff(context: &Context) -> Result<Figures> {
    if context.small {
        return discovery::run(context, "kontiki-sim", &["detects_migration_bugs"]);
    }
    by_search(context, &[SEARCHES, HANDOFF_SEEDS_MAX, "handoff"], HANDOFF_LEAST)
}

/// Returns each bug's median number of seeds to detection over several searches.
fn by_search(context: &Context, words: &[&str], least: usize) -> Result<Figures> {
    let said = Program::new("cargo")
        .args(["run", "--quiet", "--locked", "--release", "-p", "kontiki-sim"])
        .args(["--features", "plants", "--example", "plants", "--"])
        .args(words)
        .in_directory(&context.root)
        .output_within(LIMIT)?;
    let rows: Vec<&str> = said.lines().filter(|line| line.contains(" | ")).collect();
    ensure!(rows.len() >= least, "{} planted bugs, less than {least}:\n{said}", rows.len());
    let median = |row: &&str| {
        let mut cells = row.split(" | ").map(str::trim);
        Some((cells.next()?.to_owned(), cells.next()?.parse::<u64>().ok()?))
    };
    let medians: Vec<_> = rows.iter().filter_map(median).collect();
    ensure!(medians.len() == rows.len(), "not all are found:\n{said}");
    Ok(medians.into_iter().map(|(name, seeds)| (name, seeds.into())).collect())
}
