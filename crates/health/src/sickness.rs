//! The part of the verdict that concerns sick, cordoned and duplicate nodes.

use kontiki_net::proto::{Condition, GroupHealth, HealthResponse, ReplicaHealth};
use kontiki_replica::health::{ClusterHealth, Sickness};
use kontiki_types::NodeId;

use crate::text;

/// The condition that each sickness appears as.
pub(crate) const CONDITIONS: [(Sickness, Condition); 4] = [
    (Sickness::SlowDisk, Condition::SlowDisk),
    (Sickness::FullDisk, Condition::FullDisk),
    (Sickness::Partitioned, Condition::Partitioned),
    (Sickness::StalledDisk, Condition::StalledDisk),
];

pub(crate) fn is_sick(condition: Condition) -> bool {
    CONDITIONS.iter().any(|(_, sick)| *sick == condition)
}

/// Returns a node's sickness in place of the `polled` condition, unless that is a fault of its own.
pub(crate) fn refine(health: &ClusterHealth, node: u64, polled: Condition) -> Condition {
    let Some(vitals) = health.nodes.get(&NodeId(node)) else { return polled };
    match polled {
        // The node's reports arrive through other nodes.
        Condition::Down if vitals.has_broken_link => Condition::Partitioned,
        Condition::Healthy | Condition::CatchingUp | Condition::ReceivingSnapshot => {
            let found = CONDITIONS.iter().find(|(sickness, _)| vitals.sickness == Some(*sickness));
            found.map_or(polled, |(_, condition)| *condition)
        }
        _ => polled,
    }
}

/// Marks a group's sick replicas, which then count as failed. One that has caught up still counts if
/// it is only slow, or if the group depends on it: a group of full disks serves reads and deletions.
pub(crate) fn mark_replicas(health: &ClusterHealth, replicas: &mut [ReplicaHealth]) {
    let refined =
        |it: &ReplicaHealth| match (it.condition(), refine(health, it.node, it.condition())) {
            (Condition::Healthy, Condition::SlowDisk) => Condition::Healthy,
            (_, condition) => condition,
        };
    let voters = || replicas.iter().filter(|replica| replica.voter);
    let has_majority =
        2 * voters().filter(|it| refined(it) == Condition::Healthy).count() > voters().count();
    for replica in
        replicas.iter_mut().filter(|it| has_majority || it.condition() != Condition::Healthy)
    {
        replica.set_condition(refined(replica));
    }
}

/// Returns whether a group refuses writes, because every majority of its voters has a full disk.
pub(crate) fn lacks_space(health: &ClusterHealth, group: &GroupHealth) -> bool {
    let voters = || group.replicas.iter().filter(|replica| replica.voter);
    let is_full = |it: &ReplicaHealth| health.sickness(NodeId(it.node)) == Some(Sickness::FullDisk);
    let writable = voters().filter(|it| it.condition() != Condition::Down && !is_full(it));
    2 * writable.count() <= voters().count() && voters().any(is_full)
}

/// Adds the causes of sickness, the cordons and the duplicates to a verdict.
pub(crate) fn amend(health: &ClusterHealth, verdict: &mut HealthResponse) {
    for (&node, vitals) in &health.nodes {
        let Some((sickness, cause)) = vitals.sickness.zip(vitals.cause()) else { continue };
        verdict.advice.push(text::remedy(node, sickness, &cause));
        let problem =
            format!("node {node} {}", text::predicate(refine(health, node.0, Condition::Healthy)));
        if !verdict.summary.contains(&problem) {
            text::qualify(verdict, "Degraded", &problem);
        }
    }
    for (&node, &pids) in &health.duplicates {
        text::qualify(verdict, "Degraded", &format!("node {node} has a duplicate"));
        verdict.advice.push(text::duplicate(node, pids));
    }
    verdict.advice.extend(health.cordoned.iter().map(|&node| text::cordoned(node)));
}
