//! Benchmark of Kontiki, etcd and Redis in one run of `bench/side-by-side.py`.
//!
//! A small run is only a smoke test: it is too short for meaningful measurements.

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;
use std::time::Duration;

use crate::acceptance::goals::Goal;
use crate::acceptance::{Context, Measurements, require_programs};
use kontiki_testkit::program::Program;

const TIMEOUT: Duration = Duration::from_secs(25 * 60);

const GOALS: [Goal; 5] = [
    Goal::AtLeast("put-64-leader_vs_etcd", 5.0),
    Goal::AtLeast("put-64-spread_vs_etcd", 5.0),
    Goal::AtLeast("get-64-leader_vs_etcd", 5.0),
    Goal::AtLeast("get-64-spread_vs_etcd", 5.0),
    Goal::AtMost("put-1-leader_p50_share_of_etcd", 0.5),
];

#[test]
#[ignore = "nightly"]
fn nightly_store_beside_etcd() {
    crate::acceptance::check(run);
}

fn run(context: &Context) -> Result<Measurements> {
    require_programs(&["python3", "redis-server", "etcd"])?;
    let out = match context.small {
        true => context.scratch.join("kv-side-by-side.json"),
        false => context.root.join("bench/results/kv-side-by-side.json"),
    };
    let script = context.root.join("bench/side-by-side.py");
    let output = Program::new("python3")
        .args([&script])
        .args(["--rounds", context.scaled("3", "1"), "--seconds", context.scaled("3", "0.5")])
        .args(["--kontiki".as_ref(), context.binary.as_os_str()])
        .args(["--dir".as_ref(), context.scratch.join("servers").as_os_str()])
        .args(["--out".as_ref(), out.as_os_str()])
        .output_with_timeout(TIMEOUT)?;
    println!("{}", output.trim_end());
    let results = std::fs::read_to_string(&out).with_context(|| out.display().to_string())?;
    let results: Value = serde_json::from_str(&results)?;
    check_no_errors(&results)?;
    let comparisons = results["comparisons"].as_object().cloned().unwrap_or_default();
    context.with_goals(comparisons, &GOALS)
}

fn check_no_errors(results: &Value) -> Result<()> {
    for (cell, measurements) in results["results"]["kontiki"].as_object().into_iter().flatten() {
        ensure!(
            measurements["errors"] == 0,
            "{cell}: errors, the first: {}",
            measurements["first_error"]
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn errors_fail_the_run() {
        let results =
            |errors| json!({"results": {"kontiki": {"put-64-leader": {"errors": errors}}}});
        assert!(check_no_errors(&results(0)).is_ok());
        assert!(check_no_errors(&results(1)).is_err());
    }
}
