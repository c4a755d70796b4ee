use kontiki_types::NodeId;

use super::Sickness::{self, FullDisk, Partitioned, SlowDisk, StalledDisk};
use super::judge::{judge, needs_samples};
use super::report::{HealthReport, Reports};
use super::sync_latency::SyncLatency;

/// Returns fully connected nodes, numbered from 0, with these sync times in milliseconds.
fn nodes(millis: &[u64]) -> Vec<HealthReport> {
    let report = |(node, time): (u64, &u64)| HealthReport {
        node: NodeId(node),
        round: 100,
        sync: SyncLatency { median: time * 1000, latest: time * 1000, pending: 0 },
        senders: (0..millis.len() as u64).map(|peer| (NodeId(peer), None)).collect(),
        ..HealthReport::default()
    };
    (0..).zip(millis).map(report).collect()
}

fn reports(nodes: &[HealthReport]) -> Reports<'_> {
    nodes.iter().map(|it| (it.node, it)).collect()
}

fn sick(nodes: &[HealthReport], groups: &[&[u64]]) -> Vec<(u64, Sickness)> {
    let groups = || groups.iter().map(|it| it.iter().copied().map(NodeId).collect()).collect();
    judge(&reports(nodes), groups)
        .into_iter()
        .filter_map(|(node, it)| Some((node.0, it.sickness?)))
        .collect()
}

const THREE: &[&[u64]] = &[&[0, 1, 2]];

#[test]
fn a_disk_is_slow_only_if_it_trails_its_groups() {
    assert_eq!(sick(&nodes(&[1, 300, 2]), THREE), [(1, SlowDisk)]);
    assert_eq!(sick(&nodes(&[1, 300]), THREE), [(1, SlowDisk)], "beside a dead node");
    for millis in [&[300, 300, 300], &[1, 300, 300], &[1, 40, 1]] {
        assert_eq!(sick(&nodes(millis), THREE), [], "{millis:?}");
    }
    // One busy group in an otherwise idle cluster.
    assert_eq!(sick(&nodes(&[90, 90, 90, 1, 1, 1, 1]), &[&[0, 1, 2], &[2, 3, 4], &[4, 5, 6]]), []);
}

#[test]
fn a_disk_is_slow_if_only_its_peers_can_coordinate() {
    let mut trailing = nodes(&[300, 450, 300]);
    assert_eq!(sick(&trailing, THREE), [(1, SlowDisk)]);
    assert!(needs_samples(&reports(&trailing)));
    (trailing[1].is_sick, trailing[1].sync) = (true, trailing[0].sync);
    assert_eq!(sick(&trailing, THREE), [], "it has caught up with them");
    for millis in [&[300, 390, 300], &[450, 600, 450]] {
        assert_eq!(sick(&nodes(millis), THREE), [], "{millis:?}");
    }
}

#[test]
fn recovery_needs_half_the_latency() {
    let mut nodes = nodes(&[1, 40, 1]);
    nodes[1].is_sick = true;
    assert_eq!(sick(&nodes, THREE), [(1, SlowDisk)]);
    assert!(needs_samples(&reports(&nodes)));
}

#[test]
fn a_brief_stall_of_all_disks_is_no_sickness() {
    let mut all = nodes(&[1, 1, 1]);
    all[0].sync.pending = 2_000_000;
    assert_eq!(sick(&all, THREE), [(0, StalledDisk)]);
    all.iter_mut().for_each(|it| it.sync.pending = 2_000_000);
    assert_eq!(sick(&all, THREE), []);
    assert_eq!(sick(&nodes(&[1100]), &[&[0]]), [(0, StalledDisk)]);
}

#[test]
fn equal_disks_are_not_probed() {
    assert!(!needs_samples(&reports(&nodes(&[1, 9, 1]))));
    assert!(!needs_samples(&reports(&nodes(&[300, 300, 300]))));
}

#[test]
fn a_broken_link_costs_the_end_with_the_worse_disk() {
    let mut nodes = nodes(&[1, 1, 1]);
    nodes[0].is_full = true;
    assert_eq!(sick(&nodes, THREE), [(0, FullDisk)]);
    nodes[0].senders.remove(&NodeId(1));
    assert_eq!(sick(&nodes, THREE), [(0, Partitioned)]);
    nodes[0].is_full = false;
    assert_eq!(sick(&nodes, THREE), [(1, Partitioned)]);
}

#[test]
fn healthy_nodes_are_connected_and_keep_every_possible_majority() {
    let links: Vec<_> = (0..5).flat_map(|a| (0..a).map(move |b| (a, b))).collect();
    let groups: &[&[u64]] = &[&[0, 1, 2], &[2, 3, 4], &[0, 1, 2, 3, 4]];
    for broken in 0..1 << links.len() {
        let mut nodes = nodes(&[1; 5]);
        for (_, &(a, b)) in links.iter().enumerate().filter(|(bit, _)| broken >> bit & 1 == 1) {
            nodes[a].senders.remove(&NodeId(b as u64));
        }
        let serves = |set: u32| {
            let has = |node: usize| set >> node & 1 == 1;
            links.iter().all(|&(a, b)| !has(a) || !has(b) || nodes[a].reaches(&nodes[b]))
                && groups
                    .iter()
                    .all(|it| 2 * it.iter().filter(|node| has(**node as usize)).count() > it.len())
        };
        let healthy = sick(&nodes, groups).iter().fold(31, |set, (node, _)| set & !(1 << node));
        assert_eq!(serves(healthy), (0..32).any(serves), "{broken:b}");
    }
}
