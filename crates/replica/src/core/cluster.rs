//! Cluster membership of nodes: discovery, removal, startup, shutdown and upgrades.
//!
//! A node is omitted from slot maps and status output once the roster records its removal. It
//! still receives messages while it is alive, so that it learns of the removal and exits. After
//! that it is forgotten.

use kontiki_routing::{NodeInfo, Readiness};
use kontiki_types::{ClusterVersion, GroupId, Incarnation, NodeId};

use super::Core;
use crate::cluster::{InfoUpdate, Origin, drain};
use crate::effect::Effect;
use crate::group::Group;

// The known nodes.
impl Core {
    /// Returns this node's info.
    pub fn me(&self) -> &NodeInfo {
        self.context.nodes.me()
    }

    /// Returns all known nodes, including this one, each with whether it is believed to be alive.
    /// Removed nodes are omitted.
    pub fn nodes(&self) -> Vec<(NodeInfo, bool)> {
        self.context.nodes()
    }

    /// Returns a node's addresses and status.
    pub fn node(&self, id: NodeId) -> Option<&NodeInfo> {
        self.context.nodes.get(id)
    }

    /// Returns the incarnation of a node's data directory, if known.
    pub fn incarnation(&self, id: NodeId) -> Option<Incarnation> {
        self.context.incarnation(id)
    }

    /// Returns how many milliseconds the local wall clock is ahead of the cluster's median,
    /// negative if it is behind. Returns `None` if no peer has been sampled recently.
    pub fn clock_ahead(&self) -> Option<i64> {
        self.context.nodes.clocks().ahead(self.context.now, self.context.wall)
    }

    /// Handles a node that introduced itself outside the peer transport, which rejects unknown
    /// incarnations. A new incarnation is accepted only if the known one is no longer alive.
    pub fn introduced(&mut self, info: NodeInfo) {
        let known = self.context.nodes.peer(info.id);
        let is_new = known.is_none_or(|known| known.incarnation != info.incarnation);
        if is_new
            && !self.context.nodes.is_alive(info.id, self.context.now)
            && !info.grpc.is_empty()
        {
            self.on_node_info(info.id, info);
        }
    }

    pub(super) fn on_node_info(&mut self, from: NodeId, mut info: NodeInfo) {
        if info.id == from {
            self.messaging.pubsub.set_stopping(from, info.readiness == Readiness::Stopping);
        }
        if info.id == self.context.nodes.id() || self.context.has_left(&info) {
            return;
        }
        if let Some(known) =
            self.context.nodes.peer(info.id).filter(|it| it.incarnation == info.incarnation)
        {
            let attested =
                self.control.membership.evidence.get(info.id, info.incarnation).map(|it| it.boot);
            match self.context.duplicates.observe(from, &info, known, attested, self.context.now) {
                Origin::Undisputed => {}
                Origin::Clone => return,
                Origin::Original => self.context.nodes.forget(info.id),
            }
        }
        match self.context.nodes.merge(from, &mut info) {
            InfoUpdate::Ignored => return,
            InfoUpdate::Changed => {}
            InfoUpdate::Restarted => {
                self.on_peer_down(info.id);
                self.context.frames.on_peer_restart(info.id);
                // Its groups need the log time, which may be ahead of the wall clocks.
                if self.context.gossip.configuration().is_some() {
                    self.send_gossip(info.id);
                }
            }
        }
        self.context.gossip.routing_changed();
        self.send_record_report(info.id);
        self.context.effects.push(Effect::Info(info));
        self.refresh_settings();
        self.upgrade_cluster_version();
    }

    /// Handles a peer that timed out or restarted: wakes the quiescent groups that it led, so that
    /// they probe their leader.
    pub(super) fn on_peer_down(&mut self, node: NodeId) {
        for group in self.failure_detector.groups_led_by(node) {
            self.with_group(group, |group, node| group.on_leader_down(node));
        }
    }

    /// Forgets removed nodes that are no longer alive.
    pub(super) fn forget_removed_nodes(&mut self) {
        let removed = self.context.nodes.peers().filter(|peer| {
            self.context.has_left(peer) && !self.context.nodes.is_alive(peer.id, self.context.now)
        });
        let removed: Vec<NodeId> = removed.map(|peer| peer.id).collect();
        for node in removed {
            // A node that has crashed for good never reports how many messages it has sent.
            if self.messaging.pubsub.may_have_crashed(node) {
                self.context.effects.push(Effect::MessagesLost);
            }
            self.context.nodes.forget(node);
            self.control.membership.evidence.forget(node);
            self.context.effects.push(Effect::ForgetPeer(node));
        }
    }

    /// Returns the peers without a replica of a group, or none unless this node leads it.
    pub(super) fn peers_without_replica(&self, group: GroupId) -> Vec<NodeId> {
        let Some(group) = self.context.replicas.get(group).filter(|group| group.is_leader()) else {
            return Vec::new();
        };
        let members: Vec<NodeId> =
            group.consensus().membership().members().map(|member| member.node).collect();
        self.context.nodes.peer_ids().filter(|peer| !members.contains(peer)).collect()
    }
}

// Startup and shutdown.
impl Core {
    /// Marks the node as ready and notifies its peers once every local replica has a leader and has
    /// caught up.
    pub(super) fn poll_catch_up(&mut self) {
        if self.context.nodes.me().readiness != Readiness::Starting {
            return self.catch_up.stop();
        }
        if self.catch_up.poll(self.context.now, &mut self.context.replicas) {
            self.context.nodes.set_readiness(Readiness::Ready, self.context.now);
            self.context.replicas.finish_starting();
            self.context.gossip.routing_changed();
        }
    }

    /// Starts a graceful shutdown: notifies the peers immediately, and transfers all leaderships
    /// away. The node keeps serving meanwhile.
    pub fn retire(&mut self) {
        if self.context.nodes.me().readiness != Readiness::Stopping {
            self.context.nodes.set_readiness(Readiness::Stopping, self.context.now);
            self.context.gossip.routing_changed();
            self.drain.start(self.context.now);
        }
    }

    /// Returns whether the node is stopping and leads no group that another node could take over.
    pub fn has_retired(&self) -> bool {
        self.context.nodes.me().readiness == Readiness::Stopping
            && drain::is_complete(&self.context.replicas, &self.context.nodes, self.context.now)
    }

    /// Starts a round of leadership transfers, if the node is shutting down and one is due.
    pub(super) fn transfer_leaderships(&mut self) {
        if self.drain.poll(self.context.now) {
            self.transfer_leaderships_to(&|_| true);
        }
    }

    /// Starts to transfer each locally led group to an eligible node. Returns whether any has one.
    pub(super) fn transfer_leaderships_to(&mut self, is_eligible: &dyn Fn(NodeId) -> bool) -> bool {
        if self.context.replicas.led().all(|(_, group)| group.consensus().is_transferring()) {
            return false;
        }
        let rank = |node| is_eligible(node).then(|| self.control.health.view.rank(node));
        let transfers = drain::plan_transfers(
            &self.context.replicas,
            &self.context.nodes,
            rank,
            &self.control.preferred_leaders(&self.context),
            self.context.now,
        );
        for &(id, successor) in &transfers {
            // A rejected transfer is retried in the next round.
            self.with_group(id, |group, node| group.raft().transfer(node.now, successor).is_ok());
        }
        !transfers.is_empty()
    }
}

// The cluster version.
impl Core {
    /// Upgrades the data directory and the locally led groups as far as the other nodes allow.
    pub(super) fn upgrade_cluster_version(&mut self) {
        if let Some(version) = self.context.versions().directory_upgrade() {
            self.context.effects.push(Effect::RaiseDirectory(version));
        }
        for group in self.context.replicas.select(Group::is_leader) {
            self.upgrade_group(group);
        }
    }

    /// Upgrades a locally led group to the version that all relevant nodes have promised.
    pub(super) fn upgrade_group(&mut self, id: GroupId) {
        if let Some(version) = self.context.versions().group_upgrade(id) {
            self.with_group(id, |group, node| group.propose_upgrade(version, node));
        }
    }

    /// Reports that the data directory has durably been upgraded to `version`.
    pub fn directory_upgraded(&mut self, version: ClusterVersion) {
        self.context.nodes.set_cluster_version(version, self.context.now);
        self.context.gossip.routing_changed();
    }

    /// Reports a group's cluster version as of the last applied entry.
    pub fn group_upgraded(&mut self, group: GroupId, version: ClusterVersion) {
        self.with_group(group, |group, node| {
            group.set_cluster_version(version);
            group.dispatch_pending(node);
        });
        self.refresh_settings();
        self.context.gossip.routing_changed();
    }
}
