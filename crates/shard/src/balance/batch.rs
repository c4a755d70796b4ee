//! Splitting of migrations into batches, each with its own cutover.

use kontiki_types::GroupId;

use super::Loads;
use crate::SlotSet;

/// Size limits of a migration batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BatchLimits {
    /// Maximum number of slots.
    pub slots_max: usize,
    /// Maximum data size in bytes. A larger slot forms its own batch.
    pub bytes_max: u64,
}

impl Default for BatchLimits {
    /// 256 slots or 64 MiB. Such a batch copies in about a second and leaves few dirty keys for the
    /// cutover.
    fn default() -> Self {
        Self { slots_max: 256, bytes_max: 64 << 20 }
    }
}

/// Splits each part of a plan into batches, in slot order.
pub fn split_into_batches(
    parts: &[(SlotSet, GroupId)],
    loads: &Loads,
    limits: BatchLimits,
) -> Vec<(SlotSet, GroupId)> {
    let mut batches = Vec::new();
    for (slots, to) in parts {
        let (mut batch, mut count, mut bytes) = (SlotSet::empty(), 0, 0u64);
        for slot in slots.iter() {
            let slot_bytes = loads.get(&slot).map_or(0, |load| load.bytes);
            let is_full =
                count >= limits.slots_max || bytes.saturating_add(slot_bytes) > limits.bytes_max;
            if count > 0 && is_full {
                batches.push((core::mem::take(&mut batch), *to));
                (count, bytes) = (0, 0);
            }
            batch.push(slot.get(), slot.get());
            count += 1;
            bytes = bytes.saturating_add(slot_bytes);
        }
        if count > 0 {
            batches.push((batch, *to));
        }
    }
    batches
}
