//! The judgement of all nodes, as a pure function of their reports.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use kontiki_types::{CollectBTree, NodeId};

use super::cliques::cliques;
use super::report::{HealthReport, Reports};

/// The sync latency below which no disk is slow, however fast its peers are.
const SLOW_MICROS: u64 = 50_000;

/// The factor by which a slow disk trails its peers.
const SLOW_FACTOR: u64 = 4;

/// The latency from which a disk is slow however little it trails. A coordinator sees a vote only after
/// up to two syncs of its own log, and must see all of them within a second.
const COORDINATOR_MICROS: u64 = 400_000;

/// The latency from which a disk is stalled.
const STALLED_MICROS: u64 = 1_000_000;

/// The same for a single sync while the peers wait too, as on shared storage.
const SHARED_STALL_MICROS: u64 = 5_000_000;

/// The reason why a running node is sick, from the mildest to the worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Sickness {
    /// In each of the node's groups, half of the running voters sync several times faster, or are
    /// fast enough to coordinate transactions while this node is not.
    SlowDisk,
    /// The disk has room for deletions at most.
    FullDisk,
    /// The node is outside the fully connected set of nodes that serves the store.
    Partitioned,
    /// Syncs take over a second, or hang.
    StalledDisk,
}

/// The judgement of a node in one round.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Diagnosis {
    pub(crate) sickness: Option<Sickness>,
    /// Whether some running node cannot reach it. Of a link's two ends, only one need be sick.
    pub(crate) has_broken_link: bool,
}

/// Judges the reporting nodes. `groups` returns the voters of each group, and is not called for a
/// cluster without symptoms.
pub(crate) fn judge(
    reports: &Reports<'_>,
    groups: impl FnOnce() -> Vec<Vec<NodeId>>,
) -> BTreeMap<NodeId, Diagnosis> {
    let has_broken_link = |report: &HealthReport| reports.values().any(|it| !it.reaches(report));
    let has_symptoms =
        |it: &&HealthReport| it.is_sick || it.sync.worst() >= SLOW_MICROS || has_broken_link(it);
    let groups = if reports.values().any(has_symptoms) { groups() } else { Vec::new() };
    let disks: BTreeMap<_, _> =
        reports.iter().map(|(&node, it)| (node, judge_disk(it, reports, &groups))).collect_btree();
    let connected = serving_clique(reports, &groups, &disks);
    let diagnose = |(node, disk): (NodeId, Option<Sickness>)| {
        let link = (!connected.contains(&node)).then_some(Sickness::Partitioned);
        (
            node,
            Diagnosis {
                sickness: disk.max(link),
                has_broken_link: has_broken_link(reports[&node]),
            },
        )
    };
    disks.into_iter().map(diagnose).collect_btree()
}

/// Returns whether idle nodes should measure their disks, to confirm or refute a suspicion.
pub(crate) fn needs_samples(reports: &Reports<'_>) -> bool {
    let fastest = reports.values().map(|it| it.sync.latest).min().unwrap_or(0);
    let threshold = fastest.saturating_mul(SLOW_FACTOR).clamp(SLOW_MICROS, COORDINATOR_MICROS);
    reports.values().any(|it| weighted(it, it.sync.worst()) >= threshold)
}

/// Doubles a sick node's latency, so that one near a threshold does not flap.
fn weighted(report: &HealthReport, micros: u64) -> u64 {
    micros.saturating_mul(1 + u64::from(report.is_sick))
}

fn judge_disk(
    report: &HealthReport,
    reports: &Reports<'_>,
    groups: &[Vec<NodeId>],
) -> Option<Sickness> {
    // A group's voters write the same entries, so load alone does not set one of them apart.
    let own_groups = groups.iter().filter(|voters| voters.contains(&report.node));
    let baseline = own_groups.filter_map(|voters| median_latency(voters, reports)).max();
    let outlier = baseline.unwrap_or(u64::MAX).saturating_mul(SLOW_FACTOR);
    let is_outlier = weighted(report, report.sync.median) >= outlier.max(SLOW_MICROS);
    let cannot_coordinate = report.sync.median >= COORDINATOR_MICROS
        && baseline.is_some_and(|it| it < COORDINATOR_MICROS);
    if report.is_full {
        Some(Sickness::FullDisk)
    } else if report.sync.median >= STALLED_MICROS
        || report.sync.pending >= outlier.clamp(STALLED_MICROS, SHARED_STALL_MICROS)
    {
        Some(Sickness::StalledDisk)
    } else {
        (is_outlier || cannot_coordinate).then_some(Sickness::SlowDisk)
    }
}

/// Returns the time in which half of the running `voters` sync. A disk thus stays slow when a peer dies.
fn median_latency(voters: &[NodeId], reports: &Reports<'_>) -> Option<u64> {
    let mut latencies: Vec<u64> =
        voters.iter().filter_map(|voter| Some(reports.get(voter)?.sync.worst())).collect();
    latencies.sort_unstable();
    Some(latencies[latencies.len().checked_sub(1)? / 2])
}

/// Returns the fully connected set of nodes that serves the most groups. Transactions need all
/// leaders to reach each other, so a majority for each leader is not enough.
fn serving_clique(
    reports: &Reports<'_>,
    groups: &[Vec<NodeId>],
    disks: &BTreeMap<NodeId, Option<Sickness>>,
) -> Vec<NodeId> {
    let score = |clique: &Vec<NodeId>| {
        let works = |node: &NodeId, worst| clique.contains(node) && disks[node] <= worst;
        let served = |worst| {
            let count = |voters: &[NodeId]| voters.iter().filter(|it| works(it, worst)).count();
            groups.iter().filter(|voters| 2 * count(voters) > voters.len()).count()
        };
        let healthy = clique.iter().filter(|node| works(node, None)).count();
        (
            served(Some(Sickness::SlowDisk)),
            served(None),
            healthy,
            clique.len(),
            Reverse(clique.clone()),
        )
    };
    let are_linked = |a, b| reports[&a].reaches(reports[&b]);
    cliques(reports.keys().copied().collect(), are_linked)
        .into_iter()
        .max_by_key(score)
        .unwrap_or_default()
}
