//! The exchange of gossip, and the routing table and statistics built from it.

use std::collections::BTreeMap;
use std::sync::Arc;

use kontiki_kv::KeyCounts;
use kontiki_routing::RoutingTable;
use kontiki_shard::Configuration;
use kontiki_types::{CollectBTree, GroupId, LogTime, Member, NodeId};

use super::Core;
use crate::effect::Effect;
use crate::group::Group;
use crate::ownership::CONTROLLER;
use crate::peer::{Gossip, Leaderships, LedGroup};

// The view of the cluster.
impl Core {
    /// Installs a committed configuration, from the local controller replica or from the copy in
    /// the data directory. Does nothing unless it is newer than the known one.
    pub fn set_configuration(&mut self, configuration: Arc<Configuration>) {
        if self.adopt_configuration(configuration) {
            self.context.gossip.announce_epoch();
        }
    }

    /// Installs a configuration if it is newer than the known one. Returns whether it was.
    pub(super) fn adopt_configuration(&mut self, configuration: Arc<Configuration>) -> bool {
        let is_removed =
            configuration.is_removed(self.context.nodes.id(), self.context.nodes.me().incarnation);
        if !self.context.gossip.adopt_configuration(configuration) {
            return false;
        }
        let mut groups = self.context.gossip.configuration().into_iter().flat_map(|it| it.groups());
        self.contention.has_all_groups =
            groups.all(|(_, it)| it.nodes.contains(&self.context.nodes.id()));
        self.router.schedule_reroute(self.context.now);
        if is_removed {
            self.context.effects.push(Effect::NodeRemoved);
        }
        true
    }

    /// Builds the routing table from this node's view of the cluster.
    pub fn routing_table(&self) -> RoutingTable {
        let nodes = self.nodes().into_iter().map(|(info, alive)| (info.id, (info, alive)));
        RoutingTable {
            configuration: self.context.gossip.shared_configuration(),
            groups: self.context.gossip.group_locations(&self.context.replicas),
            nodes: nodes.collect_btree(),
            held_version: self.context.versions().held_version(self.context.now),
            ..RoutingTable::default()
        }
    }

    /// Returns a counter that increases whenever [`Core::routing_table`] changes.
    pub fn routing_table_version(&self) -> u64 {
        self.context.gossip.routing_version()
    }

    /// Returns the number of groups that this node leads, including the controller.
    pub fn groups_led(&self) -> usize {
        self.context.gossip.led_count()
    }

    /// Returns the highest known log time of any group, or zero if none is known.
    ///
    /// Write deadlines are computed from it ([`kontiki_routing::RETENTION_MILLIS`]), whichever
    /// group a write goes to. This is safe, because a group checks a deadline against its own log
    /// time when it applies the write. It works in practice because all groups follow the highest
    /// log time that their node knows. A group that is nevertheless 30 s behind rejects the write
    /// with "outcome unknown", without applying it.
    pub fn latest_log_time(&self) -> LogTime {
        self.context.latest_log_time()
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
        self.remote_keys.total(|peer| self.context.nodes.is_alive(peer, self.context.now))
    }

    /// Handles a change of a local replica's role, term, leader or voters.
    pub(super) fn on_leadership_change(&mut self, id: GroupId) {
        self.context.gossip.routing_changed();
        self.refresh_voters(id);
        self.refresh_space_of(id);
        let Some(group) = self.context.replicas.get(id).filter(|group| group.is_leader()) else {
            return self.context.gossip.remove_leadership(id);
        };
        let led = LedGroup { group: id, term: group.term(), voters: group.placement().nodes };
        self.context.gossip.add_leadership(led);
        // A new store is upgraded to the newest cluster version by its first leader.
        self.upgrade_group(id);
    }
}

// The protocol.
impl Core {
    /// Handles a peer's gossip: sends the changes that the peer lacks, and requests those missing
    /// locally.
    pub(super) fn on_gossip(&mut self, from: NodeId, summary: Gossip) {
        self.check_message_gap(
            from,
            summary.boot_id,
            summary.publish_count,
            summary.publish_count_before_restart,
        );
        if self.records.merge_gossiped(summary.limit, summary.events) {
            self.on_gossiped_settings_changed();
        }
        self.remote_keys.record(from, summary.keys);
        self.context.clock.advance(self.context.now, summary.log_time);
        // Compare before recording, so that a change across a restart is detected.
        let has_space_changed = self.context.gossip.peer_space(from) != summary.space;
        let is_behind = self.context.gossip.record_summary(from, &summary, self.context.now);
        self.context.gossip.send_missing(
            from,
            &summary,
            self.context.nodes.boot_id(),
            &mut self.context.frames,
        );
        if is_behind {
            self.request_gossip(from);
        }
        if has_space_changed {
            self.refresh_space();
        }
    }

    /// Handles a peer's announcement of the groups that it leads.
    pub(super) fn on_leaderships(&mut self, from: NodeId, led: Leaderships) {
        let changed = self.context.gossip.record_leaderships(from, led);
        self.reregister_for_leaders(&changed);
        self.resend_to_leader(from, &changed);
    }

    pub(super) fn send_gossip(&mut self, to: NodeId) {
        let summary = Gossip {
            publish_count: self.messaging.pubsub.sent_count(to),
            publish_count_before_restart: self.messaging.pubsub.sent_before_restart(to),
            events: self.records.gossiped().events,
            limit: self.records.gossiped().limit,
            keys: self.remote_keys.outgoing(to),
            ..self.context.gossip.summary(to, self.context.nodes.boot_id(), self.context.now)
        };
        // The count of published messages must not overtake them.
        self.context.frames.in_order(to).gossip(&summary);
        self.send_record_report(to);
    }

    /// Sends gossip to all peers.
    pub(super) fn broadcast_gossip(&mut self) {
        let peers: Vec<NodeId> = self.context.nodes.peer_ids().collect();
        peers.into_iter().for_each(|peer| self.send_gossip(peer));
    }

    /// Requests missing changes from a peer by sending it gossip, subject to a rate limit.
    pub(super) fn request_gossip(&mut self, peer: NodeId) {
        if self.context.gossip.try_request(peer, self.context.now) {
            self.send_gossip(peer);
        }
    }

    /// Requests a newer configuration from the controller's nodes, or from all peers if those are
    /// unknown.
    pub(super) fn request_configuration(&mut self) {
        let gossiped =
            self.context.gossip.remote_leader(CONTROLLER).map(|(_, voters)| voters.to_vec());
        let voters = self
            .context
            .replicas
            .voters(CONTROLLER)
            .or(gossiped)
            .filter(|voters| !voters.is_empty());
        let nodes = voters.unwrap_or_else(|| self.context.nodes.peer_ids().collect());
        for node in nodes {
            if node != self.context.nodes.id() {
                self.request_gossip(node);
            }
        }
    }

    /// Broadcasts leadership and configuration changes without waiting for the next interval.
    pub(super) fn broadcast_changes(&mut self) {
        let Some(changes) = self.context.gossip.take_unannounced() else { return };
        let boot_id = self.context.nodes.boot_id();
        let peers: Vec<NodeId> = self.context.nodes.peer_ids().collect();
        for peer in peers {
            self.context.gossip.send_leaderships(
                peer,
                changes.after,
                boot_id,
                &mut self.context.frames,
            );
            if changes.has_new_epoch && self.context.gossip.has_older_epoch(peer) {
                self.send_gossip(peer);
            }
        }
    }

    /// Sends periodic gossip to all peers and refreshes their liveness. Runs at every info
    /// interval.
    pub(super) fn gossip_periodically(&mut self) {
        self.context.gossip.refresh_log_times(&self.context.replicas, self.context.now);
        self.broadcast_gossip();
        let alive: Vec<NodeId> = self
            .context
            .nodes
            .peer_ids()
            .filter(|&peer| self.context.nodes.is_alive(peer, self.context.now))
            .collect();
        if self.context.gossip.set_alive(&alive) {
            self.refresh_space();
            self.wake_partitioned_leaders(&alive);
        }
    }

    /// Wakes the quiescent groups led here that have lost contact with a majority of their voters.
    /// The leader then checks its quorum and steps down without one; while quiescent, it would
    /// claim leadership forever.
    fn wake_partitioned_leaders(&mut self, alive: &[NodeId]) {
        let me = self.context.nodes.id();
        let is_partitioned = |group: &Group| {
            let is_reachable = |voter: Member| voter.node == me || alive.contains(&voter.node);
            let raft = group.consensus();
            group.is_leader() && raft.is_quiescent() && !raft.membership().majority(is_reachable)
        };
        for group in self.context.replicas.select(is_partitioned) {
            self.with_group(group, |group, node| group.raft().wake(node.now));
        }
    }

    /// Gossips the local request counts, if a report is due.
    pub(super) fn report_load(&mut self) {
        let Some(report) = self.context.load.take_report(self.context.now) else { return };
        for peer in self.context.nodes.peer_ids() {
            self.context.frames.to(peer).load(&report);
        }
        self.context.load.record_report(self.context.nodes.id(), report, self.context.now);
    }
}
