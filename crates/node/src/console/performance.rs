//! The snapshot of the cluster's rates and latencies.

use std::collections::BTreeMap;
use std::time::Duration;

use kontiki_console::ApiError;
use kontiki_types::IndirectSort;
use serde_json::{Value, json};

use super::gather::{Gathered, Part};
use super::viewer::View;
use crate::recorder::history::{Latencies, SPAN_SECONDS_MAX, Window, step_seconds};
use crate::report::{PerformanceReport, Query};
use crate::runtime::clock;

const DEFAULT_SECONDS: u64 = 300;

/// The time that the nodes get to record an interval. Without it, the latest rate could lack a node.
const RECORDING_DELAY: Duration = Duration::from_millis(300);

pub(super) async fn performance(view: View) -> Result<Value, ApiError> {
    let span = view.params.seconds.unwrap_or(DEFAULT_SECONDS);
    if !(1..=SPAN_SECONDS_MAX).contains(&span) {
        return Err(ApiError::invalid(format!("seconds must be 1 to {SPAN_SECONDS_MAX}.")));
    }
    let step = step_seconds(span);
    let until = clock::wall_clock().saturating_sub(RECORDING_DELAY).as_secs() / step * step;
    let command = view.params.command.as_deref().map(str::to_ascii_lowercase);
    let Gathered { parts, missing } =
        view.gather::<PerformanceReport>(Query::Performance { until, span, command }).await;

    let (Window { mut series, mut total }, mut marks, mut connections) =
        (Window::default(), Vec::new(), 0);
    for Part { report, .. } in parts {
        for (end, latencies) in &report.window.series {
            series.entry(*end).or_default().merge(latencies);
        }
        total.merge(&report.window.total);
        marks.extend(report.marks);
        connections += report.connections;
    }
    marks.sort_indirect_by_key(|mark| mark.time);

    let point = |(end, latencies): (&u64, &Latencies)| {
        summarize("time", json!(1000 * end), latencies, step)
    };
    // A young cluster has not filled the window yet.
    let covered = series.len() as u64 * step;
    let command = |(name, latencies): (&String, &Latencies)| {
        summarize("name", json!(name), latencies, covered)
    };
    let counter = |name| total.counters.get(name).copied().unwrap_or(0);
    Ok(json!({
        "until": 1000 * until,
        "seconds": span,
        "step_seconds": step,
        "series": series.iter().map(point).collect::<Vec<_>>(),
        "commands": total.commands.iter().map(command).collect::<Vec<_>>(),
        "write_micros": write_breakdown(&total.counters),
        "errors": total.errors,
        "transactions": counter("transactions"),
        "conflicts": counter("conflicts"),
        "connections": connections,
        "marks": marks,
        "missing": missing,
    }))
}

fn summarize(field: &str, label: Value, latencies: &Latencies, seconds: u64) -> Value {
    json!({
        field: label,
        "calls": latencies.count(),
        "rate": latencies.count() as f64 / seconds.max(1) as f64,
        "p50": latencies.percentile(50.0),
        "p99": latencies.percentile(99.0),
        "p999": latencies.percentile(99.9),
    })
}

/// Splits the mean latency of a batch of writes into parts that add up. Null if there were none.
fn write_breakdown(counters: &BTreeMap<String, u64>) -> Value {
    let mean = |stage: &str| {
        let nanos = counters.get(&format!("{stage}_nanos")).copied().unwrap_or(0);
        Some(nanos as f64 / 1e3 / *counters.get(&format!("{stage}_batches"))? as f64)
    };
    let Some(commit) = mean("commit") else { return Value::Null };
    let [queue, append, sync, apply] =
        ["queue", "append", "sync", "apply"].map(|it| mean(it).unwrap_or(0.0));
    // The leader syncs while it replicates, so replication is charged only the rest of the commit.
    let sync = (append + sync).min(commit);
    json!({ "queue": queue, "sync": sync, "replication": commit - sync, "apply": apply })
}
