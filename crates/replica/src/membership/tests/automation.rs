//! The planner and its timers, against a model of a store whose replicas and slots move at once.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kontiki_routing::GroupPlacement;
use kontiki_shard::balance::{Loads, SlotLoad};
use kontiki_shard::{Observed, Op, Reply, Side};
use kontiki_types::{GroupId, Index, Instant, LogId, LogTime, Slot};

use super::*;
use crate::membership::automation::CapacityReport;
use crate::membership::pacing::{ControllerState, Paced, Pacing};
use crate::membership::reshape::{ReshapeStep, slot_counts};

#[derive(Default)]
struct Store {
    nodes: BTreeMap<u64, CapacityReport>,
    zones: u64,
    /// The nodes that have been down for `replace-after`.
    down: BTreeSet<u64>,
    full: BTreeSet<u64>,
    slow: BTreeSet<u64>,
    /// A node whose `cluster-version-max` is lower.
    old: u64,
    /// Whether new groups fail to get a leader.
    is_bootstrap_broken: bool,
    loads: Loads,
    roster: Roster,
    controller: Option<Controller>,
    voters: BTreeMap<GroupId, Vec<NodeId>>,
    pacing: Pacing,
    now: Instant,
    slots_moved: usize,
}

impl Store {
    fn new(voters: u64, nodes: u64, zones: u64) -> Self {
        let mut store = Self {
            voters: [(FIRST_GROUP, (1..=voters).map(NodeId).collect())].into(),
            zones,
            ..Self::default()
        };
        store.grow(nodes);
        store
    }

    fn settled(mut self) -> Self {
        self.settle();
        self
    }

    fn grow(&mut self, nodes: u64) {
        let report =
            CapacityReport { settings: AutomationSettings::new(true, None), free_bytes: None };
        (1..=nodes).for_each(|id| _ = self.nodes.entry(id).or_insert(report));
    }

    fn planner(&self) -> PlacementPlanner {
        let level = ClusterVersion::NEWEST;
        let info = |id| NodeInfo {
            id: NodeId(id),
            cluster_version: level,
            version_max: if id == self.old { ClusterVersion::FOURTH } else { level },
            ..NodeInfo::default()
        };
        let zone =
            |id: u64| id.checked_rem(self.zones).map(|it| it.to_string()).unwrap_or_default();
        let up = || self.nodes.iter().filter(|(id, _)| !self.down.contains(id));
        let placement = |nodes: &Vec<NodeId>| {
            let alive: Vec<_> = nodes.iter().filter(|it| !self.down.contains(&it.0)).collect();
            GroupPlacement {
                leader: (2 * alive.len() > nodes.len()).then(|| *alive[0]),
                nodes: nodes.clone(),
            }
        };
        let planner = PlacementPlanner {
            roster: Arc::new(self.roster.clone()),
            configuration: self.controller.as_ref().map(|it| Arc::new(it.configuration().clone())),
            nodes: self.nodes.keys().map(|id| (info(*id), !self.down.contains(id))).collect(),
            voters: self.voters.values().next().unwrap().clone(),
            seen: Observations {
                groups: self.voters.iter().map(|(id, nodes)| (*id, placement(nodes))).collect(),
                replica_costs: self.voters.range(FIRST_GROUP..).map(|(id, _)| (*id, 200)).collect(),
                full: self.full.iter().copied().map(NodeId).collect(),
                sick: self.full.iter().chain(&self.slow).copied().map(NodeId).collect(),
                reports: up().map(|(id, it)| (NodeId(*id), *it)).collect(),
                overdue: self.down.iter().copied().map(NodeId).collect(),
                ..Observations::default()
            },
            ..PlacementPlanner::default()
        };
        let nodes = up().map(|(id, _)| {
            (NodeId(*id), NodeSettings { zone: zone(*id), ..NodeSettings::default() })
        });
        planner.with_policy(
            &ClusterSettings { nodes: nodes.collect(), replicas: None },
            &info(1),
            |_| false,
        )
    }

    fn decide(&mut self, op: &Op) {
        let controller = self.controller.as_mut().unwrap();
        let reply = controller.decide(Index(self.now.0), LogTime(0), op);
        assert!(!matches!(reply, Reply::Refused { .. }), "{op:?}: {reply:?}");
        for migration in controller.moves().cloned().collect::<Vec<_>>() {
            assert!(self.voters[&migration.to.id].len() >= 3, "slots for an incomplete group");
            self.slots_moved += migration.slots.len();
            let tag = migration.tag;
            for op in [
                Op::Commit { tag },
                Op::Closed { tag, side: Side::Source },
                Op::Closed { tag, side: Side::Target },
            ] {
                controller.decide(Index(self.now.0), LogTime(0), &op);
            }
        }
    }

    /// Runs a pass of the reconciler. Returns whether it has changed anything.
    fn pass(&mut self, change: Option<(u64, RosterChange)>) -> bool {
        self.now = self.now + Duration::from_secs(10);
        let (planner, before) =
            (self.planner(), (self.roster.clone(), self.controller.clone(), self.voters.clone()));
        for (id, nodes) in planner.plan_data_groups() {
            let group = planner.configuration.as_ref().unwrap().group_ref(id).unwrap();
            self.decide(&Op::Want { group, instead_of: planner.desired(id).unwrap(), nodes });
        }
        let has_replica = |node| self.voters.values().any(|nodes| nodes.contains(&node));
        if let Some(next) =
            planner.next_roster(change.map(|(id, it)| (NodeId(id), it)), has_replica)
        {
            self.roster = Roster::from_bytes(&next.to_bytes()).unwrap();
        } else if planner.plan_data_groups().is_empty() {
            // Otherwise the epoch has changed, and the controller would refuse a plan.
            let observed = &self
                .voters
                .iter()
                .map(|(id, it)| (*id, Observed { at: LogId::ZERO, nodes: it.clone() }))
                .collect();
            match self.pacing.next(
                &planner,
                Some(ControllerState { is_migrating: false, observed }),
                || self.loads.clone(),
                self.now,
            ) {
                Paced::Step(ReshapeStep::Store(automation)) => self.roster.automation = automation,
                Paced::Step(ReshapeStep::Decide(op)) => self.decide(&op),
                _ => {}
            }
        }
        // The groups follow their placements one pass later.
        let groups = planner
            .configuration
            .iter()
            .flat_map(|it| it.groups())
            .map(|(id, _)| id)
            .chain([planner.metadata_group()]);
        let groups = groups.filter(|id| !self.is_bootstrap_broken || self.voters.contains_key(id));
        self.voters = groups
            .map(|id| (id, planner.desired(id).unwrap_or_else(|| self.voters[&id].clone())))
            .collect();
        if self.controller.is_none() && !self.roster.automation.controller.is_empty() {
            self.controller = Some(Controller::adopting(FIRST_GROUP, planner.voters.clone()));
            self.voters.insert(CONTROLLER, planner.voters);
        }
        self.nodes.retain(|id, _| !self.roster.has_left(NodeId(*id)));
        before != (self.roster.clone(), self.controller.clone(), self.voters.clone())
    }

    /// Runs until nothing has changed for two minutes. Returns the status.
    fn settle(&mut self) -> String {
        let is_settled = (0..300).any(|_| !(0..12).any(|_| self.pass(None)));
        let status = self.planner().progress().join(" ");
        assert!(is_settled, "no fixed point: {status}");
        status
    }

    fn replicas_on(&self, node: u64) -> usize {
        self.voters.range(FIRST_GROUP..).filter(|(_, nodes)| nodes.contains(&NodeId(node))).count()
    }

    #[track_caller]
    fn assert_shape(&self, groups: usize, replicas: usize) {
        let sizes: Vec<_> =
            self.voters.range(FIRST_GROUP..).map(|(_, nodes)| nodes.len()).collect();
        assert_eq!(sizes, vec![replicas; groups]);
        let mut slots = self.controller.iter().flat_map(|it| slot_counts(it.configuration()));
        assert!(slots.all(|(_, count)| count.abs_diff(16_384 / groups as u64) <= 1));
    }
}

#[test]
fn hundred_nodes_converge_through_growth_failures_and_shrinkage() {
    let mut store = Store::new(1, 3, 5).settled();
    assert!(store.controller.is_none());
    store.assert_shape(1, 3);
    store.grow(100);
    assert_eq!((&*store.settle(), store.slots_moved), ("", 16_384 - 164));
    store.assert_shape(100, 3);

    store.down = (1..=20).map(|it| 5 * it).collect();
    store.settle();
    store.assert_shape(100, 3);
    assert!(store.down.iter().all(|node| store.replicas_on(*node) == 0));
    store.down.clear();
    assert_eq!(store.settle(), "");
    assert!((1..=100).all(|node| (2..=4).contains(&store.replicas_on(node))));

    store.roster.nodes.range_mut(NodeId(4)..).for_each(|(_, it)| it.state = NodeState::Leaving);
    assert_eq!(store.settle(), "");
    store.assert_shape(1, 3);
}

#[test]
fn adoption_needs_all_nodes_and_keeps_the_replication_factor() {
    let mut store = Store::new(5, 7, 0);
    store.nodes.insert(7, CapacityReport::default());
    assert!(store.settle().contains("once all nodes have the same values"));
    store.assert_shape(1, 5);
    store.nodes.insert(7, store.nodes[&1]);
    store.settled().assert_shape(7, 5);
}

#[test]
fn growth_waits_for_an_upgrade_a_pause_and_a_dead_node() {
    let mut store = Store { old: 2, ..Store::new(3, 4, 3) };
    assert!(store.settle().contains("waiting for the upgrade"));
    store.pass(Some((1, RosterChange::Pause)));
    store.old = 0;
    assert!(store.settle().contains("; paused"));
    store.down = [2].into();
    store.pass(Some((1, RosterChange::Resume)));
    assert!(!store.settle().contains("Resharding"));
    store.assert_shape(1, 3);
    store.down.clear();
    store.settled().assert_shape(4, 3);
}

#[test]
fn group_that_never_forms_is_replaced() {
    let mut store = Store { is_bootstrap_broken: true, ..Store::new(3, 4, 0) };
    (0..40).for_each(|_| _ = store.pass(None));
    assert_eq!(store.slots_moved, 0);
    store.is_bootstrap_broken = false;
    store.settle();
    store.assert_shape(4, 3);
    assert!(!store.voters.contains_key(&GroupId(2)));
}

#[test]
fn repair_needs_a_zone_and_disk_space() {
    let mut store = Store::new(3, 6, 3).settled();
    store.down = [2, 5].into();
    assert!(store.settle().contains("needs a node in another zone"));
    store.down = [2].into();
    for (free_bytes, left) in [(Some(150), 3), (None, 0)] {
        store.nodes.get_mut(&5).unwrap().free_bytes = free_bytes;
        assert_eq!(
            (store.settle().contains("more disk space"), store.replicas_on(2)),
            (left > 0, left)
        );
    }
}

#[test]
fn manual_store_is_repaired_and_gives_replicas_back() {
    for is_sharded in [false, true] {
        let mut store = Store::new(3, 4, 0);
        store.nodes.values_mut().for_each(|it| {
            it.settings = AutomationSettings::new(false, Some(Duration::from_secs(1)))
        });
        if is_sharded {
            store.controller = Some(Controller::adopting(FIRST_GROUP, ids(&[1, 2, 3])));
            store.voters.insert(CONTROLLER, ids(&[1, 2, 3]));
        }
        for (down, counts) in [(None, [1, 0]), (Some(2), [0, 1]), (None, [1, 0])] {
            store.down = down.into_iter().collect();
            store.settle();
            assert_eq!([2, 4].map(|node| store.replicas_on(node)), counts);
            assert_eq!(store.roster.placement.is_empty(), !is_sharded);
        }
        assert!(store.roster.automation.lost.is_empty());
    }
}

#[test]
fn only_lasting_skew_is_rebalanced() {
    let mut store = Store { slots_moved: 0, ..Store::new(3, 4, 0).settled() };
    let busy: Loads =
        (0..12).map(|slot| (Slot::new(slot).unwrap(), SlotLoad { bytes: 0, work: 999 })).collect();
    for pass in 0..30 {
        store.loads = if pass % 5 == 0 { Loads::new() } else { busy.clone() };
        assert!(!store.pass(None));
    }
    store.settle();
    store.assert_shape(4, 3);
    assert_eq!(store.slots_moved, 2 * 9);
}

#[test]
fn dead_node_causes_no_merge() {
    let mut store = Store { down: [4].into(), ..Store::new(3, 4, 0).settled() };
    store.settle();
    store.assert_shape(4, 3);
}

#[test]
fn sick_or_tight_node_holds_up_only_its_own_moves() {
    for is_tight in [false, true] {
        let mut store = Store::new(3, 5, 0).settled();
        match is_tight {
            true => store.nodes.get_mut(&5).unwrap().free_bytes = Some(0),
            false => store.slow = [5].into(),
        }
        let before = store.replicas_on(5);
        store.grow(7);
        store.settle();
        store.assert_shape(7, 3);
        assert!(store.replicas_on(5) <= before);
    }
}

#[test]
fn removal_waits_for_space_and_says_so() {
    let mut store = Store::new(3, 4, 0).settled();
    store.nodes.values_mut().for_each(|it| it.free_bytes = Some(199));
    store.pass(Some((4, RosterChange::Decommission)));
    let status = store.settle();
    assert!(
        status.contains("removal of node 4 is waiting") && status.contains("disk space"),
        "{status}"
    );
    assert!(store.replicas_on(4) == 3 && store.planner().blocked_moves().has_repair);
    store.nodes.values_mut().for_each(|it| it.free_bytes = Some(200));
    assert_eq!(store.settle(), "");
    store.assert_shape(1, 3);
}

#[test]
fn only_a_group_that_refuses_writes_leaves_full_disks() {
    let mut store = Store::new(3, 5, 0);
    store
        .nodes
        .values_mut()
        .for_each(|it| it.settings = AutomationSettings::new(false, Some(Duration::from_secs(1))));
    for (full, left) in [(&[1][..], 3), (&[1, 2], 1)] {
        store.full = full.iter().copied().collect();
        store.settle();
        assert_eq!((1..=3).map(|node| store.replicas_on(node)).sum::<usize>(), left);
    }
}

#[test]
fn growth_avoids_the_nodes_without_space() {
    // The space runs out before the new groups are placed, or once their slots are planned.
    for is_late in [false, true] {
        let mut store = Store::new(3, 3, 0).settled();
        store.grow(6);
        assert!(
            !is_late || (0..50).any(|_| store.pass(None) && store.roster.automation.plan.is_some())
        );
        (1..=3).for_each(|id| store.nodes.get_mut(&id).unwrap().free_bytes = Some(0));
        assert_eq!(store.settle(), "Disk space is low on nodes 1, 2, 3, so no data moves there.");
        store.assert_shape(6, 3);
        assert!((1..=3).all(|node| store.replicas_on(node) <= 1));
    }
}

#[test]
fn copy_that_fits_nowhere_is_withdrawn() {
    let mut store = Store::new(3, 3, 0).settled();
    store.grow(4);
    store.full = [1, 2, 3].into();
    store.nodes.get_mut(&4).unwrap().free_bytes = Some(199);
    store.roster.placement = ids(&[4, 2, 3]);
    let mut planner = store.planner();
    planner.seen.awaiting_space.insert(FIRST_GROUP, NodeId(4));
    assert_eq!(planner.planned()[&FIRST_GROUP], ids(&[1, 2, 3]));
}
