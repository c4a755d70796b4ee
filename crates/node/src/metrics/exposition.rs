//! Conversion of the metrics page to Prometheus' own text format.

use std::fmt::Write;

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
    fn names_counters_with_their_suffix() {
        let page = "# HELP a Stalls\n# TYPE a counter\na_total 1.5\n# TYPE b gauge\nb 7\n";
        let text =
            "# HELP a_total Stalls\n# TYPE a_total counter\na_total 1.5\n# TYPE b gauge\nb 7\n";
        assert_eq!(to_prometheus_text(page), text);
    }
}
