//! The loader's cache of slot ownership.
//!
//! It is only a hint: a batch whose slots have moved becomes a cross-group transaction.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use kontiki_client::{Client, Op, SlotRange};
use kontiki_types::Slot;

/// The age at which the cache is refreshed.
const AGE_MAX: Duration = Duration::from_secs(5);

/// The owner of each slot. Empty for an unsharded store.
#[derive(Default)]
pub(super) struct SlotOwners {
    /// The owned ranges, in ascending order.
    ranges: Vec<SlotRange>,
    groups: usize,
    refreshed_at: Option<Instant>,
}

impl SlotOwners {
    /// Queries the controller if the cache is old. Keeps the cache if that fails.
    pub(super) async fn refresh(&mut self, client: &Client) {
        if self.refreshed_at.is_some_and(|at| at.elapsed() < AGE_MAX) {
            return;
        }
        if let Ok(slots) = client.slots(None).await {
            (self.groups, self.ranges) = (slots.groups.len(), slots.ranges);
        }
        self.refreshed_at = Some(Instant::now());
    }

    pub(super) fn groups(&self) -> usize {
        self.groups
    }

    /// Splits operations by group, and preserves their order within each.
    pub(super) fn partition(&self, ops: Vec<(Slot, Op)>) -> impl Iterator<Item = Vec<Op>> + use<> {
        let mut parts: BTreeMap<Option<u32>, Vec<Op>> = BTreeMap::new();
        for (slot, op) in ops {
            let index = self.ranges.partition_point(|range| range.last < slot.get().into());
            parts.entry(self.ranges.get(index).map(|range| range.group)).or_default().push(op);
        }
        parts.into_values()
    }
}
