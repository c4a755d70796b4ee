//! Descriptions of automatic moves for operators: what is moving, why, and how far it is.

use kontiki_types::{CollectBTree, GroupId, NodeId};

use super::automation::{Automation, Cause};
use super::planner::{Planner, are_same_nodes};
use super::repair::{Draft, Obstacle};
use super::reshape::{Blocker, Need};

/// The most ids in a list.
const LISTED_MAX: usize = 8;

impl Planner {
    /// Returns a sentence for each automatic move that is in progress or waiting.
    pub fn progress(&self) -> Vec<String> {
        let automation = &self.roster.automation;
        let pause = automation.is_paused.then(|| {
            "Automatic moves are paused. Run `kontiki cluster resume` to allow them.".to_owned()
        });
        let repairs =
            automation.lost.iter().filter_map(|(node, groups)| self.describe_repair(*node, groups));
        let moves =
            [self.describe_replica_moves(), self.describe_reshaping(), self.describe_settings()];
        pause.into_iter().chain(repairs).chain(moves.into_iter().flatten()).collect()
    }

    fn describe_repair(&self, node: NodeId, groups: &[GroupId]) -> Option<String> {
        let draft: Draft =
            (!self.is_alive(node)).then(|| self.placements())?.into_iter().collect_btree();
        let is_voter = |id| self.seen.groups.get(id).is_some_and(|it| it.nodes.contains(&node));
        let left = draft.keys().filter(|id| is_voter(*id)).count();
        if left == 0 {
            return Some(format!(
                "No group depends on node {node} any more. If it is gone for good, run `kontiki cluster remove-node --node {node}`."
            ));
        }
        let mut waiting = draft.iter().filter(|(_, nodes)| nodes.contains(&node));
        let obstacle = waiting.find_map(|(id, _)| {
            Some(match self.replacement(&draft, *id, node).err()? {
                Obstacle::NoLeader => format!(" Group {id} has no leader."),
                Obstacle::NoNode => format!(" Group {id} needs another node."),
                Obstacle::Zones => format!(" Group {id} needs a node in another zone."),
                Obstacle::DiskSpace => format!(" Group {id} needs a node with more disk space."),
            })
        });
        let total = groups.len().max(left);
        Some(format!(
            "Replacing node {node}, which has been down for `replace-after`: {} of {total} replicas rebuilt.{}",
            total - left,
            if self.roster.is_paused() {
                " The repair is paused.".to_owned()
            } else {
                obstacle.unwrap_or_default()
            }
        ))
    }

    fn describe_replica_moves(&self) -> Option<String> {
        let (placements, forming) = (self.placements(), self.forming_groups());
        let is_moving = |id: &GroupId, nodes| {
            !forming.contains(id)
                && self
                    .seen
                    .groups
                    .get(id)
                    .is_some_and(|it| !it.nodes.is_empty() && !are_same_nodes(&it.nodes, nodes))
        };
        let moving = placements.iter().filter(|(id, nodes)| is_moving(id, nodes));
        let cause = match () {
            () if self.is_draining() => "off a leaving node",
            () if self.roster.automation.lost.keys().any(|node| !self.is_alive(*node)) => {
                "to the running nodes"
            }
            () => "to spread them over the nodes",
        };
        Some(format!(
            "Moving replicas of {} {cause}.",
            list("group", moving.map(|(id, _)| id.0.into()))?
        ))
    }

    fn describe_reshaping(&self) -> Option<String> {
        let need = self.need()?;
        let goal = format!(
            "Resharding to {} for {}",
            count(self.wanted_groups(), "group"),
            count(self.member_count(), "node")
        );
        let text = match (need, &self.roster.automation.plan, &self.configuration) {
            (Need::Migrations, Some(plan), Some(configuration)) => {
                let total: usize = plan.parts.iter().map(|(slots, _)| slots.len()).sum();
                let goal = if plan.cause == Cause::Skew {
                    "Rebalancing uneven data or load"
                } else {
                    &goal
                };
                format!(
                    "{goal}: {} of {total} slots moved",
                    total - plan.remaining(configuration).count()
                )
            }
            (Need::Controller, ..) => format!("{goal}: starting the controller"),
            _ => format!("{goal}: preparing the groups"),
        };
        Some(match self.blocker() {
            None => format!("{text}."),
            Some(Blocker::Pause) => format!("{text}; paused."),
            Some(Blocker::Upgrade) => format!("{text}; waiting for the upgrade to finish."),
            Some(Blocker::Removal) => format!("{text}; waiting for a node's removal."),
            Some(Blocker::Group(id)) => format!("{text}; waiting for the replicas of group {id}."),
            Some(Blocker::Node(id)) => format!("{text}; waiting for node {id} to be healthy."),
            Some(Blocker::DiskSpace(id)) => format!("{text}; waiting for disk space on node {id}."),
        })
    }

    fn describe_settings(&self) -> Option<String> {
        let adopted = (self.roster.has_auto_groups(), self.roster.automation.replace_after_ms);
        let differing = self.seen.reports.iter().filter(|(_, it)| {
            (it.settings.has_auto_groups, it.settings.replace_after_ms) != adopted
        });
        let nodes = list("node", differing.map(|(id, _)| id.0))?;
        let condition = if self.roster.has_version_5() {
            "all nodes have the same values"
        } else {
            "the cluster has version 5"
        };
        Some(format!(
            "The settings `groups` and `replace-after` of {nodes} take effect once {condition}."
        ))
    }
}

/// Returns a sentence for each decision that a new roster records.
pub(crate) fn describe_changes(before: &Automation, after: &Automation) -> Vec<String> {
    let lost = after.lost.keys().filter(|node| !before.lost.contains_key(node));
    let mut lines: Vec<String> = lost.map(|node| format!("Node {node} has been down for replace-after, so its replicas are due for replacement.")).collect();
    if before.groups.is_some() != after.groups.is_some() {
        lines.push(format!(
            "Automatic sharding is {}.",
            if after.groups.is_some() { "on" } else { "off" }
        ));
    }
    if before.is_paused != after.is_paused {
        lines.push(format!(
            "Automatic moves are {}.",
            if after.is_paused { "paused" } else { "resumed" }
        ));
    }
    if before.plan != after.plan {
        lines.push(String::from(match after.plan.as_ref().map(|plan| plan.cause) {
            Some(Cause::Growth) => "Rebalancing started, to give the new groups slots.",
            Some(Cause::Shrinkage) => "Rebalancing started, to remove surplus groups.",
            Some(Cause::Skew) => "Rebalancing started, because of uneven data or load.",
            None => "Rebalancing ended.",
        }));
    }
    lines
}

fn count(number: usize, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

/// Returns text such as "nodes 1, 2", or `None` without ids.
fn list(noun: &str, ids: impl Iterator<Item = u64>) -> Option<String> {
    let ids: Vec<String> = ids.map(|id| id.to_string()).collect();
    match &ids[..] {
        [] => None,
        [id] => Some(format!("{noun} {id}")),
        _ if ids.len() > LISTED_MAX => Some(count(ids.len(), noun)),
        _ => Some(format!("{noun}s {}", ids.join(", "))),
    }
}
