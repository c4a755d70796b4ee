//! Benchmark of the Raft core against the `raft` crate in one harness (`kontiki-raft-comparison`).
//! A full run saves its results for the table in `docs/reference/benchmarks.md`.

use anyhow::{Context as _, Result, ensure};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::path::Path;
use std::time::Duration;

use crate::acceptance::goals::Goal;
use crate::acceptance::{Context, Measurements};
use kontiki_testkit::program::Program;

const TIMEOUT: Duration = Duration::from_secs(8 * 60);
const PACKAGE: &str = "kontiki-raft-comparison";
const OURS: &str = "kontiki-raft";
/// The time per entry, relative to the `raft` crate's best.
const GOALS: [Goal; 3] = [
    Goal::AtMost("share_of_raft_at_1", 0.5),
    Goal::AtMost("share_of_raft_at_64", 0.5),
    Goal::AtMost("share_of_raft_at_1024", 0.5),
];
/// In-flight entry counts, each with its allocation limit per entry.
const DEPTHS: [(u64, f64); 3] = [(1, 4.0), (64, 1.1), (1024, 1.1)];

/// The result for one implementation at one depth.
#[derive(Serialize, Deserialize)]
struct Row {
    name: String,
    depth: u64,
    /// Nanoseconds per entry until all three replicas apply it: median and best of several runs.
    ns: f64,
    ns_best: f64,
    messages: f64,
    allocations: Option<f64>,
}

#[test]
#[ignore = "nightly"]
fn nightly_raft_core_beside_the_raft_crate() {
    crate::acceptance::check(run);
}

fn run(context: &Context) -> Result<Measurements> {
    let comparison = match context.small {
        true => Program::new(Path::new(env!("CARGO_BIN_EXE_kontiki")).with_file_name(PACKAGE))
            .args(["--small"]),
        false => Program::new("cargo").args([
            "run",
            "--release",
            "--quiet",
            "--locked",
            "-p",
            PACKAGE,
            "--",
        ]),
    };
    let output =
        comparison.args(["--json"]).current_dir(&context.root).output_with_timeout(TIMEOUT)?;
    let rows: Vec<Row> =
        serde_json::from_str(&output).context("cannot parse the comparison's output")?;
    if !context.small {
        save_results(context, &rows)?;
    }
    context.with_goals(check_results(&rows)?, &GOALS)
}

/// Saves the rows with the commit, date and machine that `cargo xtask acceptance` passes.
fn save_results(context: &Context, rows: &[Row]) -> Result<()> {
    let Ok(provenance) = std::env::var("KONTIKI_PROVENANCE") else { return Ok(()) };
    let mut document: Value = serde_json::from_str(&provenance)?;
    document["rows"] = serde_json::to_value(rows)?;
    let path = context.root.join("bench/results/raft.json");
    Ok(std::fs::write(&path, serde_json::to_string_pretty(&document)? + "\n")?)
}

/// Checks the allocations, and returns the metrics.
fn check_results(rows: &[Row]) -> Result<Measurements> {
    let mut measurements = Measurements::new();
    for (depth, allocations_max) in DEPTHS {
        let at_depth = || rows.iter().filter(|row| row.depth == depth);
        let ours = at_depth().find(|row| row.name == OURS).context("no row for Kontiki")?;
        let theirs = at_depth().filter(|row| row.name != OURS).map(|row| row.ns_best);
        let theirs = theirs.min_by(f64::total_cmp).context("no row of the raft crate")?;
        let ratio = ours.ns_best / theirs;
        let allocations = ours.allocations.context("the binary does not count allocations")?;
        measurements.insert(format!("ns_per_entry_at_{depth}"), ours.ns_best.round().into());
        measurements
            .insert(format!("share_of_raft_at_{depth}"), ((ratio * 1e3).round() / 1e3).into());
        measurements.insert(format!("allocations_at_{depth}"), allocations.into());
        ensure!(
            allocations <= allocations_max,
            "depth {depth}: {allocations} allocations per entry, more than {allocations_max}"
        );
    }
    Ok(measurements)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rows(ns: f64, allocations: f64) -> Vec<Row> {
        let row = |name: &str, depth, ns, allocations| Row {
            name: name.to_string(),
            depth,
            ns,
            ns_best: ns,
            messages: 1.0,
            allocations: Some(allocations),
        };
        let at = |(depth, _)| {
            [
                row(OURS, depth, ns, allocations),
                row("raft 0.7", depth, 300.0, 9.0),
                row("raft 0.7, batch_append", depth, 200.0, 9.0),
            ]
        };
        DEPTHS.into_iter().flat_map(at).collect()
    }

    #[test]
    fn compares_with_fastest_baseline() {
        let measurements = check_results(&rows(100.0, 1.1)).expect("few allocations");
        assert_eq!(measurements["share_of_raft_at_64"], 0.5);
    }

    #[test]
    fn checks_allocations() {
        assert!(check_results(&rows(50.0, 1.2)).is_err());
        assert!(check_results(&[]).is_err());
    }
}
