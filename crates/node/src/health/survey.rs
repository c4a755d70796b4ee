//! The input of the verdict: the nodes' reports, and the polling node's view of the cluster.

use std::collections::BTreeMap;

use kontiki_net::proto::{ClusterStatusResponse, InspectResponse, MembershipEntry};
use kontiki_replica::membership::Planner;
use kontiki_replica::ownership::CONTROLLER;
use kontiki_replica::{Core, FIRST_GROUP, RoutingTable};
use kontiki_types::{NodeId, SLOTS};

use super::verdict::{NodeReport, Survey};
use crate::cluster::admin::cluster_status;
use crate::input::StatusReport;

impl Survey {
    /// Returns the survey that a simulated node would take. `running` includes that node, and the
    /// `waiting` ones have no usable directory.
    pub fn of_cores(polling: &Core, running: &[&Core], waiting: &[NodeId]) -> Self {
        let routing = polling.routing_table();
        let running = running.iter().map(|core| inspect((0, core.me().id), StatusReport::of(core)));
        let waiting = waiting.iter().map(|node| InspectResponse {
            status: Some(ClusterStatusResponse { node: node.0, ..Default::default() }),
            memberships: Vec::new(),
        });
        Self::new(&routing, &polling.planner(), running.chain(waiting))
    }

    pub(super) fn new(
        routing: &RoutingTable,
        planner: &Planner,
        responses: impl Iterator<Item = InspectResponse>,
    ) -> Self {
        let report = |response: InspectResponse| {
            let id = response.status.as_ref()?.node;
            Some((id, NodeReport::new(response, &routing.nodes.get(&NodeId(id))?.0)))
        };
        let reports: BTreeMap<u64, NodeReport> = responses.filter_map(report).collect();
        let mut groups = groups(routing);
        if !routing.is_sharded() {
            // A node that has just joined may not know yet that the store has more groups.
            for &group in reports.values().flat_map(|report| report.replicas.keys()) {
                groups.entry(group).or_default();
            }
        }
        let ids = |nodes: Vec<NodeId>| nodes.into_iter().map(|node| node.0).collect();
        Self {
            nodes: routing.nodes.keys().map(|node| node.0).collect(),
            desired: planner.planned().into_iter().map(|(id, nodes)| (id.0, ids(nodes))).collect(),
            slots: slots(routing),
            groups,
            reports,
            ..Self::default()
        }
    }
}

/// Returns a node's response to a poll.
pub(super) fn inspect(identity: (u64, NodeId), report: StatusReport) -> InspectResponse {
    let memberships = report.groups.iter().map(|replica| MembershipEntry {
        group: replica.group.0,
        index: replica.raft.membership_id.index.0,
        joint: replica.raft.membership.is_joint(),
    });
    let memberships = memberships.collect();
    InspectResponse { status: Some(cluster_status(identity, report)), memberships }
}

/// Returns the groups that the store depends on, with their last known voters.
fn groups(routing: &RoutingTable) -> BTreeMap<u32, Vec<u64>> {
    let mut ids = routing.owners();
    if let Some(configuration) = &routing.configuration {
        ids.extend(configuration.groups().map(|(id, _)| id).chain([CONTROLLER]));
    }
    let voters = |id| routing.groups.get(&id).into_iter().flat_map(|group| &group.nodes);
    ids.into_iter().map(|id| (id.0, voters(id).map(|node| node.0).collect())).collect()
}

/// Returns the number of slots of each group that owns any.
fn slots(routing: &RoutingTable) -> BTreeMap<u32, u32> {
    let Some(configuration) = &routing.configuration else {
        return [(FIRST_GROUP.0, SLOTS.into())].into();
    };
    let mut slots = BTreeMap::new();
    for (first, last, owner) in configuration.runs() {
        if let Some(owner) = owner {
            *slots.entry(owner.0).or_default() += u32::from(last.get() - first.get()) + 1;
        }
    }
    slots
}
