//! The space budget: whether a copy fits on a node's disk.
//!
//! Each node offers the free space that copies may use. A copy costs what its receiver needs at the
//! peak: the data as a snapshot or log, and again as state. The sender needs no space.

use kontiki_shard::balance::Suitability;
use kontiki_types::{GroupId, NodeId};

use super::planner::{Draft, PlacementPlanner};

/// Returns the peak space that a copy of `bytes` of data takes at its receiver.
pub(crate) fn copy_cost(bytes: u64) -> u64 {
    bytes.saturating_mul(2)
}

/// Returns the peak space that a new replica takes, given its group's sampled data and log.
///
/// The receiver may store the whole log, even after a snapshot that was built for another node. That
/// log may become twice as much state as the sample shows: large values that it has missed, and rows
/// that are not keys, such as completion records.
pub(crate) fn replica_cost(data_bytes: u64, log_bytes: u64) -> u64 {
    copy_cost(data_bytes.max(log_bytes)).saturating_add(log_bytes)
}

impl PlacementPlanner {
    /// Returns the space that a node offers. It is unlimited if the node does not report it.
    pub(crate) fn offered_space(&self, node: NodeId) -> u64 {
        self.seen.reports.get(&node).and_then(|it| it.free_bytes).unwrap_or(u64::MAX)
    }

    /// Returns the space that a new replica of a group needs.
    pub(crate) fn replica_cost(&self, group: GroupId) -> u64 {
        self.seen.replica_costs.get(&group).copied().unwrap_or(0)
    }

    /// Returns a node's offered space, less the replicas of `draft` that are on their way to it and
    /// that `counts` selects. A copy in progress counts in full.
    pub(super) fn unclaimed_space(
        &self,
        draft: &Draft,
        node: NodeId,
        counts: impl Fn(GroupId) -> bool,
    ) -> u64 {
        let incoming = draft.iter().filter(|(id, nodes)| {
            nodes.contains(&node)
                && counts(**id)
                && !self.is_voter(**id, node)
                && self.seen.awaiting_space.get(id) != Some(&node)
        });
        let space = self.offered_space(node);
        incoming.fold(space, |space, (id, _)| space.saturating_sub(self.replica_cost(*id)))
    }

    /// Returns whether a group's leader may start a copy to a node. Groups with lower ids go first, so
    /// that leaders which decide at the same time do not spend the same space.
    pub(crate) fn may_start_copy(&self, group: GroupId, node: NodeId) -> bool {
        let recent = self.seen.recent_copies.iter();
        let finished = recent.filter(|(id, to)| *to == node && self.is_voter(*id, node));
        let needed = finished.fold(self.replica_cost(group), |sum, (id, _)| {
            sum.saturating_add(self.replica_cost(*id))
        });
        needed <= self.unclaimed_space(&self.draft(), node, |other| other < group)
    }

    /// Returns the desired replicas that are not voters yet.
    pub(crate) fn pending_copies(&self) -> impl Iterator<Item = (GroupId, NodeId)> {
        let replicas =
            |(id, nodes): (GroupId, Vec<NodeId>)| nodes.into_iter().map(move |it| (id, it));
        self.placements().into_iter().flat_map(replicas).filter(|(id, it)| !self.is_voter(*id, *it))
    }

    /// Returns whether a node has the space for a replica, besides those that `draft` sends it.
    pub(super) fn has_space_for(&self, draft: &Draft, group: GroupId, node: NodeId) -> bool {
        // Under automation, a node gets no replica before its settings are known.
        let is_known = self.seen.reports.contains_key(&node) || !self.is_automated();
        self.is_voter(group, node)
            || is_known
                && self.replica_cost(group) <= self.unclaimed_space(draft, node, |it| it != group)
    }

    /// Rates a node for a new replica of a group.
    pub(super) fn suitability(&self, draft: &Draft, group: GroupId, node: NodeId) -> Suitability {
        if !self.has_space_for(draft, group, node) {
            Suitability::Unsuitable
        } else if self.seen.sick.contains(&node) || self.offered_space(node) == 0 {
            Suitability::LastResort
        } else {
            Suitability::Suitable
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replica_cost_covers_a_log_that_becomes_a_larger_state() {
        // A simulated copy, in KiB: the sample showed 13, and a log of 398 became 776 of state.
        assert!(replica_cost(13, 398) >= 398 + 776);
        // A snapshot, its state, and the entries behind it.
        assert_eq!(replica_cost(1000, 10), 2010);
    }
}
