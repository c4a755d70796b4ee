//! Balancing of bytes and load, by swapping heavy slots for light ones.
//!
//! Hashing spreads ordinary keys evenly, so skew comes from a few *heavy* slots, such as a tenant's
//! hash tag. A swap keeps the slot counts equal, and so never undoes [`plan`]. It must also reduce
//! the sum of the groups' squared shares by a margin, so repeated planning settles despite noise.

use std::collections::BTreeMap;

use kontiki_types::{CollectBTree, GroupId, SLOTS, Slot};

use super::{Loads, plan, projected_owners};
use crate::SlotSet;
use crate::controller::{Configuration, Move};

/// Bytes, and requests in about four seconds.
type Weight = [u64; 2];

/// A slot is heavy from this multiple of the mean, and from `HEAVY_MIN`.
const HEAVY_FACTOR: u64 = 8;
const HEAVY_MIN: Weight = [64 << 10, 32];

/// The fraction of the mean by which a group must exceed it, and a swap's recipient stay below
/// the donor's former weight.
const TOLERANCE: f64 = 0.2;

/// The smallest difference between two groups that is worth a migration.
const GAP_MIN: Weight = [8 << 20, 200];

/// The heavy slots of a store, and its total weight.
#[derive(Clone, Debug, Default)]
pub struct Skew {
    heavy: BTreeMap<Slot, Weight>,
    total: Weight,
}

impl Skew {
    /// Finds the heavy slots in a measurement.
    pub fn of(loads: &Loads) -> Self {
        let weights = || loads.iter().map(|(slot, load)| (*slot, [load.bytes, load.work]));
        let total =
            [0, 1].map(|axis| weights().map(|(_, it)| it[axis]).fold(0, u64::saturating_add));
        let min =
            [0, 1].map(|axis| HEAVY_MIN[axis].max(total[axis] / (u64::from(SLOTS) / HEAVY_FACTOR)));
        let heavy = weights().map(|(slot, it)| {
            (slot, [0, 1].map(|axis| if it[axis] >= min[axis] { it[axis] } else { 0 }))
        });
        Self { heavy: heavy.filter(|(_, it)| *it != [0, 0]).collect_btree(), total }
    }

    /// Keeps only the skew that a later measurement shows too.
    pub fn intersect(&mut self, later: &Self) {
        self.total = [0, 1].map(|axis| self.total[axis].max(later.total[axis]));
        self.heavy.retain(|slot, weight| {
            let other = later.heavy.get(slot).copied().unwrap_or_default();
            *weight = [0, 1].map(|axis| weight[axis].min(other[axis]));
            *weight != [0, 0]
        });
    }

    /// Plans up to `swaps_max` swaps, for a store without active migrations.
    pub fn plan_swaps(
        &self,
        configuration: &Configuration,
        swaps_max: usize,
    ) -> Vec<(SlotSet, GroupId)> {
        if self.heavy.is_empty() {
            return Vec::new();
        }
        self.extend_plan(configuration, &[], &[], swaps_max)
    }

    fn extend_plan(
        &self,
        configuration: &Configuration,
        active: &[Move],
        parts: &[(SlotSet, GroupId)],
        swaps_max: usize,
    ) -> Vec<(SlotSet, GroupId)> {
        let (before, is_locked) = projected_owners(configuration, active.iter());
        let mut owners = before.clone();
        for (slots, to) in parts {
            slots.iter().for_each(|slot| owners[usize::from(slot.get())] = Some(*to));
        }
        let mut assignment = Assignment::new(self, configuration, owners, is_locked);
        for _ in 0..swaps_max {
            if assignment.swap().is_none() {
                break;
            }
        }
        let mut parts: BTreeMap<(Option<GroupId>, GroupId), SlotSet> = BTreeMap::new();
        for ((slot, from), to) in (0..SLOTS).zip(before).zip(assignment.owners) {
            if let Some(to) = to.filter(|to| Some(*to) != from) {
                parts.entry((from, to)).or_insert_with(SlotSet::empty).push(slot, slot);
            }
        }
        parts.into_iter().map(|((_, to), slots)| (slots, to)).collect()
    }
}

/// Like [`plan`], followed by up to `swaps_max` swaps that even out bytes and load.
pub fn plan_weighted(
    configuration: &Configuration,
    active: &[Move],
    loads: &Loads,
    swaps_max: usize,
) -> Vec<(SlotSet, GroupId)> {
    let parts = plan(configuration, active.iter(), loads);
    Skew::of(loads).extend_plan(configuration, active, &parts, swaps_max)
}

/// The planned owners, with the weight of each group's heavy slots.
struct Assignment<'a> {
    skew: &'a Skew,
    owners: Vec<Option<GroupId>>,
    is_locked: Vec<bool>,
    weights: BTreeMap<GroupId, Weight>,
}

impl<'a> Assignment<'a> {
    fn new(
        skew: &'a Skew,
        configuration: &Configuration,
        owners: Vec<Option<GroupId>>,
        is_locked: Vec<bool>,
    ) -> Self {
        let stays = |id: &GroupId| configuration.group(*id).is_some_and(|it| !it.is_leaving);
        let groups =
            owners.chunk_by(|one, next| one == next).filter_map(|run| run[0]).filter(stays);
        let mut weights: BTreeMap<GroupId, Weight> = groups.map(|id| (id, [0, 0])).collect_btree();
        for (slot, weight) in &skew.heavy {
            if let Some(sum) = owners[usize::from(slot.get())].and_then(|id| weights.get_mut(&id)) {
                *sum = [0, 1].map(|axis| sum[axis].saturating_add(weight[axis]));
            }
        }
        Self { skew, owners, is_locked, weights }
    }

    /// Makes the best swap, if any is worthwhile.
    fn swap(&mut self) -> Option<()> {
        let (heavy, from, to) = self.best_move()?;
        let light = self.light_slot(to, from)?;
        self.owners.swap(usize::from(heavy.get()), light);
        let moved = self.skew.heavy[&heavy];
        self.weights
            .entry(from)
            .and_modify(|it| *it = [0, 1].map(|axis| it[axis].saturating_sub(moved[axis])));
        self.weights
            .entry(to)
            .and_modify(|it| *it = [0, 1].map(|axis| it[axis].saturating_add(moved[axis])));
        Some(())
    }

    fn best_move(&self) -> Option<(Slot, GroupId, GroupId)> {
        let groups = self.weights.len() as f64;
        // Weights are compared as shares of the mean. A nearly empty axis must not outweigh the other.
        let mean =
            [0, 1].map(|axis| (self.skew.total[axis] as f64 / groups).max(GAP_MIN[axis] as f64));
        let share = |weight: Weight| [0, 1].map(|axis| weight[axis] as f64 / mean[axis]);
        let fair = [0, 1]
            .map(|axis| self.weights.values().map(|it| share(*it)[axis]).sum::<f64>() / groups);

        let (mut best, mut best_gain) = (None, 0.0);
        for (&slot, &weight) in
            self.skew.heavy.iter().filter(|(slot, _)| !self.is_locked[usize::from(slot.get())])
        {
            let owner = self.owners[usize::from(slot.get())];
            let Some((&from, &donor)) = owner.and_then(|id| self.weights.get_key_value(&id)) else {
                continue;
            };
            let is_overloaded =
                [0, 1].map(|axis| weight[axis] > 0 && share(donor)[axis] > fair[axis] + TOLERANCE);
            for (&to, &recipient) in
                self.weights.iter().take_while(|_| is_overloaded.contains(&true))
            {
                let margin = [0, 1]
                    .map(|axis| share(donor)[axis] - share(recipient)[axis] - share(weight)[axis]);
                let relieves = |axis: usize| {
                    is_overloaded[axis]
                        && margin[axis] >= TOLERANCE
                        && donor[axis] - recipient[axis] >= GAP_MIN[axis]
                };
                let gain = share(weight)[0] * margin[0] + share(weight)[1] * margin[1];
                if (relieves(0) || relieves(1)) && gain > best_gain {
                    (best, best_gain) = (Some((slot, from, to)), gain);
                }
            }
        }
        best
    }

    /// Returns the light slot of `from` whose move to `to` leaves the fewest ranges.
    fn light_slot(&self, from: GroupId, to: GroupId) -> Option<usize> {
        let slots =
            (0..SLOTS).filter_map(Slot::new).zip(0..).filter(|(slot, at): &(Slot, usize)| {
                self.owners[*at] == Some(from)
                    && !self.is_locked[*at]
                    && !self.skew.heavy.contains_key(slot)
            });
        let neighbours = |at: usize, group| {
            [at.wrapping_sub(1), at + 1]
                .iter()
                .filter(|it| self.owners.get(**it) == Some(&Some(group)))
                .count()
        };
        slots.map(|(_, at)| at).max_by_key(|&at| 2 + neighbours(at, to) - neighbours(at, from))
    }
}

#[cfg(test)]
mod tests {
    use kontiki_types::{Index, LogTime, NodeId, SplitMix64};

    use super::*;
    use crate::balance::SlotLoad;
    use crate::{Controller, Op, Side};

    fn controller(groups: u32) -> Controller {
        Controller::bootstrap(
            &(1..=groups).map(|id| (GroupId(id), vec![NodeId(1)])).collect::<Vec<_>>(),
        )
    }

    fn loads(slots: u16, mut load: impl FnMut(u16) -> Weight) -> Loads {
        (0..slots)
            .map(|slot| (Slot::new(slot).unwrap(), load(slot)))
            .map(|(slot, [bytes, work])| (slot, SlotLoad { bytes, work }))
            .collect()
    }

    /// Rebalances once, and returns whether anything has moved.
    fn rebalance(controller: &mut Controller, loads: &Loads) -> bool {
        let parts = plan_weighted(controller.configuration(), &[], loads, 256);
        controller.decide(Index(9), LogTime(0), &Op::Plan { at: None, parts });
        let tags: Vec<_> = controller.moves().map(|it| it.tag).collect();
        for &tag in &tags {
            for op in [
                Op::Commit { tag },
                Op::Closed { tag, side: Side::Source },
                Op::Closed { tag, side: Side::Target },
            ] {
                controller.decide(Index(9), LogTime(0), &op);
            }
        }
        !tags.is_empty()
    }

    #[test]
    fn busy_or_large_tenants_are_spread() {
        for weight in [[0, 1000], [1 << 30, 0]] {
            let (mut controller, loads) = (controller(3), loads(12, |_| weight));
            assert!(rebalance(&mut controller, &loads) && !rebalance(&mut controller, &loads));
            for id in (1..=3).map(GroupId) {
                let slots = controller.configuration().slots_of(Some(id));
                assert_eq!(
                    (loads.keys().filter(|it| slots.contains(**it)).count(), slots.len() / 3),
                    (4, 1820)
                );
            }
        }
    }

    #[test]
    fn one_hot_slot_small_skew_and_a_truncated_report_move_nothing() {
        for loads in [
            loads(999, |slot| [0, if slot == 0 { 9999 } else { 7 }]),
            loads(4, |_| [1 << 20, 40]),
            loads(4096, |_| [0, 99]),
        ] {
            assert!(!rebalance(&mut controller(3), &loads));
        }
    }

    #[test]
    fn burst_is_no_lasting_skew() {
        let mut skew = Skew::of(&loads(12, |_| [0, 1000]));
        assert_eq!(skew.plan_swaps(controller(3).configuration(), 1).len(), 2);
        skew.intersect(&Skew::default());
        assert_eq!(skew.plan_swaps(controller(3).configuration(), 1), []);
    }

    #[test]
    fn noisy_measurements_settle() {
        for seed in 0..8 {
            let (mut random, mut controller) = (SplitMix64::new(seed), controller(2 + seed as u32));
            let tenants: Vec<Weight> = (0..2 + random.number() % 30)
                .map(|_| [random.number() % (1 << 30), random.number() % 9999])
                .collect();
            let mut measure = || {
                loads(tenants.len() as u16, |slot| {
                    tenants[usize::from(slot)].map(|it| it * (95 + random.number() % 10) / 100)
                })
            };
            let rounds = (0..12).filter(|_| rebalance(&mut controller, &measure())).count();
            assert!(rounds <= 3, "seed {seed}: {rounds}");
        }
    }
}
