//! The choice among the backups in a directory or prefix, for `restore-from`.
//!
//! 1. A cluster without keys is ignored if another has some. It is usually a false start: nodes that
//!    came up empty after a loss, and backed themselves up.
//! 2. Each cluster is represented by its newest backup, preferably one with a snapshot barrier.
//! 3. Backups without a recorded lineage compete by that same rule, across clusters.
//! 4. A cluster yields to its descendants. If several remain, only an operator can choose.
//! 5. The same holds if the winner follows a mass deletion, which may be what the restore is to undo.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::fmt;

use kontiki_types::{CollectBTree, IndirectSort};

use super::file::BackupHeader;
use super::retention::is_sharp_drop;

/// The contents of a backup, in order of value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Contents {
    Nothing,
    /// Only users and function libraries, which applications load into any store that they find.
    SystemKeys,
    Keys,
}

/// A backup that is not known to be corrupt.
#[derive(Clone, Debug)]
pub(super) struct BackupCandidate {
    pub(super) name: OsString,
    pub(super) header: BackupHeader,
    pub(super) keys: u64,
    pub(super) contents: Contents,
}

/// The reason why a backup is passed over.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Objection {
    EmptyCluster,
    NoBarrier,
    Superseded,
}

impl fmt::Display for Objection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::EmptyCluster => "no backup of its cluster has keys",
            Self::NoBarrier => "it has no snapshot barrier, and may split transactions",
            Self::Superseded => "its cluster is superseded by that of the chosen backup",
        })
    }
}

/// The outcome of the choice.
#[derive(Debug)]
pub(super) enum BackupChoice<'a> {
    /// The backup to restore, and the newer ones that are passed over.
    Restore(&'a BackupCandidate, Vec<(&'a BackupCandidate, Objection)>),
    /// The best backup of each fork or unrelated cluster, newest first.
    Ambiguous(Vec<&'a BackupCandidate>),
    /// The best backup, which lacks most keys of an earlier one, and that one.
    MassDeletion([&'a BackupCandidate; 2]),
}

/// Chooses the backup to restore. Returns `None` if there are no backups.
pub(super) fn choose(backups: &[BackupCandidate]) -> Option<BackupChoice<'_>> {
    let most = backups.iter().map(|it| it.contents).max()?;
    let eligible: BTreeSet<u64> =
        backups.iter().filter(|it| it.contents == most).map(|it| it.header.cluster).collect_btree();
    let mut clusters: BTreeMap<u64, Vec<&BackupCandidate>> = BTreeMap::new();
    for backup in backups.iter().filter(|it| eligible.contains(&it.header.cluster)) {
        clusters.entry(backup.header.cluster).or_default().push(backup);
    }

    // Wholly empty backups are interchangeable, so their lineage does not matter either.
    let (mut heads, unrecorded): (Vec<_>, Vec<_>) = clusters
        .values()
        .filter_map(|backups| best(backups))
        .partition(|it| it.header.lineage.is_some() && most > Contents::Nothing);
    heads.extend(best(&unrecorded));
    heads.sort_indirect_by_key(|it| Reverse(it.header.taken_at_ms));

    let is_superseded = |head: &BackupCandidate| {
        let cluster = head.header.cluster;
        let last = clusters[&cluster].iter().map(|it| it.header.taken_at_ms).max().unwrap_or(0);
        let mut others = heads.iter().filter(|it| it.header.cluster != cluster);
        others.any(|it| it.header.ancestors().supersedes(cluster, last))
    };
    let tips: Vec<_> = heads.iter().copied().filter(|head| !is_superseded(head)).collect();
    let [chosen] = tips[..] else {
        // Wrong clocks can make two clusters supersede each other.
        return Some(BackupChoice::Ambiguous(if tips.is_empty() { heads } else { tips }));
    };

    if let Some(before) = before_mass_deletion(chosen, &clusters[&chosen.header.cluster]) {
        return Some(BackupChoice::MassDeletion([chosen, before]));
    }

    let objection = |BackupCandidate { header, .. }: &BackupCandidate| {
        if !eligible.contains(&header.cluster) {
            Objection::EmptyCluster
        } else if header.may_split {
            Objection::NoBarrier
        } else {
            Objection::Superseded
        }
    };
    let newer = backups.iter().filter(|it| it.header.taken_at_ms > chosen.header.taken_at_ms);
    Some(BackupChoice::Restore(chosen, newer.map(|it| (it, objection(it))).collect()))
}

/// Returns the last of a cluster's backups before a sharp drop from which `chosen` has not recovered.
/// An empty backup is not enough of a test, since clients keep writing after a `FLUSHALL`.
fn before_mass_deletion<'a>(
    chosen: &BackupCandidate,
    backups: &[&'a BackupCandidate],
) -> Option<&'a BackupCandidate> {
    let mut history = backups.to_vec();
    history.retain(|it| it.header.taken_at_ms <= chosen.header.taken_at_ms);
    history.sort_indirect_by_key(|it| (it.header.taken_at_ms, &it.name));
    let mut pairs = history.iter().zip(history.iter().skip(1));
    let drop = pairs.rfind(|(before, next)| is_sharp_drop(before.keys, next.keys.max(chosen.keys)));
    drop.map(|(before, _)| *before)
}

/// Returns the newest backup with a barrier, or else the newest. A barrier does not make up for
/// having no keys: a cluster's first backup is usually empty.
fn best<'a>(backups: &[&'a BackupCandidate]) -> Option<&'a BackupCandidate> {
    let order = |it: &&'a BackupCandidate| (it.header.taken_at_ms, &it.name);
    let all = || backups.iter().copied();
    let Some(atomic) = all().filter(|it| !it.header.may_split).max_by_key(order) else {
        return all().max_by_key(order);
    };
    let is_better =
        |it: &&'a BackupCandidate| it.contents > atomic.contents && order(it) > order(&atomic);
    all().filter(is_better).max_by_key(order).or(Some(atomic))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses a backup: its cluster's letter and its time, as in `a1`. Flags follow: `-` has nothing,
    /// `~` only system keys, `?` no barrier, and `*` no recorded lineage. Each `<a2` is an ancestor
    /// and the time of its restore, where `_` is any cluster. A final `=7` is the number of keys.
    fn backup(word: &str) -> BackupCandidate {
        let parse = |it: &str| {
            let cluster = if it.starts_with('_') { 0 } else { it.as_bytes()[0].into() };
            (cluster, it[1..2].parse().unwrap())
        };
        let (cluster, taken_at_ms) = parse(word);
        let lineage = (!word.contains('*')).then(|| word.split('<').skip(1).map(parse).collect());
        let may_split = word.contains('?');
        let header =
            BackupHeader { cluster, taken_at_ms, may_split, lineage, ..BackupHeader::default() };
        let contents = match (word.contains('-'), word.contains('~')) {
            (true, _) => Contents::Nothing,
            (_, true) => Contents::SystemKeys,
            _ => Contents::Keys,
        };
        let default = if contents == Contents::Keys { 100 } else { 0 };
        let keys = word.split_once('=').map_or(default, |(_, keys)| keys.parse().unwrap());
        BackupCandidate { name: word[..2].into(), header, keys, contents }
    }

    fn outcome(backups: &[BackupCandidate]) -> String {
        match choose(backups) {
            None => "none".to_owned(),
            Some(BackupChoice::Ambiguous(all)) => {
                all.iter().map(|it| it.name.to_str().unwrap()).collect::<Vec<_>>().join(" or ")
            }
            Some(BackupChoice::MassDeletion([after, before])) => {
                format!("{} or the larger {}", after.name.display(), before.name.display())
            }
            Some(BackupChoice::Restore(chosen, passed)) => {
                let mut words: Vec<_> = passed
                    .iter()
                    .map(|(it, why)| format!(", not {} {why:?}", it.name.display()))
                    .collect();
                words.sort();
                format!("{}{}", chosen.name.display(), words.concat())
            }
        }
    }

    #[test]
    fn chooses_the_one_surviving_history_or_lists_the_choices() {
        for (files, expected) in [
            ("", "none"),
            // One cluster.
            ("a1- a2 a3", "a3"),
            ("a1 a2?", "a1, not a2 NoBarrier"),
            ("a1? a2?", "a2"),
            ("a1- a2? a3?", "a3"),
            // Mass deletions, but neither a gradual decline nor a store that has grown again.
            ("a1 a2-", "a2 or the larger a1"),
            ("a1=1 a2~", "a2 or the larger a1"),
            ("a1? a2-", "a2 or the larger a1"),
            ("a1 a2 a3- a4-", "a4 or the larger a2"),
            ("a1 a2=1 a3=2 a4=49", "a4 or the larger a1"),
            ("a1 b3<a2 b4-<a2", "b4 or the larger b3"),
            ("a1 a2=50 a3=25", "a3"),
            ("a1 a2- a3=50", "a3"),
            ("a1 a2-?", "a1, not a2 NoBarrier"),
            ("a1- a2~", "a2"),
            // False starts.
            ("a1 b2- c3~", "a1, not b2 EmptyCluster, not c3 EmptyCluster"),
            ("a1? b2-", "a1, not b2 EmptyCluster"),
            ("a1* b2-*", "a1, not b2 EmptyCluster"),
            ("a1~ b2-", "a1, not b2 EmptyCluster"),
            ("a1- b2-", "b2"),
            ("a1 b2- b3", "b3 or a1"),
            ("a1 b2 b3-", "b3 or a1"),
            // Chains, with a missing link, after an accidental flush, and with a slow clock.
            ("a1 b3<a2 c5<a2<b4", "c5"),
            ("a1 c5<a2<b4", "c5"),
            ("a1 a2- b4<a3", "b4"),
            ("a1 b3?<a2", "b3"),
            ("a5 b3<a5", "b3, not a5 Superseded"),
            ("a1 b3<a2 a5<b4", "a5"),
            // Forks: two descendants, or an ancestor that lived on.
            ("a1 b3<a2 c5<a4", "c5 or b3"),
            ("a1 a3 b4<a2", "b4 or a3"),
            ("a1 b3<a2 a4", "a4 or b3"),
            ("a1<b3 b2<a3", "b2 or a1"),
            // Files of earlier releases, and clusters that began with one.
            ("a1* b2*", "b2"),
            ("a1* b2?*", "a1, not b2 NoBarrier"),
            ("a1* b2* b4<_3", "b4"),
            ("a1* c4<_2<b3", "c4"),
            ("a1* b2", "b2 or a1"),
            ("a1* b2* c4<_1<a3", "c4 or b2"),
        ] {
            let mut backups: Vec<_> = files.split_whitespace().map(backup).collect();
            assert_eq!(outcome(&backups), expected, "{files}");
            backups.reverse();
            assert_eq!(outcome(&backups), expected, "{files}, reversed");
        }
    }
}
