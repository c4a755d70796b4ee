//! The entry points of [membership](crate::membership), and the distribution of the roster.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use kontiki_routing::{CONTROLLER, FIRST_GROUP};
use kontiki_shard::wire;
use kontiki_types::{GroupId, IndirectSort, Instant, NodeId, Term};

use super::Core;
use super::fence::Fence;
use crate::effect::Effect;
use crate::membership::evidence::{Attestation, Evidence};
use crate::membership::message::{MemberSummary, MembershipMessage};
use crate::membership::removal::Rejections;
use crate::membership::{
    BootTokens, ClusterSettings, MembershipEvent, Planner, RESTART_TIME, Roster, RosterChange,
    RosterEntry,
};

/// The version of the encoding of [`MembershipEvent::Save`].
const SAVED_FORMAT: u8 = 1;

/// The minimum interval between saves that only update log positions.
const SAVE_INTERVAL: Duration = Duration::from_secs(1);

/// The core's state for membership, besides the roster and the fence.
#[derive(Debug, Default)]
pub(super) struct MembershipState {
    enabled_at: Instant,
    pub(super) settings: ClusterSettings,
    summaries: BTreeMap<NodeId, MemberSummary>,
    pub(super) evidence: Evidence,
    /// This node's latest attestation, and the time at which it was last broadcast.
    pub(super) attestation: (Attestation, Instant),
    pub(super) has_unsaved_evidence: bool,
    saved_at: Instant,
    rejections: Rejections,
}

impl Core {
    /// Enables the roster and the detection of stale copies. Call it once the directory's replicas
    /// are open, and before any other input. `saved` is from the last [`MembershipEvent::Save`]. If
    /// it is missing or corrupt, the peers supply its content again.
    pub fn enable_membership(&mut self, tokens: BootTokens, saved: &[u8]) {
        let (roster, evidence): (Roster, Evidence) =
            wire::from_checked_bytes(SAVED_FORMAT, saved).unwrap_or_default();
        self.fence = Fence::new(tokens, &self.replicas);
        self.membership = MembershipState { enabled_at: self.now, evidence, ..Default::default() };
        self.gossip.set_roster(Arc::new(roster));
        // The driver's addresses take precedence, since they include those from the settings.
        self.add_roster_nodes(|_, _| false);
    }

    /// Updates the settings that placement depends on. The first call starts the planner, so the
    /// driver must know by then whether the store is sharded.
    pub fn set_cluster_settings(&mut self, settings: ClusterSettings) {
        if self.membership.settings != settings {
            self.membership.settings = settings;
            self.gossip.routing_changed();
        }
    }

    /// Requests a change of the roster. The request may be lost, so repeat it until the roster
    /// shows its effect.
    pub fn change_roster(&mut self, node: NodeId, change: RosterChange) {
        let version = self.gossip.roster().version;
        let message = MembershipMessage::Change { version, node, change };
        match self.metadata_leader() {
            Some(leader) if leader == self.nodes.id() => self.on_membership(leader, message),
            Some(leader) => self.send_membership(leader, &message),
            None => {}
        }
    }

    /// Reports that a peer has rejected a connection because it considers this node removed. Returns
    /// whether that is confirmed, and the node must exit. If not, the driver should connect again.
    pub fn rejected_as_removed(&mut self) -> bool {
        let is_heard = |leader| leader == self.nodes.id() || self.nodes.is_alive(leader, self.now);
        let has_leader = self.metadata_leader().is_some_and(is_heard);
        self.membership.rejections.record(has_leader, self.now)
    }

    /// Returns the newest known roster.
    pub fn roster(&self) -> &Roster {
        self.gossip.roster()
    }

    /// Returns a planner on this node's current view.
    pub fn planner(&self) -> Planner {
        let group = self.metadata_group();
        let gossiped = || Some(self.gossip.remote_leader(group)?.1.to_vec());
        let local = self.replicas.voters(group).filter(|voters| !voters.is_empty());
        let (mut voters, leader) =
            (local.or_else(gossiped).unwrap_or_default(), self.metadata_leader());
        voters.sort_indirect_by_key(|voter| Some(*voter) != leader);
        let is_long_down = |node| node != self.nodes.id() && self.silence(node) >= RESTART_TIME;
        let planner = Planner {
            roster: Arc::clone(self.gossip.roster()),
            configuration: self.gossip.shared_configuration(),
            nodes: self.nodes(),
            seen: self.observations(),
            voters,
            ..Planner::default()
        };
        planner.with_policy(&self.membership.settings, self.nodes.me(), is_long_down)
    }

    /// Returns the time since a peer's last frame, or since this node's start.
    pub(super) fn silence(&self, peer: NodeId) -> Duration {
        self.now.since(self.nodes.clocks().last_contact(peer).unwrap_or(self.membership.enabled_at))
    }

    fn metadata_group(&self) -> GroupId {
        if self.gossip.configuration().is_some() { CONTROLLER } else { FIRST_GROUP }
    }

    fn metadata_leader(&self) -> Option<NodeId> {
        let group = self.metadata_group();
        let gossiped = || Some(self.gossip.remote_leader(group)?.0);
        self.leader(group).map(|leader| leader.node).or_else(gossiped)
    }
}

// The protocol.
impl Core {
    pub(super) fn on_membership(&mut self, from: NodeId, message: MembershipMessage) {
        use MembershipMessage as Message;
        match message {
            Message::Summary { summary } => self.on_member_summary(from, summary),
            Message::Roster { roster } => drop(self.adopt_roster(roster)),
            Message::Change { version, node, change } => {
                self.reconciler.request_change((version, node, change), self.now);
            }
            Message::EvidenceRequest { incarnation, token } => {
                self.send_evidence(from, incarnation, token);
            }
            Message::Evidence { token, witness, attestation, acknowledged } => {
                // A reply to an earlier start may be outdated.
                if self.fence.token() == Some(token) {
                    self.check_evidence((from, witness), attestation.as_ref(), &acknowledged);
                }
            }
            Message::Attest { attestation } => self.record_attestation(from, attestation),
            Message::RemovalQuery { group, member, term } => {
                if self.replicas.get(group).is_some_and(|it| it.has_removed(member, term)) {
                    self.send_membership(from, &Message::Removed { group, member });
                }
            }
            Message::Removed { group, member } if member.node == from => {
                if self.replicas.get_mut(group).is_some_and(|it| it.record_tombstone(member)) {
                    self.reconciler.wake(self.now);
                }
            }
            Message::Removed { group, member } => self.remove(group, member),
            Message::Capacity { report } => self.on_capacity_report(from, report),
            Message::Size { group, size } => drop(self.capacity.sizes.insert(group, size)),
            Message::Groups { reports } => self.on_group_reports(from, reports),
            Message::Health { message } => {
                self.health.tracker.receive(from, message, &self.nodes, self.now)
            }
        }
    }

    pub(super) fn report(&mut self, event: MembershipEvent) {
        self.effects.push(Effect::Membership(event));
    }

    pub(super) fn send_membership(&mut self, to: NodeId, message: &MembershipMessage) {
        if self.nodes.peer(to).is_some() {
            self.frames.to(to).membership(message);
        }
    }

    pub(super) fn broadcast_membership(&mut self, message: &MembershipMessage) {
        let peers: Vec<NodeId> = self.nodes.peer_ids().collect();
        peers.into_iter().for_each(|peer| self.send_membership(peer, message));
    }

    /// Runs the periodic work, at every info interval.
    pub(super) fn gossip_membership(&mut self) {
        if self.fence.token().is_none() {
            // A driver that changes the voters itself leaves removed replicas behind too.
            return self.query_removals();
        }
        self.broadcast_member_summary();
        self.report_groups();
        for peer in self.nodes.peer_ids().collect::<Vec<_>>() {
            self.request_evidence(peer);
        }
        self.attest(None);
        self.query_removals();
        let MembershipState { has_unsaved_evidence, saved_at, .. } = self.membership;
        if has_unsaved_evidence && self.now.since(saved_at) >= SAVE_INTERVAL {
            self.save_membership();
        }
    }

    pub(super) fn save_membership(&mut self) {
        let state = &mut self.membership;
        let saved = (Roster::clone(self.gossip.roster()), state.evidence.clone());
        (state.has_unsaved_evidence, state.saved_at) = (false, self.now);
        self.report(MembershipEvent::Save(wire::to_checked_bytes(SAVED_FORMAT, &saved)));
    }

    fn broadcast_member_summary(&mut self) {
        // A node gets replicas only after its summary, by when its settings must be known.
        self.broadcast_capacity();
        let summary = MemberSummary {
            incarnation: self.nodes.me().incarnation,
            roster: self.gossip.roster().version,
            has_replicas: self.replicas.values().any(|group| group.added_by_term().is_some()),
        };
        self.broadcast_membership(&MembershipMessage::Summary { summary });
    }

    fn on_member_summary(&mut self, from: NodeId, summary: MemberSummary) {
        if summary.roster < self.gossip.roster().version {
            let roster = Roster::clone(self.gossip.roster());
            self.send_membership(from, &MembershipMessage::Roster { roster });
        }
        let before = self.membership.summaries.insert(from, summary);
        let content = |it: MemberSummary| (it.incarnation, it.roster, it.has_replicas);
        if before.map(content) != Some(content(summary)) {
            self.reconciler.wake(self.now);
        }
    }

    /// Returns a peer's summary, if it shows that the peer has this node's roster or a later one.
    pub(super) fn current_summary(&self, peer: NodeId) -> Option<&MemberSummary> {
        self.membership.summaries.get(&peer).filter(|summary| {
            summary.roster >= self.gossip.roster().version
                && Some(summary.incarnation) == self.incarnation(peer)
        })
    }

    /// Installs a committed roster if it is newer than the known one. Returns whether it was.
    pub(super) fn adopt_roster(&mut self, roster: Roster) -> bool {
        let before = Arc::clone(self.gossip.roster());
        if roster.version <= before.version {
            return false;
        }
        for (&id, entry) in roster.nodes.iter().filter(|_| before.exists()) {
            if before.state(id) != Some(entry.state) {
                self.report(MembershipEvent::NodeChanged(id, entry.state));
            }
        }
        if roster.is_removed(self.nodes.id(), self.nodes.me().incarnation) {
            self.effects.push(Effect::Dismissed);
        }
        self.gossip.set_roster(Arc::new(roster));
        self.add_roster_nodes(|id, entry| {
            before.nodes.get(&id).is_some_and(|known| known.incarnation != entry.incarnation)
        });
        self.save_membership();
        self.broadcast_member_summary();
        true
    }

    /// Adds the roster's unknown nodes to the peers, and those that have a new data directory.
    fn add_roster_nodes(&mut self, is_replaced: impl Fn(NodeId, &RosterEntry) -> bool) {
        for (&id, entry) in &Arc::clone(self.gossip.roster()).nodes {
            if self.nodes.get(id).is_none() || is_replaced(id, entry) {
                self.introduced(entry.to_info(id));
            }
        }
    }

    /// Finds the local replicas that were removed while this node was away. No leader contacts
    /// them any more, so they would hold their space and their callers' requests for ever.
    fn query_removals(&mut self) {
        let suspects = self.replicas.iter().filter_map(|(id, group)| {
            let (leader, voters) = self.gossip.remote_leader(id)?;
            let is_suspect = group.leader().is_none() || !voters.contains(&self.nodes.id());
            let term: Term =
                (is_suspect && !group.is_leader()).then(|| group.added_by_term())??;
            Some((
                leader,
                MembershipMessage::RemovalQuery { group: id, member: group.member(), term },
            ))
        });
        for (leader, query) in suspects.collect::<Vec<_>>() {
            // A stale copy keeps all its replicas.
            if self.fence.token().is_none() || self.fence.has_checked(leader, &self.nodes) {
                self.send_membership(leader, &query);
            }
        }
    }
}
