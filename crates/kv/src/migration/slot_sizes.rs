//! Sampled sizes of slots, for the balancer.
//!
//! A slot's size is its key count times the mean size of a few of its keys. Each round samples the
//! slots that have changed most, so a tenant's slot is known at once, and the others in time.

use std::collections::{BTreeMap, BinaryHeap};

use kontiki_types::{Index, SLOTS, Slot};
use kontiki_values::page_key::PageKey;
use kontiki_values::{Store, layout, sizes};

use crate::state::overlay::Rows;
use crate::{Machine, MachineError};

/// The most slots and bytes that a round reads, and the most keys of each slot.
const ROUND_SLOTS: usize = 16;
const ROUND_BYTES: usize = 1 << 20;
const SLOT_KEYS: u64 = 4;

/// The assumed size of a page of a large collection.
const PAGE_BYTES: u64 = 6 << 10;

/// The samples of one group's slots.
#[derive(Debug, Default)]
pub struct SlotSizes {
    samples: BTreeMap<Slot, Sample>,
    /// The applied index at which all samples were current.
    complete_at: Option<Index>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Sample {
    rows: u64,
    version: u64,
    key_bytes: u64,
}

impl<S: Store> Machine<S> {
    /// Runs a round of sampling. Returns the estimated bytes of each slot with keys, or `None` if
    /// nothing has changed since the last round.
    ///
    /// # Errors
    /// Returns a [`MachineError`] if the state cannot be read.
    pub fn sample_slot_sizes(
        &self,
        sizes: &mut SlotSizes,
    ) -> Result<Option<Vec<(Slot, u64)>>, MachineError> {
        if sizes.complete_at == Some(self.applied().index) {
            return Ok(None);
        }
        let table = &self.state.tables.slots;
        sizes.samples.retain(|slot, _| table.get(*slot).keys > 0);
        let slots = || {
            (0..SLOTS)
                .filter_map(Slot::new)
                .map(|slot| (slot, table.get(slot)))
                .filter(|(_, it)| it.keys > 0)
        };
        let changes = slots().map(|(slot, state)| {
            let sample = sizes.samples.get(&slot).copied().unwrap_or_default();
            (
                (
                    (state.keys + state.pages).abs_diff(sample.rows),
                    state.version.abs_diff(sample.version),
                ),
                slot,
            )
        });
        let mut outdated: BinaryHeap<_> = changes.filter(|(change, _)| *change != (0, 0)).collect();

        let (mut sampled, mut bytes_read) = (0, 0);
        while sampled < ROUND_SLOTS
            && bytes_read < ROUND_BYTES
            && let Some((_, slot)) = outdated.pop()
        {
            let state = table.get(slot);
            let (from, to) = layout::data_of(slot, state.incarnation);
            let (keys, mut bytes) = (state.keys.min(SLOT_KEYS), 0);
            for (position, row) in self.merged().range(&from, &to, keys as usize)? {
                let (.., key) = layout::read_data_key(&position)?;
                // Pages are counted, since one large collection would distort a sample.
                if !PageKey::is_page_key(&key) && row.header()?.location.is_none() {
                    bytes += sizes::key_size(&key, &row)?;
                }
            }
            sizes.samples.insert(
                slot,
                Sample {
                    rows: state.keys + state.pages,
                    version: state.version,
                    key_bytes: bytes / keys,
                },
            );
            (sampled, bytes_read) = (sampled + 1, bytes_read + bytes as usize);
        }
        sizes.complete_at = outdated.is_empty().then(|| self.applied().index);

        // The largest slots are sampled first, so the smallest sampled one best represents the rest.
        let typical = sizes.samples.values().min_by_key(|it| it.rows).map_or(0, |it| it.key_bytes);
        let key_bytes = |slot| sizes.samples.get(&slot).map_or(typical, |it| it.key_bytes);
        Ok(Some(
            slots()
                .map(|(slot, state)| {
                    (slot, state.keys * key_bytes(slot) + state.pages * PAGE_BYTES)
                })
                .collect(),
        ))
    }
}
