//! Incremental garbage collection of dead rows.
//!
//! `FLUSHALL` advances every slot to a new incarnation, which turns its rows into garbage. Dropping
//! a migrated slot does the same. Each following commit deletes some of the dead rows. They are
//! invisible to reads, counts and hashes, so replicas need not agree on the progress.

use std::collections::BTreeSet;

use bytes::Bytes;
use kontiki_types::Slot;
use kontiki_types::injection::{InjectedBug, injected};
use kontiki_values::KeyMeta;
use kontiki_values::{Row, Rules, Store, layout};

use crate::MachineError;
use crate::state::delta_log::Tables;
use crate::state::expiry_stats::Expiring;
use crate::state::field_index::{FieldRow, is_field_row};
use crate::state::overlay::{Merged, Overlay, Rows};
use crate::state::scan::ReadPacer;

/// The base number of rows deleted per commit. Each entry in the commit adds [`PER_ENTRY`].
pub(crate) const PER_COMMIT: usize = 16;
/// Rows deleted per entry. More than an entry writes, so that garbage shrinks under any load.
pub(crate) const PER_ENTRY: usize = 4;

/// The approximate limit on bytes read per commit. A row must be read to be deleted, and clients
/// wait for the commit.
const BYTES_MAX: usize = 512 << 10;

/// The maximum number of range reads per commit. Each costs as much as dozens of rows, even if it
/// is empty.
const READS_MAX: usize = 8;

/// The maximum number of slots covered by one range read.
const SLOTS_PER_READ: usize = 512;

/// The garbage collector's remaining work and progress.
#[derive(Debug)]
pub(crate) struct GarbageCollector {
    slots: BTreeSet<Slot>,
    /// Whether old generations of the expiry index may still have rows.
    has_old_expiries: bool,
    /// The row key at which collection resumes. Resuming there saves an LSM engine from stepping
    /// over the tombstones that it has just written.
    cursor: Option<Vec<u8>>,
    /// The number of rows deleted since the machine was opened.
    deleted: u64,
    /// Whether the driver schedules all collection, so that applying entries does none.
    pub(crate) is_deferred: bool,
}

impl GarbageCollector {
    pub(crate) fn new(tables: &Tables) -> Self {
        let with_garbage = tables.slots.used().filter(|(_, state)| state.has_garbage);
        Self {
            slots: with_garbage.map(|(slot, _)| slot).collect(),
            has_old_expiries: tables.generation > 0,
            cursor: None,
            deleted: 0,
            is_deferred: false,
        }
    }

    /// Returns the number of slots that may have dead rows, and the number of rows deleted since
    /// the machine was opened.
    pub(crate) fn counts(&self) -> (usize, u64) {
        (self.slots.len(), self.deleted)
    }

    /// Rebuilds the work list after a flush or an ownership change.
    pub(crate) fn rescan(&mut self, tables: &Tables) {
        let cursor = self.cursor.take();
        let first = self.slots.first().copied();
        *self = Self { deleted: self.deleted, is_deferred: self.is_deferred, ..Self::new(tables) };
        self.cursor = cursor.filter(|_| self.slots.first().copied() == first);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.slots.is_empty() && !self.has_old_expiries
    }

    /// Deletes up to `limit` dead rows.
    pub(crate) fn collect(
        &mut self,
        limit: usize,
        store: &impl Store,
        tables: &mut Tables,
        overlay: &mut Overlay,
        rules: Rules,
    ) -> Result<(), MachineError> {
        let (mut remaining, mut bytes) = (limit, 0);
        let mut pacer = ReadPacer::START;
        for _ in 0..READS_MAX {
            if remaining == 0 || bytes >= BYTES_MAX || self.is_empty() {
                break;
            }
            let batch_size = remaining.min(pacer.rows());
            let chunk = match self.next_slot_range(tables) {
                Some(range) => self.collect_data(range, batch_size, store, tables, overlay)?,
                None => self.collect_expiries(batch_size, store, tables, overlay)?,
            };
            // In earlier versions, dead rows of the expiry index affect the results of entries.
            if rules.live_expiries_only() {
                chunk.iter().try_for_each(|(key, row)| {
                    delete_deadlines(key, row, store, tables, overlay)
                })?;
            }
            pacer.observe(&chunk);
            remaining -= chunk.len();
            bytes += chunk.iter().map(|(_, row)| row.weight()).sum::<usize>();
        }
        Ok(())
    }

    /// Returns the next range of slots to collect. It spans several slots only if none of them has
    /// live rows or earlier deletions.
    fn next_slot_range(&self, tables: &Tables) -> Option<(Slot, Slot)> {
        let is_empty = |slot| {
            let slot = Slot::new(slot).filter(|slot| tables.slots.get(*slot).rows() == 0);
            slot.is_some_and(|slot| !tables.slots.is_swept(slot))
        };
        let first = *self.slots.first()?;
        let mut last = first;
        for next in self.slots.iter().take(SLOTS_PER_READ) {
            if !(last.get()..=next.get()).all(is_empty) {
                break;
            }
            last = *next;
        }
        Some((first, last))
    }

    /// Reads up to `limit` rows from a range of slots, deletes the dead ones, and returns all rows
    /// read.
    fn collect_data(
        &mut self,
        (first, last): (Slot, Slot),
        limit: usize,
        store: &impl Store,
        tables: &mut Tables,
        overlay: &mut Overlay,
    ) -> Result<Vec<(Bytes, Row)>, MachineError> {
        let ignores_incarnation = injected(InjectedBug::DeleterWithoutIncarnation);
        let (start, _) = layout::data_of(first, tables.slots.swept_upto(first));
        let end = match ignores_incarnation {
            true => layout::data_slot_end(last),
            false => layout::data_before(last, tables.slots.get(last).incarnation).1,
        };
        let chunk =
            Merged { store, overlay }.range(self.cursor.as_ref().unwrap_or(&start), &end, limit)?;
        for (key, _) in &chunk {
            let (slot, incarnation, _) = layout::read_data_key(key)?;
            if ignores_incarnation || incarnation < tables.slots.get(slot).incarnation {
                overlay.delete(key);
                tables.slots.mark_swept(slot, incarnation);
                self.deleted += 1;
                self.cursor = Some(layout::successor(key));
            } else {
                // The row is staged by an import, and so is the rest of its slot.
                self.cursor = Some(layout::data_slot_end(slot));
            }
        }
        // Slots before the resume position are clean. After a short read, the whole range is.
        let cursor = self.cursor.as_deref().filter(|_| chunk.len() == limit);
        let cursor_slot = cursor.and_then(layout::data_slot);
        let is_clean = |slot: &Slot| {
            *slot <= last && cursor_slot.is_none_or(|cursor_slot| *slot < cursor_slot)
        };
        while let Some(slot) = self.slots.first().copied().filter(is_clean) {
            self.slots.remove(&slot);
            tables.slots.mark_clean(slot);
        }
        if self.slots.first().is_none_or(|slot| *slot > last) {
            self.cursor = None;
        }
        Ok(chunk)
    }

    /// Deletes and returns up to `limit` rows of old generations of the expiry index.
    fn collect_expiries(
        &mut self,
        limit: usize,
        store: &impl Store,
        tables: &Tables,
        overlay: &mut Overlay,
    ) -> Result<Vec<(Bytes, Row)>, MachineError> {
        let (start, end) = layout::expiry_before_generation(tables.generation);
        let chunk =
            Merged { store, overlay }.range(self.cursor.as_ref().unwrap_or(&start), &end, limit)?;
        self.deleted += chunk.len() as u64;
        chunk.iter().for_each(|(key, _)| overlay.delete(key));
        self.has_old_expiries = chunk.len() == limit;
        self.cursor =
            chunk.last().filter(|_| self.has_old_expiries).map(|(last, _)| layout::successor(last));
        Ok(chunk)
    }
}

/// Deletes the index rows of a data row if it is dead. Otherwise the sweep would delete them, all in
/// one entry if they share a deadline.
fn delete_deadlines(
    row_key: &[u8],
    row: &Row,
    store: &impl Store,
    tables: &mut Tables,
    overlay: &mut Overlay,
) -> Result<(), MachineError> {
    let Some(((incarnation, key), slot)) =
        layout::split_data_key(row_key).zip(layout::data_slot(row_key))
    else {
        return Ok(());
    };
    if incarnation >= tables.slots.get(slot).incarnation || layout::is_page(row_key) {
        return Ok(());
    }
    let KeyMeta { expires, fields, .. } = row.meta()?;
    for due in FieldRow::all(expires, fields).map(|row| row.due).chain(expires) {
        let indexed = layout::expiry_key(tables.generation, due.0, slot, incarnation, key);
        let Some(value) = Merged { store, overlay }.get(&indexed)? else { continue };
        if !is_field_row(&value) {
            tables.slots.expiry_totals.remove(
                &indexed,
                (slot, incarnation),
                Expiring::single(due.0),
                false,
            );
        }
        overlay.delete(indexed);
    }
    Ok(())
}
