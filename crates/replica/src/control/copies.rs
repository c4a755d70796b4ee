//! A leader's part in automatic moves: it reports what a copy of its group costs and which members
//! are stalled, and it enforces the [space budget](crate::membership::space), whoever ordered a copy.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use kontiki_raft::{PeerState, PeerStatus, Raft, Status};
use kontiki_routing::{ChangeFailure, ChangeKind};
use kontiki_types::{CollectBTree, GroupId, Index, Instant, NodeId};

use super::ControlPlane;
use crate::context::CoreContext;
use crate::membership::PlacementPlanner;
use crate::membership::automation::GroupReport;
use crate::membership::message::MembershipMessage;
use crate::membership::space::{copy_cost, replica_cost};

/// The time for which the cost that a cancelled copy has revealed overrides the estimate.
const MEASUREMENT_LIFETIME: Duration = Duration::from_secs(600);

/// The time in which a node measures its free space, and its report arrives.
const REPORT_DELAY: Duration = Duration::from_secs(3);

/// A leader's soft state about its group's members.
#[derive(Debug, Default)]
pub(super) struct Copies {
    /// A lower bound on the cost of a replica, and its expiry.
    measured_cost: (u64, Instant),
    awaiting_space: Option<NodeId>,
    /// For each member that is behind, its position, and the time since which it has had that.
    lagging: BTreeMap<NodeId, ((Index, PeerState), Instant)>,
}

impl Copies {
    fn track_progress(&mut self, status: &Status, now: Instant) {
        let is_behind = |peer: &&PeerStatus| match peer.state {
            // Building and installing a snapshot show no progress, and may take long.
            PeerState::Snapshot { offset, bytes } if offset == bytes && peer.active => false,
            _ => peer.matched < status.commit && status.membership.contains(peer.member),
        };
        let position = |peer: &PeerStatus| {
            // Probes and appends alternate without progress.
            let is_snapshot = matches!(peer.state, PeerState::Snapshot { .. });
            let position = (peer.matched, if is_snapshot { peer.state } else { PeerState::Probe });
            let before = self.lagging.get(&peer.member.node).filter(|(it, _)| *it == position);
            (peer.member.node, before.copied().unwrap_or((position, now)))
        };
        self.lagging = status.peers.iter().filter(is_behind).map(position).collect_btree();
    }
}

impl ControlPlane {
    pub(crate) fn node_without_space(
        &self,
        group: GroupId,
        context: &CoreContext,
    ) -> Option<NodeId> {
        let gossiped = || Some(context.gossip.remote_leader(group)?.1.to_vec());
        let voters = context.replicas.voters(group).or_else(gossiped)?;
        voters.into_iter().find(|node| self.offered_space(*node, context) == Some(0))
    }

    /// Sends the reports of the led groups to all nodes.
    pub(super) fn report_groups(&mut self, context: &mut CoreContext) {
        self.copies.retain(|id, _| context.replicas.leads(*id));
        let statuses = context.replicas.led().filter(|_| context.roster().exists());
        let statuses: Vec<_> = statuses.map(|(id, it)| (id, it.consensus().status())).collect();
        let mut reports = BTreeMap::new();
        for (id, status) in statuses {
            self.copies.entry(id).or_default().track_progress(&status, context.now);
            let Copies { awaiting_space, ref lagging, .. } = self.copies[&id];
            let millis = |since| context.now.since(since).as_millis() as u64;
            let stalls = lagging.iter().map(|(node, (_, since))| (*node, millis(*since)));
            let report = GroupReport {
                replica_cost: self.replica_cost(id, &status, context),
                awaiting_space,
                stalls_ms: stalls.filter(|(_, millis)| *millis > 0).collect_btree(),
            };
            reports.insert(id, report);
        }
        let me = context.nodes.id();
        if !reports.is_empty() || self.capacity.groups.get(&me).is_some_and(|it| !it.is_empty()) {
            let message = MembershipMessage::Groups { reports: reports.clone() };
            context.broadcast_membership(&message);
            self.on_group_reports(me, reports, context);
        }
    }

    /// Reports at once if a led group has no report yet. Only its leader knows the cost of its log.
    pub(super) fn report_new_leaderships(&mut self, context: &mut CoreContext) {
        let reports = self.capacity.groups.get(&context.nodes.id());
        if context.replicas.led().any(|(id, _)| reports.is_none_or(|it| !it.contains_key(&id))) {
            self.report_groups(context);
        }
    }

    pub(super) fn on_group_reports(
        &mut self,
        from: NodeId,
        reports: BTreeMap<GroupId, GroupReport>,
        context: &CoreContext,
    ) {
        if reports.values().any(|it| it.awaiting_space.is_some() || !it.stalls_ms.is_empty()) {
            self.reconciler.hasten(context.now);
        }
        self.capacity.groups.insert(from, reports);
    }

    /// Returns the space that a new replica of a led group needs. That of the controller, or of a group
    /// without data, counts as nothing: the rescue of full disks needs them.
    fn replica_cost(&self, id: GroupId, status: &Status, context: &CoreContext) -> u64 {
        let bytes = self.capacity.sizes.get(&id).map_or(0, |it| it.bytes);
        let estimate = if bytes > 0 { replica_cost(bytes, status.log_bytes) } else { 0 };
        let measured = self.copies.get(&id).map(|it| it.measured_cost);
        measured
            .filter(|(_, expiry)| context.now < *expiry)
            .map_or(0, |(cost, _)| cost)
            .max(estimate)
    }

    /// Records the pending copies, and forgets those that their receivers have reported since.
    pub(super) fn track_copies(&mut self, planner: &PlacementPlanner, context: &CoreContext) {
        let (recent, now) = (&mut self.capacity.recent_copies, context.now);
        recent.retain(|_, reported_at| now < *reported_at);
        recent.extend(planner.pending_copies().map(|copy| (copy, now + REPORT_DELAY)));
    }

    /// Returns whether the reconciler may add a replica on `node`, and records if it must wait.
    pub(super) fn admit_copy(
        &mut self,
        id: GroupId,
        status: &Status,
        node: Option<NodeId>,
        planner: &PlacementPlanner,
    ) -> bool {
        let is_new = |node: &NodeId| status.membership.learners.iter().all(|it| it.node != *node);
        let awaited = node.filter(|node| is_new(node) && !planner.may_start_copy(id, *node));
        self.copies.entry(id).or_default().awaiting_space = awaited;
        awaited.is_none()
    }

    /// Checks that an operator may add a replica on `node`.
    pub(crate) fn check_copy(
        &self,
        id: GroupId,
        node: NodeId,
        context: &CoreContext,
    ) -> Result<(), ChangeFailure> {
        let has_replica = |it: &Raft<Bytes>| {
            let incarnation = context.incarnation(node);
            it.membership()
                .members()
                .any(|it| it.node == node && Some(it.incarnation) == incarnation)
        };
        let planner = self.planner(context);
        match context.replica(id).is_none_or(has_replica) || planner.may_start_copy(id, node) {
            true => Ok(()),
            false => Err(ChangeFailure::Refused(planner.describe_shortage(id, node))),
        }
    }

    /// Checks a snapshot's exact size before its first chunk is sent. A transfer may end before the
    /// reconciler's next pass.
    pub(crate) fn check_snapshot_size(&mut self, id: GroupId, context: &mut CoreContext) {
        let status = context.replica(id).map(Raft::status);
        if let Some(status) = status.filter(|_| self.reconciler_deadline(context) < Instant::MAX) {
            self.cancel_overflowing_copy(id, &status, &self.planner(context), context);
        }
    }

    /// Removes a learner whose copy would fill the disk, and returns whether there was one. Raises the
    /// group's cost, so that the copy is not simply repeated.
    pub(super) fn cancel_overflowing_copy(
        &mut self,
        id: GroupId,
        status: &Status,
        planner: &PlacementPlanner,
        context: &mut CoreContext,
    ) -> bool {
        let cost = planner.replica_cost(id);
        let mut learners =
            status.peers.iter().filter(|it| status.membership.learners.contains(&it.member));
        let overflowing = learners.find_map(|peer| {
            let (node, space) = (peer.member.node, planner.offered_space(peer.member.node));
            let measured = match peer.state {
                PeerState::Snapshot { offset, bytes } if offset < bytes => {
                    Some(copy_cost(bytes)).filter(|total| total.saturating_sub(offset) > space)
                }
                _ => (space == 0 && peer.matched < status.commit).then_some(cost + cost / 2),
            };
            Some((node, measured.filter(|_| cost > 0)?))
        });
        let Some((node, measured)) = overflowing else { return false };
        self.copies.entry(id).or_default().measured_cost =
            (measured, context.now + MEASUREMENT_LIFETIME);
        // The planners know only the reported costs, this node's too.
        self.report_groups(context);
        self.start_change(id, status, ChangeKind::Remove(node), context);
        true
    }
}
