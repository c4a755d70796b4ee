//! A writer for metrics that are computed at scrape time, in the OpenMetrics text format.

use std::fmt::{Display, Write};

/// A part of the metrics page. Names get the prefix `kontiki_`.
#[derive(Default)]
pub(super) struct Page(String);

impl Page {
    /// Starts a metric of type `kind`, whose samples follow.
    pub(super) fn metric(&mut self, name: &str, kind: &str, help: &str) {
        // Writing to a string cannot fail.
        let _ = writeln!(self.0, "# HELP kontiki_{name} {help}\n# TYPE kontiki_{name} {kind}");
    }

    pub(super) fn sample(&mut self, name: &str, labels: &[(&str, &str)], value: impl Display) {
        let label = |(name, value): &(&str, &str)| {
            let value =
                value.replace('\\', "\\\\").replace('"', "\\\"").replace(char::is_control, "?");
            format!("{name}=\"{value}\"")
        };
        let labels = labels.iter().map(label).collect::<Vec<_>>().join(",");
        let labels = if labels.is_empty() { labels } else { format!("{{{labels}}}") };
        let _ = writeln!(self.0, "kontiki_{name}{labels} {value}");
    }

    /// Writes a gauge without labels.
    pub(super) fn gauge(&mut self, name: &str, help: &str, value: impl Display) {
        self.metric(name, "gauge", help);
        self.sample(name, &[], value);
    }

    pub(super) fn into_text(self) -> String {
        self.0
    }
}
