//! The `log-level` setting: a level, or comma-separated `target=level` directives.

use tracing::Level;
use tracing_subscriber::filter::Targets;

/// Parses a filter. An invalid one falls back to `warn`, so that a typo never silences the log.
pub(crate) fn parse(filter: &str) -> Targets {
    let directives: Vec<&str> =
        filter.split(',').map(str::trim).filter(|directive| !directive.is_empty()).collect();
    if directives.is_empty() {
        return Targets::new().with_default(Level::ERROR);
    }
    directives.join(",").parse().unwrap_or_else(|_| Targets::new().with_default(Level::WARN))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_levels_and_targets() {
        let apply = "kontiki_node::pipeline::apply";
        for (filter, most_verbose, too_verbose) in [
            ("INFO", Level::INFO, Level::DEBUG),
            ("", Level::ERROR, Level::WARN),
            ("kontiki_node=loud", Level::WARN, Level::INFO),
            ("warn, kontiki_node=debug,", Level::DEBUG, Level::TRACE),
            ("warn,kontiki_net=trace", Level::WARN, Level::INFO),
            ("warn,kontiki_node::pipeline::apply=debug", Level::DEBUG, Level::TRACE),
        ] {
            let targets = parse(filter);
            assert!(targets.would_enable(apply, &most_verbose), "{filter}");
            assert!(!targets.would_enable(apply, &too_verbose), "{filter}");
        }
    }
}
