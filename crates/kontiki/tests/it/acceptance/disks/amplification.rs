//! Write amplification and per-stage latency. The nodes' metrics and the benchmark report must
//! agree.

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};
use std::time::Duration;

use crate::acceptance::metrics::Scrape;
use crate::acceptance::{Context, Measurements};
use crate::support::Cluster;
use kontiki_testkit::form::parameter;
use kontiki_testkit::program::Program;

/// The stages of the write path.
const STAGES: [&str; 7] = ["queue", "append", "sync", "replicate", "commit", "apply", "reply"];
/// Minimum write amplification: every byte is written to the log.
const AMPLIFICATION_MIN: f64 = 1.0;
/// Maximum write amplification, covering the log, flushes and compactions.
const AMPLIFICATION_MAX: f64 = 30.0;
/// The benchmark's key size.
const KEY_BYTES: f64 = 16.0;
const TIMEOUT: Duration = Duration::from_secs(10 * 60);

#[test]
#[ignore = "nightly"]
fn nightly_metrics_agree_with_the_benchmark() {
    crate::acceptance::check(run);
}

fn run(context: &Context) -> Result<Measurements> {
    let mut measurements = Measurements::new();
    let sizes: &[u32] = context.scaled(&[128, 1024], &[128]);
    for &value_bytes in sizes {
        let name = format!("values_of_{value_bytes}_bytes");
        measurements.insert(name, measure(context, value_bytes)?);
        std::fs::remove_dir_all(context.scratch.join("data"))?;
    }
    Ok(measurements)
}

fn measure(context: &Context, value_bytes: u32) -> Result<Value> {
    let cluster = context.cluster(1)?;
    let report = bench(context, &cluster, value_bytes)?;
    let amplification = report["write_amplification"].as_f64();
    let amplification = amplification.context("the report has no write amplification")?;
    let writes = report["writes"]["ops"].as_f64().context("the report counts no writes")?;
    let payload = writes * (KEY_BYTES + f64::from(value_bytes));
    ensure!(
        (AMPLIFICATION_MIN..AMPLIFICATION_MAX).contains(&amplification),
        "write amplification of {amplification} is out of range"
    );
    let mut reported = Vec::new();
    for node in 0..cluster.nodes.len() {
        let metrics = Scrape::fetch(&cluster, node)?;
        reported
            .push(check_metrics(&metrics, payload).with_context(|| format!("node {}", node + 1))?);
    }
    let stages = stages(&report)?;
    println!(
        "{value_bytes} B: {amplification:.2} write amplification, metrics {reported:?}, stages {stages}"
    );
    cluster.stop()?;
    Ok(json!({
        "write_amplification": amplification,
        "on the pages, of commands": reported,
        "stages_us": stages,
    }))
}

fn bench(context: &Context, cluster: &Cluster, value_bytes: u32) -> Result<Value> {
    let list = |address: fn(&kontiki_testkit::cluster::Node) -> String| -> String {
        cluster.nodes.iter().map(address).collect::<Vec<_>>().join(",")
    };
    let output = Program::new(&context.binary)
        .args(["bench", "kv", "--json", "--clients", "64", "--warm-up", "0.5"])
        .args(["--addr", &list(|node| node.resp.clone())])
        .args(["--metrics", &list(|node| format!("http://{}/metrics", node.http))])
        .args(["--value-bytes", &value_bytes.to_string()])
        .args(["--keys", &parameter("KEYS", 10_000).to_string()])
        .args(["--seconds", &parameter("SECONDS", 2).to_string()])
        .output_with_timeout(TIMEOUT)?;
    serde_json::from_str(&output)
        .with_context(|| format!("unexpected output of kontiki bench kv: {output}"))
}

/// Checks that the reported amplification matches its component counters, and that those cover the
/// payload.
fn check_metrics(metrics: &Scrape, payload: f64) -> Result<f64> {
    let [log, tables, snapshots, commands] = [
        "log_bytes_written_total",
        "state_bytes_written_total",
        "snapshot_bytes_written_total",
        "command_bytes_applied_total",
    ]
    .map(|name| metrics.get(name));
    ensure!(
        log >= payload,
        "{log} bytes written to the log, of {payload} bytes of keys and values"
    );
    ensure!(commands >= payload, "{commands} bytes of commands, of {payload}");
    let (reported, computed) =
        (metrics.get("write_amplification"), (log + tables + snapshots) / commands);
    ensure!(
        (reported - computed).abs() < 0.2 * computed,
        "reported amplification is {reported}, but the counters give {computed}"
    );
    for stage in STAGES {
        let count = metrics.get(&format!("stage_seconds_count{{stage=\"{stage}\"}}"));
        // Only a leader records these stages.
        let is_leader_only = matches!(stage, "replicate" | "commit");
        ensure!(is_leader_only || count > 0.0, "the stage {stage} is missing from the metrics");
    }
    Ok(reported)
}

/// Extracts each stage's mean, p50 and p99 latency from the report.
fn stages(report: &Value) -> Result<Value> {
    let found = report["stages"].as_array().context("the report has no stages")?;
    let mut all = serde_json::Map::new();
    for stage in STAGES {
        let entry = found.iter().find(|entry| entry["stage"] == stage);
        let entry = entry.with_context(|| format!("the report does not have the stage {stage}"))?;
        let (mean, median) = (entry["mean_us"].as_f64(), entry["p50_us"].as_f64());
        let (mean, median) = mean.zip(median).with_context(|| format!("{stage}: {entry}"))?;
        ensure!(mean > 0.0 && median > 0.0, "{stage}: {entry}");
        let rounded = |us: f64| (us * 10.0).round() / 10.0;
        let p99 = entry["p99_us"].as_f64();
        ensure!(p99.is_none_or(|p99| p99 >= median), "{stage}: {entry}");
        all.insert(stage.to_string(), json!([rounded(mean), rounded(median), p99.map(rounded)]));
    }
    Ok(Value::Object(all))
}
