//! Per-database key counts and flushes within an apply batch.

use bytes::Bytes;
use kontiki_commands::command::SYSTEM_KEYS;
use kontiki_commands::command::import::IMPORT_KEY;
use kontiki_commands::{Access, AccessMut, Record};
use kontiki_types::{PAGE_MARK, SYSTEM_DATABASE, Slot, split_key};
use kontiki_values::position::ScanPosition;
use kontiki_values::{Store, layout};

use super::{Batch, dirty_keys};
use crate::MachineError;
use crate::state::database_keys::{DatabaseKeys, EachDatabase};
use crate::state::overlay::{Merged, for_each_row};
use crate::state::scan::DatabaseKeyScan;

/// The uncommitted bytes at which an eager flush stops, if it may.
const FLUSH_PART_BYTES: usize = 1 << 20;

impl<S: Store> Batch<'_, S> {
    /// Adjusts the key count and expiring-key count of the database of `key`. Database 0 has no
    /// counters.
    pub(crate) fn update_key_counts(
        &mut self,
        slot: Slot,
        incarnation: u64,
        key: &[u8],
        keys: i64,
        expiring: i64,
    ) {
        let (database, _) = split_key(key);
        if database == 0 {
            return;
        }
        self.tables.slots.has_databases = true;
        let row_key = layout::database_keys(slot, incarnation, database);
        let merged = Merged { store: self.store, overlay: self.overlay };
        let row = merged.get(&row_key).map_err(MachineError::from);
        let counts = row.and_then(|row| match row {
            Some(row) => Ok(DatabaseKeys::decode(&row.into_bytes())?),
            None => Ok(DatabaseKeys::default()),
        });
        let Some(old) = self.check(counts) else { return };
        let mut counts = old;
        counts.add(keys, expiring);
        if counts.keys == 0 {
            counts = DatabaseKeys::default();
            self.overlay.delete(row_key);
        } else {
            self.overlay.put(row_key, counts.encode());
        }
        if self.tables.slots.get(slot).incarnation == incarnation {
            self.tables.slots.database_totals.replace(database, old, counts);
        }
    }

    /// Returns whether a database is selected and other databases also have keys.
    pub(crate) fn other_databases_have_keys(&self) -> bool {
        let selected = self.database.get().is_some();
        let system_key_count =
            || all_system_keys().filter(|key| self.get(key).is_some()).count() as u64;
        selected && self.len() + system_key_count() < self.tables.slots.keys()
    }

    /// Returns the system keys, which survive a flush.
    pub(super) fn system_keys(&self) -> Vec<(&'static Bytes, Record)> {
        all_system_keys().filter_map(|key| Some((key, self.get(key)?))).collect()
    }

    /// Restores the system keys after a flush.
    pub(super) fn restore_system_keys(&mut self, system_keys: Vec<(&'static Bytes, Record)>) {
        for (key, Record { value, .. }) in system_keys {
            if self.get(key).is_none() {
                self.put_value(key, value, None);
            }
        }
    }

    /// Removes all keys of a slot by advancing its incarnation, or one by one if it has run out of
    /// incarnations.
    pub(super) fn flush_slot(&mut self, slot: Slot) {
        if self.tables.slots.can_flush(slot) {
            dirty_keys::mark_flushed(self, slot);
            return self.tables.slots.flush(slot);
        }
        let selected = self.database.get();
        for database in 0..=SYSTEM_DATABASE {
            self.database.set(Some(database));
            self.delete_keys_individually(Some(&[slot]));
        }
        self.database.set(selected);
    }

    /// Removes the keys of the selected database, beside those of others.
    pub(super) fn flush_database(&mut self, only: Option<&[Slot]>) {
        match self.rules.lazy_flush() {
            true => self.flush_lazily(only),
            false => self.delete_keys_individually(only),
        }
    }

    /// Deletes the keys of the selected database one by one, restricted to the sorted slots in
    /// `only` if given.
    pub(crate) fn delete_keys_individually(&mut self, only: Option<&[Slot]>) {
        let selected = self.database.get().unwrap_or(0);
        let key_count = usize::try_from(self.tables.slots.keys()).unwrap_or(usize::MAX);
        // Clients cannot name reserved keys, so this one can represent the whole keyspace.
        if self.meter.scan_elements(&PAGE_MARK, key_count, 0).is_err() {
            return;
        }
        let is_selected = |slot: Slot| only.is_none_or(|only| only.binary_search(&slot).is_ok());
        let start = self.flush_cursor.take();
        let mut live =
            DatabaseKeyScan::from(start.unwrap_or_default(), selected, &self.tables.slots);
        loop {
            let merged = Merged { store: self.store, overlay: self.overlay };
            let chunk = self.check(live.chunk(&merged, &self.tables.slots, usize::MAX));
            let Some(chunk) = chunk.flatten() else { break };
            for (key, _) in chunk.into_iter().filter(|(key, _)| is_selected(Slot::of(key))) {
                if self.remove(&key)
                    && start.is_some()
                    && self.overlay.dirty_bytes() > FLUSH_PART_BYTES
                {
                    self.flush_cursor = Some(ScanPosition::of(&key));
                    return;
                }
            }
        }
    }

    /// Deletes the per-database counters of dead slot incarnations, and adds up those of the live
    /// ones. Must follow every change of incarnations.
    pub(crate) fn recount_databases(&mut self) {
        if !self.tables.slots.has_databases {
            return;
        }
        let merged = Merged { store: self.store, overlay: self.overlay };
        let (mut dead_keys, mut totals) = (Vec::new(), EachDatabase::default());
        let (from, to) = layout::all_database_keys();
        let result = for_each_row(&merged, from, &to, |row_key, row| {
            let (slot, incarnation, database) = layout::read_database_keys(row_key)?;
            let live = self.tables.slots.get(slot).incarnation;
            if incarnation < live {
                dead_keys.push(row_key.clone());
            } else if incarnation == live
                && let Some(total) = totals.get_mut(usize::from(database))
            {
                *total = total.and(DatabaseKeys::decode(row)?);
            }
            Ok(())
        });
        self.check(result);
        self.tables.slots.database_totals.set(totals);
        dead_keys.into_iter().for_each(|row_key| self.overlay.delete(row_key));
    }
}

fn all_system_keys() -> impl Iterator<Item = &'static Bytes> {
    SYSTEM_KEYS.into_iter().chain([&IMPORT_KEY])
}
