//! Robustness against malformed traffic.
//!
//! `kontiki bench garbage` targets each node in turn with arbitrary bytes, half-open connections
//! and clients that never read. The node must keep serving a well-behaved witness client in bounded
//! memory, and the cluster must be healthy afterwards.

use anyhow::{Context as _, Result, ensure};
use serde::Deserialize;
use std::time::Duration;

use crate::acceptance::{Context, Measurements};
use kontiki_testkit::cluster::Node;
use kontiki_testkit::program::Program;

const TIMEOUT: Duration = Duration::from_secs(150);

/// A subset of the report of `kontiki bench garbage`.
#[derive(Deserialize)]
struct GarbageReport {
    sent: u64,
    witness_ops: u64,
    witness_max_ms: f64,
    rss_before_bytes: Option<u64>,
    rss_peak_bytes: Option<u64>,
    problems: Vec<String>,
}

#[test]
#[ignore = "nightly"]
fn nightly_garbage_does_not_affect_other_clients() {
    crate::acceptance::check(run);
}

fn run(context: &Context) -> Result<Measurements> {
    let cluster = context.cluster(1)?;
    let strings = context.scaled(10_000, 1_000);
    let mut reports = Vec::new();
    for node in &cluster.nodes {
        let report = send_garbage(context, node, strings)?;
        let problems = report.problems.join("; ");
        ensure!(problems.is_empty(), "node {}: {problems}", node.id);
        reports.push(report);
    }
    let reply = cluster.connect(0)?.call(&["SET", "after", "all"])?;
    ensure!(reply.is_ok(), "afterwards, SET returned {reply:?}");
    cluster.await_healthy(0).context("after the garbage")?;
    cluster.stop()?;

    let sum = |field: fn(&GarbageReport) -> u64| reports.iter().map(field).sum::<u64>();
    let slowest = reports.iter().map(|report| report.witness_max_ms).fold(0.0, f64::max);
    let growth = reports.iter().filter_map(grown_mib).max();
    Ok(Measurements::from_iter([
        ("strings".to_string(), sum(|report| report.sent).into()),
        ("calls_of_others".to_string(), sum(|report| report.witness_ops).into()),
        ("slowest_call_of_others_ms".to_string(), slowest.into()),
        ("memory_grown_mib".to_string(), growth.into()),
    ]))
}

fn send_garbage(context: &Context, node: &Node, strings: u64) -> Result<GarbageReport> {
    let output = Program::new(&context.binary)
        .args(["bench", "garbage", "--json", "--resp", &node.resp])
        .args(["--grpc", &node.grpc, "--count", &strings.to_string()])
        .args(["--seed", &node.id.to_string()])
        .run_with_timeout(TIMEOUT)?;
    let json = serde_json::from_str(&output.stdout);
    json.with_context(|| {
        format!("unexpected output of kontiki bench garbage:\n{}{}", output.stdout, output.stderr)
    })
}

fn grown_mib(report: &GarbageReport) -> Option<u64> {
    Some(report.rss_peak_bytes?.saturating_sub(report.rss_before_bytes?) >> 20)
}
