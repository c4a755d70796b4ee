//! The adoption of the nodes' [`AutomationSettings`] into the roster.
//!
//! A setting changes only when the nodes agree, so a rolling change takes effect once, at its end.

use std::collections::BTreeSet;

use kontiki_types::{CollectBTree, NodeId};

use super::automation::{AutoGroups, Automation, AutomationSettings};
use super::planner::{PlacementPlanner, SHARDED_REPLICAS};
use super::roster::RosterChange;

impl PlacementPlanner {
    /// Returns the replication factor under `auto`. It holds from the first node with that setting
    /// on, or a store that grows meanwhile would get a replica on every node, and keep it.
    pub(super) fn auto_replicas(&self) -> Option<usize> {
        let is_pending = self.has_cluster_size
            && self.seen.reports.values().any(|it| it.settings.has_auto_groups);
        let adopted = self.roster.automation.groups.map(|it| it.replicas as usize);
        adopted.or_else(|| is_pending.then(|| self.current_replicas()))
    }

    /// Returns the replication factor, or the default if only a lack of nodes keeps it lower.
    fn current_replicas(&self) -> usize {
        let placements = self.placements();
        let size = placements.iter().map(|(_, nodes)| nodes.len()).max().unwrap_or(0);
        let hosts: BTreeSet<&NodeId> =
            placements.iter().flat_map(|(_, nodes)| nodes).collect_btree();
        match self.configuration {
            // During a change, either the placement or the voters have additional nodes.
            None => size.min(self.voters.len()).max(SHARDED_REPLICAS),
            Some(_) if self.has_cluster_size => SHARDED_REPLICAS,
            Some(_) if size < hosts.len() => size,
            Some(_) => size.max(SHARDED_REPLICAS),
        }
    }

    /// Returns a setting's value, if all live nodes have reported it and no other node is known to differ.
    fn agreed<T: PartialEq>(&self, setting: impl Fn(AutomationSettings) -> T) -> Option<T> {
        let nodes =
            self.staying().filter(|id| self.is_alive(*id) || self.seen.reports.contains_key(id));
        let mut values = nodes.map(|id| self.seen.reports.get(&id).map(|it| setting(it.settings)));
        let first = values.next()?;
        values.all(|value| value == first).then_some(first)?
    }

    /// Returns the automation of the next roster.
    pub(super) fn next_automation(&self, change: Option<RosterChange>) -> Automation {
        let mut next = self.roster.automation.clone();
        next.is_paused = change == Some(RosterChange::Pause)
            || next.is_paused && change != Some(RosterChange::Resume);
        next.replace_after_ms =
            self.agreed(|it| it.replace_after_ms).unwrap_or(next.replace_after_ms);
        match self.agreed(|it| it.has_auto_groups) {
            Some(true) if next.groups.is_none() => {
                let was_always_auto =
                    self.seen.reports.values().any(|it| it.settings.was_always_auto);
                next.groups = Some(AutoGroups {
                    replicas: self.current_replicas() as u32,
                    was_sharded: self.configuration.is_some() && !was_always_auto,
                });
            }
            Some(false) => (next.groups, next.plan) = (None, None),
            _ => {}
        }
        if let Some(configuration) = &self.configuration {
            next.controller.clear();
            let ids = configuration.groups().map(|(id, _)| id.0).filter(|_| next.groups.is_some());
            next.last_group = ids.fold(next.last_group, u32::max);
        }
        self.update_lost_nodes(&mut next);
        next
    }
}
