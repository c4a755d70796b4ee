//! The steps by which `groups = "auto"` follows the roster (docs/internals/sharding.md).
//!
//! Each step is derived from replicated state alone, so any leader of the metadata group resumes.

use std::collections::{BTreeMap, BTreeSet};

use kontiki_shard::balance::{self, BatchLimits, Loads, Placements, Skew};
use kontiki_shard::{Configuration, Op, SlotSet};
use kontiki_types::{CollectBTree, GroupId, NodeId, Slot};

use super::automation::{Automation, Cause, SlotPlan, auto_group_count};
use super::planner::{Planner, SHARDED_REPLICAS, are_same_nodes};
use super::roster::NodeState;

/// The most groups that are created at once.
const JOINS_MAX: usize = 16;

/// The most swaps of heavy slots in one plan.
const SWAPS_MAX: usize = 16;

/// The most batches and bytes that a group sends or receives in one round. A pause takes effect
/// between rounds.
const ROUND_BATCHES_MAX: usize = 16;
const ROUND_BYTES_MAX: u64 = 256 << 20;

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
    /// The node has replicas, but is not healthy.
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

impl Planner {
    /// Returns the number of members that stay, whether they run or not.
    pub(super) fn member_count(&self) -> usize {
        let members =
            self.roster.nodes.iter().filter(|(id, it)| {
                it.state == NodeState::Active && !self.policy.retired.contains(id)
            });
        members.count()
    }

    pub(super) fn wanted_groups(&self) -> usize {
        auto_group_count(self.member_count(), self.fixed_replicas().unwrap_or(SHARDED_REPLICAS))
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

    /// Returns why no group or slot may change now, if that is so.
    pub(crate) fn blocker(&self) -> Option<Blocker> {
        let versions = self
            .nodes
            .iter()
            .filter(|(_, is_alive)| *is_alive)
            .flat_map(|(it, _)| [it.level, it.level_max]);
        if self.roster.is_paused() {
            return Some(Blocker::Pause);
        } else if versions.clone().min() != versions.max() {
            return Some(Blocker::Upgrade);
        } else if self.is_draining() {
            return Some(Blocker::Removal);
        }
        let planned = self.planned();
        let hosts: BTreeSet<NodeId> = planned.values().flatten().copied().collect_btree();
        let unhealthy =
            hosts.into_iter().find(|node| !self.is_ready(*node) || self.seen.sick.contains(node));
        let incomplete = || {
            planned
                .iter()
                .find(|(id, nodes)| !self.has_reached(**id, nodes))
                .map(|(id, _)| Blocker::Group(*id))
        };
        unhealthy
            .map(Blocker::Node)
            .or_else(incomplete)
            .or_else(|| self.full_target().map(Blocker::DiskSpace))
    }

    /// Returns a node that lacks the disk space for the plan's next round.
    fn full_target(&self) -> Option<NodeId> {
        let (plan, configuration) =
            self.roster.automation.plan.as_ref().zip(self.configuration.as_ref())?;
        let bytes = ROUND_BYTES_MAX.min(self.seen.group_bytes.values().sum());
        let targets: BTreeSet<GroupId> =
            plan.remaining(configuration).map(|(_, to)| to).collect_btree();
        let nodes =
            targets.into_iter().filter_map(|id| configuration.group(id)).flat_map(|it| &it.nodes);
        // More nodes are the remedy for full disks, so they must not wait for an outdated plan.
        nodes
            .copied()
            .find(|node| !self.has_room(*node, bytes))
            .filter(|_| self.need() == Some(Need::Migrations))
    }

    /// Returns whether a group has a leader, and exactly these voters.
    pub(super) fn has_reached(&self, group: GroupId, nodes: &[NodeId]) -> bool {
        self.has_live_leader(group)
            && self.seen.groups.get(&group).is_some_and(|it| are_same_nodes(&it.nodes, nodes))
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

    /// Returns the write that meets a need. Requires that nothing blocks it, and no slot is migrating.
    pub(crate) fn step(&self, need: Need, loads: &Loads) -> ReshapeStep {
        let Some(configuration) = &self.configuration else {
            let voters = self.roster.nodes.iter().filter(|(id, _)| self.voters.contains(id));
            let controller = voters.map(|(id, it)| (*id, it.incarnation)).collect();
            return ReshapeStep::Store(Automation { controller, ..self.roster.automation.clone() });
        };
        let staying = staying_groups(configuration);
        match need {
            Need::Groups(wanted) if wanted < staying.len() => {
                ReshapeStep::Decide(Op::Leave { groups: staying[wanted..].to_vec() })
            }
            Need::Groups(wanted) => {
                let ids = (self.roster.automation.last_group..).skip(1).map(GroupId);
                ReshapeStep::Decide(Op::Join {
                    groups: self.place_new_groups(ids.take(JOINS_MAX.min(wanted - staying.len()))),
                })
            }
            Need::Plan(cause) => {
                self.store_plan(cause, balance::plan_weighted(configuration, &[], loads, SWAPS_MAX))
            }
            Need::Controller | Need::Migrations => match self.next_round(configuration, loads) {
                parts if parts.is_empty() => {
                    ReshapeStep::Store(Automation { plan: None, ..self.roster.automation.clone() })
                }
                parts => ReshapeStep::Decide(Op::Plan { at: Some(configuration.epoch()), parts }),
            },
        }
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

    fn place_new_groups(&self, ids: impl Iterator<Item = GroupId>) -> Placements {
        let mut groups: Placements = ids.map(|id| (id, Vec::new())).collect();
        let count = groups.len();
        groups.extend(self.placements());
        self.policy.plan(&groups).into_iter().take(count).collect()
    }

    /// Returns the plan's next batches, spread over its pairs of groups.
    fn next_round(&self, configuration: &Configuration, loads: &Loads) -> Vec<(SlotSet, GroupId)> {
        let mut pairs: BTreeMap<(Option<GroupId>, GroupId), Vec<Slot>> = BTreeMap::new();
        for (slot, to) in
            self.roster.automation.plan.iter().flat_map(|plan| plan.remaining(configuration))
        {
            pairs.entry((configuration.owner(slot), to)).or_default().push(slot);
        }
        let mut batches = BTreeMap::new();
        for ((from, to), slots) in pairs {
            let split = balance::split_into_batches(
                &[(slots.into_iter().collect(), to)],
                loads,
                BatchLimits::default(),
            );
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
            if has_budget(from) && has_budget(Some(to)) {
                let bytes: u64 =
                    slots.iter().filter_map(|slot| loads.get(&slot)).map(|it| it.bytes).sum();
                for id in [from, Some(to)] {
                    let used = used.entry(id).or_default();
                    *used = (used.0 + 1, used.1 + bytes);
                }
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
