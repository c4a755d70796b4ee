//! The retention policy of scheduled backups.
//!
//! The policy depends only on the backups that exist, so any node can apply it. Besides the newest
//! ones, it keeps the last backup before a sharp drop: one with over twice the keys of the next. That
//! next one stays too, as the evidence of the drop once the store has grown again. A backup that may
//! split transactions never displaces the last one that does not. One whose barrier has failed
//! displaces none, and is itself kept only until the next backup.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use kontiki_types::{CollectBTree, IndirectSort};

use super::file::{Header, Summary};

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
    let (drops, mut kept, mut needs_atomic) = (sharp_drops(&backups, keep), 0, true);
    let mut is_newest = true;
    for (index, (name, summary)) in backups.into_iter().enumerate().rev() {
        let has_failed = summary.as_ref().is_some_and(|it| it.header.has_barrier_failed());
        let is_recent = if has_failed { is_newest } else { kept < keep.max(1) };
        let Some(Summary { keys, header: Header { may_split, .. } }) = summary else {
            retention.expired.extend((!is_recent).then_some(name));
            continue;
        };
        if std::mem::take(&mut is_newest) && may_split {
            retention.warnings.push(format!(
                "The backup {name} has no snapshot barrier, and may split cross-group transactions."
            ));
        }
        let is_evidence = drops.values().any(|(next, _)| *next == index);
        if let Some((_, next)) = drops.get(&index) {
            retention.warnings.push(format!(
                "The store shrank from {keys} to {next} keys after the backup {name}, which is \
                 exempt from `backup-keep`. Delete it if the drop was intended."
            ));
            needs_atomic = true;
        } else if !is_recent && !is_evidence && (may_split || !needs_atomic) {
            retention.expired.push(name);
            continue;
        }
        kept += usize::from(!has_failed);
        needs_atomic &= may_split;
    }
    retention
}

/// Maps the position of the backup before each drop to the position and key count of the next. Only
/// the latest drop and the `keep` largest others count, or a queue would fill the disk with them.
fn sharp_drops(
    backups: &[(String, Option<Summary>)],
    keep: usize,
) -> BTreeMap<usize, (usize, u64)> {
    let counts = backups.iter().map(|(_, summary)| summary.as_ref().map(|it| it.keys));
    let intact = counts.enumerate().filter_map(|(index, keys)| Some((index, keys?)));
    let pairs = intact.clone().zip(intact.skip(1));
    let mut drops: Vec<_> =
        pairs.filter(|((_, keys), (_, next))| *keys > next.saturating_mul(2)).collect();
    let latest = drops.pop();
    drops.sort_indirect_by_key(|&((index, keys), (_, next))| Reverse((keys - next, index)));
    drops
        .into_iter()
        .take(keep.max(1))
        .chain(latest)
        .map(|((index, _), next)| (index, next))
        .collect_btree()
}

#[cfg(test)]
mod tests {
    use kontiki_client::BARRIER_GROUPS_MAX;

    use super::*;

    /// Takes backups one by one, and returns those that remain. Each is given by its key count, with
    /// `?` if the store has too many groups for a barrier, or `!` if the barrier failed. Any other
    /// word is a corrupt backup.
    fn remaining(history: &str, keep: usize) -> String {
        let mut backups = Vec::new();
        for name in history.split(' ') {
            let groups = vec![(1, 1); BARRIER_GROUPS_MAX + usize::from(name.ends_with('?'))];
            let header =
                Header { groups, may_split: name.ends_with(['?', '!']), ..Header::default() };
            let summary = |keys| Summary { header, keys };
            backups.push((
                name.to_owned(),
                name.trim_end_matches(['?', '!']).parse().ok().map(summary),
            ));
            let expired = plan(backups.clone(), keep).expired;
            backups.retain(|(name, _)| !expired.contains(name));
        }
        backups.into_iter().map(|(name, _)| name).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn bad_backups_do_not_displace_the_last_good_one() {
        for (history, keep, expected) in [
            ("100 70 50 30 20", 2, "30 20"),
            ("99 100 0 1 2 3", 2, "100 0 2 3"),
            ("100 0 40 1 2", 1, "100 0 40 1 2"),
            ("100 0 60 700 800", 2, "100 0 700 800"),
            ("100 0 40 1 30 2 20 3 4", 1, "100 0 20 3 4"),
            ("10 11 12? 13? 14?", 2, "11 13? 14?"),
            ("10 11? 12? 13", 2, "12? 13"),
            ("98 99 100? 0 1", 1, "99 100? 0 1"),
            ("10 11 12! 13! 14!", 2, "10 11 14!"),
            ("10 11 12! 13! 14", 2, "11 14"),
            ("10 100! 0! 1!", 1, "10 100! 0! 1!"),
            ("10 corrupt 11", 2, "10 corrupt 11"),
            ("10 corrupt 11 12", 2, "11 12"),
        ] {
            assert_eq!(remaining(history, keep), expected, "{history}");
        }
    }
}
