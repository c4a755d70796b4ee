//! The size of a group's keys, which counts against `maxmemory`.
//!
//! Every replica keeps running totals for each slot and database. Three kinds of stored keys do not
//! count, so that they cause neither evictions nor `OOM`:
//! - Flushed keys, whose size their marker records.
//! - The keys of frozen slots. A migration's target counts them from its activation on, which
//!   follows the freeze but precedes the source's drop.
//! - A loader's staged copies. One counts once it has replaced the key's old value.

use bytes::Bytes;
use kontiki_commands::command::staging::is_staging_key;
use kontiki_types::{Slot, split_key};
use kontiki_values::layout::{self, read_data_key};
use kontiki_values::page_key::PageKey;
use kontiki_values::{Row, Store, sizes};

use super::Machine;
use crate::state::overlay::Rows;
use crate::state::scan::ReadPacer;
use crate::{MachineError, SlotState};

impl<S: Store> Machine<S> {
    /// Returns the total size of all keys, measured as `MEMORY USAGE` does for strings, without
    /// flushed keys and frozen slots. Returns `None` if there is no limit, or until the initial scan
    /// after opening is complete.
    pub fn size(&self) -> Option<u64> {
        Some(self.without_departing(self.state.tables.slots.sizes.as_ref()?.live()?))
    }

    /// Returns the size to report for the enforcement of the limit, or `None` if earlier reports
    /// should stand.
    ///
    /// During the initial scan they do, unless a flush or a migration has made them too high. The
    /// result is then a lower bound.
    #[inline]
    pub fn size_to_report(&self) -> Option<u64> {
        let slots = &self.state.tables.slots;
        let sizes = slots.sizes.as_ref()?;
        (sizes.live().is_some() || slots.has_flushed || !self.frozen_slots().is_empty())
            .then(|| self.without_departing(sizes.scanned()))
    }

    /// Subtracts the flushed keys and the frozen slots from the size of the stored keys.
    fn without_departing(&self, stored: u64) -> u64 {
        let slots = &self.state.tables.slots;
        let frozen: u64 = self.frozen_slots().iter().map(|slot| slots.visible_bytes(*slot)).sum();
        stored.saturating_sub(slots.flushed().bytes() + frozen)
    }

    /// Returns the frozen slots that have keys.
    fn frozen_slots(&self) -> &[Slot] {
        let Some(ownership) = self.state.ownership.as_deref() else { return &[] };
        self.frozen_slots.get_or_init(|| {
            if ownership.frozen().is_none() {
                return Vec::new();
            }
            let with_keys = self.state.tables.slots.used().filter(|(_, state)| state.keys > 0);
            let with_keys = with_keys.map(|(slot, _)| slot);
            with_keys.filter(|slot| ownership.slot_state(*slot) == SlotState::Frozen).collect()
        })
    }

    /// Adds up to `limit` rows to the size totals. Returns whether rows remain.
    pub(super) fn count_sizes(&mut self, limit: usize) -> Result<bool, MachineError> {
        /// The limit on bytes read. Rows include their values, which may be megabytes.
        const BYTES: usize = 1 << 20;
        let (mut remaining, mut bytes, mut pacer) = (limit, 0, ReadPacer::START);
        while remaining > 0 && bytes < BYTES {
            let Some(sizes) = &self.state.tables.slots.sizes else { return Ok(false) };
            let Some(cursor) = sizes.cursor() else { return Ok(false) };
            let (start, end) = layout::all_data();
            let from = if cursor.is_empty() { start } else { layout::successor(cursor) };
            let batch_size = pacer.rows().min(remaining);
            let rows = self.merged().range(&from, &end, batch_size)?;
            pacer.observe(&rows);
            remaining -= batch_size;
            bytes += rows.iter().map(|(_, row)| row.weight()).sum::<usize>();
            self.add_row_sizes(&rows, batch_size)?;
        }
        Ok(self.state.tables.slots.sizes.as_ref().is_some_and(|sizes| sizes.cursor().is_some()))
    }

    /// Adds the result of a range read with limit `limit` to the size totals.
    fn add_row_sizes(&mut self, rows: &[(Bytes, Row)], limit: usize) -> Result<(), MachineError> {
        let mut last = None;
        for (position, row) in rows {
            let (slot, incarnation, key) = read_data_key(position)?;
            if PageKey::is_page_key(&key) {
                // Pages sort after the keys of their slot and count towards those keys, so the next
                // read can start at the end of the slot.
                last = Some(layout::data_of(slot, incarnation).1.into());
                continue;
            }
            last = Some(position.clone());
            if is_staging_key(&key) {
                continue;
            }
            let (size, database) = (sizes::key_size(&key, row)?, split_key(&key).0);
            let slots = &mut self.state.tables.slots;
            let is_live = slots.get(slot).incarnation == incarnation;
            if is_live && slots.flushed().hides(&key, row.header()?.version) {
                slots.count_flushed_bytes((slot, database), size);
            }
            if let Some(sizes) = &mut slots.sizes {
                sizes.count((slot, incarnation, database), size, is_live);
            }
        }
        if let Some(sizes) = &mut self.state.tables.slots.sizes {
            sizes.set_cursor(last.filter(|_| rows.len() == limit));
        }
        Ok(())
    }
}
