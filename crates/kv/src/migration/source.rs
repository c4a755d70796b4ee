//! Slot export: the reads that the source's leader performs between entries.

use std::collections::BTreeMap;

use bytes::Bytes;
use kontiki_commands::command::record::ClusterRecord;
use kontiki_types::{Index, Slot};
use kontiki_values::encoding::{BadBytes, Cursor};
use kontiki_values::page_key::PageKey;
use kontiki_values::position::ScanPosition;
use kontiki_values::{Store, layout};

use super::checksums::{add_counters, add_pinned, for_each_dirty};
use super::item::{Item, read_low, read_record};
use super::{SlotChanges, SlotPiece};
use crate::state::export_cache::row_checksum;
use crate::state::overlay::Rows;
use crate::state::scan::LiveRow;
use crate::state::watch_markers::Marker;
use crate::{Machine, MachineError, SlotSums};

/// Rows per range read. Kept small, because a row may be megabytes.
const ROWS_PER_READ: usize = 16;

/// The maximum size of one entry's changes, unless they are a single row. An entry's changes are
/// never split across chunks.
const ENTRY_CHANGES_BYTES_MAX: usize = 128 << 20;

impl<S: Store> Machine<S> {
    /// Exports about `bytes_max` bytes of the data rows of `slots`, at least one row. `from` is
    /// empty for the first chunk, and otherwise the previous chunk's `next`.
    ///
    /// # Errors
    /// Returns a [`MachineError`] if the state cannot be read.
    pub fn export_rows(
        &self,
        slots: &[Slot],
        from: &Bytes,
        bytes_max: usize,
    ) -> Result<SlotPiece, MachineError> {
        let mut out = Vec::with_capacity(bytes_max + bytes_max / 8);
        let cursor = Some(&from[..]).filter(|cursor| !cursor.is_empty());
        let next = self.scan_slots(slots, cursor, bytes_max, |row| {
            Item::Row { key: &row.key, row: &row.row.to_bytes() }.encode(&mut out);
            Ok(())
        })?;
        if out.len() < bytes_max / 2 {
            out.shrink_to_fit();
        }
        Ok(SlotPiece { payload: self.finish_chunk(out), next })
    }

    /// Exports the current state of the keys in `slots` that were modified by entries after
    /// `after`, oldest change first. Returns about `bytes_max` bytes, and at least one key if any
    /// is dirty.
    ///
    /// # Errors
    /// Returns a [`MachineError`] if the state cannot be read.
    pub fn export_changes(
        &self,
        slots: &[Slot],
        after: Index,
        bytes_max: usize,
    ) -> Result<SlotChanges, MachineError> {
        let mut changes: Vec<(Index, Slot, Option<Bytes>)> = Vec::new();
        // Use the cached dirty keys where possible, and scan the dirty-key table for the other
        // slots.
        let mut uncached = Vec::new();
        for slot in slots {
            let Some(cached) = self.export_cache().changes(*slot, after) else {
                uncached.push(*slot);
                continue;
            };
            // Keep only the last change of each key.
            let mut last = BTreeMap::new();
            last.extend(cached.map(|(index, key)| (key.clone(), *index)));
            changes.extend(last.into_iter().map(|(key, index)| (index, *slot, key)));
        }
        for_each_dirty(&self.merged(), &uncached, |slot, key, row| {
            let index = Index(Cursor::new(row).u64()?);
            if index > after {
                let is_key = key.first() == Some(&layout::CHANGED);
                changes.push((index, slot, is_key.then(|| key.slice(3..))));
            }
            Ok(())
        })?;
        // Within an entry, a slot's flush sorts before its keys.
        changes.sort();
        let mut out = Vec::new();
        let (mut upto, mut taken) = (self.applied().index, changes.len());
        let (mut entry_index, mut entry_offset) = (Index(0), 0);
        for (position, (index, slot, key)) in changes.iter().enumerate() {
            let previous = position
                .checked_sub(1)
                .and_then(|position| changes.get(position))
                .map(|(index, ..)| *index);
            // End a chunk only between entries, so that `upto` is exact.
            if out.len() >= bytes_max && previous.is_some_and(|previous| previous < *index) {
                (upto, taken) = (previous.unwrap_or(after), position);
                break;
            }
            if *index > entry_index {
                (entry_index, entry_offset) = (*index, out.len());
            } else if out.len() - entry_offset > ENTRY_CHANGES_BYTES_MAX {
                let payload = Bytes::new();
                return Ok(SlotChanges {
                    payload,
                    upto: after,
                    left_keys: u64::MAX,
                    bytes_per_key: 1,
                });
            }
            let Some(key) = key else {
                Item::Cleared { slot: *slot }.encode(&mut out);
                continue;
            };
            let incarnation = self.state.tables.slots.get(*slot).incarnation;
            let row = self.merged().get(&layout::data(ScanPosition::of(key), incarnation, key))?;
            match &row {
                Some(row) => Item::Row { key, row: &row.to_bytes() }.encode(&mut out),
                None => Item::Deleted { key }.encode(&mut out),
            }
        }
        let bytes_per_key = out.len().checked_div(taken).unwrap_or(0) as u64;
        let left_keys = (changes.len() - taken) as u64;
        Ok(SlotChanges { payload: self.finish_chunk(out), upto, left_keys, bytes_per_key })
    }

    /// Exports the state that is sent only after the freeze: version counters, the pinned
    /// low-water marks and completion records, and watch markers. `from` and `bytes_max` are as in
    /// [`Machine::export_rows`].
    ///
    /// # Errors
    /// Returns a [`MachineError`] if the state cannot be read.
    pub fn export_closing(
        &self,
        slots: &[Slot],
        from: &Bytes,
        bytes_max: usize,
    ) -> Result<SlotPiece, MachineError> {
        let mut out = Vec::new();
        if from.is_empty() {
            // The epoch cannot change while a slot is frozen, so the target gets the current one.
            if self.import_epoch() > 0 {
                Item::ImportEpoch(self.import_epoch()).encode(&mut out);
            }
            // A later record is acknowledged only once the group that serves these slots has it.
            if self.record().version > 0 {
                Item::ClusterRecord(ClusterRecord::clone(self.record())).encode(&mut out);
            }
            for slot in slots {
                let state = self.state.tables.slots.get(*slot);
                let (version, deleted) = (state.version, state.deleted);
                Item::Slot { slot: *slot, version, deleted }.encode(&mut out);
                let (primary, rebuild) = (state.primary, state.rebuild);
                if (primary, rebuild) != (0, 0) {
                    Item::NameIndex { slot: *slot, primary, rebuild }.encode(&mut out);
                }
            }
        }
        let (Some(&first), Some(&last)) = (slots.first(), slots.last()) else {
            return Ok(SlotPiece { payload: self.finish_chunk(out), next: None });
        };
        let markers = layout::watch_markers(first, last);
        let ranges = layout::pinned_ranges(first, last).into_iter().chain([markers.clone()]);
        self.build_chunk(out, ranges, from, bytes_max, |key, row, out| {
            if *key >= markers.0 {
                let marker = Marker::decode(&mut Cursor::new(row))?;
                if slots.binary_search(&marker.slot()).is_ok() {
                    Item::Marker(marker).encode(out);
                }
                return Ok(());
            }
            let (slot, incarnation) = layout::read_pinned_slot(key)?;
            let is_exported = slots.binary_search(&slot).is_ok()
                && self.state.tables.slots.get(slot).incarnation == incarnation;
            if is_exported { put_pinned(key, row, out) } else { Ok(()) }
        })
    }

    /// Turns encoded items into a chunk, by filling in the group's cluster version.
    fn finish_chunk(&self, mut items: Vec<u8>) -> Bytes {
        if let Some(cluster_version) = items.first_mut() {
            *cluster_version = self.cluster_version().get();
        }
        items.into()
    }

    /// Builds a chunk by appending to `out` the rows in the ascending `ranges` that follow `from`.
    fn build_chunk(
        &self,
        mut out: Vec<u8>,
        ranges: impl Iterator<Item = (Vec<u8>, Vec<u8>)>,
        from: &Bytes,
        bytes_max: usize,
        put: impl Fn(&Bytes, &[u8], &mut Vec<u8>) -> Result<(), BadBytes>,
    ) -> Result<SlotPiece, MachineError> {
        for (first, end) in ranges {
            let mut cursor =
                if from.is_empty() { first } else { first.max(layout::successor(from)) };
            while cursor < end {
                let chunk = self.merged().range(&cursor, &end, ROWS_PER_READ)?;
                for (key, row) in &chunk {
                    put(key, &row.to_bytes(), &mut out)?;
                    if out.len() >= bytes_max {
                        let next = Some(key.clone());
                        return Ok(SlotPiece { payload: self.finish_chunk(out), next });
                    }
                }
                match chunk.last() {
                    Some((last, _)) if chunk.len() == ROWS_PER_READ => {
                        cursor = layout::successor(last)
                    }
                    _ => break,
                }
            }
        }
        Ok(SlotPiece { payload: self.finish_chunk(out), next: None })
    }

    /// Returns the checksums of the frozen `slots`, including their pinned state. Scans every slot
    /// that [`Machine::advance_checksums`] has not completed.
    ///
    /// # Errors
    /// Returns a [`MachineError`] if the state cannot be read.
    pub fn live_checksums(&self, slots: &[Slot]) -> Result<SlotSums, MachineError> {
        let (mut checksums, mut uncounted) = (SlotSums::default(), Vec::new());
        for slot in slots {
            match self.cached_checksums(*slot)? {
                Some(cached) => {
                    checksums.keys += cached.keys;
                    checksums.rows = checksums.rows.wrapping_add(cached.rows);
                }
                None => uncounted.push(*slot),
            }
            add_counters(&mut checksums, *slot, self.state.tables.slots.get(*slot));
        }
        self.scan_slots(&uncounted, None, usize::MAX, |LiveRow { key, row, .. }| {
            checksums.keys += u64::from(!PageKey::is_page_key(key));
            checksums.rows = checksums.rows.wrapping_add(row_checksum(key, &row.to_bytes()));
            Ok(())
        })?;
        let incarnation_of = |slot| Some(self.state.tables.slots.get(slot).incarnation);
        add_pinned(&mut checksums, &self.merged(), slots, incarnation_of)?;
        Ok(checksums)
    }
}

/// Encodes a pinned row as a chunk item.
fn put_pinned(key: &[u8], row: &[u8], out: &mut Vec<u8>) -> Result<(), BadBytes> {
    let mut cursor = Cursor::new(row);
    let (client, seq) = layout::read_pinned_key(key)?;
    match seq {
        Some(_) => {
            let (record, reply) = read_record(&mut cursor)?;
            Item::Record { client, record, reply }.encode(out);
        }
        None => {
            let (low, until) = read_low(&mut cursor)?;
            Item::Low { client, low, until }.encode(out);
        }
    }
    Ok(())
}
