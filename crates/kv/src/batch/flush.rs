//! The lazy flush of a database, and the reclamation of its keys.
//!
//! Entries reclaim them like expired keys, so the remaining rows are a function of the log. See
//! [`flush_markers`](crate::state::flush_markers). Where the flushed keys are a small part of their
//! slot, the [name index](name_index) finds them.

use std::collections::BTreeMap;

use kontiki_commands::access::Access;
use kontiki_types::{SYSTEM_DATABASE, Slot, split_key};
use kontiki_values::position::ScanPosition;
use kontiki_values::{BadBytes, KeyMeta, Row, Store, layout, sizes};

use super::Batch;
use crate::outcome::MachineError;
use crate::ownership::{SlotOwnership, SlotState};
use crate::state::database_keys::DatabaseKeys;
use crate::state::databases;
use crate::state::flush_markers::{COUNTER_BITS, FlushMarker, MarkerId};
use crate::state::name_index;
use crate::state::overlay::Rows;
use crate::state::scan::{CHUNK, LiveRow, LiveRows};
use crate::state::slots::Slots;

/// The bytes of a row that count as another row, since a scan reads the values too.
const BYTES_PER_ROW: u64 = 2 << 10;

/// The cost of a seek, in rows.
const ROWS_PER_SEEK: usize = 4;

/// The cost of finding a key through the name index, in scanned rows.
const ROWS_PER_LOOKUP: u64 = 3;

/// Returns the marker whose keys are reclaimed next. The rows of a slot must not change during its
/// cutover.
pub(crate) fn next_marker(
    slots: &Slots,
    ownership: Option<&dyn SlotOwnership>,
) -> Option<MarkerId> {
    slots
        .flushed()
        .ids()
        .find(|(slot, _)| ownership.is_none_or(|it| it.slot_state(*slot) == SlotState::Open))
}

impl<S: Store> Batch<'_, S> {
    /// Hides the keys of the selected database, restricted to the sorted slots in `only` if given.
    pub(super) fn flush_lazily(&mut self, only: Option<&[Slot]>) {
        let database = self.database.get().unwrap_or(0);
        if database > SYSTEM_DATABASE || self.is_empty() {
            return;
        }
        let counts = self.check(self.keys_by_slot(database, only)).unwrap_or_default();
        if self.meter.scan_elements(&kontiki_types::PAGE_MARK, counts.len(), 0).is_err() {
            return;
        }
        let mut exhausted = Vec::new();
        for (slot, DatabaseKeys { keys, expiring }) in counts {
            // A marker compares only the low bits of versions, which must not wrap in its lifetime.
            if self.tables.slots.get(slot).version >> (COUNTER_BITS - 1) > 0 {
                exhausted.push(slot);
            } else if keys > self.tables.slots.flushed().keys((slot, database)) {
                let state = self.tables.slots.get(slot);
                let is_indexed = state.indexed > 0 && database != state.primary;
                let cursor = match is_indexed && keys * ROWS_PER_LOOKUP < state.keys {
                    true => name_index::start(slot, database),
                    false => ScanPosition::start_of(slot),
                };
                let version = self.tables.slots.record_delete(slot);
                let bytes = self.tables.slots.stored_bytes((slot, database));
                let marker = FlushMarker { version, keys, cursor, expiring, bytes };
                self.put_marker((slot, database), marker);
                self.tables.slots.has_flushed = true;
            }
        }
        if !exhausted.is_empty() {
            self.delete_keys_individually(Some(&exhausted));
        }
    }

    /// Returns a database's stored keys in each slot that may have some.
    fn keys_by_slot(
        &self,
        database: u8,
        only: Option<&[Slot]>,
    ) -> Result<BTreeMap<Slot, DatabaseKeys>, MachineError> {
        let slots = &self.tables.slots;
        // Database 0 has the keys that no counter row claims.
        let all = slots.used().filter(|(slot, state)| {
            database == 0
                && state.keys > 0
                && only.is_none_or(|only| only.binary_search(slot).is_ok())
        });
        let mut by_slot: BTreeMap<_, _> = all
            .map(|(slot, state)| {
                let expiring = slots.expiry_totals.of(slot, state.incarnation).keys;
                (slot, DatabaseKeys { keys: state.keys, expiring })
            })
            .collect();
        databases::for_each_counter(&self.merged(), slots, only, |slot, other, counts| {
            if other == database {
                by_slot.insert(slot, counts);
            } else if database == 0 {
                by_slot
                    .entry(slot)
                    .or_default()
                    .add(-counts.keys.cast_signed(), -counts.expiring.cast_signed());
            }
        })?;
        Ok(by_slot)
    }

    /// Writes a marker, or deletes it if it hides no key.
    fn put_marker(&mut self, id: MarkerId, marker: FlushMarker) {
        let marker = Some(marker).filter(|marker| marker.keys > 0);
        let is_new = !self.tables.slots.set_marker(id, marker);
        self.put_page(FlushMarker::page(id), marker.map(|marker| marker.encode().into()), is_new);
    }

    /// Deletes the row of `key` if it has been flushed, and returns whether it has.
    #[inline]
    pub(crate) fn reclaim_if_flushed(&mut self, key: &[u8]) -> bool {
        let flushed = self.tables.slots.flushed();
        if flushed.is_empty() {
            return false;
        }
        let Some(mut marker) = flushed.of_key(key) else { return false };
        let row = self.stored_row(ScanPosition::of(key), key);
        let Some((meta, _)) = row.filter(|(meta, _)| flushed.hides(key, meta.version)) else {
            return false;
        };
        self.reclaim(key, &meta, &mut marker);
        self.put_marker((Slot::of(key), split_key(key).0), marker);
        true
    }

    fn reclaim(&mut self, key: &[u8], meta: &KeyMeta, marker: &mut FlushMarker) {
        let position = ScanPosition::of(key);
        let id = (position.slot(), split_key(key).0);
        let bytes_before = self.tables.slots.stored_bytes(id);
        self.delete_field_rows_of(key, meta);
        self.delete_row(position, key, meta.expires, meta.location);
        // A key that the initial scan has not reached is in neither total.
        let freed = bytes_before - self.tables.slots.stored_bytes(id);
        marker.bytes = marker.bytes.saturating_sub(freed);
        marker.keys = marker.keys.saturating_sub(1);
        marker.expiring = marker.expiring.saturating_sub(meta.expires.is_some().into());
    }

    /// Examines about `rows_max` keys in slots with markers, and deletes the flushed ones.
    pub(crate) fn reclaim_flushed(&mut self, mut rows_max: usize) -> Result<(), MachineError> {
        while rows_max > 0
            && let Some(id) = next_marker(&self.tables.slots, self.ownership)
            && let Some(mut marker) = self.tables.slots.flushed().get(id)
        {
            match marker.cursor >= name_index::start(id.0, id.1) {
                true => self.reclaim_indexed(id, &mut marker, &mut rows_max)?,
                false => self.reclaim_slot(id, &mut marker, &mut rows_max)?,
            }
            self.put_marker(id, marker);
            rows_max = rows_max.saturating_sub(ROWS_PER_SEEK);
        }
        self.error.take().map_or(Ok(()), Err)
    }

    /// Reclaims a marker's keys through the name index. At its end, starts a scan for the rest.
    fn reclaim_indexed(
        &mut self,
        (slot, database): MarkerId,
        marker: &mut FlushMarker,
        rows_left: &mut usize,
    ) -> Result<(), MachineError> {
        let incarnation = self.tables.slots.get(slot).incarnation;
        let mut from = layout::data_at(marker.cursor, incarnation);
        let to = layout::data_at(name_index::start(slot, database + 1), incarnation);
        loop {
            let limit = CHUNK.min(*rows_left + 1);
            let entries = self.merged().range(&from, &to, limit)?;
            for (row_key, entry) in &entries {
                let (.., page) = layout::read_data_key(row_key)?;
                // The range may include pages of a collection.
                if !name_index::is_entry(&page) {
                    continue;
                }
                let position = ScanPosition::of(&page);
                if std::mem::replace(&mut marker.cursor, position) != position && *rows_left == 0 {
                    return Ok(());
                }
                let key = layout::value(&entry.to_bytes());
                let stored = self.stored_row(ScanPosition::of(&key), &key);
                if let Some(row) = stored.and_then(|(_, row)| row.to_row()) {
                    self.examine(&key, &row, database, marker, rows_left)?;
                }
                if marker.keys == 0 {
                    return Ok(());
                }
            }
            let Some((last, _)) = entries.get(limit - 1) else { break };
            from = layout::successor(last);
        }
        marker.cursor = ScanPosition::start_of(slot);
        Ok(())
    }

    /// Reclaims a marker's keys by scanning its slot.
    fn reclaim_slot(
        &mut self,
        (slot, database): MarkerId,
        marker: &mut FlushMarker,
        rows_left: &mut usize,
    ) -> Result<(), MachineError> {
        let mut rows =
            LiveRows::from(marker.cursor, &self.tables.slots).without_pages().up_to(slot);
        while let Some(chunk) = rows.chunk(&self.merged(), &self.tables.slots, *rows_left + 1)? {
            for LiveRow { key, row, .. } in chunk {
                let position = ScanPosition::of(&key);
                // The cursor cannot point between two keys with the same position.
                if std::mem::replace(&mut marker.cursor, position) != position && *rows_left == 0 {
                    return Ok(());
                }
                self.examine(&key, &row, database, marker, rows_left)?;
                if marker.keys == 0 {
                    return Ok(());
                }
            }
        }
        Err(BadBytes::new("flush marker: missing keys").into())
    }

    /// Charges a row to `rows_left`, and reclaims it if the marker of `database` hides it.
    fn examine(
        &mut self,
        key: &[u8],
        row: &Row,
        database: u8,
        marker: &mut FlushMarker,
        rows_left: &mut usize,
    ) -> Result<(), MachineError> {
        let meta = row.meta()?;
        let bytes = if meta.location.is_some() { 0 } else { sizes::key_size(key, row)? };
        *rows_left = rows_left.saturating_sub(1 + (bytes / BYTES_PER_ROW) as usize);
        if split_key(key).0 == database && self.tables.slots.flushed().hides(key, meta.version) {
            self.reclaim(key, &meta, marker);
        }
        Ok(())
    }
}
