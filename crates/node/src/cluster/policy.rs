//! The cluster's placement policy, from the settings `replicas`, `zone` and `cluster-size`.

use kontiki_replica::ownership::CONTROLLER;
use kontiki_replica::placement::{controller_nodes_in_zones, unsharded_nodes};
use kontiki_replica::{FIRST_GROUP, Readiness, RoutingTable};
use kontiki_shard::Configuration;
use kontiki_shard::balance::{PlacementPolicy, Placements};
use kontiki_types::{GroupId, NodeId};

use crate::shared::Shared;

/// The default replication factor of a sharded store.
pub(crate) const SHARDED_REPLICAS: usize = 3;

/// Returns the policy as this node knows it.
pub(crate) fn current(node: &Shared, routing: &RoutingTable) -> PlacementPolicy {
    let metadata = node.metadata.view();
    let available = routing.nodes.values().filter_map(|(info, is_alive)| {
        let profile =
            metadata.profile(info.id).filter(|it| it.incarnation == info.incarnation.0)?;
        (*is_alive && info.readiness != Readiness::Stopping).then_some((info.id, profile))
    });
    let mut policy = PlacementPolicy {
        nodes: available.clone().map(|(id, profile)| (id, profile.zone.clone())).collect(),
        replicas: metadata.replicas(),
        ..PlacementPolicy::default()
    };
    if metadata.own.cluster_size > 0 {
        // While the setting changes node by node, the larger size holds.
        let size = available.map(|(_, profile)| profile.cluster_size).max().unwrap_or(u64::MAX);
        let retired = routing.nodes.iter().filter(|(id, (_, is_alive))| id.0 > size && !is_alive);
        policy.retired = retired.map(|(id, _)| *id).collect();
        policy.replicas.get_or_insert(if routing.is_sharded() {
            SHARDED_REPLICAS
        } else {
            usize::MAX
        });
        policy.balances = true;
    }
    policy
}

/// Returns the desired placements of all data groups.
pub(crate) fn placements(configuration: &Configuration) -> Placements {
    configuration.groups().map(|(id, group)| (id, group.nodes.clone())).collect()
}

/// Returns a group's desired placement, given its voters.
pub(crate) fn desired_nodes(
    routing: &RoutingTable,
    policy: &PlacementPolicy,
    (group, voters): (GroupId, &[NodeId]),
) -> Option<Vec<NodeId>> {
    match &routing.configuration {
        None => (group == FIRST_GROUP).then(|| unsharded_nodes(voters.to_vec(), policy)),
        Some(it) if group == CONTROLLER => Some(controller_nodes_in_zones(it, voters, policy)),
        Some(it) => it.group(group).map(|entry| entry.nodes.clone()),
    }
}
