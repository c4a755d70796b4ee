//! The groups in `kontiki cluster status` of which the addressed node has no replica.

use std::collections::{BTreeMap, BTreeSet};
use std::thread;
use std::time::Duration;

use kontiki_client::blocking::Client;
use kontiki_client::{ClusterStatus, Condition, GroupStatus, Health, NodeStatus, Options};
use kontiki_terminal::Connector;

/// The time after which the status does without a node. Its advertised address may be unreachable
/// from the operator's machine.
const TIMEOUT: Duration = Duration::from_secs(1);

/// Adds the groups that `status` lacks, each as its leader reports it, or else a replica in the
/// latest term. Returns the node that has reported each added group.
pub(super) fn add(
    status: &mut ClusterStatus,
    health: &Health,
    connector: &Connector,
) -> BTreeMap<u32, u64> {
    let local = status.groups.iter().map(|group| group.id);
    let local: BTreeSet<u32> = local.chain(status.without_state.iter().copied()).collect();
    let missing = health.groups.iter().filter(|group| !local.contains(&group.id));
    let replicas = missing.flat_map(|group| &group.replicas);
    let hosts: BTreeSet<u64> =
        replicas.filter(|it| it.condition() != Condition::Down).map(|it| it.node).collect();
    let peers = status.nodes.iter().filter(|it| it.id != status.node && hosts.contains(&it.id));

    let reports: Vec<ClusterStatus> = thread::scope(|scope| {
        let calls: Vec<_> = peers.map(|peer| scope.spawn(|| fetch(peer, connector))).collect();
        calls.into_iter().filter_map(|call| call.join().ok()?).collect()
    });
    let mut candidates: Vec<(u64, GroupStatus)> = Vec::new();
    for report in reports.into_iter().filter(|it| it.cluster_id == status.cluster_id) {
        let groups = report.groups.into_iter().filter(|group| !local.contains(&group.id));
        candidates.extend(groups.map(|group| (report.node, group)));
    }
    // The best report of a group comes last, and replaces the others in the map.
    candidates.sort_by_key(|(node, group)| (group.term, group.leader == *node, group.commit));
    let best: BTreeMap<u32, _> = candidates.into_iter().map(|it| (it.1.id, it)).collect();
    let reporters = best.iter().map(|(id, (node, _))| (*id, *node)).collect();
    status.groups.extend(best.into_values().map(|(_, group)| group));
    status.groups.sort_by_key(|group| group.id);
    reporters
}

fn fetch(peer: &NodeStatus, connector: &Connector) -> Option<ClusterStatus> {
    let options = Options { timeout: TIMEOUT, ..connector.options() };
    Client::for_operators([&peer.grpc], options).ok()?.cluster_status().ok()
}
