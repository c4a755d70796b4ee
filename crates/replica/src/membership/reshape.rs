//! The steps by which `groups = "auto"` follows the roster (docs/internals/sharding.md).
//!
//! Each step is derived from replicated state alone, so any leader of the metadata group resumes.

use std::collections::BTreeMap;

use kontiki_routing::FIRST_GROUP;
use kontiki_shard::balance::{self, BatchLimits, Loads, Placements, Skew, Suitability};
use kontiki_shard::{Configuration, Op, SlotSet};
use kontiki_types::{CollectBTree, GroupId, Incarnation, NodeId, Slot};

use super::automation::{Automation, Cause, SlotPlan, auto_group_count};
use super::planner::{Draft, PlacementPlanner, SHARDED_REPLICAS, are_same_nodes};
use super::roster::NodeState;
use super::space::copy_cost;

/// The most groups that are created at once.
const JOINS_MAX: usize = 16;

/// The most swaps of heavy slots in one plan.
const SWAPS_MAX: usize = 16;

/// The most batches and bytes that a group sends or receives in one round. A pause takes effect
/// between rounds.
const ROUND_BATCHES_MAX: usize = 16;
const ROUND_BYTES_MAX: u64 = 256 << 20;

/// The source and the target of a migration.
type Pair = (Option<GroupId>, GroupId);

/// The next thing that a store lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Need {
    Controller,
    /// This number of data groups.
    Groups(usize),
    Plan(Cause),
    /// The next round of the plan, or its end.
    Migrations,
}

/// The reason why the next step must wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Blocker {
    Pause,
    Upgrade,
    Removal,
    /// The group has not reached its desired placement, or lacks a leader.
    Group(GroupId),
    /// The step needs the node, which is not healthy.
    Node(NodeId),
    DiskSpace(NodeId),
}

/// A write to the metadata group.
#[derive(Debug)]
pub(crate) enum ReshapeStep {
    Store(Automation),
    Decide(Op),
}

impl SlotPlan {
    /// Returns the slots that have yet to move, each with its target.
    pub(super) fn remaining<'a>(
        &'a self,
        configuration: &'a Configuration,
    ) -> impl Iterator<Item = (Slot, GroupId)> + 'a {
        let slots = self.parts.iter().flat_map(|(slots, to)| slots.iter().map(|slot| (slot, *to)));
        slots.filter(|(slot, to)| configuration.owner(*slot) != Some(*to))
    }
}

impl PlacementPlanner {
    /// Returns the members that stay, whether they run or not.
    pub(super) fn members(&self) -> impl Iterator<Item = NodeId> {
        let active = self.roster.nodes.iter().filter(|(_, it)| it.state == NodeState::Active);
        active.map(|(id, _)| *id).filter(|id| !self.policy.retired.contains(id))
    }

    /// Returns the number of data groups. A member that is down neither adds one nor removes one.
    pub(super) fn wanted_groups(&self) -> usize {
        let count =
            |nodes| auto_group_count(nodes, self.fixed_replicas().unwrap_or(SHARDED_REPLICAS));
        let running = self.members().filter(|id| self.is_alive(*id) && !self.is_lost(*id));
        let current = self.configuration.as_ref().map_or(1, |it| staying_groups(it).len());
        current.clamp(count(running.count()), count(self.members().count()))
    }

    /// Returns what the store needs next, or `None` if it has its shape or does not use `auto`.
    pub(crate) fn need(&self) -> Option<Need> {
        let wanted = self.roster.has_auto_groups().then(|| self.wanted_groups())?;
        let Some(configuration) = &self.configuration else {
            return (wanted > 1).then_some(Need::Controller);
        };
        let staying = staying_groups(configuration);
        if staying.len() != wanted {
            return Some(Need::Groups(wanted));
        }
        // A plan holds as long as it leaves exactly the staying groups with slots.
        let plan = self.roster.automation.plan.as_ref();
        let mut counts = slot_counts(configuration);
        for (slot, to) in plan.iter().flat_map(|plan| plan.remaining(configuration)) {
            configuration
                .owner(slot)
                .into_iter()
                .for_each(|from| *counts.entry(from).or_insert(1) -= 1);
            *counts.entry(to).or_default() += 1;
        }
        counts.retain(|_, count| *count > 0);
        match counts.keys().eq(&staying) {
            true => plan.map(|_| Need::Migrations),
            false if staying.len() < configuration.groups().len() => {
                Some(Need::Plan(Cause::Shrinkage))
            }
            false => Some(Need::Plan(Cause::Growth)),
        }
    }

    /// Returns why a need must wait, if it must. Migrations wait only if each of them must.
    pub(crate) fn blocker(&self, need: Need) -> Option<Blocker> {
        let versions = self
            .nodes
            .iter()
            .filter(|(_, is_alive)| *is_alive)
            .flat_map(|(it, _)| [it.cluster_version, it.version_max]);
        if self.roster.is_paused() {
            return Some(Blocker::Pause);
        } else if versions.clone().min() != versions.max() {
            return Some(Blocker::Upgrade);
        } else if self.is_draining() {
            return Some(Blocker::Removal);
        }
        let planned = self.planned();
        // The controller and new groups need no space, and full disks need them.
        let is_unfit = |node: &NodeId| {
            !self.is_healthy(*node) && (!self.seen.full.contains(node) || self.is_failing(*node))
        };
        let forming = || self.forming_groups().first().copied().map(Blocker::Group);
        match need {
            Need::Controller => {
                let nodes = planned.get(&FIRST_GROUP).unwrap_or(&self.voters);
                let incomplete = || {
                    (!self.has_reached(FIRST_GROUP, nodes)).then_some(Blocker::Group(FIRST_GROUP))
                };
                nodes.iter().copied().find(is_unfit).map(Blocker::Node).or_else(incomplete)
            }
            Need::Groups(_) => {
                let (unfit, fit): (Vec<_>, Vec<_>) = self.members().partition(is_unfit);
                let replicas = self.fixed_replicas().unwrap_or(SHARDED_REPLICAS);
                let mut repairs = planned.iter().filter(|(id, nodes)| {
                    self.has_lost_voter(**id) && !nodes.iter().any(|node| self.is_lost(*node))
                });
                (unfit.first().filter(|_| fit.len() < replicas).copied().map(Blocker::Node))
                    .or_else(|| repairs.next().map(|(id, _)| Blocker::Group(*id)))
                    .or_else(forming)
            }
            Need::Plan(Cause::Growth | Cause::Shrinkage) => forming(),
            // Skew can wait, so no plan starts that could not finish.
            Need::Plan(Cause::Skew) => {
                planned.keys().find_map(|id| self.target_blocker(&planned, *id, 0))
            }
            Need::Migrations => {
                let mut blockers = self
                    .remaining_moves()
                    .into_iter()
                    .map(|((from, to), slots)| self.move_blocker(&planned, (from, to), slots[0]));
                let first = blockers.next()??;
                blockers.all(|it| it.is_some()).then_some(first)
            }
        }
    }

    /// Returns why the next `slot` must wait before it moves between two groups, if it must.
    fn move_blocker(&self, planned: &Draft, (from, to): Pair, slot: Slot) -> Option<Blocker> {
        let size = from.and_then(|id| self.seen.sizes.get(&id));
        let largest = size.and_then(|it| it.largest_slots.iter().find(|(other, _)| *other == slot));
        let source = || from.filter(|id| !self.has_live_leader(*id)).map(Blocker::Group);
        self.target_blocker(planned, to, largest.map_or(0, |(_, bytes)| *bytes)).or_else(source)
    }

    /// Returns why a group cannot take `bytes` more. Keys move only to a group with all its replicas,
    /// so that they tolerate no fewer failures than before.
    fn target_blocker(&self, planned: &Draft, group: GroupId, bytes: u64) -> Option<Blocker> {
        let nodes = planned.get(&group).map_or(&[][..], Vec::as_slice);
        let lacks_space =
            |node: &&NodeId| self.unclaimed_space(planned, **node, |_| true) <= copy_cost(bytes);
        (nodes.iter().find(lacks_space).copied().map(Blocker::DiskSpace))
            .or_else(|| nodes.iter().copied().find(|it| !self.is_healthy(*it)).map(Blocker::Node))
            .or_else(|| (!self.has_reached(group, nodes)).then_some(Blocker::Group(group)))
    }

    fn is_healthy(&self, node: NodeId) -> bool {
        self.is_ready(node) && !self.is_failing(node) && !self.seen.sick.contains(&node)
    }

    /// Returns the plan's slots that have yet to move, by source and target.
    fn remaining_moves(&self) -> BTreeMap<Pair, Vec<Slot>> {
        let mut pairs: BTreeMap<Pair, Vec<Slot>> = BTreeMap::new();
        if let Some((plan, configuration)) =
            self.roster.automation.plan.as_ref().zip(self.configuration.as_ref())
        {
            for (slot, to) in plan.remaining(configuration) {
                pairs.entry((configuration.owner(slot), to)).or_default().push(slot);
            }
        }
        pairs
    }

    /// Returns whether a group has a leader, and exactly these voters.
    pub(super) fn has_reached(&self, group: GroupId, nodes: &[NodeId]) -> bool {
        self.has_live_leader(group)
            && self.seen.groups.get(&group).is_some_and(|it| are_same_nodes(&it.nodes, nodes))
    }

    /// Returns whether a store under `auto` has no controller yet that it depends on. It does once
    /// an initial voter has lost its disk, since another loss would leave the store unsharded for good.
    #[doc(hidden)]
    pub fn is_controller_forming(&self) -> bool {
        let is_replaced = |&(id, incarnation): &(NodeId, Incarnation)| {
            self.nodes.iter().any(|(info, _)| info.id == id && info.incarnation != incarnation)
        };
        self.roster.has_auto_groups()
            && self.roster.group() == Some(FIRST_GROUP)
            && !self.roster.automation.controller.iter().any(is_replaced)
    }

    /// Returns the new groups of a store under `auto` that are not fully replicated. They have no
    /// slots, so their failure affects no client.
    pub fn forming_groups(&self) -> Vec<GroupId> {
        let Some(configuration) =
            self.configuration.as_ref().filter(|_| self.roster.has_auto_groups())
        else {
            return Vec::new();
        };
        let owners = slot_counts(configuration);
        let is_target = |id: GroupId| {
            self.roster.automation.plan.iter().flat_map(|it| &it.parts).any(|(_, to)| *to == id)
        };
        let groups = configuration
            .groups()
            .filter(|(id, it)| !it.is_leaving && !owners.contains_key(id) && !is_target(*id));
        groups.filter(|(id, it)| !self.has_reached(*id, &it.nodes)).map(|(id, _)| id).collect()
    }

    /// Returns the write that meets a need, unless it must wait for a group that is not `is_replicated`.
    /// Requires that nothing blocks the need, and no slot is migrating.
    pub(crate) fn step(
        &self,
        need: Need,
        loads: &Loads,
        is_replicated: &dyn Fn(GroupId) -> bool,
    ) -> Option<ReshapeStep> {
        let Some(configuration) = &self.configuration else {
            let voters = self.roster.nodes.iter().filter(|(id, _)| self.voters.contains(id));
            let controller = voters.map(|(id, it)| (*id, it.incarnation)).collect();
            return Some(ReshapeStep::Store(Automation {
                controller,
                ..self.roster.automation.clone()
            }));
        };
        let staying = staying_groups(configuration);
        Some(match need {
            Need::Groups(wanted) if wanted < staying.len() => {
                ReshapeStep::Decide(Op::Leave { groups: staying[wanted..].to_vec() })
            }
            Need::Groups(wanted) => {
                let ids = (self.roster.automation.last_group..).skip(1).map(GroupId);
                let groups =
                    self.place_new_groups(ids.take(JOINS_MAX.min(wanted - staying.len())))?;
                ReshapeStep::Decide(Op::Join { groups })
            }
            Need::Plan(cause) => {
                // A planned group is no longer replaced if it fails to form.
                let owners = slot_counts(configuration);
                staying.iter().all(|id| owners.contains_key(id) || is_replicated(*id)).then(
                    || {
                        self.store_plan(
                            cause,
                            balance::plan_weighted(configuration, &[], loads, SWAPS_MAX),
                        )
                    },
                )?
            }
            Need::Controller | Need::Migrations => match self.remaining_moves() {
                moves if moves.is_empty() => {
                    ReshapeStep::Store(Automation { plan: None, ..self.roster.automation.clone() })
                }
                mut moves => {
                    moves.retain(|(_, to), _| is_replicated(*to));
                    let parts = Some(self.next_round(moves, loads)).filter(|it| !it.is_empty())?;
                    ReshapeStep::Decide(Op::Plan { at: Some(configuration.epoch()), parts })
                }
            },
        })
    }

    /// Returns the write that starts to even out a lasting skew, if that is worthwhile.
    pub(crate) fn step_for_skew(&self, skew: &Skew) -> Option<ReshapeStep> {
        let parts = skew.plan_swaps(self.configuration.as_ref()?, SWAPS_MAX);
        (!parts.is_empty()).then(|| self.store_plan(Cause::Skew, parts))
    }

    fn store_plan(&self, cause: Cause, parts: Vec<(SlotSet, GroupId)>) -> ReshapeStep {
        ReshapeStep::Store(Automation {
            plan: Some(SlotPlan { cause, parts }),
            ..self.roster.automation.clone()
        })
    }

    /// Places new groups, unless too few nodes can take them.
    fn place_new_groups(&self, ids: impl Iterator<Item = GroupId>) -> Option<Placements> {
        let mut groups: Placements = ids.map(|id| (id, Vec::new())).collect();
        let (count, draft) = (groups.len(), self.draft());
        groups.extend(self.placements());
        let rate = |id, node| match self.is_failing(node) {
            true => Suitability::Unsuitable,
            false => self.suitability(&draft, id, node),
        };
        let mut groups = self.policy.plan_with(&groups, &rate);
        groups.retain(|(id, nodes)| {
            !draft.contains_key(id) && Some(nodes.len()) >= self.fixed_replicas()
        });
        (groups.len() == count).then_some(groups)
    }

    /// Returns the next batches of the moves that need not wait, within the space of their targets.
    fn next_round(
        &self,
        moves: BTreeMap<Pair, Vec<Slot>>,
        loads: &Loads,
    ) -> Vec<(SlotSet, GroupId)> {
        let planned = self.planned();
        let hosts = |group: GroupId| planned.get(&group).into_iter().flatten().copied();
        let unclaimed = |node| (node, self.unclaimed_space(&planned, node, |_| true));
        let mut space: BTreeMap<NodeId, u64> = self.staying().map(unclaimed).collect_btree();
        let least = |space: &BTreeMap<NodeId, u64>, group| {
            hosts(group).map(|node| space.get(&node).copied().unwrap_or(0)).min().unwrap_or(0)
        };
        let mut batches = BTreeMap::new();
        for ((from, to), slots) in moves {
            if self.move_blocker(&planned, (from, to), slots[0]).is_some() {
                continue;
            }
            let mut limits = BatchLimits::default();
            limits.bytes_max = limits.bytes_max.min(least(&space, to) / copy_cost(1));
            let split =
                balance::split_into_batches(&[(slots.into_iter().collect(), to)], loads, limits);
            batches.extend(
                split
                    .into_iter()
                    .enumerate()
                    .map(|(position, (slots, _))| ((position, from, to), slots)),
            );
        }
        let (mut used, mut round) = (BTreeMap::<Option<GroupId>, (usize, u64)>::new(), Vec::new());
        for ((_, from, to), slots) in batches {
            let has_budget = |id| {
                used.get(&id).is_none_or(|(count, bytes)| {
                    *count < ROUND_BATCHES_MAX && *bytes < ROUND_BYTES_MAX
                })
            };
            if !has_budget(from) || !has_budget(Some(to)) {
                continue;
            }
            let bytes: u64 =
                slots.iter().filter_map(|slot| loads.get(&slot)).map(|it| it.bytes).sum();
            if copy_cost(bytes) <= least(&space, to) {
                for id in [from, Some(to)] {
                    let used = used.entry(id).or_default();
                    *used = (used.0 + 1, used.1 + bytes);
                }
                hosts(to).for_each(|node| *space.entry(node).or_default() -= copy_cost(bytes));
                round.push((slots, to));
            }
        }
        round
    }
}

fn staying_groups(configuration: &Configuration) -> Vec<GroupId> {
    configuration.groups().filter(|(_, it)| !it.is_leaving).map(|(id, _)| id).collect()
}

/// Returns the number of slots of each group that has any.
pub(crate) fn slot_counts(configuration: &Configuration) -> BTreeMap<GroupId, u64> {
    let mut counts = BTreeMap::new();
    for (first, last, owner) in configuration.runs() {
        owner.into_iter().for_each(|id| {
            *counts.entry(id).or_default() += u64::from(last.get() - first.get()) + 1
        });
    }
    counts
}
