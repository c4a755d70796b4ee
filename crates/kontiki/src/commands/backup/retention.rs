//! The retention policy of scheduled backups.
//!
//! The policy depends only on the backups that exist, so any node can apply it. Besides the newest
//! ones, it keeps the last backup before a sharp drop: one with over twice the keys of the next that
//! is kept. Each of those doubles the count, so there are few. A backup that may split transactions
//! never displaces the last one that does not.

use super::file::Summary;

/// The outcome of the policy.
#[derive(Debug, Default)]
pub(super) struct Retention {
    /// The names to delete, newest first.
    pub(super) expired: Vec<String>,
    /// Sentences for the operator.
    pub(super) warnings: Vec<String>,
}

/// Applies the policy to backups in chronological order. A corrupt one has no summary.
pub(super) fn plan(backups: Vec<(String, Option<Summary>)>, keep: usize) -> Retention {
    let mut retention = Retention::default();
    let (mut kept, mut next_keys, mut needs_atomic) = (0, None::<u64>, true);
    for (name, summary) in backups.into_iter().rev() {
        let is_recent = kept < keep.max(1);
        let Some(Summary { keys, may_split, .. }) = summary else {
            retention.expired.extend((!is_recent).then_some(name));
            continue;
        };
        if kept == 0 && may_split {
            retention.warnings.push(format!(
                "The backup {name} has no snapshot barrier, and may split cross-group transactions."
            ));
        }
        if let Some(next) = next_keys.filter(|next| keys > next.saturating_mul(2)) {
            retention.warnings.push(format!(
                "The store shrank from {keys} to {next} keys after the backup {name}, which is \
                 exempt from `backup-keep`. Delete it if the drop was intended."
            ));
            needs_atomic = true;
        } else if !is_recent && (may_split || !needs_atomic) {
            retention.expired.push(name);
            continue;
        }
        (kept, next_keys) = (kept + 1, Some(keys));
        needs_atomic &= may_split;
    }
    retention
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Takes backups one by one, and returns those that remain. Each is given by its key count, with
    /// `?` if it may split transactions. Any other word is a corrupt backup.
    fn remaining(history: &str, keep: usize) -> String {
        let mut backups = Vec::new();
        for name in history.split(' ') {
            let summary = |keys| Summary { keys, may_split: name.ends_with('?'), taken_at_ms: 0 };
            backups.push((name.to_owned(), name.trim_end_matches('?').parse().ok().map(summary)));
            let expired = plan(backups.clone(), keep).expired;
            backups.retain(|(name, _)| !expired.contains(name));
        }
        backups.into_iter().map(|(name, _)| name).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn bad_backups_do_not_displace_the_last_good_one() {
        for (history, keep, expected) in [
            ("100 70 50 30 20", 2, "30 20"),
            ("99 100 0 1 2 3", 2, "100 2 3"),
            ("100 0 40 1 2", 1, "100 40 2"),
            ("100 0 60 70", 2, "60 70"),
            ("10 11 12? 13? 14?", 2, "11 13? 14?"),
            ("10 11? 12? 13", 2, "12? 13"),
            ("98 99 100? 0 1", 1, "99 100? 1"),
            ("10 corrupt 11", 2, "10 corrupt 11"),
            ("10 corrupt 11 12", 2, "11 12"),
        ] {
            assert_eq!(remaining(history, keep), expected, "{history}");
        }
    }
}
