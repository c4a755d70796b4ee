//! The entry points of [membership](crate::membership), and the distribution of the roster.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use kontiki_shard::checksummed::{from_checked_bytes, to_checked_bytes};
use kontiki_types::{IndirectSort, Instant, NodeId, Term};

use super::ControlPlane;
use super::directive::Directive;
use super::fence::Fence;
use crate::context::CoreContext;
use crate::effect::Effect;
use crate::membership::evidence::{Attestation, Evidence};
use crate::membership::message::{MemberSummary, MembershipMessage};
use crate::membership::removal::Rejections;
use crate::membership::{
    BootTokens, ClusterSettings, MembershipEvent, PlacementPlanner, Roster, RosterChange,
    RosterEntry,
};
use crate::silence;

/// The version of the encoding of [`MembershipEvent::Save`].
const SAVED_FORMAT: u8 = 1;

/// The minimum interval between saves that only update log positions.
const SAVE_INTERVAL: Duration = Duration::from_secs(1);

/// The core's state for membership, besides the roster and the fence.
#[derive(Debug, Default)]
pub(crate) struct MembershipState {
    enabled_at: Instant,
    pub(super) settings: ClusterSettings,
    summaries: BTreeMap<NodeId, MemberSummary>,
    pub(crate) evidence: Evidence,
    /// This node's latest attestation, and the time at which it was last broadcast.
    pub(super) attestation: (Attestation, Instant),
    pub(super) has_unsaved_evidence: bool,
    saved_at: Instant,
    rejections: Rejections,
}

impl ControlPlane {
    pub(crate) fn enable_membership(
        &mut self,
        tokens: BootTokens,
        saved: &[u8],
        context: &mut CoreContext,
    ) {
        let (roster, evidence): (Roster, Evidence) =
            from_checked_bytes(SAVED_FORMAT, saved).unwrap_or_default();
        self.fence = Fence::new(tokens, &context.replicas);
        self.membership =
            MembershipState { enabled_at: context.now, evidence, ..Default::default() };
        context.gossip.set_roster(Arc::new(roster));
        // The driver's addresses take precedence, since they include those from the settings.
        self.add_roster_nodes(|_, _| false, context);
    }

    pub(crate) fn set_cluster_settings(
        &mut self,
        settings: ClusterSettings,
        context: &mut CoreContext,
    ) {
        if self.membership.settings != settings {
            self.membership.settings = settings;
            context.gossip.routing_changed();
        }
    }

    pub(crate) fn change_roster(
        &mut self,
        node: NodeId,
        change: RosterChange,
        context: &mut CoreContext,
    ) {
        let version = context.gossip.roster().version;
        let message = MembershipMessage::Change { version, node, change };
        match context.metadata_leader() {
            Some(leader) if leader == context.nodes.id() => {
                self.on_membership(leader, message, context)
            }
            Some(leader) => context.send_membership(leader, &message),
            None => {}
        }
    }

    pub(crate) fn rejected_as_removed(&mut self, context: &CoreContext) -> bool {
        let is_heard =
            |leader| leader == context.nodes.id() || context.nodes.is_alive(leader, context.now);
        let has_leader = context.metadata_leader().is_some_and(is_heard);
        self.membership.rejections.record(has_leader, context.now)
    }

    pub(crate) fn planner(&self, context: &CoreContext) -> PlacementPlanner {
        let group = context.metadata_group();
        let gossiped = || Some(context.gossip.remote_leader(group)?.1.to_vec());
        let local = context.replicas.voters(group).filter(|voters| !voters.is_empty());
        let (mut voters, leader) =
            (local.or_else(gossiped).unwrap_or_default(), context.metadata_leader());
        voters.sort_indirect_by_key(|voter| Some(*voter) != leader);
        let is_long_down =
            |node| node != context.nodes.id() && self.silence(node, context) >= silence::STOPPED;
        let planner = PlacementPlanner {
            roster: Arc::clone(context.gossip.roster()),
            configuration: context.gossip.shared_configuration(),
            nodes: context.nodes(),
            seen: self.observations(context),
            voters,
            ..PlacementPlanner::default()
        };
        planner.with_policy(&self.membership.settings, context.nodes.me(), is_long_down)
    }

    /// Returns the time since a peer's last frame, or since this node's start.
    pub(super) fn silence(&self, peer: NodeId, context: &CoreContext) -> Duration {
        context.nodes.silence(peer, context.now).min(context.now.since(self.membership.enabled_at))
    }
}

// The protocol.
impl ControlPlane {
    pub(crate) fn on_membership(
        &mut self,
        from: NodeId,
        message: MembershipMessage,
        context: &mut CoreContext,
    ) {
        use MembershipMessage as Message;
        match message {
            Message::Summary { summary } => self.on_member_summary(from, summary, context),
            Message::Roster { roster } => drop(self.adopt_roster(roster, context)),
            Message::Change { version, node, change } => {
                self.reconciler.request_change((version, node, change), context.now);
            }
            Message::EvidenceRequest { incarnation, token } => {
                self.send_evidence(from, incarnation, token, context);
            }
            Message::Evidence { token, witness, attestation, acknowledged } => {
                // A reply to an earlier start may be outdated.
                if self.fence.token() == Some(token) {
                    self.check_evidence(
                        (from, witness),
                        attestation.as_ref(),
                        &acknowledged,
                        context,
                    );
                }
            }
            Message::Attest { attestation } => self.record_attestation(from, attestation, context),
            Message::RemovalQuery { group, member, term } => {
                if context.replicas.get(group).is_some_and(|it| it.has_removed(member, term)) {
                    context.send_membership(from, &Message::Removed { group, member });
                }
            }
            Message::Removed { group, member } if member.node == from => {
                if context.replicas.get_mut(group).is_some_and(|it| it.record_tombstone(member)) {
                    self.reconciler.wake(context.now);
                }
            }
            Message::Removed { group, member } => {
                self.directives.push(Directive::RemoveReplica(group, member))
            }
            Message::Capacity { report } => self.on_capacity_report(from, report, context),
            Message::Size { group, size } => drop(self.capacity.sizes.insert(group, size)),
            Message::Groups { reports } => self.on_group_reports(from, reports, context),
            Message::Health { message } => {
                self.health.tracker.receive(from, message, &context.nodes, context.now)
            }
        }
    }

    /// Runs the periodic work, at every info interval.
    pub(crate) fn gossip_membership(&mut self, context: &mut CoreContext) {
        if self.fence.token().is_none() {
            // A driver that changes the voters itself leaves removed replicas behind too.
            return self.query_removals(context);
        }
        self.broadcast_member_summary(context);
        self.report_groups(context);
        for peer in context.nodes.peer_ids().collect::<Vec<_>>() {
            self.request_evidence(peer, context);
        }
        self.attest(None, context);
        self.query_removals(context);
        let MembershipState { has_unsaved_evidence, saved_at, .. } = self.membership;
        if has_unsaved_evidence && context.now.since(saved_at) >= SAVE_INTERVAL {
            self.save_membership(context);
        }
    }

    pub(super) fn save_membership(&mut self, context: &mut CoreContext) {
        let state = &mut self.membership;
        let saved = (Roster::clone(context.gossip.roster()), state.evidence.clone());
        (state.has_unsaved_evidence, state.saved_at) = (false, context.now);
        context.report(MembershipEvent::Save(to_checked_bytes(SAVED_FORMAT, &saved)));
    }

    pub(crate) fn broadcast_member_summary(&mut self, context: &mut CoreContext) {
        // A node gets replicas only after its summary, by when its settings must be known.
        self.broadcast_capacity(context);
        let summary = MemberSummary {
            incarnation: context.nodes.me().incarnation,
            roster: context.gossip.roster().version,
            has_replicas: context.replicas.values().any(|group| group.added_by_term().is_some()),
        };
        context.broadcast_membership(&MembershipMessage::Summary { summary });
    }

    fn on_member_summary(
        &mut self,
        from: NodeId,
        summary: MemberSummary,
        context: &mut CoreContext,
    ) {
        if summary.roster < context.gossip.roster().version {
            let roster = Roster::clone(context.gossip.roster());
            context.send_membership(from, &MembershipMessage::Roster { roster });
        }
        let before = self.membership.summaries.insert(from, summary);
        let content = |it: MemberSummary| (it.incarnation, it.roster, it.has_replicas);
        if before.map(content) != Some(content(summary)) {
            self.reconciler.wake(context.now);
        }
    }

    /// Returns a peer's summary, if it shows that the peer has this node's roster or a later one.
    pub(super) fn current_summary(
        &self,
        peer: NodeId,
        context: &CoreContext,
    ) -> Option<&MemberSummary> {
        self.membership.summaries.get(&peer).filter(|summary| {
            summary.roster >= context.gossip.roster().version
                && Some(summary.incarnation) == context.incarnation(peer)
        })
    }

    /// Installs a committed roster if it is newer than the known one. Returns whether it was.
    pub(super) fn adopt_roster(&mut self, roster: Roster, context: &mut CoreContext) -> bool {
        let before = Arc::clone(context.gossip.roster());
        if roster.version <= before.version {
            return false;
        }
        for (&id, entry) in roster.nodes.iter().filter(|_| before.exists()) {
            if before.state(id) != Some(entry.state) {
                context.report(MembershipEvent::NodeChanged(id, entry.state));
            }
        }
        if roster.is_removed(context.nodes.id(), context.nodes.me().incarnation) {
            context.effects.push(Effect::NodeRemoved);
        }
        context.gossip.set_roster(Arc::new(roster));
        self.add_roster_nodes(
            |id, entry| {
                before.nodes.get(&id).is_some_and(|known| known.incarnation != entry.incarnation)
            },
            context,
        );
        self.save_membership(context);
        true
    }

    /// Adds the roster's unknown nodes to the peers, and those that have a new data directory.
    fn add_roster_nodes(
        &mut self,
        is_replaced: impl Fn(NodeId, &RosterEntry) -> bool,
        context: &CoreContext,
    ) {
        let entries = context.gossip.roster().nodes.iter();
        let new = entries
            .filter(|(id, entry)| context.nodes.get(**id).is_none() || is_replaced(**id, entry));
        self.directives
            .push(Directive::Introduce(new.map(|(id, entry)| entry.to_info(*id)).collect()));
    }

    /// Finds the local replicas that were removed while this node was away. No leader contacts
    /// them any more, so they would hold their space and their callers' requests for ever.
    fn query_removals(&mut self, context: &mut CoreContext) {
        let suspects = context.replicas.iter().filter_map(|(id, group)| {
            let (leader, voters) = context.gossip.remote_leader(id)?;
            let is_suspect = group.leader().is_none() || !voters.contains(&context.nodes.id());
            let term: Term =
                (is_suspect && !group.is_leader()).then(|| group.added_by_term())??;
            Some((
                leader,
                MembershipMessage::RemovalQuery { group: id, member: group.member(), term },
            ))
        });
        for (leader, query) in suspects.collect::<Vec<_>>() {
            // A stale copy keeps all its replicas.
            if self.fence.token().is_none() || self.fence.has_checked(leader, &context.nodes) {
                context.send_membership(leader, &query);
            }
        }
    }
}
