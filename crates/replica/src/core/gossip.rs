//! The exchange of gossip, and the routing table and statistics built from it.

use std::collections::BTreeMap;
use std::sync::Arc;

use kontiki_kv::KeyCounts;
use kontiki_routing::{FIRST_GROUP, RoutingTable};
use kontiki_shard::Configuration;
use kontiki_shard::balance::Loads;
use kontiki_types::{CollectBTree, GroupId, LogTime, Member, NodeId};

use super::Core;
use crate::effect::Effect;
use crate::group::Group;
use crate::ownership::CONTROLLER;
use crate::peer::{Gossip, Led, LedGroup};

// The view of the cluster.
impl Core {
    /// Installs a committed configuration, from the local controller replica or from the copy in
    /// the data directory. Does nothing unless it is newer than the known one.
    pub fn set_configuration(&mut self, configuration: Arc<Configuration>) {
        if self.adopt_configuration(configuration) {
            self.gossip.announce_epoch();
        }
    }

    /// Installs a configuration if it is newer than the known one. Returns whether it was.
    pub(super) fn adopt_configuration(&mut self, configuration: Arc<Configuration>) -> bool {
        let is_removed = configuration.is_removed(self.nodes.id(), self.nodes.me().incarnation);
        if !self.gossip.adopt_configuration(configuration) {
            return false;
        }
        let mut groups = self.gossip.configuration().into_iter().flat_map(|it| it.groups());
        self.contention.has_all_groups = groups.all(|(_, it)| it.nodes.contains(&self.nodes.id()));
        self.router.schedule_reroute(self.now);
        if is_removed {
            self.effects.push(Effect::Dismissed);
        }
        true
    }

    /// Builds the routing table from this node's view of the cluster.
    pub fn routing_table(&self) -> RoutingTable {
        let nodes = self.nodes().into_iter().map(|(info, alive)| (info.id, (info, alive)));
        RoutingTable {
            configuration: self.gossip.shared_configuration(),
            groups: self.gossip.group_locations(&self.replicas),
            nodes: nodes.collect_btree(),
            laggard: self.versions().laggard(self.now),
            ..RoutingTable::default()
        }
    }

    /// Returns a counter that increases whenever [`Core::routing_table`] changes.
    pub fn routing_table_version(&self) -> u64 {
        self.gossip.routing_version()
    }

    /// Returns the number of groups that this node leads, including the controller.
    pub fn groups_led(&self) -> usize {
        self.gossip.led_count()
    }

    /// Returns the highest known log time of any group, or zero if none is known.
    ///
    /// Write deadlines are computed from it ([`kontiki_routing::RETENTION_MILLIS`]), whichever
    /// group a write goes to. This is safe, because a group checks a deadline against its own log
    /// time when it applies the write. It works in practice because all groups follow the highest
    /// log time that their node knows. A group that is nevertheless 30 s behind rejects the write
    /// with "outcome unknown", without applying it.
    pub fn latest_log_time(&self) -> LogTime {
        let known = self.log_time(FIRST_GROUP).max(self.gossip.latest_log_time(self.now));
        if self.gossip.configuration().is_none() {
            return known;
        }
        // The next entry of an idle group catches up with the wall clocks.
        let wall = self.nodes.clocks().lower_median_of_all(self.now, self.wall);
        known.max(self.clock.estimate(self.now)).max(wall.unwrap_or_default())
    }

    /// Sets the key counts of the local replicas, to be gossiped to the nodes that lack those
    /// replicas.
    pub fn share_key_counts(&mut self, counts: &BTreeMap<GroupId, KeyCounts>) {
        let mut outgoing = Vec::new();
        for (&group, &keys) in counts {
            outgoing.extend(self.peers_without_replica(group).into_iter().map(|peer| (peer, keys)));
        }
        self.remote_keys.set_outgoing(outgoing);
    }

    /// Returns the key counts of the groups without a local replica, as their leaders last reported
    /// them.
    pub fn remote_key_counts(&self) -> Option<KeyCounts> {
        self.remote_keys.total(|peer| self.nodes.is_alive(peer, self.now))
    }

    /// Returns each slot's estimated bytes, and its requests of the last few seconds on all nodes.
    pub fn loads(&self) -> Loads {
        let mut loads = self.load.loads(self.now);
        if let Some(configuration) = self.gossip.configuration() {
            self.capacity.add_bytes(configuration, &mut loads);
        }
        loads
    }

    /// Handles a change of a local replica's role, term, leader or voters.
    pub(super) fn on_leadership_change(&mut self, id: GroupId) {
        self.gossip.routing_changed();
        self.refresh_voters(id);
        self.refresh_space_of(id);
        let Some(group) = self.replicas.get(id).filter(|group| group.is_leader()) else {
            return self.gossip.remove_leadership(id);
        };
        let led = LedGroup { group: id, term: group.term(), voters: group.placement().nodes };
        self.gossip.add_leadership(led);
        // A new store is upgraded to the newest cluster version by its first leader.
        self.upgrade_group(id);
    }
}

// The protocol.
impl Core {
    /// Handles a peer's gossip: sends the changes that the peer lacks, and requests those missing
    /// locally.
    pub(super) fn on_gossip(&mut self, from: NodeId, summary: Gossip) {
        self.check_message_gap(from, summary.life, summary.mail, summary.mail_before_restart);
        self.adopt_events(summary.events);
        self.adopt_limit(summary.limit);
        self.remote_keys.record(from, summary.keys);
        self.clock.advance(self.now, summary.log_time);
        // Compare before recording, so that a change across a restart is detected.
        let has_space_changed = self.gossip.peer_space(from) != summary.space;
        let is_behind = self.gossip.record_summary(from, &summary, self.now);
        self.gossip.send_missing(from, &summary, self.nodes.boot_id(), &mut self.frames);
        if is_behind {
            self.request_gossip(from);
        }
        if has_space_changed {
            self.refresh_space();
        }
    }

    /// Handles a peer's announcement of the groups that it leads.
    pub(super) fn on_leaderships(&mut self, from: NodeId, led: Led) {
        let changed = self.gossip.record_leaderships(from, led);
        self.reregister_for_leaders(&changed);
        self.resend_to_leader(from, &changed);
    }

    pub(super) fn send_gossip(&mut self, to: NodeId) {
        let summary = Gossip {
            mail: self.pubsub.sent_count(to),
            mail_before_restart: self.pubsub.sent_before_restart(to),
            events: self.pubsub.events(),
            limit: self.maxmemory.setting(),
            keys: self.remote_keys.outgoing(to),
            ..self.gossip.summary(to, self.nodes.boot_id(), self.now)
        };
        // The count of published messages must not overtake them.
        self.frames.in_order(to).gossip(&summary);
    }

    /// Sends gossip to all peers.
    pub(super) fn broadcast_gossip(&mut self) {
        let peers: Vec<NodeId> = self.nodes.peer_ids().collect();
        peers.into_iter().for_each(|peer| self.send_gossip(peer));
    }

    /// Requests missing changes from a peer by sending it gossip, subject to a rate limit.
    pub(super) fn request_gossip(&mut self, peer: NodeId) {
        if self.gossip.try_request(peer, self.now) {
            self.send_gossip(peer);
        }
    }

    /// Requests a newer configuration from the controller's nodes, or from all peers if those are
    /// unknown.
    pub(super) fn request_configuration(&mut self) {
        let gossiped = self.gossip.remote_leader(CONTROLLER).map(|(_, voters)| voters.to_vec());
        let voters =
            self.replicas.voters(CONTROLLER).or(gossiped).filter(|voters| !voters.is_empty());
        let nodes = voters.unwrap_or_else(|| self.nodes.peer_ids().collect());
        for node in nodes {
            if node != self.nodes.id() {
                self.request_gossip(node);
            }
        }
    }

    /// Broadcasts leadership and configuration changes without waiting for the next interval.
    pub(super) fn broadcast_changes(&mut self) {
        let Some(changes) = self.gossip.take_unannounced() else { return };
        let boot_id = self.nodes.boot_id();
        let peers: Vec<NodeId> = self.nodes.peer_ids().collect();
        for peer in peers {
            self.gossip.send_leaderships(peer, changes.after, boot_id, &mut self.frames);
            if changes.has_new_epoch && self.gossip.has_older_epoch(peer) {
                self.send_gossip(peer);
            }
        }
    }

    /// Sends periodic gossip to all peers and refreshes their liveness. Runs at every info
    /// interval.
    pub(super) fn gossip_periodically(&mut self) {
        self.gossip.refresh_log_times(&self.replicas, self.now);
        self.broadcast_gossip();
        let alive: Vec<NodeId> =
            self.nodes.peer_ids().filter(|&peer| self.nodes.is_alive(peer, self.now)).collect();
        if self.gossip.set_alive(&alive) {
            self.refresh_space();
            self.wake_partitioned_leaders(&alive);
        }
    }

    /// Wakes the quiescent groups led here that have lost contact with a majority of their voters.
    /// The leader then checks its quorum and steps down without one; while quiescent, it would
    /// claim leadership forever.
    fn wake_partitioned_leaders(&mut self, alive: &[NodeId]) {
        let me = self.nodes.id();
        let is_partitioned = |group: &Group| {
            let is_reachable = |voter: Member| voter.node == me || alive.contains(&voter.node);
            let raft = group.consensus();
            group.is_leader() && raft.is_quiescent() && !raft.membership().majority(is_reachable)
        };
        for group in self.replicas.select(is_partitioned) {
            self.with_group(group, |group, node| group.raft().wake(node.now));
        }
    }

    /// Gossips the local request counts, if a report is due.
    pub(super) fn report_load(&mut self) {
        let Some(report) = self.load.take_report(self.now) else { return };
        for peer in self.nodes.peer_ids() {
            self.frames.to(peer).load(&report);
        }
        self.load.record_report(self.nodes.id(), report, self.now);
    }
}
