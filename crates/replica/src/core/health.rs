//! The rounds of [health checks](crate::health), and the core's reactions to their results.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use kontiki_raft::StorageSpace;
use kontiki_routing::Readiness;
use kontiki_types::{CollectBTree, GroupId, Instant, NodeId};

use super::Core;
use crate::cluster::{GossipState, HealthTracker};
use crate::health::{ClusterHealth, SyncTotals};
use crate::membership::message::MembershipMessage;
use crate::ownership::CONTROLLER;
use crate::placement;
use crate::replicas::Replicas;

/// The pause after transferring leaderships away. A transfer that fails blocks writes for a while.
const TRANSFER_PAUSE: Duration = Duration::from_secs(1);

/// The bounds of the time for which a node must run to end a crash loop.
const STABLE_AFTER_MIN: Duration = Duration::from_secs(3);
const STABLE_AFTER_MAX: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub(super) struct HealthState {
    pub(super) tracker: HealthTracker,
    pub(super) view: Arc<ClusterHealth>,
    transfer_at: Instant,
}

impl Core {
    /// Returns whether [`Core::check_health`] is due. After its first call, [`Core::next_deadline`]
    /// includes that time.
    #[inline]
    pub fn is_health_check_due(&self) -> bool {
        self.health.tracker.is_due(self.now)
    }

    /// Reports to the peers, judges all nodes, and moves leaderships to healthier ones. Returns whether
    /// the idle log should sync once, so that its latency is known.
    pub fn check_health(&mut self, log: SyncTotals) -> bool {
        let (me, now, tracker) = (self.nodes.id(), self.now, &mut self.health.tracker);
        let is_full = self.gossip.local_space() != StorageSpace::Enough;
        let needs_sample = tracker.measure(log, is_full, &self.nodes, now);
        for peer in self.nodes.peer_ids() {
            let message = tracker.message(me, peer, now);
            self.frames.to(peer).membership(&MembershipMessage::Health { message });
        }
        let replace_after = Duration::from_millis(self.gossip.roster().automation.replace_after_ms);
        let stable_after = (replace_after / 4).clamp(STABLE_AFTER_MIN, STABLE_AFTER_MAX);
        tracker.track_progress(&self.nodes, stable_after, now);
        let view = ClusterHealth {
            nodes: tracker.conclude(|| voter_sets(&self.gossip, &self.replicas), &self.nodes, now),
            cordoned: self.gossip.roster().cordoned().collect_btree(),
            duplicates: self.duplicates.recent(now),
        };
        self.adopt_health(view);
        self.yield_to_healthier_nodes();
        needs_sample
    }

    /// Returns the result of the last health check.
    pub fn health(&self) -> &Arc<ClusterHealth> {
        &self.health.view
    }

    /// Returns the preferred leaders of a sharded store, balanced over the healthiest nodes.
    pub(super) fn preferred_leaders(&self) -> BTreeMap<GroupId, NodeId> {
        let Some(configuration) = self.gossip.configuration() else { return BTreeMap::new() };
        let (health, mut nodes) = (&self.health.view, self.nodes());
        nodes.retain(|(info, is_alive)| *is_alive && info.readiness == Readiness::Ready);
        let best = nodes.iter().map(|(info, _)| health.rank(info.id)).min();
        nodes.retain(|(info, _)| Some(health.rank(info.id)) == best);
        placement::leaders(
            configuration,
            &self.replicas.voters(CONTROLLER).unwrap_or_default(),
            &nodes,
        )
    }

    fn adopt_health(&mut self, view: ClusterHealth) {
        let (me, before) = (self.nodes.id(), &self.health.view);
        if self.nodes.peer_ids().chain([me]).any(|node| before.rank(node) != view.rank(node)) {
            self.reconciler.wake(self.now);
        }
        let is_avoided = view.should_avoid(me);
        if before.should_avoid(me) != is_avoided {
            for group in self.replicas.ids() {
                self.with_group(group, |group, _| group.set_bypassed(is_avoided));
            }
        }
        let sick = |view: &ClusterHealth| -> Vec<NodeId> {
            view.nodes.keys().copied().filter(|node| view.should_avoid(*node)).collect()
        };
        let avoided = sick(&view);
        // Repeated while a node is sick, for the sake of new replicas.
        if !avoided.is_empty() || !sick(&self.health.view).is_empty() {
            for group in self.replicas.ids() {
                self.with_group_clean(group, |group, _| {
                    group.raft().set_avoided_successors(&avoided)
                });
            }
        }
        self.health.view = Arc::new(view);
    }

    fn yield_to_healthier_nodes(&mut self) {
        let (me, health) = (self.nodes.id(), Arc::clone(&self.health.view));
        let is_better = |node| health.rank(node) < health.rank(me) && health.are_linked(me, node);
        if self.health.transfer_at <= self.now
            && self.nodes.peer_ids().any(is_better)
            && self.transfer_leaderships_to(&is_better)
        {
            self.health.transfer_at = self.now + TRANSFER_PAUSE;
        }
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
