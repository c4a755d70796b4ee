//! Page writes and lazy deletion for large collections.
//!
//! Deleting a collection leaves its pages in place, because deleting a million elements at once
//! would stall the group. Instead, a tombstone row is written among the pages of its generation.
//! The tombstone has an expiry in the past, so it appears in the expiry index, and each following
//! entry collects some of the pages (see [`expiry`](crate::expiry)). The remaining pages are thus a
//! function of the log, and migration and consistency checks treat them like any other rows.

use kontiki_commands::{AccessMut, EventClass};
use kontiki_types::injection::{InjectedBug, injected};
use kontiki_types::{LogTime, Slot};
use kontiki_values::collection::pages::PageLocation;
use kontiki_values::layer::KeyedRow;
use kontiki_values::layout::{self, ExpiryKey, Header, successor};
use kontiki_values::page_key::PageKey;
use kontiki_values::position::ScanPosition;
use kontiki_values::{KeyMeta, Kind, Row, Store, Value};

use super::{Batch, dirty_keys};
use crate::MachineError;
use crate::state::overlay::{Merged, Rows};
use crate::state::scan::ReadPacer;

/// The page number of a generation's tombstone. No tree node uses it.
const TOMBSTONE_PAGE: u64 = u64::MAX;

/// The resume position of page collection: the tombstone and slot incarnation, and the row key
/// after the last deleted page.
///
/// Resuming there saves an LSM engine from stepping over the rows that it has just deleted. The
/// position is a replica-local cache: a scan from the start finds the same pages.
pub(crate) type PageGcCursor = Option<((PageKey, u64), Vec<u8>)>;

impl<S: Store> Batch<'_, S> {
    /// Writes the dirty pages of `value`, which replaces the value under `row_key` whose pages are
    /// `old_location`. Returns the value to store, and the location of its pages.
    pub(super) fn put_pages(
        &mut self,
        slot: Slot,
        row_key: &[u8],
        value: Value,
        old_location: Option<PageLocation>,
        version: u64,
    ) -> (Value, Option<PageLocation>) {
        let mut changes = Vec::new();
        // A migrating slot must track every dirty page, so its writes are not deferred.
        let may_defer = !self.is_tracked(slot);
        let paged = value.into_pages(
            (slot, old_location),
            version,
            may_defer,
            self.rules,
            &mut |page, change| {
                changes.push((page, change));
            },
        );
        for (page, change) in changes {
            let generation = paged.location.map_or(0, |location| location.generation);
            self.put_page(
                PageKey { slot, generation, page },
                change.node.map(Row::Page),
                change.is_new,
            );
        }
        self.tombstone_pages(slot, row_key, old_location, paged.location);
        if paged.is_deferred {
            self.overlay.defer_pages(row_key);
        }
        (paged.value, paged.location)
    }

    pub(super) fn put_page(&mut self, page: PageKey, row: Option<Row>, is_new: bool) {
        if !injected(InjectedBug::PageUntracked) {
            dirty_keys::mark_dirty(self, page.slot, &page.to_bytes());
        }
        let incarnation = self.tables.slots.get(page.slot).incarnation;
        let row_key = &*layout::page(page, incarnation);
        match row {
            Some(row) => {
                let is_counted = is_new && !injected(InjectedBug::PageUncounted);
                self.tables.slots.count_pages(page.slot, i64::from(is_counted));
                self.overlay.put(row_key, row);
            }
            None => {
                self.tables.slots.count_pages(page.slot, -1);
                self.overlay.delete(row_key);
            }
        }
    }

    /// Renames a live, paged collection within its slot, to which its pages belong.
    pub(super) fn move_root_row(&mut self, from: &[u8], to: &[u8]) -> Option<()> {
        let (source, target) = (ScanPosition::of(from), ScanPosition::of(to));
        if source.slot() != target.slot() {
            return None;
        }
        let (meta, row) = self.row(source, from).filter(|(meta, _)| meta.location.is_some())?;
        let root_row = layout::value(&row.to_row()?.into_bytes());
        let written = self.overlay.write_pages(row.key());
        self.check(written)?;
        self.delete_field_rows_of(from, &meta);
        let dead_pages = meta.location.filter(|_| injected(InjectedBug::DeathForRename));
        self.remove_row(from, meta.expires, dead_pages);
        self.put_root_row(target, to, meta, &root_row, |_, _| meta.location);
        Some(())
    }

    /// Copies a live, paged collection row by row. Decoded, short elements would take many times
    /// their size.
    pub(super) fn copy_paged(&mut self, from: &[u8], to: &[u8]) -> Option<()> {
        let (source, target) = (ScanPosition::of(from), ScanPosition::of(to));
        let (meta, row) = self.row(source, from).filter(|_| from != to)?;
        let generation = meta.location?.generation;
        let root_row = layout::value(&row.to_row()?.into_bytes());
        let written = self.overlay.write_pages(row.key());
        self.check(written)?;
        self.put_root_row(target, to, meta, &root_row, |batch, version| {
            let copied = batch.copy_generation(source.slot(), generation, (target.slot(), version));
            batch.check(copied);
            Some(PageLocation::first(version))
        });
        Some(())
    }

    /// Copies the pages of one slot and generation to another.
    fn copy_generation(
        &mut self,
        slot: Slot,
        generation: u64,
        target: (Slot, u64),
    ) -> Result<(), MachineError> {
        let incarnation = self.tables.slots.get(slot).incarnation;
        let (mut from, to) = layout::pages_of(slot, incarnation, generation);
        let mut pacer = ReadPacer::START;
        loop {
            let limit = pacer.rows();
            let rows =
                Merged { store: self.store, overlay: self.overlay }.range(&from, &to, limit)?;
            pacer.observe(&rows);
            for (row_key, row) in &rows {
                let (_, _, key) = layout::read_data_key(row_key)?;
                if let Some(page) = PageKey::read(&key).filter(|it| it.generation == generation) {
                    let copy = PageKey { slot: target.0, generation: target.1, ..page };
                    self.put_page(copy, Some(row.to_bytes().into()), true);
                }
            }
            match rows.last() {
                Some((last, _)) if rows.len() == limit => from = successor(last),
                _ => return Ok(()),
            }
        }
    }

    /// Gives a key the root row of another. `locate` returns its pages, given its new version.
    fn put_root_row(
        &mut self,
        position: ScanPosition,
        key: &[u8],
        meta: KeyMeta,
        root_row: &[u8],
        locate: impl FnOnce(&mut Self, u64) -> Option<PageLocation>,
    ) {
        let old = self.header(position, key);
        if old.is_some_and(|old| !old.is_expired(self.now)) {
            self.notify(EventClass::New, "new", key);
        }
        self.write(position, key, meta.expires, meta.fields, old, |batch, row_key, version| {
            let old_location = old.and_then(|old| old.location);
            batch.tombstone_pages(position.slot(), row_key, old_location, None);
            let header = Header { version, location: locate(batch, version), ..meta.header() };
            KeyedRow::new(row_key, Some(layout::data_row(header, root_row).into()))
        });
    }

    /// Writes a tombstone for the page generation `old`, unless the collection under `row_key`
    /// still uses it in `new`.
    pub(super) fn tombstone_pages(
        &mut self,
        slot: Slot,
        row_key: &[u8],
        old: Option<PageLocation>,
        new: Option<PageLocation>,
    ) {
        let is_replaced =
            |location: &PageLocation| new.is_none_or(|new| new.generation != location.generation);
        let Some(PageLocation { generation, .. }) = old.filter(is_replaced) else { return };
        if injected(InjectedBug::PagesStay) {
            return;
        }
        let result = self.overlay.write_pages(row_key);
        self.check(result);
        let tombstone = PageKey { slot, generation, page: TOMBSTONE_PAGE };
        let due = self.tables.sweep_time().max(LogTime(1));
        let header = Header { kind: Kind::String, expires: Some(due), version: 0, location: None };
        self.put_page(tombstone, Some(layout::data_row(header, &[]).into()), true);
        let incarnation = self.tables.slots.get(slot).incarnation;
        self.put_expiry(due, slot, incarnation, &tombstone.to_bytes());
        self.sweep.cursor.has_new_tombstone = true;
        self.sweep.schedule(due.0);
    }

    /// Deletes up to `limit` pages of a dead generation, and returns their number. Fewer than
    /// `limit` means that none remain and the tombstone is deleted too.
    pub(crate) fn collect_pages(
        &mut self,
        due: &ExpiryKey,
        limit: usize,
    ) -> Result<usize, MachineError> {
        let Some(tombstone) = PageKey::read(&due.key) else { return Ok(0) };
        let limit = if injected(InjectedBug::DeadPagesByBatch) && self.overlay.bytes_put() == 0 {
            1
        } else {
            limit
        };
        let PageKey { slot, generation, .. } = tombstone;
        let (first, to) = layout::pages_of(slot, due.incarnation, generation);
        let cursor_id = (tombstone, due.incarnation);
        let cursor = self.page_gc_cursor.take().filter(|(id, _)| *id == cursor_id);
        let mut from = cursor.map_or(first, |(_, row_key)| row_key);
        let (mut dead, mut pacer) = (Vec::new(), ReadPacer::START);
        while dead.len() < limit {
            let merged = Merged { store: self.store, overlay: self.overlay };
            let remaining = pacer.rows().min(limit - dead.len());
            let rows = merged.range(&from, &to, remaining)?;
            pacer.observe(&rows);
            for (row_key, _) in &rows {
                let (_, _, key) = layout::read_data_key(row_key)?;
                // The range may include pages of another collection.
                dead.extend(
                    PageKey::read(&key)
                        .filter(|page| page.generation == generation && *page != tombstone),
                );
            }
            match rows.last() {
                Some((last, _)) if rows.len() == remaining => from = successor(last),
                _ => break,
            }
        }
        let count = dead.len();
        dead.into_iter().for_each(|page| self.put_page(page, None, false));
        if count < limit {
            self.remove_expiry(Some(LogTime(due.expires_at)), slot, due.incarnation, &due.key);
            self.put_page(tombstone, None, false);
        } else {
            *self.page_gc_cursor = Some((cursor_id, from));
        }
        Ok(count)
    }
}
