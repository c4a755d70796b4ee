//! The row changes of ownership entries: staging, activation, dropping and pinning of slots.

use std::collections::BTreeMap;

use bytes::Bytes;
use kontiki_commands::AccessMut as _;
use kontiki_commands::command::write_round::WriteRound;
use kontiki_types::injection::{InjectedBug, injected};
use kontiki_types::{LogTime, Slot};
use kontiki_values::encoding::{BadBytes, Cursor};
use kontiki_values::page_key::PageKey;
use kontiki_values::position::ScanPosition;
use kontiki_values::{KeyMeta, Row, Store, layout, sizes};

use super::checksums::{add_counters, add_pinned, for_each_dirty, for_each_pinned};
use super::item::{Item, for_each_item, put_low, put_record, read_low, read_record};
use super::stored_incarnation;
use crate::batch::Batch;
use crate::state::databases;
use crate::state::delta_log::free_reply;
use crate::state::export_cache::row_checksum;
use crate::state::field_index::FieldRow;
use crate::state::flush_markers::FlushMarker;
use crate::state::overlay::{Merged, for_each_row};
use crate::state::slots::SlotMeta;
use crate::{MachineError, SlotRows, SlotSums};

/// A staged slot.
#[derive(Clone, Copy)]
struct Staged {
    state: SlotMeta,
    /// The checksum of the slot's data rows. It is maintained incrementally, because a full scan at
    /// the end of the import would stall the group.
    checksum: u128,
}

fn load_staged<S: Store>(
    batch: &Batch<'_, S>,
    slot: Slot,
    incarnation: u64,
) -> Result<Option<Staged>, MachineError> {
    let merged = Merged { store: batch.store, overlay: batch.overlay };
    let Some(row) = merged.get(&layout::staged(slot))? else { return Ok(None) };
    let (_, staged) = read_staged(&row.into_bytes())?;
    Ok(Some(staged).filter(|staged| staged.state.incarnation == incarnation))
}

fn read_staged(row: &Bytes) -> Result<(Slot, Staged), BadBytes> {
    let mut cursor = Cursor::new(row);
    let (slot, state) = SlotMeta::decode(&mut cursor)?;
    let checksum = u128::from_be_bytes(*cursor.array()?);
    Ok((slot, Staged { state, checksum }))
}

fn put_staged<S: Store>(batch: &mut Batch<'_, S>, slot: Slot, staged: Staged) {
    let mut row = Vec::new();
    staged.state.encode(slot, &mut row);
    row.extend_from_slice(&staged.checksum.to_be_bytes());
    batch.overlay.put(layout::staged(slot), row);
}

impl<S: Store> Batch<'_, S> {
    fn try_run(&mut self, operation: impl FnOnce(&mut Self) -> Result<(), MachineError>) {
        let result = operation(self);
        self.check(result);
    }

    /// Deletes the dirty-key rows of `slots`.
    fn delete_dirty_keys(&mut self, slots: &[Slot]) -> Result<(), MachineError> {
        let mut keys = Vec::new();
        let merged = Merged { store: self.store, overlay: self.overlay };
        for_each_dirty(&merged, slots, |_, key, _| {
            keys.push(key.clone());
            Ok(())
        })?;
        keys.into_iter().for_each(|key| self.overlay.delete(key));
        Ok(())
    }

    /// Deletes the staged or pinned completion records and low-water marks of `slots`.
    fn delete_pinned(
        &mut self,
        slots: &[Slot],
        incarnation: impl Fn(&Self, Slot) -> u64,
    ) -> Result<(), MachineError> {
        let mut keys = Vec::new();
        let merged = Merged { store: self.store, overlay: self.overlay };
        let incarnation_of = |slot| Some(incarnation(self, slot));
        for_each_pinned(&merged, slots, incarnation_of, |key, _| {
            keys.push(key.clone());
            Ok(())
        })?;
        keys.into_iter().for_each(|key| self.overlay.delete(key));
        Ok(())
    }

    /// Returns the subset of `slots` that is staged under `incarnation`.
    fn staged_slots(
        &self,
        slots: &[Slot],
        incarnation: u64,
    ) -> Result<BTreeMap<Slot, Staged>, MachineError> {
        let mut by_slot = BTreeMap::new();
        let (Some(&first), Some(&last)) = (slots.first(), slots.last()) else { return Ok(by_slot) };
        let merged = Merged { store: self.store, overlay: self.overlay };
        let (from, to) = layout::staged_range(first, last);
        for_each_row(&merged, from, &to, |_, row| {
            let (slot, staged) = read_staged(row)?;
            if staged.state.incarnation == incarnation && slots.binary_search(&slot).is_ok() {
                by_slot.insert(slot, staged);
            }
            Ok(())
        })?;
        Ok(by_slot)
    }

    /// Deletes a key's staged row, if any, and subtracts it from the counters and the checksum.
    fn unstage(&mut self, staged: &mut Staged, key: &[u8]) -> Result<(), MachineError> {
        let Staged { state, checksum } = staged;
        let position = ScanPosition::of(key);
        let row_key = layout::data(position, state.incarnation, key);
        let old = Merged { store: self.store, overlay: self.overlay }.get(&row_key)?;
        let Some(old) = old.map(Row::into_bytes) else { return Ok(()) };
        let KeyMeta { expires, fields, .. } = KeyMeta::read(&old)?;
        let field_rows = FieldRow::all(expires, fields);
        self.delete_field_rows(field_rows, position.slot(), state.incarnation, key);
        if let Some(expiry) = expires {
            self.delete_expiry(expiry, position.slot(), state.incarnation, key);
        }
        if !PageKey::is_page_key(key) {
            let size = self.check(sizes::key_size(key, &old.clone().into())).unwrap_or_default();
            self.update_size_totals(&row_key, (position.slot(), state.incarnation), size, Ok(0));
        }
        self.overlay.delete(Bytes::copy_from_slice(&row_key));
        self.update_key_counts(position.slot(), state.incarnation, key, -1, 0);
        state.flushed &= !FlushMarker::database_bit(key);
        *state.counter_for(key) = state.counter_for(key).saturating_sub(1);
        *checksum = checksum.wrapping_sub(row_checksum(key, &old));
        Ok(())
    }

    fn stage_item(
        &mut self,
        slots: &[Slot],
        incarnation: u64,
        item: Item<'_>,
    ) -> Result<(), MachineError> {
        let slot = match &item {
            Item::Row { key, .. } | Item::Deleted { key } => Slot::of(key),
            Item::Cleared { slot } | Item::Slot { slot, .. } | Item::NameIndex { slot, .. } => {
                *slot
            }
            Item::Record { record, .. } => record.slot,
            Item::Marker(marker) => marker.slot(),
            Item::Low { .. } | Item::ImportEpoch(_) | Item::ClusterRecord(_) => {
                slots.first().copied().unwrap_or_default()
            }
        };
        let unexpected_slot = || BadBytes::new("migration chunk: unexpected slot");
        slots.binary_search(&slot).map_err(|_| unexpected_slot())?;
        let Some(mut staged) = load_staged(self, slot, incarnation)? else {
            return Err(BadBytes::new("migration chunk: slot is not staged").into());
        };
        match item {
            Item::Row { key, row } => {
                self.unstage(&mut staged, key)?;
                self.update_key_counts(slot, incarnation, key, 1, 0);
                *staged.state.counter_for(key) += 1;
                staged.state.flushed |= FlushMarker::database_bit(key);
                staged.checksum = staged.checksum.wrapping_add(row_checksum(key, row));
                let KeyMeta { expires, fields, .. } = KeyMeta::read(row)?;
                self.put_field_rows(FieldRow::all(expires, fields), slot, incarnation, key);
                if let Some(expiry) = expires {
                    self.put_expiry(expiry, slot, incarnation, key);
                }
                let row_key = layout::data(ScanPosition::of(key), incarnation, key);
                let row_key = Bytes::copy_from_slice(&row_key);
                let row = Bytes::copy_from_slice(row);
                if !PageKey::is_page_key(key) {
                    let size = sizes::key_size(key, &row.clone().into());
                    self.update_size_totals(&row_key, (slot, incarnation), 0, size);
                }
                self.overlay.put(row_key, row);
            }
            Item::Deleted { key } => self.unstage(&mut staged, key)?,
            Item::Cleared { slot } => {
                let mut keys = Vec::new();
                let merged = Merged { store: self.store, overlay: self.overlay };
                let (from, to) = layout::data_of(slot, incarnation);
                for_each_row(&merged, from, &to, |key, _| {
                    keys.push(layout::read_data_key(key)?.2);
                    Ok(())
                })?;
                keys.iter().try_for_each(|key| self.unstage(&mut staged, key))?;
            }
            Item::Slot { version, deleted, .. } => {
                staged.state = SlotMeta { version, deleted, ..staged.state };
                self.tables.markers.remove_slot(slot, self.overlay);
            }
            Item::NameIndex { primary, rebuild, .. } => {
                staged.state = SlotMeta { primary, rebuild, ..staged.state };
            }
            Item::ImportEpoch(epoch) => self.raise_import_epoch(epoch),
            Item::ClusterRecord(record) => self.adopt_record(&record),
            // Markers need no staging, since nothing reads them until the slot is served.
            Item::Marker(marker) => self.tables.markers.insert(marker, self.overlay),
            Item::Low { client, low, until } => {
                let mut row = Vec::new();
                put_low(&mut row, low, until);
                self.overlay.put(layout::pinned_low_key(slot, incarnation, client), row);
            }
            Item::Record { client, record, reply } => {
                let mut row = Vec::new();
                put_record(&mut row, &record, reply);
                let key = layout::pinned_key(slot, incarnation, client, record.seq);
                self.overlay.put(key, row);
            }
        }
        put_staged(self, slot, staged);
        Ok(())
    }

    /// Merges the staged low-water marks and completion records into the client table.
    fn merge_pinned(&mut self, slots: &[Slot], incarnation: u64) -> Result<(), MachineError> {
        let now = self.tables.log_time;
        let merged = Merged { store: self.store, overlay: self.overlay };
        let (mut lows, mut records) = (Vec::new(), Vec::new());
        for_each_pinned(
            &merged,
            slots,
            |_| Some(incarnation),
            |key, row| {
                let (client, seq) = layout::read_pinned_key(key)?;
                let mut cursor = Cursor::new(row);
                if seq.is_none() {
                    lows.push((client, read_low(&mut cursor)?.0));
                } else {
                    let (record, reply) = read_record(&mut cursor)?;
                    records.push((client, record, reply.map(Bytes::copy_from_slice)));
                }
                Ok(())
            },
        )?;
        let Self { tables, overlay, delta_log, .. } = self;
        for (id, low) in lows {
            let client = tables.clients.get_or_create(id);
            if client.raise_low(low, now, |record| free_reply(id, record, overlay)) {
                delta_log.log_low_mark(id, low, now);
            }
        }
        for (id, record, reply) in records {
            let client = tables.clients.get_or_create(id);
            if now > record.deadline || record.seq < client.low(now) {
                continue;
            }
            let has_row = record.has_reply_row();
            if let Some(reply) = reply {
                overlay.put(layout::reply(id, record.seq, record.slot), reply);
            }
            delta_log.log_record(id, None, &record, now);
            if let Some(dead) = client.complete(record).filter(|_| !has_row) {
                free_reply(id, &dead, overlay);
            }
        }
        Ok(())
    }

    fn activate_slots(&mut self, slots: &[Slot], incarnation: u64) -> Result<(), MachineError> {
        let staged = self.staged_slots(slots, incarnation)?;
        if staged.len() < slots.len() {
            return Err(BadBytes::new("cannot activate a slot that is not staged").into());
        }
        for (slot, Staged { state, .. }) in staged {
            // Rows of earlier incarnations become garbage.
            let before = self.tables.slots.get(slot);
            let has_garbage = before.has_garbage || before.rows() > 0;
            self.tables.slots.install(slot, SlotMeta { has_garbage, ..state });
            self.overlay.delete(layout::staged(slot));
        }
        let merged = Merged { store: self.store, overlay: self.overlay };
        databases::load_markers(&mut self.tables.slots, |key| merged.get(key))?;
        self.overlay.key_lists.get_mut().clear();
        self.merge_pinned(slots, incarnation)?;
        self.delete_pinned(slots, |_, _| incarnation)
    }

    fn retire_slot(&mut self, slot: Slot, incarnation: u64) -> Result<(), MachineError> {
        let live = *self.tables.slots.get(slot);
        if live.incarnation >> 32 == incarnation >> 32 {
            self.tables.slots.flush(slot);
        } else if load_staged(self, slot, incarnation)?.is_some() {
            self.overlay.delete(layout::staged(slot));
            // Advance past the staged incarnation, which turns its rows into garbage.
            let state =
                SlotMeta { incarnation: incarnation + 1, has_garbage: true, flushed: 0, ..live };
            self.tables.slots.install(slot, state);
        }
        Ok(())
    }

    fn pin_all(&mut self, slots: &[Slot]) -> Result<(), MachineError> {
        let now = self.tables.log_time;
        let first = slots.first().copied().unwrap_or_default();
        let mut rows = Vec::new();
        for (id, client) in self.tables.clients.sorted() {
            if WriteRound::is_client(id) {
                continue;
            }
            if let Some((low, until)) = client.low_mark(now) {
                let mut row = Vec::new();
                put_low(&mut row, low, until);
                let incarnation = self.tables.slots.get(first).incarnation;
                rows.push((layout::pinned_low_key(first, incarnation, id), row));
            }
            for record in client.records(now) {
                if slots.binary_search(&record.slot).is_err() {
                    continue;
                }
                let merged = Merged { store: self.store, overlay: self.overlay };
                let reply = match record.has_reply_row() {
                    true => {
                        let reply = merged.get(&layout::reply(id, record.seq, record.slot))?;
                        reply.map(Row::into_bytes)
                    }
                    false => None,
                };
                let mut row = Vec::new();
                put_record(&mut row, record, reply.as_deref());
                let incarnation = self.tables.slots.get(record.slot).incarnation;
                rows.push((layout::pinned_key(record.slot, incarnation, id, record.seq), row));
            }
        }
        rows.into_iter().for_each(|(key, row)| self.overlay.put(key, row));
        Ok(())
    }
}

impl<S: Store> SlotRows for Batch<'_, S> {
    fn are_kept(&self, slots: &[Slot]) -> bool {
        let is_listed = |slot| slots.binary_search(&slot).is_ok();
        self.locks.pins(is_listed) && !injected(InjectedBug::FrozenWhileHeld)
    }

    fn open(&mut self, slots: &[Slot], incarnation: u32) {
        for slot in slots {
            let state =
                SlotMeta { incarnation: stored_incarnation(incarnation), ..SlotMeta::default() };
            put_staged(self, *slot, Staged { state, checksum: 0 });
            // Markers from an earlier stay or import have missed the writes since.
            self.tables.markers.remove_slot(*slot, self.overlay);
        }
    }

    fn stage(&mut self, slots: &[Slot], incarnation: u32, payload: &[u8]) -> Result<(), BadBytes> {
        for_each_item(payload, |item| {
            match self.stage_item(slots, stored_incarnation(incarnation), item) {
                Err(MachineError::State(error)) => return Err(error),
                result => {
                    self.check(result);
                }
            }
            Ok(())
        })?;
        self.trim_markers();
        Ok(())
    }

    fn staged_sums(&self, slots: &[Slot], incarnation: u32) -> SlotSums {
        let mut checksums = SlotSums::default();
        let merged = Merged { store: self.store, overlay: self.overlay };
        let incarnation = stored_incarnation(incarnation);
        let staged = self.check(self.staged_slots(slots, incarnation)).unwrap_or_default();
        for (slot, Staged { state, checksum }) in &staged {
            checksums.keys += state.keys;
            checksums.rows = checksums.rows.wrapping_add(*checksum);
            add_counters(&mut checksums, *slot, state);
        }
        let incarnation_of = |slot| staged.get(&slot).map(|_| incarnation);
        self.check(add_pinned(&mut checksums, &merged, slots, incarnation_of));
        checksums
    }

    fn activate(&mut self, slots: &[Slot], incarnation: u32, time: LogTime) {
        self.slots_changed = true;
        self.tables.log_time = self.tables.log_time.max(time);
        self.try_run(|batch| batch.activate_slots(slots, stored_incarnation(incarnation)));
        self.recount_databases();
    }

    fn retire(&mut self, slots: &[Slot], incarnation: u32) {
        self.slots_changed = true;
        let incarnation = stored_incarnation(incarnation);
        self.try_run(|batch| {
            // The dropped incarnation is either staged, or live and possibly flushed since.
            batch.delete_pinned(slots, |batch, slot| {
                let live = batch.tables.slots.get(slot).incarnation;
                if live >> 32 == incarnation >> 32 { live } else { incarnation }
            })?;
            slots.iter().try_for_each(|slot| batch.retire_slot(*slot, incarnation))
        });
        self.recount_databases();
    }

    fn pin(&mut self, slots: &[Slot]) {
        self.try_run(|batch| batch.pin_all(slots));
    }

    fn unpin(&mut self, slots: &[Slot]) {
        self.try_run(|batch| {
            batch.delete_pinned(slots, |batch, slot| batch.tables.slots.get(slot).incarnation)
        });
    }

    fn untrack(&mut self, slots: &[Slot]) {
        slots.iter().for_each(|slot| self.export_cache.remove(*slot));
        self.try_run(|batch| batch.delete_dirty_keys(slots));
    }
}
