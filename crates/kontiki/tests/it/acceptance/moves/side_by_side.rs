//! Benchmark of sharded Kontiki, Redis Cluster and etcd in one run.
//!
//! A small run is only a smoke test: it is too short for meaningful measurements.

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;
use std::time::Duration;

use crate::acceptance::goals::Goal;
use crate::acceptance::{Context, Measurements, require_programs};
use kontiki_testkit::program::Program;

const TIMEOUT: Duration = Duration::from_secs(15 * 60);

const GOALS: [Goal; 1] = [Goal::AtLeast("put-64_vs_redis_cluster_wait_1", 1.0)];

#[test]
#[ignore = "nightly"]
fn nightly_store_beside_redis_cluster() {
    crate::acceptance::check(run);
}

fn run(context: &Context) -> Result<Measurements> {
    require_programs(&["python3", "redis-server", "redis-cli", "etcd"])?;
    let out = match context.small {
        true => context.scratch.join("kv-sharded.json"),
        false => context.root.join("bench/results/kv-sharded.json"),
    };
    let output = Program::new("python3")
        .args([context.root.join("bench/sharded-side-by-side.py")])
        .args(["--rounds", context.scaled("3", "1"), "--seconds", context.scaled("3", "0.5")])
        .args(["--kontiki".as_ref(), context.binary.as_os_str()])
        .args(["--dir".as_ref(), context.scratch.join("servers").as_os_str()])
        .args(["--out".as_ref(), out.as_os_str()])
        .output_with_timeout(TIMEOUT)?;
    println!("{}", output.trim_end());
    let results = std::fs::read_to_string(&out).with_context(|| out.display().to_string())?;
    let results: Value = serde_json::from_str(&results)?;
    for (cell, measurements) in results["results"]["kontiki"].as_object().into_iter().flatten() {
        ensure!(
            measurements["errors"] == 0,
            "{cell}: errors, the first: {}",
            measurements["first_error"]
        );
    }
    let comparisons = results["comparisons"].as_object().cloned().unwrap_or_default();
    context.with_goals(comparisons, &GOALS)
}
