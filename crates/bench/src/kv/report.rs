//! Benchmark results and their formatting.

use std::fmt::Write;

use hdrhistogram::Histogram;
use serde::{Deserialize, Serialize};

use super::Target;

/// Throughput and latency of one operation type.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct OperationReport {
    /// Number of successful operations.
    pub ops: u64,
    /// Successful operations per second.
    pub ops_per_second: f64,
    /// Median latency, in microseconds.
    pub p50_us: f64,
    /// 99th percentile latency, in microseconds.
    pub p99_us: f64,
    /// 99.9th percentile latency, in microseconds.
    pub p999_us: f64,
    /// Maximum latency, in microseconds.
    pub max_us: f64,
}

impl OperationReport {
    pub(crate) fn from_histogram(latency: &Histogram<u64>, seconds: f64) -> Option<Self> {
        let ops = latency.len();
        let us = |nanoseconds: u64| nanoseconds as f64 / 1e3;
        (ops > 0).then(|| Self {
            ops,
            ops_per_second: ops as f64 / seconds,
            p50_us: us(latency.value_at_quantile(0.5)),
            p99_us: us(latency.value_at_quantile(0.99)),
            p999_us: us(latency.value_at_quantile(0.999)),
            max_us: us(latency.max()),
        })
    }
}

/// Latency of one server-side stage, from the servers' Prometheus histograms. Each observation
/// covers a batch.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct StageReport {
    /// The stage name.
    pub stage: String,
    /// Number of observations.
    pub count: u64,
    /// Mean latency, in microseconds.
    pub mean_us: f64,
    /// Upper bound of the median's bucket, in microseconds. `None` for the `+Inf` bucket.
    pub p50_us: Option<f64>,
    /// Upper bound of the 99th percentile's bucket, as for `p50_us`.
    pub p99_us: Option<f64>,
}

/// The results of one run. Unavailable measurements are `None`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct KvReport {
    /// The server type.
    pub target: Target,
    /// The server addresses.
    pub addresses: Vec<String>,
    /// Concurrent clients.
    pub clients: usize,
    /// Pipeline depth per client.
    pub pipeline: usize,
    /// Value size in bytes.
    pub value_bytes: usize,
    /// Distinct keys.
    pub keys: u64,
    /// Fraction of operations that were reads.
    pub read_share: f64,
    /// Measurement duration.
    pub seconds: f64,
    /// Number of successful reads and writes.
    pub ops: u64,
    /// Successful operations per second.
    pub ops_per_second: f64,
    /// Read throughput and latency.
    pub reads: Option<OperationReport>,
    /// Write throughput and latency.
    pub writes: Option<OperationReport>,
    /// Error replies and broken connections, warm-up included.
    pub errors: u64,
    /// The first error message.
    pub first_error: Option<String>,
    /// The longest time in which no operation succeeded, in milliseconds.
    pub longest_gap_ms: f64,
    /// CPU time, user and system, of all servers.
    pub server_cpu_seconds: Option<f64>,
    /// Operations per second of server CPU time.
    pub ops_per_server_cpu_second: Option<f64>,
    /// CPU time per operation, summed over all servers, in microseconds.
    pub server_cpu_us_per_op: Option<f64>,
    /// Resident memory of all servers at the end.
    pub server_rss_bytes: Option<u64>,
    /// Bytes that all servers caused to be written to disk, per operation.
    pub server_disk_bytes_per_op: Option<f64>,
    /// Fsyncs per second, summed over all scraped servers.
    pub syncs_per_second: Option<f64>,
    /// Bytes that a server wrote to its log, SSTables and snapshots per byte of client keys and
    /// values, according to its metrics.
    #[serde(default)]
    pub write_amplification: Option<f64>,
    /// Per-stage latencies, if the servers export them.
    #[serde(default)]
    pub stages: Vec<StageReport>,
    /// CPU time of the load generator.
    pub generator_cpu_seconds: f64,
}

impl KvReport {
    /// Formats the results as a two-column table.
    pub fn table(&self) -> String {
        let mut out = String::new();
        let mut line = |name: &str, value: String| {
            // Writing to a string cannot fail.
            let _ = writeln!(out, "{name:<28} {value:>16}");
        };
        let optional = |value: Option<f64>, digits: usize| match value {
            Some(value) => format_grouped(value, digits),
            None => "-".to_owned(),
        };
        line("target", self.target.name().to_owned());
        line("clients x pipeline", format!("{} x {}", self.clients, self.pipeline));
        line("value bytes", self.value_bytes.to_string());
        line("seconds", format_grouped(self.seconds, 1));
        line("operations/s", format_grouped(self.ops_per_second, 0));
        for (name, report) in [("reads", &self.reads), ("writes", &self.writes)] {
            let Some(report) = report else { continue };
            line(&format!("{name}/s"), format_grouped(report.ops_per_second, 0));
            let latencies = [
                ("p50", report.p50_us),
                ("p99", report.p99_us),
                ("p99.9", report.p999_us),
                ("max", report.max_us),
            ];
            for (statistic, us) in latencies {
                line(&format!("{name} {statistic}, ms"), format_grouped(us / 1e3, 3));
            }
        }
        line("longest gap, ms", format_grouped(self.longest_gap_ms, 1));
        line("errors", self.errors.to_string());
        line("ops per server CPU second", optional(self.ops_per_server_cpu_second, 0));
        line("server CPU us per op", optional(self.server_cpu_us_per_op, 1));
        line("server memory, MiB", {
            optional(self.server_rss_bytes.map(|bytes| bytes as f64 / f64::from(1 << 20)), 1)
        });
        line("disk bytes per op", optional(self.server_disk_bytes_per_op, 0));
        line("write amplification", optional(self.write_amplification, 2));
        line("syncs/s", optional(self.syncs_per_second, 0));
        for StageReport { stage, mean_us, p50_us, p99_us, .. } in &self.stages {
            line(&format!("stage {stage} mean, ms"), format_grouped(mean_us / 1e3, 3));
            for (statistic, us) in [("p50", p50_us), ("p99", p99_us)] {
                line(&format!("stage {stage} {statistic}, ms"), {
                    us.map_or("-".to_owned(), |us| format!("<= {}", format_grouped(us / 1e3, 3)))
                });
            }
        }
        line("generator CPU, s", format_grouped(self.generator_cpu_seconds, 2));
        if let Some(error) = &self.first_error {
            let _ = writeln!(out, "first error: {error}");
        }
        out
    }
}

/// Formats a number with thousands separators.
fn format_grouped(value: f64, digits: usize) -> String {
    let plain = format!("{:.digits$}", value.abs());
    let (whole, fraction) = match plain.split_once('.') {
        Some((whole, fraction)) => (whole, format!(".{fraction}")),
        None => (plain.as_str(), String::new()),
    };
    let mut out = if value < 0.0 { "-".to_owned() } else { String::new() };
    for (nth, digit) in whole.chars().enumerate() {
        if nth > 0 && (whole.len() - nth).is_multiple_of(3) {
            out.push(',');
        }
        out.push(digit);
    }
    out + &fraction
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn groups_thousands() {
        assert_eq!(format_grouped(0.0, 0), "0");
        assert_eq!(format_grouped(999.0, 0), "999");
        assert_eq!(format_grouped(1234567.891, 2), "1,234,567.89");
        assert_eq!(format_grouped(-1000.0, 0), "-1,000");
    }
}
