//! Collection benchmarks from `bench/collections-side-by-side.py`: Kontiki versus Redis, and large
//! versus small collections.
//!
//! A small run is only a smoke test: it is too short for meaningful measurements.

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;
use std::time::Duration;

use crate::acceptance::goals::Goal;
use crate::acceptance::{Context, Measurements, require_programs};
use kontiki_testkit::program::Program;

const TIMEOUT: Duration = Duration::from_secs(25 * 60);

/// Maximum slowdown of a single-element command on a million elements versus ten.
const FACTOR_MAX: f64 = 2.0;
const GOALS: [Goal; 2] = [Goal::AtMost("delete_ms", 5.0), Goal::AtMost("wait_ms", 50.0)];

#[test]
#[ignore = "nightly"]
fn nightly_collections_beside_redis() {
    crate::acceptance::check(run);
}

fn run(context: &Context) -> Result<Measurements> {
    require_programs(&["python3", "redis-server", "redis-benchmark"])?;
    let out = match context.small {
        true => context.scratch.join("collections-side-by-side.json"),
        false => context.root.join("bench/results/collections-side-by-side.json"),
    };
    Program::new("python3")
        .args([context.root.join("bench/collections-side-by-side.py")])
        .args(["--rounds", context.scaled("3", "1")])
        .args(["--requests", context.scaled("100000", "2000")])
        .args(["--elements", context.scaled("1000000", "10000")])
        .args(["--turns", context.scaled("300", "5")])
        .args(["--kontiki".as_ref(), context.binary.as_os_str()])
        .args(["--dir".as_ref(), context.scratch.join("servers").as_os_str()])
        .args(["--out".as_ref(), out.as_os_str()])
        .output_with_timeout(TIMEOUT)?;
    let results = std::fs::read_to_string(&out).with_context(|| out.display().to_string())?;
    let results: Value = serde_json::from_str(&results)?;
    let measurements = measurements(&results);
    println!("{}", serde_json::to_string(&measurements)?);
    let factor = measurements["time_beside_small_ones"].as_f64().context("a figure is missing")?;
    ensure!(
        context.small || factor <= FACTOR_MAX,
        "a command takes {factor} times as long on a large collection, more than {FACTOR_MAX}"
    );
    context.with_goals(measurements, &GOALS)
}

/// Returns the worst result for each metric.
fn measurements(results: &Value) -> Measurements {
    let all = |table: &Value, field: &dyn Fn(&Value) -> Option<f64>| {
        let values = table.as_object().into_iter().flatten().filter_map(|(_, entry)| field(entry));
        values.collect::<Vec<f64>>()
    };
    let max = |values: Vec<f64>| values.into_iter().fold(0.0, f64::max);
    let ratio = |entry: &Value, field: &str, baseline: &str| {
        Some((entry[field].as_f64()? / entry[baseline].as_f64()? * 100.0).round() / 100.0)
    };
    let sizes = &results["sizes"];
    let rates = all(&results["rates"], &|entry| ratio(entry, "kontiki", "redis"));
    let min = rates.into_iter().fold(f64::INFINITY, f64::min);
    let factor = max(all(&sizes["commands"], &|entry| ratio(entry, "large", "small")));
    Measurements::from_iter([
        ("least_rate_beside_redis".to_string(), min.into()),
        ("time_beside_small_ones".to_string(), factor.into()),
        ("delete_ms".to_string(), max(all(&sizes["delete_ms"], &Value::as_f64)).into()),
        ("wait_ms".to_string(), max(all(&sizes["longest_wait_ms"], &Value::as_f64)).into()),
    ])
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn reports_worst_result_per_metric() {
        let results = json!({
            "rates": {"LPUSH": {"kontiki": 50, "redis": 100}, "SADD": {"kontiki": 80, "redis": 100}},
            "sizes": {
                "commands": {"HGET": {"of": "hash", "large": 1.5, "small": 1.0}},
                "delete_ms": {"hash": 4.0, "set": 5.5},
                "longest_wait_ms": {"hash": 20.0},
            },
        });
        let measurements = measurements(&results);
        let expected = json!({
            "least_rate_beside_redis": 0.5, "time_beside_small_ones": 1.5, "delete_ms": 5.5,
            "wait_ms": 20.0,
        });
        assert_eq!(Value::Object(measurements), expected);
    }
}
