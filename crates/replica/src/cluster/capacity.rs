//! The nodes' settings and disk space, and the groups' sizes, as inputs of automatic moves.

use std::collections::BTreeMap;

use kontiki_shard::Configuration;
use kontiki_shard::balance::Loads;
use kontiki_types::{CollectBTree, GroupId, IndirectSort, Instant, NodeId, SLOTS, Slot};

use crate::membership::automation::{CapacityReport, GroupReport, GroupSize};
use crate::membership::reshape::slot_counts;

/// The most slots whose size a leader reports individually.
const LARGEST_SLOTS_MAX: usize = 256;

/// The latest report of each node and group.
#[derive(Debug, Default)]
pub(crate) struct Capacity {
    pub(crate) own: CapacityReport,
    pub(crate) peers: BTreeMap<NodeId, CapacityReport>,
    pub(crate) sizes: BTreeMap<GroupId, GroupSize>,
    /// The groups' reports, by the leader that sent them.
    pub(crate) groups: BTreeMap<NodeId, BTreeMap<GroupId, GroupReport>>,
    /// The copies that were pending recently, each with the time by which its receiver's report includes it.
    pub(crate) recent_copies: BTreeMap<(GroupId, NodeId), Instant>,
    /// The led group that was sampled last.
    pub(crate) sampled: Option<GroupId>,
}

impl Capacity {
    /// Records a local estimate of a group that has `owned` slots, including the empty ones.
    pub(crate) fn record_slots(
        &mut self,
        group: GroupId,
        mut slots: Vec<(Slot, u64)>,
        owned: usize,
    ) {
        let bytes: u64 = slots.iter().map(|(_, bytes)| bytes).sum();
        slots.retain(|(_, size)| *size / 2 > bytes / owned.max(1) as u64);
        slots.sort_indirect_by_key(|(_, size)| u64::MAX - size);
        slots.truncate(LARGEST_SLOTS_MAX);
        self.sizes.insert(group, GroupSize { bytes, largest_slots: slots });
    }

    /// Adds each slot's bytes to `loads`. Those that are not reported share their group's rest.
    pub(crate) fn add_bytes(&self, configuration: &Configuration, loads: &mut Loads) {
        let mean = |(id, count): (GroupId, u64)| {
            let size = self.sizes.get(&id)?;
            let rest = size
                .largest_slots
                .iter()
                .fold(size.bytes, |rest, (_, bytes)| rest.saturating_sub(*bytes));
            (rest >= count).then_some((id, rest / count))
        };
        let means: BTreeMap<GroupId, u64> =
            slot_counts(configuration).into_iter().filter_map(mean).collect_btree();
        for slot in (0..SLOTS).filter_map(Slot::new).take_while(|_| !means.is_empty()) {
            if let Some(bytes) = configuration.owner(slot).and_then(|id| means.get(&id)) {
                loads.entry(slot).or_default().bytes = *bytes;
            }
        }
        // A slot that has just moved may be known only from its former owner's report.
        for (slot, bytes) in self.sizes.values().flat_map(|it| &it.largest_slots) {
            loads.entry(*slot).or_default().bytes = *bytes;
        }
    }
}
