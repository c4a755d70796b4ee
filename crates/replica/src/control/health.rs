//! The rounds of [health checks](crate::health), and the core's reactions to their results.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use kontiki_raft::StorageSpace;
use kontiki_routing::Readiness;
use kontiki_types::{CollectBTree, GroupId, Instant, NodeId};

use super::ControlPlane;
use crate::cluster::{GossipState, HealthTracker};
use crate::context::CoreContext;
use crate::health::{ClusterHealth, SyncTotals};
use crate::membership::message::MembershipMessage;
use crate::ownership::CONTROLLER;
use crate::placement;
use crate::replicas::Replicas;

/// The bounds of the time for which a node must run to end a crash loop.
const STABLE_AFTER_MIN: Duration = Duration::from_secs(3);
const STABLE_AFTER_MAX: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub(crate) struct HealthState {
    pub(crate) tracker: HealthTracker,
    pub(crate) view: Arc<ClusterHealth>,
    /// The earliest time at which leaderships may be transferred away again.
    pub(crate) transfer_at: Instant,
}

impl ControlPlane {
    #[inline]
    pub(crate) fn is_health_check_due(&self, context: &CoreContext) -> bool {
        self.health.tracker.is_due(context.now)
    }

    pub(crate) fn check_health(&mut self, log: SyncTotals, context: &mut CoreContext) -> bool {
        let (me, now, tracker) = (context.nodes.id(), context.now, &mut self.health.tracker);
        let is_full = context.gossip.local_space() != StorageSpace::Enough;
        let needs_sample = tracker.measure(log, is_full, &context.nodes, now);
        for peer in context.nodes.peer_ids() {
            let message = tracker.message(me, peer, now);
            context.frames.to(peer).membership(&MembershipMessage::Health { message });
        }
        let replace_after =
            Duration::from_millis(context.gossip.roster().automation.replace_after_ms);
        let stable_after = (replace_after / 4).clamp(STABLE_AFTER_MIN, STABLE_AFTER_MAX);
        tracker.track_progress(&context.nodes, stable_after, now);
        let view = ClusterHealth {
            nodes: tracker.conclude(
                || voter_sets(&context.gossip, &context.replicas),
                &context.nodes,
                now,
            ),
            cordoned: context.gossip.roster().cordoned().collect_btree(),
            duplicates: context.duplicates.recent(now),
        };
        self.adopt_health(view, context);
        needs_sample
    }

    pub(crate) fn health(&self) -> &Arc<ClusterHealth> {
        &self.health.view
    }

    /// Returns the preferred leaders of a sharded store, balanced over the healthiest nodes.
    pub(crate) fn preferred_leaders(&self, context: &CoreContext) -> BTreeMap<GroupId, NodeId> {
        let Some(configuration) = context.gossip.configuration() else { return BTreeMap::new() };
        let (health, mut nodes) = (&self.health.view, context.nodes());
        nodes.retain(|(info, is_alive)| *is_alive && info.readiness == Readiness::Ready);
        // The view may not show yet that a node is ready.
        let best = nodes.iter().map(|(info, _)| health.rank_when_ready(info.id)).min();
        nodes.retain(|(info, _)| Some(health.rank_when_ready(info.id)) == best);
        placement::leaders(
            configuration,
            &context.replicas.voters(CONTROLLER).unwrap_or_default(),
            &nodes,
        )
    }

    fn adopt_health(&mut self, view: ClusterHealth, context: &mut CoreContext) {
        let (me, before) = (context.nodes.id(), &self.health.view);
        if context.nodes.peer_ids().chain([me]).any(|node| before.rank(node) != view.rank(node)) {
            self.reconciler.wake(context.now);
        }
        let is_avoided = view.should_avoid(me);
        if before.should_avoid(me) != is_avoided {
            for group in context.replicas.ids() {
                context
                    .replicas
                    .get_mut(group)
                    .into_iter()
                    .for_each(|it| it.set_bypassed(is_avoided));
                context.replicas.mark_dirty(group);
            }
        }
        let sick = |view: &ClusterHealth| -> Vec<NodeId> {
            view.nodes.keys().copied().filter(|node| view.should_avoid(*node)).collect()
        };
        let avoided = sick(&view);
        // Repeated while a node is sick, for the sake of new replicas.
        if !avoided.is_empty() || !sick(&self.health.view).is_empty() {
            for group in context.replicas.ids() {
                let replica = context.replicas.get_mut(group);
                replica.into_iter().for_each(|it| it.raft().set_avoided_successors(&avoided));
            }
        }
        self.health.view = Arc::new(view);
    }
}

/// Returns the voters of each group. Where the leader is out of reach, the desired placement stands in.
fn voter_sets(gossip: &GossipState, replicas: &Replicas) -> Vec<Vec<NodeId>> {
    let mut groups = gossip.group_locations(replicas);
    for (id, group) in gossip.configuration().into_iter().flat_map(|it| it.groups()) {
        let voters = &mut groups.entry(id).or_default().nodes;
        if voters.is_empty() {
            voters.clone_from(&group.nodes);
        }
    }
    let exists =
        |id| id == CONTROLLER || gossip.configuration().is_none_or(|it| it.group(id).is_some());
    groups.into_iter().filter(|(id, _)| exists(*id)).map(|(_, it)| it.nodes).collect()
}
