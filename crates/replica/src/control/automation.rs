//! The exchange of the reports on which automatic moves depend, and the start of their controller.

use std::time::Duration;

use kontiki_raft::StorageSpace;
use kontiki_routing::{CONTROLLER, FIRST_GROUP};
use kontiki_shard::balance::Loads;
use kontiki_types::{CollectBTree, GroupId, Member, NodeId, ReplicaId, SLOTS, Slot};

use super::ControlPlane;
use crate::context::CoreContext;
use crate::health::Sickness;
use crate::membership::automation::CapacityReport;
use crate::membership::message::MembershipMessage;
use crate::membership::space::copy_cost;
use crate::membership::{AutoGroups, AutomationSettings, MembershipEvent, Observations, Stall};
use crate::silence;

/// The replica id of the controller's initial voters.
const INITIAL_REPLICA: ReplicaId = ReplicaId(1);

impl ControlPlane {
    pub(crate) fn set_automation(
        &mut self,
        settings: AutomationSettings,
        context: &mut CoreContext,
    ) {
        self.capacity.own.settings = settings;
        context.gossip.routing_changed();
    }

    pub(crate) fn set_free_disk_bytes(&mut self, bytes: u64, context: &mut CoreContext) {
        let before = self.capacity.own.free_bytes.replace(bytes);
        // The senders must cancel their copies at once.
        if bytes == 0 && before != Some(0) && context.roster().exists() {
            self.broadcast_capacity(context);
        }
    }

    pub(crate) fn auto_groups(&self, context: &CoreContext) -> Option<AutoGroups> {
        let own = self.capacity.own.settings;
        // A new store or node serves clients before it has a roster that says so.
        let is_joining = !context.roster().exists();
        let is_early = own.has_auto_groups && (own.was_always_auto || is_joining);
        context
            .roster()
            .automation
            .groups
            .or(is_early.then_some(AutoGroups { replicas: 0, was_sharded: false }))
    }

    pub(crate) fn next_group_to_sample(&mut self, context: &CoreContext) -> Option<GroupId> {
        let is_needed = context.gossip.configuration().is_some() || context.roster().exists();
        let led =
            || context.replicas.led().map(|(id, _)| id).filter(|id| is_needed && *id != CONTROLLER);
        self.capacity.sampled =
            led().find(|id| Some(*id) > self.capacity.sampled).or_else(|| led().next());
        self.capacity.sampled
    }

    pub(crate) fn record_slot_sizes(
        &mut self,
        group: GroupId,
        sizes: Option<Vec<(Slot, u64)>>,
        context: &mut CoreContext,
    ) {
        let configuration = context.gossip.configuration();
        if let Some(sizes) = sizes {
            let owned = configuration.map_or(SLOTS.into(), |it| it.slots_of(Some(group)).len());
            self.capacity.record_slots(group, sizes, owned);
        }
        if let Some(size) = self.capacity.sizes.get(&group).cloned() {
            context.broadcast_membership(&MembershipMessage::Size { group, size });
        }
    }

    pub(crate) fn loads(&self, context: &CoreContext) -> Loads {
        let mut loads = context.load.loads(context.now);
        if let Some(configuration) = context.gossip.configuration() {
            self.capacity.add_bytes(configuration, &mut loads);
        }
        loads
    }

    fn capacity_report(&self, context: &CoreContext) -> CapacityReport {
        let is_full = context.gossip.local_space() != StorageSpace::Enough;
        CapacityReport {
            free_bytes: is_full.then_some(0).or(self.capacity.own.free_bytes),
            ..self.capacity.own
        }
    }

    pub(super) fn broadcast_capacity(&mut self, context: &mut CoreContext) {
        let configuration = context.gossip.configuration();
        self.capacity
            .sizes
            .retain(|id, _| configuration.map_or(*id == FIRST_GROUP, |it| it.group(*id).is_some()));
        self.capacity.groups.retain(|id, _| context.nodes.get(*id).is_some());
        self.capacity.peers.retain(|id, _| context.nodes.peer(*id).is_some());
        context.broadcast_membership(&MembershipMessage::Capacity {
            report: self.capacity_report(context),
        });
    }

    pub(super) fn on_capacity_report(
        &mut self,
        from: NodeId,
        report: CapacityReport,
        context: &CoreContext,
    ) {
        let summary = |it: CapacityReport| (it.settings, it.free_bytes == Some(0));
        if self.capacity.peers.insert(from, report).map(summary) != Some(summary(report)) {
            self.reconciler.wake(context.now);
        }
    }

    /// Returns the space that a node offers for copies, if it is running and has reported that.
    pub(super) fn offered_space(&self, node: NodeId, context: &CoreContext) -> Option<u64> {
        match node == context.nodes.id() {
            true => self.capacity_report(context).free_bytes,
            false => {
                self.capacity
                    .peers
                    .get(&node)
                    .filter(|_| context.nodes.is_alive(node, context.now))?
                    .free_bytes
            }
        }
    }

    pub(super) fn observations(&self, context: &CoreContext) -> Observations {
        let (me, health, capacity) = (context.nodes.id(), &self.health.view, &self.capacity);
        let peers = capacity
            .peers
            .iter()
            .filter(|(id, _)| self.silence(**id, context) < silence::SETTINGS_EXPIRED);
        let reports = peers.map(|(id, it)| (*id, *it)).chain([(me, self.capacity_report(context))]);
        let reporting = || health.nodes.keys().copied();
        let mut seen = Observations {
            reports: reports.collect_btree(),
            recent_copies: capacity.recent_copies.keys().copied().collect(),
            groups: context.gossip.group_locations(&context.replicas),
            replica_costs: capacity
                .sizes
                .iter()
                .map(|(id, it)| (*id, copy_cost(it.bytes)))
                .collect_btree(),
            sick: reporting().filter(|node| health.should_avoid(*node)).collect_btree(),
            full: reporting()
                .filter(|it| health.sickness(*it) == Some(Sickness::FullDisk))
                .collect_btree(),
            stalls: context
                .nodes
                .peer_ids()
                .chain([me])
                .map(|id| (id, self.stall(id, context)))
                .collect_btree(),
            ..Observations::default()
        };
        if context.roster().automation.plan.is_some() {
            seen.sizes.clone_from(&capacity.sizes);
        }
        for (&leader, reports) in &capacity.groups {
            let is_alive = leader == me || context.nodes.is_alive(leader, context.now);
            let is_led = |id| seen.groups.get(id).is_some_and(|it| it.leader == Some(leader));
            for (&id, report) in reports.iter().filter(|(id, _)| is_alive && is_led(*id)) {
                let cost = seen.replica_costs.entry(id).or_default();
                *cost = report.replica_cost.max(*cost);
                seen.awaiting_space.extend(report.awaiting_space.map(|node| (id, node)));
                // A full disk stops a replica, but its node needs space rather than a replacement.
                for (node, millis) in
                    report.stalls_ms.iter().filter(|(it, _)| !seen.full.contains(it))
                {
                    let stall = seen.stalls.entry(*node).or_default();
                    *stall = stall.at_least(Duration::from_millis(*millis));
                }
            }
        }
        seen
    }

    /// Returns the time for which a node has been down or has hung, by its health reports.
    fn stall(&self, node: NodeId, context: &CoreContext) -> Stall {
        match self.health.tracker.last_progress(node) {
            Some(it) => {
                Stall { current: context.now.since(it.at), total: context.now.since(it.lasting_at) }
            }
            _ if node == context.nodes.id() => Stall::default(),
            _ => Stall::default().at_least(self.silence(node, context)),
        }
    }

    /// Returns the controller's replica that this node has yet to bootstrap, if any.
    pub(crate) fn pending_controller_replica(&self, context: &CoreContext) -> Option<Member> {
        let me = context.nodes.me();
        let is_due = context.roster().automation.controller.contains(&(me.id, me.incarnation))
            && context.replicas.get(CONTROLLER).is_none();
        is_due.then(|| Member::new(me.id, me.incarnation, INITIAL_REPLICA))
    }

    /// Bootstraps the local replica of the controller. All its voters do, so no one disk is critical.
    pub(super) fn bootstrap_controller(&mut self, context: &mut CoreContext) {
        if let Some(me) = self.pending_controller_replica(context)
            && !context.replicas.has_tombstone(CONTROLLER, me.replica)
            && context.replicas.begin_create(CONTROLLER)
        {
            let voters = context.roster().automation.controller.iter();
            let voters = voters
                .map(|&(node, incarnation)| Member::new(node, incarnation, me.replica))
                .collect();
            context.report(MembershipEvent::BootstrapController(me, voters));
        }
    }
}
