//! Maintenance of the [name index](crate::state::name_index) as keys are created and deleted.
//!
//! A database that outgrows a slot's primary one takes its place. The index is then rebuilt
//! incrementally, like a Redis hash table: each new key in the slot revisits a few older ones. A slot
//! from before cluster version 6 is indexed the same way.

use kontiki_types::{SYSTEM_DATABASE, Slot, split_key};
use kontiki_values::position::ScanPosition;
use kontiki_values::{Store, layout};

use super::{Batch, dirty_keys};
use crate::MachineError;
use crate::state::database_keys::DatabaseKeys;
use crate::state::name_index;
use crate::state::scan::{LiveRow, LiveRows};
use crate::state::slots::SlotMeta;

/// The number of entries between two comparisons of a slot's databases, each of which reads their
/// counters.
const ELECTION_INTERVAL: u64 = 4;

/// The factor by which a database must outgrow the primary one. It prevents repeated rebuilds.
const ELECTION_FACTOR: u64 = 2;

/// The number of keys that a step of a rebuild revisits. A rebuild thus ends before its slot has
/// grown by a sixth.
const REBUILD_KEYS: usize = 7;

impl<S: Store> Batch<'_, S> {
    /// Accounts for a key whose row has just been created.
    #[inline]
    pub(super) fn index_created(&mut self, slot: Slot, key: &[u8]) {
        if self.tables.slots.get(slot).may_index(key) && self.rules.name_index() {
            let result = self.extend_index(slot, key);
            self.check(result);
        }
    }

    /// Accounts for a key whose row is being deleted.
    #[inline]
    pub(super) fn index_deleted(&mut self, slot: Slot, key: &[u8]) {
        let state = self.tables.slots.get(slot);
        if state.indexed > 0 && state.may_index(key) {
            let result = self.set_entry(slot, key, false);
            self.check(result);
        }
    }

    #[inline(never)]
    fn extend_index(&mut self, slot: Slot, key: &[u8]) -> Result<(), MachineError> {
        let SlotMeta { keys, primary, indexed, .. } = *self.tables.slots.get(slot);
        let (database, _) = split_key(key);
        if keys == 1 {
            self.tables.slots.set_index(slot, database, None);
            return Ok(());
        }
        if database != primary && indexed.is_multiple_of(ELECTION_INTERVAL) {
            self.elect_primary(slot, database)?;
        }
        if database != self.tables.slots.get(slot).primary {
            self.set_entry(slot, key, true)?;
        }
        match self.tables.slots.get(slot).rebuild_cursor(slot) {
            Some(cursor) => self.rebuild_step(cursor),
            None => Ok(()),
        }
    }

    /// Makes `database`, whose newest key has no entry yet, the slot's primary one if it is large
    /// enough. Starts a rebuild if entries are then missing or superfluous.
    fn elect_primary(&mut self, slot: Slot, database: u8) -> Result<(), MachineError> {
        let SlotMeta { keys, primary, indexed, rebuild, .. } = *self.tables.slots.get(slot);
        let counts = self.keys_by_database(slot)?;
        let [own, rival] = [database, primary].map(|it| counts[usize::from(it)]);
        let start = Some(ScanPosition::start_of(slot));
        if own > ELECTION_FACTOR * rival {
            self.tables.slots.set_index(
                slot,
                database,
                start.filter(|_| own < keys || indexed > 0),
            );
        } else if rebuild == 0 && indexed + 1 + rival < keys {
            self.tables.slots.set_index(slot, primary, start);
        }
        Ok(())
    }

    /// Returns the number of a slot's stored keys in each database.
    fn keys_by_database(
        &self,
        slot: Slot,
    ) -> Result<[u64; SYSTEM_DATABASE as usize + 1], MachineError> {
        let (state, totals) =
            (self.tables.slots.get(slot), self.tables.slots.database_totals.get());
        let mut counts = [0; SYSTEM_DATABASE as usize + 1];
        for database in (1..=SYSTEM_DATABASE).filter(|it| totals[usize::from(*it)].keys > 0) {
            let row_key = layout::database_keys(slot, state.incarnation, database);
            if let Some(row) = self.merged().get(&row_key)? {
                counts[usize::from(database)] = DatabaseKeys::decode(&row.into_bytes())?.keys;
            }
        }
        counts[0] = state.keys.saturating_sub(counts.iter().sum());
        Ok(counts)
    }

    /// Corrects the entries of a few keys from `cursor` on, and advances the slot's rebuild.
    fn rebuild_step(&mut self, mut cursor: ScanPosition) -> Result<(), MachineError> {
        let slot = cursor.slot();
        let primary = self.tables.slots.get(slot).primary;
        let mut rows = LiveRows::from(cursor, &self.tables.slots).without_pages().up_to(slot);
        let mut keys_left = REBUILD_KEYS;
        while let Some(chunk) = rows.chunk(&self.merged(), &self.tables.slots, keys_left + 1)? {
            for LiveRow { key, .. } in chunk {
                let position = ScanPosition::of(&key);
                // The cursor cannot point between two keys with the same position.
                if std::mem::replace(&mut cursor, position) != position && keys_left == 0 {
                    self.tables.slots.set_index(slot, primary, Some(cursor));
                    return Ok(());
                }
                keys_left = keys_left.saturating_sub(1);
                self.set_entry(slot, &key, split_key(&key).0 != primary)?;
            }
        }
        self.tables.slots.set_index(slot, primary, None);
        Ok(())
    }

    /// Writes or deletes a key's entry, unless that has happened.
    #[inline(never)]
    fn set_entry(&mut self, slot: Slot, key: &[u8], is_wanted: bool) -> Result<(), MachineError> {
        let page = name_index::entry_of(slot, key);
        let row_key = &*layout::page(page, self.tables.slots.get(slot).incarnation);
        let exists = !self.merged().keyed(row_key)?.is_tombstone();
        if exists == is_wanted {
            return Ok(());
        }
        dirty_keys::mark_dirty(self, slot, &page.to_bytes());
        self.tables.slots.count_indexed(slot, if is_wanted { 1 } else { -1 });
        match is_wanted {
            true => self.overlay.put(row_key, name_index::encode(key)),
            false => self.overlay.delete(row_key),
        }
        Ok(())
    }
}
