//! Incremental checksumming of migrating slots on the source (see [`ExportCache`]).

use kontiki_types::Slot;
use kontiki_values::page_key::PageKey;
use kontiki_values::position::ScanPosition;
use kontiki_values::{Store, layout};

use crate::state::export_cache::{CachedSlot, ExportCache, ScanProgress, row_checksum};
use crate::{Machine, MachineError, SlotSums};

impl<S: Store> Machine<S> {
    /// Checksums about `bytes_max` more bytes of the exporting `slots`. Returns whether the
    /// checksums are complete, so that [`Machine::live_checksums`] need not scan the rows.
    ///
    /// # Errors
    /// Returns a [`MachineError`] if the state cannot be read.
    pub fn advance_checksums(
        &mut self,
        slots: &[Slot],
        bytes_max: usize,
    ) -> Result<bool, MachineError> {
        let is_tracked =
            |slot| self.ownership().is_some_and(|ownership| ownership.is_tracked(slot));
        if !slots.iter().all(|slot| is_tracked(*slot)) {
            return Ok(false);
        }
        // Take the cache out, so that an error discards it.
        let mut export_cache = core::mem::take(self.export_cache_mut());
        let is_complete = self.update_checksums(slots, &mut export_cache, bytes_max)?;
        *self.export_cache_mut() = export_cache;
        Ok(is_complete)
    }

    /// Adds the modified rows to the checksums, then continues the scan.
    fn update_checksums(
        &self,
        slots: &[Slot],
        export_cache: &mut ExportCache,
        bytes_max: usize,
    ) -> Result<bool, MachineError> {
        let applied = self.applied().index;
        let mut incomplete = Vec::new();
        for &slot in slots {
            let cached = export_cache.0.entry(slot).or_insert_with(|| CachedSlot::new(applied));
            let incarnation = self.state.tables.slots.get(slot).incarnation;
            while let Some(key) = cached.pending.pop_first() {
                let row_key = layout::data(ScanPosition::of(&key), incarnation, &key);
                if let Some(row) = self.merged().get(&row_key)? {
                    cached.add(&key, &row.into_bytes());
                }
            }
            if cached.progress != ScanProgress::Complete {
                incomplete.push(slot);
            }
        }
        let Some(first) = incomplete.first().and_then(|first| export_cache.0.get(first)) else {
            return Ok(true);
        };
        let cursor = match &first.progress {
            ScanProgress::UpTo(cursor) => Some(cursor.clone()).filter(|cursor| !cursor.is_empty()),
            ScanProgress::Complete => None,
        };
        let cursor = self.scan_slots(&incomplete, cursor.as_deref(), bytes_max, |row| {
            // If a slot's scan was restarted, later slots may already be checksummed.
            match export_cache.0.get_mut(&row.slot) {
                Some(cached) if !cached.has_scanned(&row.row_key) => {
                    cached.add(&row.key, &row.row.to_bytes())
                }
                _ => {}
            }
            Ok(())
        })?;
        let cursor_slot = cursor.as_deref().and_then(layout::data_slot);
        for slot in incomplete
            .iter()
            .take_while(|slot| cursor_slot.is_none_or(|cursor_slot| **slot <= cursor_slot))
        {
            let Some(cached) = export_cache.0.get_mut(slot) else { continue };
            let progress = match &cursor {
                Some(cursor) if Some(*slot) == cursor_slot => ScanProgress::UpTo(cursor.to_vec()),
                _ => ScanProgress::Complete,
            };
            if cached.progress < progress {
                cached.progress = progress;
            }
        }
        Ok(cursor.is_none())
    }

    /// Returns the checksum of a slot's data rows, if its scan is complete.
    pub(super) fn cached_checksums(&self, slot: Slot) -> Result<Option<SlotSums>, MachineError> {
        let export_cache = self.export_cache();
        let Some(cached) =
            export_cache.0.get(&slot).filter(|entry| entry.progress == ScanProgress::Complete)
        else {
            return Ok(None);
        };
        let incarnation = self.state.tables.slots.get(slot).incarnation;
        let mut checksums = SlotSums { keys: cached.keys, rows: cached.rows, records: 0 };
        for key in &cached.pending {
            let row_key = layout::data(ScanPosition::of(key), incarnation, key);
            if let Some(row) = self.merged().get(&row_key)? {
                checksums.keys += u64::from(!PageKey::is_page_key(key));
                checksums.rows = checksums.rows.wrapping_add(row_checksum(key, &row.into_bytes()));
            }
        }
        Ok(Some(checksums))
    }
}
