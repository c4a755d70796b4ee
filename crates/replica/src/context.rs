//! The state that the parts of the core share: the time, the view of the cluster, the local replicas
//! and the outputs.

use bytes::Bytes;
use kontiki_raft::Raft;
use kontiki_routing::{CONTROLLER, FIRST_GROUP, NodeInfo};
use kontiki_types::{GroupId, Incarnation, IndirectSort, Instant, LogTime, Member, NodeId};

use crate::clock::GroupClock;
use crate::cluster::{Duplicates, GossipState, LoadStats, Nodes, VersionView};
use crate::effect::Effect;
use crate::group::Group;
use crate::membership::message::MembershipMessage;
use crate::membership::{MembershipEvent, Roster};
use crate::peer::Frames;
use crate::replicas::Replicas;

pub(crate) struct CoreContext {
    pub(crate) now: Instant,
    pub(crate) wall: LogTime,
    /// The highest log time of any group. All local groups follow it, so that a transaction's
    /// timestamp means the same in each.
    pub(crate) clock: GroupClock,
    pub(crate) nodes: Nodes,
    pub(crate) gossip: GossipState,
    pub(crate) load: LoadStats,
    pub(crate) duplicates: Duplicates,
    pub(crate) replicas: Replicas,
    pub(crate) frames: Frames,
    pub(crate) effects: Vec<Effect>,
}

impl CoreContext {
    pub(crate) fn new(nodes: Nodes, replicas: Replicas) -> Self {
        let (now, wall, clock, gossip, load, duplicates, frames, effects) = Default::default();
        Self { now, wall, clock, nodes, gossip, load, duplicates, replicas, frames, effects }
    }

    pub(crate) fn metadata_group(&self) -> GroupId {
        if self.gossip.configuration().is_some() { CONTROLLER } else { FIRST_GROUP }
    }

    pub(crate) fn metadata_leader(&self) -> Option<NodeId> {
        let group = self.metadata_group();
        let gossiped = || Some(self.gossip.remote_leader(group)?.0);
        self.leader(group).map(|leader| leader.node).or_else(gossiped)
    }

    pub(crate) fn report(&mut self, event: MembershipEvent) {
        self.effects.push(Effect::Membership(event));
    }

    pub(crate) fn send_membership(&mut self, to: NodeId, message: &MembershipMessage) {
        if self.nodes.peer(to).is_some() {
            self.frames.to(to).membership(message);
        }
    }

    pub(crate) fn broadcast_membership(&mut self, message: &MembershipMessage) {
        let peers: Vec<NodeId> = self.nodes.peer_ids().collect();
        peers.into_iter().for_each(|peer| self.send_membership(peer, message));
    }

    /// Returns whether a node is a former member. Its id counts again only once the node itself has
    /// connected, since gossip may be outdated.
    pub(crate) fn has_left(&self, info: &NodeInfo) -> bool {
        self.gossip.is_removed(info.id, info.incarnation)
            || self.gossip.roster().has_left(info.id) && !self.nodes.is_alive(info.id, self.now)
    }

    pub(crate) fn versions(&self) -> VersionView<'_> {
        VersionView::new(&self.nodes, &self.gossip, &self.replicas)
    }

    pub(crate) fn nodes(&self) -> Vec<(NodeInfo, bool)> {
        let others = self.nodes.peers().filter(|info| !self.has_left(info));
        let others = others.map(|info| (info.clone(), self.nodes.is_alive(info.id, self.now)));
        let mut nodes: Vec<_> = others.chain([(self.nodes.me().clone(), true)]).collect();
        nodes.sort_indirect_by_key(|(info, _)| info.id);
        nodes
    }

    /// Returns the incarnation of a node's data directory, if known.
    pub(crate) fn incarnation(&self, id: NodeId) -> Option<Incarnation> {
        self.nodes.get(id).map(|info| info.incarnation)
    }

    /// See [`Core::latest_log_time`](crate::Core::latest_log_time).
    pub(crate) fn latest_log_time(&self) -> LogTime {
        let known = self.log_time(FIRST_GROUP).max(self.gossip.latest_log_time(self.now));
        if self.gossip.configuration().is_none() {
            return known;
        }
        // The next entry of an idle group catches up with the wall clocks.
        let wall = self.nodes.clocks().lower_median_of_all(self.now, self.wall);
        known.max(self.clock.estimate(self.now)).max(wall.unwrap_or_default())
    }

    /// Returns the Raft core of a local replica, for inspection.
    pub(crate) fn replica(&self, group: GroupId) -> Option<&Raft<Bytes>> {
        self.replicas.get(group).map(Group::consensus)
    }

    /// Returns a group's leader, as known to the local replica.
    pub(crate) fn leader(&self, group: GroupId) -> Option<Member> {
        self.replicas.get(group)?.leader()
    }

    /// Returns the local estimate of a group's log time, or zero for an unknown group.
    pub(crate) fn log_time(&self, group: GroupId) -> LogTime {
        self.replicas.get(group).map_or(LogTime(0), |group| group.log_time(self.now))
    }

    /// Returns the newest known roster.
    pub(crate) fn roster(&self) -> &Roster {
        self.gossip.roster()
    }
}
