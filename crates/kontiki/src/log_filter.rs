//! The `log-level` setting: a level, or comma-separated `target=level` directives.

use tracing::Level;
use tracing_subscriber::filter::Targets;

use crate::compat::MOVED_LOG_TARGETS;

/// Parses a filter. An invalid one falls back to `warn`, so that a typo never silences the log.
pub(crate) fn parse(filter: &str) -> Targets {
    let directives: Vec<&str> =
        filter.split(',').map(str::trim).filter(|directive| !directive.is_empty()).collect();
    if directives.is_empty() {
        return Targets::new().with_default(Level::ERROR);
    }
    let Ok(targets) = directives.join(",").parse::<Targets>() else {
        return Targets::new().with_default(Level::WARN);
    };
    let moved = MOVED_LOG_TARGETS.iter().filter_map(|&(old, new)| {
        targets.iter().find(|&(target, _)| target == old).map(|(_, level)| (new, level))
    });
    targets.clone().with_targets(moved)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_levels_targets_and_legacy_paths() {
        let apply = "kontiki_node::pipeline::apply";
        for (filter, most_verbose, too_verbose) in [
            ("INFO", Level::INFO, Level::DEBUG),
            ("", Level::ERROR, Level::WARN),
            ("kontiki_node=loud", Level::WARN, Level::INFO),
            ("warn, kontiki_node=debug,", Level::DEBUG, Level::TRACE),
            ("warn,kontiki_net=trace", Level::WARN, Level::INFO),
            ("warn,kontiki_node::apply=debug", Level::DEBUG, Level::TRACE),
        ] {
            let targets = parse(filter);
            assert!(targets.would_enable(apply, &most_verbose), "{filter}");
            assert!(!targets.would_enable(apply, &too_verbose), "{filter}");
        }
    }
}
