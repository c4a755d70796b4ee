//! Rewriting of the metrics page: corrected names, and Prometheus' own text format.

use std::fmt::Write;

/// The metrics that also appear under a corrected name: the old name, the new one, its type, and
/// the divisor that converts to base units.
const CORRECTED: [(&str, &str, &str, f64); 8] = [
    ("groups_resting", "replicas_quiescent", "gauge", 1.0),
    ("joint_writes", "cross_group_transactions", "counter", 1.0),
    ("joint_conflicts", "cross_group_conflicts", "counter", 1.0),
    ("joint_longest_hold_milliseconds", "cross_group_longest_lock_seconds", "gauge", 1e3),
    ("held_writes", "throttled_writes", "counter", 1.0),
    ("dead_rows_deleted", "garbage_rows_deleted", "counter", 1.0),
    ("state_stall_microseconds", "state_stall_seconds", "counter", 1e6),
    ("move_freeze_microseconds", "migration_cutover_seconds", "gauge", 1e6),
];

/// Adds the corrected names to an OpenMetrics page.
pub(crate) fn with_corrected_names(page: &str) -> String {
    let mut text = page.strip_suffix("# EOF\n").unwrap_or(page).to_owned();
    for (old, new, kind, divisor) in CORRECTED {
        let (help_prefix, sample_prefix) =
            (format!("# HELP kontiki_{old} "), format!("kontiki_{old}"));
        let Some(help) = page.lines().find_map(|line| line.strip_prefix(&help_prefix)) else {
            continue;
        };
        // Writing to a string cannot fail.
        let _ = writeln!(text, "# HELP kontiki_{new} {help}\n# TYPE kontiki_{new} {kind}");
        let suffix = if kind == "counter" { "_total" } else { "" };
        for sample in page.lines().filter_map(|line| line.strip_prefix(&sample_prefix)) {
            let (labels, value) =
                sample.trim_start_matches("_total").rsplit_once(' ').unwrap_or_default();
            let value = value.parse::<f64>().unwrap_or_default() / divisor;
            let _ = writeln!(text, "kontiki_{new}{suffix}{labels} {value}");
        }
    }
    text + "# EOF\n"
}

/// Converts an OpenMetrics page to the Prometheus text format, in which a counter's metadata names
/// it with its `_total` suffix.
pub(crate) fn to_prometheus_text(page: &str) -> String {
    let counters: Vec<&str> = page
        .lines()
        .filter_map(|line| line.strip_prefix("# TYPE ")?.strip_suffix(" counter"))
        .collect();
    let mut text = String::with_capacity(page.len());
    for line in page.lines() {
        let mut words = line.splitn(4, ' ');
        let _ = match [(); 4].map(|()| words.next().unwrap_or_default()) {
            ["#", kind @ ("HELP" | "TYPE"), name, rest] if counters.contains(&name) => {
                writeln!(text, "# {kind} {name}_total {rest}")
            }
            _ => writeln!(text, "{line}"),
        };
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn converts_units_and_counter_names() {
        let page = "# HELP kontiki_state_stall_microseconds Stalls\n\
                    # TYPE kontiki_state_stall_microseconds counter\n\
                    kontiki_state_stall_microseconds_total 1500000\n\
                    # HELP kontiki_held_writes Throttled\n\
                    # TYPE kontiki_held_writes gauge\n\
                    kontiki_held_writes{group=\"1\"} 7\n\
                    # EOF\n";
        let text = to_prometheus_text(&with_corrected_names(page));
        for line in [
            "# TYPE kontiki_held_writes gauge",
            "# TYPE kontiki_throttled_writes_total counter",
            "kontiki_throttled_writes_total{group=\"1\"} 7",
            "# HELP kontiki_state_stall_seconds_total Stalls",
            "kontiki_state_stall_seconds_total 1.5",
            "kontiki_state_stall_microseconds_total 1500000",
        ] {
            assert!(text.lines().any(|found| found == line), "{line} in {text}");
        }
    }
}
