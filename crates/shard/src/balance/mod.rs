//! Rebalancing: migration planning, batching and pacing, and replica and leader placement.
//!
//! [`plan`] gives every remaining group the same number of slots, plus or minus one, and migrates
//! as few slots as possible. It selects slots first to balance load, then to keep ranges
//! contiguous. Planning is deterministic, and planning a balanced configuration yields an empty
//! plan.
//!
//! [`plan_weighted`] then swaps slots between the groups, to even out their bytes and load too.

mod batch;
mod by_load;
mod concurrency;
mod leaders;
mod placement;
mod policy;
mod skew;

use std::collections::BTreeMap;

use kontiki_types::{CollectBTree, GroupId, IndirectSort, SLOTS, Slot};

pub use batch::{BatchLimits, split_into_batches};
pub use by_load::balance_leaders_by_load;
pub use concurrency::runnable_moves;
pub use leaders::leaders;
pub use placement::{Placements, choose, drain, spread};
pub use policy::{PlacementPolicy, Suitability};
pub use skew::{Skew, plan_weighted};

use crate::SlotSet;
use crate::controller::{Configuration, Move, Phase};

/// Size and load statistics of a slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct SlotLoad {
    /// Bytes that a migration must copy.
    pub bytes: u64,
    /// Load in any consistent unit, such as requests per second.
    pub work: u64,
}

/// Per-slot statistics. Missing slots count as zero.
pub type Loads = BTreeMap<Slot, SlotLoad>;

/// An owner's slot count, and those of its slots that are free to migrate.
struct Account {
    group: Option<GroupId>,
    slots: Vec<Slot>,
    count: usize,
}

/// Plans the migrations that balance `configuration` once the active ones finish. Returns parts for
/// [`Op::Plan`](crate::Op::Plan), not yet split into batches. Unowned slots are
/// distributed like those of a departing group. The plan is empty if the slots are balanced or no
/// group remains.
pub fn plan<'a>(
    configuration: &Configuration,
    active: impl Iterator<Item = &'a Move>,
    loads: &Loads,
) -> Vec<(SlotSet, GroupId)> {
    let (owners, is_locked) = projected_owners(configuration, active);
    let staying: Vec<GroupId> =
        configuration.groups().filter(|(_, group)| !group.is_leaving).map(|(id, _)| id).collect();
    if staying.is_empty() {
        return Vec::new();
    }
    let mut accounts: BTreeMap<Option<GroupId>, Account> = BTreeMap::new();
    for group in owners.iter().copied().chain(staying.iter().map(|id| Some(*id))) {
        let empty = || Account { group, slots: Vec::new(), count: 0 };
        accounts.entry(group).or_insert_with(empty);
    }
    let slots = (0..SLOTS).filter_map(Slot::new);
    for (slot, (owner, is_locked)) in slots.zip(owners.iter().zip(&is_locked)) {
        if let Some(account) = accounts.get_mut(owner) {
            account.count += 1;
            if !is_locked {
                account.slots.push(slot);
            }
        }
    }
    let quotas = quotas(&staying, &accounts);
    let work = |slot: &Slot| loads.get(slot).map_or(0, |load| load.work);
    let total_load: u64 = loads.values().map(|load| load.work).sum();
    let mean_load = total_load / staying.len() as u64;
    let mut group_loads: BTreeMap<Option<GroupId>, u64> = BTreeMap::new();
    for (slot, load) in loads {
        let owner = owners.get(usize::from(slot.get())).copied().flatten();
        *group_loads.entry(owner).or_default() += load.work;
    }
    // The slot and load deficit of each group below its quota.
    let mut deficits: BTreeMap<GroupId, (usize, u64)> = BTreeMap::new();
    for (id, quota) in &quotas {
        let count = accounts.get(&Some(*id)).map_or(0, |account| account.count);
        let work = group_loads.get(&Some(*id)).copied().unwrap_or_default();
        if count < *quota {
            deficits.insert(*id, (quota - count, mean_load.saturating_sub(work)));
        }
    }
    // Distribute each owner's surplus over the groups with a deficit.
    let mut parts: BTreeMap<(Option<GroupId>, GroupId), SlotSet> = BTreeMap::new();
    for account in accounts.values_mut() {
        let quota = account.group.and_then(|id| quotas.get(&id)).copied().unwrap_or(0);
        let mut surplus = account.count.saturating_sub(quota).min(account.slots.len());
        for (to, (slot_deficit, load_deficit)) in &mut deficits {
            let count = surplus.min(*slot_deficit);
            if count == 0 {
                continue;
            }
            // Aim for a proportional share of the recipient's load deficit.
            let goal = (u128::from(*load_deficit) * count as u128 / *slot_deficit as u128) as u64;
            let taken = take_window(&mut account.slots, count, goal, work);
            *load_deficit = load_deficit.saturating_sub(taken.iter().map(work).sum());
            *slot_deficit -= count;
            surplus -= count;
            parts.insert((account.group, *to), taken.into_iter().collect());
        }
    }
    parts.into_iter().map(|((_, to), slots)| (slots, to)).collect()
}

/// Returns each slot's owner after the active migrations finish, and whether a migration locks the
/// slot.
fn projected_owners<'a>(
    configuration: &Configuration,
    active: impl Iterator<Item = &'a Move>,
) -> (Vec<Option<GroupId>>, Vec<bool>) {
    let slots = || (0..SLOTS).filter_map(Slot::new);
    let mut owners: Vec<_> = slots().map(|slot| configuration.owner(slot)).collect();
    let mut is_locked = vec![false; usize::from(SLOTS)];
    for migration in active.filter(|migration| migration.locks()) {
        for slot in migration.slots.iter().map(|slot| usize::from(slot.get())) {
            if let (Phase::Planned, Some(owner)) = (migration.phase, owners.get_mut(slot)) {
                *owner = Some(migration.to.id);
            }
            if let Some(is_locked) = is_locked.get_mut(slot) {
                *is_locked = true;
            }
        }
    }
    (owners, is_locked)
}

/// Returns each remaining group's target slot count. The remainder goes to the largest groups, to
/// minimize migration.
fn quotas(
    staying: &[GroupId],
    accounts: &BTreeMap<Option<GroupId>, Account>,
) -> BTreeMap<GroupId, usize> {
    let count = |id: GroupId| accounts.get(&Some(id)).map_or(0, |account| account.count);
    let mut by_count = staying.to_vec();
    by_count.sort_indirect_by_key(|id| (usize::MAX - count(*id), *id));
    let (share, remainder) =
        (usize::from(SLOTS) / staying.len(), usize::from(SLOTS) % staying.len());
    let quotas = by_count.into_iter().enumerate();
    quotas.map(|(index, id)| (id, share + usize::from(index < remainder))).collect_btree()
}

/// Removes a window of `count` consecutive elements from `slots` whose total load is closest to
/// `goal`. Ties go to the window with the fewest gaps, then to the last.
fn take_window(
    slots: &mut Vec<Slot>,
    count: usize,
    goal: u64,
    work: impl Fn(&Slot) -> u64,
) -> Vec<Slot> {
    // Prefix sums of load and gaps make each window's cost O(1).
    let mut prefix_sums = vec![(0u64, 0usize)];
    for (index, slot) in slots.iter().enumerate() {
        let before = index.checked_sub(1).and_then(|index| slots.get(index));
        let is_gap = before.is_none_or(|before| before.get() + 1 != slot.get());
        let (sum, gaps) = prefix_sums.last().copied().unwrap_or_default();
        prefix_sums.push((sum.saturating_add(work(slot)), gaps + usize::from(is_gap)));
    }
    let windows = prefix_sums.iter().zip(prefix_sums.iter().skip(count)).enumerate();
    let best = windows.min_by_key(|(index, (before, after))| {
        ((after.0 - before.0).abs_diff(goal), after.1 - before.1, usize::MAX - index)
    });
    let first = best.map_or(0, |(index, _)| index);
    slots.drain(first..(first + count).min(slots.len())).collect()
}

#[cfg(test)]
mod tests;
