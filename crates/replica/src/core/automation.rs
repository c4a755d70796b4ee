//! The exchange of the reports on which automatic moves depend, and the start of their controller.

use std::time::Duration;

use kontiki_raft::StorageSpace;
use kontiki_session::types::{CONTROLLER, FIRST_GROUP};
use kontiki_types::{
    ClusterVersion, CollectBTree, GroupId, Member, NodeId, ReplicaId, SLOTS, Slot,
};

use super::Core;
use crate::membership::automation::{Automation, CapacityReport};
use crate::membership::message::MembershipMessage;
use crate::membership::{AutoGroups, AutomationSettings, MembershipEvent, Observations};

/// The replica id of the controller's initial voters.
const INITIAL_REPLICA: ReplicaId = ReplicaId(1);

impl Core {
    /// Sets this node's `groups = "auto"` and `replace-after`.
    pub fn set_automation(&mut self, settings: AutomationSettings) {
        self.capacity.own.settings = settings;
        self.gossip.routing_changed();
    }

    /// Reports the free space of the data directory's disk. Without a report, any replica fits.
    pub fn set_free_disk_bytes(&mut self, bytes: u64) {
        self.capacity.own.free_bytes = Some(bytes);
    }

    /// Returns the store's properties under `auto`, or `None` if it has not adopted that.
    pub fn auto_groups(&self) -> Option<AutoGroups> {
        let own = self.capacity.own.settings;
        // A new store or node serves clients before it has a roster that says so.
        let is_joining = !self.roster().exists() && self.nodes.me().level >= ClusterVersion::FIFTH;
        let is_early = own.has_auto_groups && (own.was_always_auto || is_joining);
        self.roster()
            .automation
            .groups
            .or(is_early.then_some(AutoGroups { replicas: 0, was_sharded: false }))
    }

    /// Returns the led group whose [slot sizes](Core::record_slot_sizes) to sample next, if any are
    /// needed. Call it about once a second.
    pub fn next_group_to_sample(&mut self) -> Option<GroupId> {
        let is_needed = self.gossip.configuration().is_some()
            || self.roster().automation != Automation::default();
        let led =
            || self.replicas.led().map(|(id, _)| id).filter(|id| is_needed && *id != CONTROLLER);
        self.capacity.sampled =
            led().find(|id| Some(*id) > self.capacity.sampled).or_else(|| led().next());
        self.capacity.sampled
    }

    /// Reports the result of [`kontiki_kv::Machine::sample_slot_sizes`] to all nodes.
    pub fn record_slot_sizes(&mut self, group: GroupId, sizes: Option<Vec<(Slot, u64)>>) {
        let configuration = self.gossip.configuration();
        if let Some(sizes) = sizes {
            let owned = configuration.map_or(SLOTS.into(), |it| it.slots_of(Some(group)).len());
            self.capacity.record_slots(group, sizes, owned);
        }
        if let Some(size) = self.capacity.sizes.get(&group).cloned() {
            self.broadcast_since_version_5(&MembershipMessage::Size { group, size });
        }
    }

    fn capacity_report(&self) -> CapacityReport {
        let is_full = self.gossip.local_space() != StorageSpace::Enough;
        CapacityReport {
            free_bytes: is_full.then_some(0).or(self.capacity.own.free_bytes),
            ..self.capacity.own
        }
    }

    pub(super) fn broadcast_capacity(&mut self) {
        let configuration = self.gossip.configuration();
        self.capacity
            .sizes
            .retain(|id, _| configuration.map_or(*id == FIRST_GROUP, |it| it.group(*id).is_some()));
        self.capacity.peers.retain(|id, _| self.nodes.peer(*id).is_some());
        self.broadcast_since_version_5(&MembershipMessage::Capacity {
            report: self.capacity_report(),
        });
    }

    fn broadcast_since_version_5(&mut self, message: &MembershipMessage) {
        for peer in self
            .nodes
            .peer_ids()
            .filter(|peer| self.nodes.has_promised(*peer, ClusterVersion::FIFTH))
        {
            self.frames.to(peer).membership(message);
        }
    }

    pub(super) fn on_capacity_report(&mut self, from: NodeId, report: CapacityReport) {
        if self.capacity.peers.insert(from, report).map(|it| it.settings) != Some(report.settings) {
            self.reconciler.wake(self.now);
        }
    }

    pub(super) fn observations(&self) -> Observations {
        // A dead node's settings hold up a change only while it may be restarting.
        const RESTART_TIME: Duration = Duration::from_secs(60);
        let peers = self.capacity.peers.iter().filter(|(id, _)| self.silence(**id) < RESTART_TIME);
        let reports = peers
            .map(|(id, it)| (*id, *it))
            .chain([(self.nodes.id(), self.capacity_report())])
            .collect_btree();
        if self.roster().automation == Automation::default() {
            return Observations { reports, ..Observations::default() };
        }
        let health = &self.health.view;
        Observations {
            reports,
            groups: self.gossip.group_locations(&self.replicas),
            group_bytes: self.capacity.sizes.iter().map(|(id, it)| (*id, it.bytes)).collect_btree(),
            sick: health
                .nodes
                .keys()
                .copied()
                .filter(|node| health.should_avoid(*node))
                .collect_btree(),
            ..Observations::default()
        }
    }

    /// Returns the nodes that have been silent for `replace-after`, and that no peer hears either.
    pub(super) fn overdue_nodes(&self) -> Vec<NodeId> {
        let delay = Duration::from_millis(self.roster().automation.replace_after_ms);
        let is_down = |node: &NodeId| {
            !self.nodes.is_alive(*node, self.now) && !self.health.view.nodes.contains_key(node)
        };
        self.nodes
            .peer_ids()
            .filter(|node| !delay.is_zero() && self.silence(*node) >= delay && is_down(node))
            .collect()
    }

    /// Returns the controller's replica that this node has yet to bootstrap, if any.
    pub(super) fn pending_controller_replica(&self) -> Option<Member> {
        let me = self.nodes.me();
        let is_due = self.roster().automation.controller.contains(&(me.id, me.incarnation))
            && self.replicas.get(CONTROLLER).is_none();
        is_due.then(|| Member::new(me.id, me.incarnation, INITIAL_REPLICA))
    }

    /// Bootstraps the local replica of the controller. All its voters do, so no one disk is critical.
    pub(super) fn bootstrap_controller(&mut self) {
        if let Some(me) = self.pending_controller_replica()
            && !self.replicas.has_tombstone(CONTROLLER, me.replica)
            && self.replicas.begin_create(CONTROLLER)
        {
            let voters = self.roster().automation.controller.iter();
            let voters = voters
                .map(|&(node, incarnation)| Member::new(node, incarnation, me.replica))
                .collect();
            self.membership.events.push(MembershipEvent::BootstrapController(me, voters));
        }
    }
}
