//! The value of an output's mark.

use std::collections::BTreeSet;

use kontiki_types::{CollectBTree, SLOTS, Slot};

/// The prefix of a mark's value once its output is complete.
const DONE: &[u8] = b"done";

/// The separator before the slot bitmap, in which slot 0 is the first byte's lowest bit.
const BITMAP_SEPARATOR: u8 = b'\n';

/// The commit state of an output, and the slots that it touches.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct CommitMark {
    pub(super) is_done: bool,
    /// All slots that any attempt may have written to.
    pub(super) slots: BTreeSet<Slot>,
}

impl CommitMark {
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut bits = vec![0; self.slots.last().map_or(0, |slot| usize::from(slot.get() / 8) + 1)];
        for slot in &self.slots {
            if let Some(byte) = bits.get_mut(usize::from(slot.get() / 8)) {
                *byte |= 1 << (slot.get() % 8);
            }
        }
        let state = if self.is_done { DONE } else { b"begun" };
        [state, &[BITMAP_SEPARATOR], &bits].concat()
    }

    pub(super) fn decode(value: &[u8]) -> Self {
        let end = value.iter().position(|byte| *byte == BITMAP_SEPARATOR).unwrap_or(value.len());
        let (state, bits) = value.split_at(end);
        let bits = bits.get(1..).unwrap_or_default();
        let is_set = |slot: &Slot| {
            let byte = bits.get(usize::from(slot.get() / 8)).copied().unwrap_or_default();
            byte >> (slot.get() % 8) & 1 == 1
        };
        Self {
            is_done: state.starts_with(DONE),
            slots: (0..SLOTS).filter_map(Slot::new).filter(is_set).collect_btree(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mark_round_trips() {
        for slots in [&[][..], &[0, 1, 7, 8, 10, 16_383]] {
            let slots: BTreeSet<Slot> = slots.iter().filter_map(|slot| Slot::new(*slot)).collect();
            for is_done in [false, true] {
                let mark = CommitMark { is_done, slots: slots.clone() };
                assert_eq!(CommitMark::decode(&mark.encode()), mark);
            }
        }
        assert_eq!(CommitMark::decode(b""), CommitMark::default());
    }
}
