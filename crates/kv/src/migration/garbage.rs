//! A count of dead rows, for testing garbage collection.

use std::collections::{BTreeMap, BTreeSet};

use kontiki_values::page_key::PageKey;
use kontiki_values::position::ScanPosition;
use kontiki_values::{Store, layout};

use crate::state::name_index;
use crate::state::overlay::for_each_row;
use crate::state::pages::materialize;
use crate::{Machine, MachineError, SlotState};

impl<S: Store> Machine<S> {
    /// Returns the number of rows that are not live. Reads every row, so it is meant for tests.
    ///
    /// Counts rows of slots that are not owned, rows of old incarnations, migration rows, pages of
    /// deleted collections, index entries of deleted keys, and collections with inconsistent pages.
    /// Without an active migration, the count is 0 once [`Machine::run_gc_step`] has finished and
    /// entries have collected the dead pages.
    ///
    /// # Errors
    /// Returns a [`MachineError`] if the state cannot be read.
    pub fn dead_rows(&self) -> Result<u64, MachineError> {
        let rows = self.merged();
        let mut dead = 0;
        let (mut live_generations, mut pages) = (BTreeSet::new(), BTreeMap::new());
        let first = layout::data_before(kontiki_types::Slot::default(), 0).0;
        for_each_row(&rows, first, &layout::data_end(), |key, row| {
            let (slot, incarnation, key) = layout::read_data_key(key)?;
            let is_away = self
                .ownership()
                .is_some_and(|ownership| ownership.slot_state(slot) == SlotState::Away);
            let is_dead = incarnation != self.state.tables.slots.get(slot).incarnation;
            if is_away || is_dead {
                dead += 1;
            } else if name_index::is_entry(&key) {
                let name = layout::value(row);
                let row_key = layout::data(ScanPosition::of(&name), incarnation, &name);
                dead += u64::from(rows.get(&row_key)?.is_none());
            } else if let Some(page) = PageKey::read(&key) {
                *pages.entry((slot, page.generation)).or_default() += 1;
            } else if let Some(location) = layout::read_header(row)?.location {
                live_generations.insert((slot, location.generation));
                let slot_incarnation = (slot, incarnation);
                dead += u64::from(
                    materialize(&rows, slot_incarnation, &row.clone().into(), None).is_err(),
                );
            }
            Ok(())
        })?;
        let orphans = pages.iter().filter(|(generation, _)| !live_generations.contains(generation));
        dead += orphans.map(|(_, pages)| pages).sum::<u64>();
        let (from, to) = layout::migration_tables();
        for_each_row(&rows, from, &to, |_, _| {
            dead += 1;
            Ok(())
        })?;
        Ok(dead)
    }
}
