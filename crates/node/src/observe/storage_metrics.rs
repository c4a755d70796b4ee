//! Memory and state engine metrics, computed at scrape time.

use std::fmt::Write;
use std::sync::atomic::Ordering;

use crate::shared::Shared;

/// Renders the metrics in the OpenMetrics text format.
pub(crate) fn render(node: &Shared) -> String {
    let (usage, counts, budgets) = (node.engine.usage(), node.engine.counts(), &node.budgets);
    let log = node.metrics.log_cached.load(Ordering::Relaxed);
    let connections = (node.registry.queued_bytes() + node.transactions.used()) as u64;
    let mut page = Page(String::new());
    page.metric("memory_limit_bytes", "gauge", "Effective memory limit of the process");
    page.line("memory_limit_bytes", "", budgets.memory);
    page.metric("memory_bytes", "gauge", "Memory in use, by component");
    let parts = [
        ("overlay", usage.overlay, budgets.overlay),
        ("rows", usage.cache, budgets.rows),
        ("blocks", usage.block_cache, budgets.blocks),
        ("log", log, budgets.log_cache + budgets.uncommitted + budgets.unapplied),
        ("connections", connections, budgets.connections),
    ];
    for (part, used, _) in parts {
        page.line("memory_bytes", part, used);
    }
    page.metric("memory_budget_bytes", "gauge", "Memory budget, by component");
    for (part, _, budget) in parts {
        page.line("memory_budget_bytes", part, budget);
    }
    page.line("memory_budget_bytes", "peers", budgets.peers);
    page.line("memory_budget_bytes", "snapshots", budgets.snapshots);
    page.metric("state_disk_bytes", "gauge", "Size of the state engine's LSM tables");
    page.line("state_disk_bytes", "", usage.disk);
    let counters = [
        (
            "state_bytes_written",
            "Bytes written to tables by flushes and compactions",
            counts.table_bytes_written,
        ),
        ("state_persists", "Flushes of a group's state to disk", counts.persists),
        ("state_compactions", "Compactions", counts.compactions),
        ("state_reclaims", "Compactions run to reclaim disk space", counts.reclaims),
        ("state_stalls", "Write stalls: commits that waited for memory", counts.stalls),
        ("state_stall_microseconds", "Time spent in write stalls", counts.stall_micros),
        ("state_reads_from_memory", "Rows read from memory", counts.hits),
        ("state_reads_from_tables", "Rows read from tables", counts.misses),
    ];
    for (name, help, value) in counters {
        page.metric(name, "counter", help);
        page.line(&format!("{name}_total"), "", value);
    }
    let metrics = &node.metrics;
    let written = metrics.log_bytes_written.get()
        + counts.table_bytes_written
        + metrics.snapshot_bytes_written.get();
    page.metric(
        "write_amplification",
        "gauge",
        "Bytes written to the log, tables and snapshots per byte of commands applied, since \
         startup",
    );
    page.ratio("write_amplification", written, metrics.command_bytes_applied.get());
    page.0
}

struct Page(String);

impl Page {
    fn metric(&mut self, name: &str, kind: &str, help: &str) {
        // Writing to a string cannot fail.
        let _ = writeln!(self.0, "# HELP kontiki_{name} {help}\n# TYPE kontiki_{name} {kind}");
    }

    fn line(&mut self, name: &str, part: &str, value: u64) {
        let label = if part.is_empty() { String::new() } else { format!("{{part=\"{part}\"}}") };
        let _ = writeln!(self.0, "kontiki_{name}{label} {value}");
    }

    /// Writes a ratio, which is 0 if the denominator is 0.
    fn ratio(&mut self, name: &str, numerator: u64, denominator: u64) {
        let value = if denominator == 0 { 0.0 } else { numerator as f64 / denominator as f64 };
        let _ = writeln!(self.0, "kontiki_{name} {value:.3}");
    }
}
