//! Simulation of a sharded cluster with continuous slot migration under all faults.
//!
//! A full run checkpoints each passed batch of seeds, and resumes when rerun on the same commit.

use anyhow::{Context as _, Result, bail, ensure};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::acceptance::simulation::number_after;
use crate::acceptance::{Context, Measurements};
use crate::support::libraries::install_dir;
use kontiki_testkit::program::Program;

const SEEDS: u64 = 10_000;
/// Seeds per batch.
const BATCH_SEEDS: u64 = 250;
const SEEDS_SMALL: u64 = 24;
/// Simulator counters that must be nonzero after a full run.
const TOTALS: [&str; 7] = [
    "moves",
    "groups that joined",
    "snapshots installed in the middle of moves",
    "virtual hours",
    "operations",
    "faults",
    "crashes",
];
const BATCH_TIMEOUT: Duration = Duration::from_secs(20 * 60);

#[test]
#[ignore = "nightly"]
fn nightly_sharded_seeds_pass() {
    crate::acceptance::check(run);
}

fn run(context: &Context) -> Result<Measurements> {
    let checkpoints = Checkpoints::open(context)?;
    let count = context.scaled(SEEDS, SEEDS_SMALL);
    let mut totals = Totals::default();
    for first in (1..=count).step_by(BATCH_SEEDS as usize) {
        let seeds = BATCH_SEEDS.min(count + 1 - first);
        let output = match checkpoints.read(first, seeds) {
            Some(output) => output,
            None => {
                let output = shards(context, first, seeds)?;
                checkpoints.write(first, seeds, &output)?;
                output
            }
        };
        totals.add(&output)?;
    }
    let mut measurements = Measurements::from_iter([("seeds".to_owned(), count.into())]);
    for (name, sum) in &totals.totals {
        measurements.insert(name.replace(' ', "_"), (*sum).into());
    }
    if !context.small {
        let missing = totals.missing();
        ensure!(missing.is_empty(), "never seen in {count} seeds: {}", missing.join(", "));
    }
    Ok(measurements)
}

fn shards(context: &Context, first: u64, seeds: u64) -> Result<String> {
    let (first, seeds) = (first.to_string(), seeds.to_string());
    let finished = Program::new(&context.binary)
        .args(["sim", "--scenario", "shards", "--from", &first, "--seeds", &seeds])
        .current_dir(&context.scratch)
        .run_with_timeout(BATCH_TIMEOUT)?;
    ensure!(finished.success, "kontiki sim: {}{}", finished.stdout, finished.stderr);
    Ok(finished.stdout)
}

/// On-disk cache of the output of passed batches. Disabled for small runs and dirty trees.
struct Checkpoints(Option<PathBuf>);

impl Checkpoints {
    fn open(context: &Context) -> Result<Self> {
        let described = Program::new("git")
            .args(["describe", "--always", "--abbrev=40", "--dirty"])
            .current_dir(&context.root)
            .output()?;
        let commit = described.trim();
        if context.small || commit.ends_with("-dirty") {
            return Ok(Self(None));
        }
        let dir = install_dir("moves-seeds").join(commit);
        std::fs::create_dir_all(&dir).with_context(|| dir.display().to_string())?;
        Ok(Self(Some(dir)))
    }

    fn file(&self, first: u64, seeds: u64) -> Option<PathBuf> {
        Some(self.0.as_deref()?.join(format!("{first}-{seeds}")))
    }

    fn read(&self, first: u64, seeds: u64) -> Option<String> {
        std::fs::read_to_string(self.file(first, seeds)?).ok()
    }

    fn write(&self, first: u64, seeds: u64, output: &str) -> Result<()> {
        let Some(file) = self.file(first, seeds) else { return Ok(()) };
        write_atomically(&file, output)
    }
}

/// Writes a file atomically, so that an interrupted checkpoint does not count as passed.
fn write_atomically(file: &Path, text: &str) -> Result<()> {
    let temporary = file.with_extension("unfinished");
    std::fs::write(&temporary, text).with_context(|| temporary.display().to_string())?;
    std::fs::rename(&temporary, file).with_context(|| file.display().to_string())
}

/// Counters summed over all batches: named totals, faults by kind, and faults by migration step.
#[derive(Default)]
struct Totals {
    totals: BTreeMap<String, f64>,
    kinds: BTreeMap<String, u64>,
}

impl Totals {
    fn add(&mut self, output: &str) -> Result<()> {
        for name in TOTALS {
            *self.totals.entry(name.to_owned()).or_default() +=
                number_after(output, &format!("\n{name}: "))?;
        }
        let mut kinds = 0;
        for line in output.lines().filter_map(|line| line.strip_prefix("  ")) {
            let Some((name, count)) = kind(line) else { bail!("cannot parse `{line}`") };
            *self.kinds.entry(name).or_default() += count;
            kinds += 1;
        }
        ensure!(kinds > 0, "no kinds of faults in:\n{output}");
        Ok(())
    }

    fn missing(&self) -> Vec<&str> {
        let kinds = self.kinds.iter().filter(|(_, count)| **count == 0).map(|(name, _)| name);
        let totals = self.totals.iter().filter(|(_, sum)| **sum == 0.0).map(|(name, _)| name);
        kinds.chain(totals).map(String::as_str).collect()
    }
}

/// Parses the fault count of a fault kind (`bridge      12`) or of a migration step
/// (`Freeze      90, 12 of them met by a fault`).
fn kind(line: &str) -> Option<(String, u64)> {
    if let Some(step) = line.strip_suffix(" of them met by a fault") {
        let (step, faults) = step.split_once(", ")?;
        let (name, _) = step.trim_end().rsplit_once(' ')?;
        return Some((format!("a fault at the step {}", name.trim_end()), faults.parse().ok()?));
    }
    let (name, count) = line.trim_end().rsplit_once(' ')?;
    Some((name.trim_end().to_owned(), count.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sums_batch_outputs() {
        let output = "shards: seeds 1 to 2\nseeds: 2 (1 with 3 nodes, the others with 5)\n\
                    virtual hours: 0.5 (the shortest seed 30.5 s)\n\
                    operations: 900 completed (at least 400 a seed), 1 refused, 0 unknown\n\
                    crashes: 3\nfaults: 12\n  power loss                   4\n  \
                    power loss, any subset survives          60\n  \
                    ring                         0\nmoves: 7\n\
                    snapshots installed in the middle of moves: 1\ngroups that joined: 3\n  \
                    Freeze                       9, 2 of them met by a fault\n  \
                    Plan                         9, 0 of them met by a fault\ntrace: 00\n";
        let mut totals = Totals::default();
        totals.add(output).expect("understood");
        totals.add(output).expect("understood");
        assert_eq!(totals.totals["moves"], 14.0);
        assert_eq!(totals.totals["virtual hours"], 1.0);
        assert_eq!(totals.kinds["power loss"], 8);
        assert_eq!(totals.kinds["power loss, any subset survives"], 120);
        assert_eq!(totals.kinds["a fault at the step Freeze"], 4);
        assert_eq!(totals.missing(), ["a fault at the step Plan", "ring"]);
    }
}
