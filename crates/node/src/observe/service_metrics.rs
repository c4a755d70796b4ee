//! Metrics of commands, errors, backups and imports, computed at scrape time.

use kontiki_driver::metadata::value;

use std::sync::atomic::Ordering;

use crate::observe::metrics_page::Page;
use crate::runtime::clock;
use crate::shared::ControlPlane;

/// The bounds of the latency buckets, as powers of two of microseconds: 64 µs to 8.4 s.
const BUCKET_POWERS: std::ops::RangeInclusive<u32> = 6..=23;

/// Renders the metrics in the OpenMetrics text format.
pub(super) fn render(node: &ControlPlane) -> String {
    let mut page = Page::default();
    page.metric("build_info", "gauge", "1, with the node's software version and id as labels");
    let labels = [("version", env!("CARGO_PKG_VERSION")), ("node", &node.local.id.to_string())];
    page.sample("build_info", &labels, 1);
    render_commands(node, &mut page);
    render_errors(node, &mut page);
    render_backups(node, &mut page);
    render_import(node, &mut page);
    page.into_text()
}

fn render_commands(node: &ControlPlane, page: &mut Page) {
    let help = "Latency of Redis commands, from reading the request until its reply is known";
    page.metric("command_duration_seconds", "histogram", help);
    for (entry, calls) in node.local.metrics.statistics.commands() {
        let command = ("command", entry.name);
        let mut bucket = |bound: &str, micros| {
            let count = calls.latencies().count_below(micros);
            page.sample("command_duration_seconds_bucket", &[command, ("le", bound)], count);
            count
        };
        for power in BUCKET_POWERS {
            bucket(&(f64::from(1 << power) / 1e6).to_string(), 1 << power);
        }
        let count = bucket("+Inf", u64::MAX);
        page.sample("command_duration_seconds_count", &[command], count);
        page.sample("command_duration_seconds_sum", &[command], calls.micros() as f64 / 1e6);
    }
}

fn render_errors(node: &ControlPlane, page: &mut Page) {
    page.metric("errors", "counter", "Error replies to Redis clients, by error code");
    let mut errors = node.local.metrics.statistics.errors_by_code();
    // `rate` cannot see the first increment of a series, so those that alerts use start at zero.
    for kind in ["CLUSTERDOWN", "TRYAGAIN", "UNKNOWN", "MISCONF", "OOM"] {
        errors.entry(kind.to_owned()).or_default();
    }
    for (kind, count) in errors {
        page.sample("errors_total", &[("kind", &kind)], count);
    }
}

fn render_backups(node: &ControlPlane, page: &mut Page) {
    let Some(interval) = node.backup_interval else { return };
    page.gauge("backup_interval_seconds", "The backup-interval setting", interval.as_secs_f64());
    let started = value(node.metadata.own().backup);
    let help =
        "Start of the cluster's last scheduled backup as a Unix timestamp; 0 if there is none";
    page.gauge("backup_last_success_timestamp_seconds", help, started / 1000);
    if started > 0 {
        let age = clock::wall_time().0.saturating_sub(started) as f64 / 1e3;
        page.gauge("backup_age_seconds", "Age of the cluster's last scheduled backup", age);
    }
}

fn render_import(node: &ControlPlane, page: &mut Page) {
    let age = match node.local.published.import_progress_ms.load(Ordering::Relaxed) {
        0 => 0,
        time => node.local.log_time().0.saturating_sub(time),
    };
    let help = "Time since the live import last made progress; 0 if there is none";
    page.gauge("import_checkpoint_age_seconds", help, age as f64 / 1e3);
}
