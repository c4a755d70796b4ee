//! Memory, disk and state engine metrics, computed at scrape time.

use std::sync::atomic::Ordering;

use crate::observe::metrics_page::Page;
use crate::shared::Shared;

/// Renders the metrics in the OpenMetrics text format.
pub(crate) fn render(node: &Shared) -> String {
    let (usage, counts, budgets) = (node.engine.usage(), node.engine.counts(), &node.budgets);
    let log = node.local.metrics.log_cached.load(Ordering::Relaxed);
    let connections =
        (node.local.registry.queued_bytes() + node.connections.transactions.used()) as u64;
    let mut page = Page::default();
    page.metric("memory_limit_bytes", "gauge", "Effective memory limit of the process");
    page.sample("memory_limit_bytes", &[], budgets.memory);
    page.metric("memory_bytes", "gauge", "Memory in use, by component");
    let parts = [
        ("overlay", usage.overlay, budgets.overlay),
        ("rows", usage.cache, budgets.rows),
        ("blocks", usage.block_cache, budgets.blocks),
        ("log", log, budgets.log_cache + budgets.uncommitted + budgets.unapplied),
        ("connections", connections, budgets.connections),
    ];
    for (part, used, _) in parts {
        page.sample("memory_bytes", &[("part", part)], used);
    }
    page.metric("memory_budget_bytes", "gauge", "Memory budget, by component");
    for (part, _, budget) in parts {
        page.sample("memory_budget_bytes", &[("part", part)], budget);
    }
    page.sample("memory_budget_bytes", &[("part", "peers")], budgets.peers);
    page.sample("memory_budget_bytes", &[("part", "snapshots")], budgets.snapshots);
    page.metric("state_disk_bytes", "gauge", "Size of the state engine's LSM tables");
    page.sample("state_disk_bytes", &[], usage.disk);
    let help = "Most unmerged sorted runs in any group's LSM tree";
    page.gauge("state_runs", help, usage.runs);
    if let Some(disk) = node.local.published.disk_space() {
        let help = "Space that the node can still use on the data directory's file system";
        page.gauge("disk_free_bytes", help, disk.free);
        let help = "Size of the data directory's file system";
        page.gauge("disk_size_bytes", help, disk.total);
    }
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
        ("state_reads_from_memory", "Rows read from memory", counts.hits),
        ("state_reads_from_tables", "Rows read from tables", counts.misses),
    ];
    for (name, help, value) in counters {
        page.metric(name, "counter", help);
        page.sample(&format!("{name}_total"), &[], value);
    }
    page.metric("state_stall_seconds", "counter", "Time spent in write stalls");
    page.sample("state_stall_seconds_total", &[], counts.stall_micros as f64 / 1e6);
    let metrics = &node.local.metrics;
    let written = metrics.log_bytes_written.get()
        + counts.table_bytes_written
        + metrics.snapshot_bytes_written.get();
    page.metric(
        "write_amplification",
        "gauge",
        "Bytes written to the log, tables and snapshots per byte of commands applied, since \
         startup",
    );
    let applied = metrics.command_bytes_applied.get();
    let ratio = if applied == 0 { 0.0 } else { written as f64 / applied as f64 };
    page.sample("write_amplification", &[], format_args!("{ratio:.3}"));
    page.into_text()
}
