//! The rows that a state machine has in memory: the key table and the dirty list.
//!
//! Invariants
//! - A row in the key table is current: equal to that in the dirty list, or else to the stored one.
//! - The set of page rows is always current. Their contents are, unless the collection is deferred.
//! - A deferred collection's row is in the dirty list.
//! - Loaded pages are charged to the key table, or else to the dirty list, which a commit unloads.
//!   Evicting a collection thus frees all its pages.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use kontiki_values::Store;
use kontiki_values::layer::{KeyedRow, Layer};
use kontiki_values::page_key::PageKey;
use kontiki_values::{BadBytes, Row, layout};

use super::deferred_pages::DeferredPages;
use super::empty_ranges::EmptyRanges;
use super::key_table::KeyTable;
use crate::state::name_index;
use crate::state::page_loader::{PageLoads, StoredPages};

/// The assumed size of a page that has not been read or written.
const PAGE_BYTES: usize = 2 << 10;

#[derive(Debug, Default)]
pub(super) struct MemoryRows {
    pub(super) table: KeyTable,
    /// The changes since the last commit.
    pub(super) dirty: Layer,
    pub(super) deferred: DeferredPages,
    pub(super) empty: EmptyRanges,
    pub(super) loads: Arc<PageLoads>,
    /// The paged collections in the dirty list, each with its memory unless the table has it too.
    collections: BTreeMap<Bytes, usize>,
    /// The sum of those sizes.
    pinned_bytes: usize,
    /// The row last read, with its hash. Commands read a key before they write it, and the budgets
    /// assume that reading it again is free, even if the table has no room for it.
    pub(super) last_read: Option<(u64, KeyedRow)>,
    /// The reads that needed no store, since they were last reported.
    pub(super) hits: u64,
    /// The bytes of all rows written in this batch, replaced ones included.
    pub(super) bytes_put: u64,
    /// The approximate change in the size of the data since the last commit.
    pub(super) growth: i64,
    /// Whether a row was deleted or has shrunk since the last commit.
    pub(super) has_freed: bool,
}

impl MemoryRows {
    pub(super) fn new(dirty: Layer) -> Self {
        Self { dirty, ..Self::default() }
    }

    /// Returns a key's row or tombstone, or else the key's hash.
    #[inline]
    pub(super) fn get(&mut self, key: &[u8]) -> Result<KeyedRow, u64> {
        if let Some((_, row)) = self.last_read.as_ref().filter(|(_, row)| row.key() == key) {
            return Ok(row.clone());
        }
        let hash = self.dirty.hasher().of_row(key);
        let row = match self.table.get(hash, |other| other == key) {
            Some(row) => self.last_read.insert((hash, row.clone())).1.clone(),
            None => match self.dirty.find(hash, key).ok_or(hash)?.clone() {
                // Collections that are being written would only evict each other.
                row if row.is_decoded() => self.last_read.insert((hash, row)).1.clone(),
                row => self.cache(hash, row),
            },
        };
        self.hits += 1;
        Ok(row)
    }

    /// Remembers the result of a read that has missed the table, and returns it.
    pub(super) fn cache(&mut self, hash: u64, row: KeyedRow) -> KeyedRow {
        // A collection keeps its own pages, and absent keys would fill the table of any queue.
        if !row.is_tombstone() && !layout::is_page(row.key()) {
            self.table.offer(hash, &row);
        }
        self.last_read.insert((hash, row)).1.clone()
    }

    /// Replaces a row by its decoded form.
    pub(super) fn cache_decoded(&mut self, row: &KeyedRow) {
        let hash = self.dirty.hasher().of_row(row.key());
        self.table.update(hash, row, true);
        self.last_read = Some((hash, row.clone()));
    }

    /// Returns the hash of a key that is about to change, and the weight of its row if that is known.
    #[inline]
    fn before_write(&mut self, key: &[u8]) -> (u64, Option<usize>) {
        match self.last_read.take_if(|(_, old)| old.key() == key) {
            Some((hash, old)) => (hash, Some(old.weight())),
            None => (self.dirty.hasher().of_row(key), None),
        }
    }

    pub(super) fn set(&mut self, row: KeyedRow) {
        let (key, weight, is_decoded) = (row.key(), row.weight(), row.is_decoded());
        let (hash, old_weight) = self.before_write(key);
        self.empty.update(key, row.is_tombstone());
        self.bytes_put += (key.len() + weight) as u64;
        self.has_freed |= row.is_tombstone() || old_weight > Some(weight);
        if !layout::is_page(key) {
            self.growth += old_weight.map_or(0, |old| weight as i64 - old as i64);
            self.table.update(hash, &row, layout::split_data_key(key).is_some());
        } else if layout::split_data_key(key).is_some_and(|(_, page)| name_index::is_entry(page)) {
            self.growth += weight as i64 - old_weight.unwrap_or(0) as i64;
        } else if row.is_tombstone() {
            self.growth -= PAGE_BYTES as i64;
        }
        if is_decoded {
            self.charge_dirty(hash, &row);
        }
        let old = self.dirty.insert(hash, row);
        self.table.discard(old.filter(|_| !is_decoded));
    }

    /// Updates the charge for the pages of a row in the dirty list.
    fn charge_dirty(&mut self, hash: u64, row: &KeyedRow) {
        let Some(collection) = row.unpacked().and_then(Row::paged) else { return };
        let is_cached = self.table.get(hash, |key| key == row.key()).is_some();
        let bytes = if is_cached { 0 } else { collection.resident_bytes() };
        self.pinned_bytes += bytes;
        match self.collections.get_mut(row.key()) {
            Some(charged) => self.pinned_bytes -= std::mem::replace(charged, bytes),
            None => _ = self.collections.insert(Bytes::copy_from_slice(row.key()), bytes),
        }
    }

    fn recharge_dirty(&mut self, key: &[u8]) {
        let hash = self.dirty.hasher().of_row(key);
        if let Some(row) = self.dirty.find(hash, key).cloned() {
            self.charge_dirty(hash, &row);
        }
    }

    /// Charges the pages that commands have loaded, and evicts up to `rows_max` excess rows.
    pub(super) fn charge_pages(&mut self, store: &impl Store, rows_max: usize) {
        if self.loads.bytes() > 0 {
            for key in self.loads.take() {
                let hash = self.dirty.hasher().of_row(&key);
                if let Some(row) = self.table.get(hash, |other| key == other).cloned() {
                    self.table.update(hash, &row, true);
                }
                self.recharge_dirty(&key);
            }
        }
        self.table.trim(rows_max);
        while let Some(row) = self.table.discarded.pop() {
            self.recharge_dirty(row.key());
            store.discard(row);
        }
    }

    /// Returns a copy without pages, if the row is a paged collection and `store` can reload them.
    pub(super) fn unloaded(
        &self,
        store: &impl Store,
        row: &KeyedRow,
    ) -> Result<Option<KeyedRow>, BadBytes> {
        if !row.is_decoded() {
            return Ok(None);
        }
        let header = row.meta()?.header();
        let Some((location, rows)) = header.location.zip(store.page_rows()) else {
            return Ok(None);
        };
        let loader = StoredPages::new(rows, row.key(), location)?.charged_to(&self.loads).shared();
        Ok(Some(KeyedRow::of(row.key(), header, &row.value(header.kind).unloaded(&loader))))
    }

    /// Unloads the collections in the dirty list, which must be committed next.
    pub(super) fn unload_dirty(&mut self, store: &impl Store) -> Result<(), BadBytes> {
        self.pinned_bytes = 0;
        for key in std::mem::take(&mut self.collections).into_keys() {
            let hash = self.dirty.hasher().of_row(&key);
            if let Some(row) = self.dirty.find(hash, &key)
                && let Some(unloaded) = self.unloaded(store, row)?
            {
                self.table.discard(self.dirty.insert(hash, unloaded));
            }
        }
        Ok(())
    }

    /// Takes out the row of a large collection, if it is dirty. The store may share any other.
    pub(super) fn take_decoded(&mut self, key: &[u8]) -> Option<KeyedRow> {
        let hash = match &self.last_read {
            Some((hash, row)) if row.key() == key => *hash,
            _ => self.dirty.hasher().of_row(key),
        };
        self.dirty.find(hash, key).filter(|row| row.is_decoded())?;
        self.last_read = None;
        self.table.remove(hash, key);
        self.dirty.insert(hash, KeyedRow::new(key, None))
    }

    /// Undoes the changes since the dirty list's savepoint.
    pub(super) fn roll_back(&mut self) {
        let changed: Vec<KeyedRow> = self.dirty.changed().cloned().collect();
        self.dirty.roll_back();
        for undone in changed {
            let (hash, _) = self.before_write(undone.key());
            self.table.remove(hash, undone.key());
            self.empty.update(undone.key(), false);
            // The pages that were written meanwhile are dirty again.
            if self.dirty.find(hash, undone.key()).is_some_and(KeyedRow::is_decoded) {
                self.deferred.insert(undone.key());
                self.recharge_dirty(undone.key());
            }
        }
    }

    /// Returns the memory that a commit would free, or hand to the store.
    pub(super) fn dirty_bytes(&self) -> usize {
        self.dirty.bytes() + self.deferred.pages() * PAGE_BYTES + self.pinned_bytes
    }

    /// Writes the deferred pages of the collection under `row_key`.
    pub(super) fn write_pages(&mut self, row_key: &[u8]) -> Result<(), BadBytes> {
        match self.deferred.remove(row_key) {
            true => self.write_pages_beyond(row_key, 0).map(drop),
            false => Ok(()),
        }
    }

    /// Brings the row under `row_key` up to date if it is a page. Returns whether it may have changed.
    pub(super) fn refresh_page(&mut self, row_key: &[u8]) -> Result<bool, BadBytes> {
        let mut has_changed = false;
        while let Some(owner) = self.deferred.possible_owner(row_key) {
            self.write_pages(&owner)?;
            has_changed = true;
        }
        Ok(has_changed)
    }

    /// Enforces the limit on deferred pages.
    pub(super) fn write_excess_pages(&mut self) -> Result<(), BadBytes> {
        while let Some((row_key, pages_max)) = self.deferred.pop_uncounted() {
            let pages = self.write_pages_beyond(&row_key, pages_max)?;
            self.deferred.insert_counted(row_key, pages);
        }
        Ok(())
    }

    /// Writes a collection's dirty pages until at most `pages_max` remain, and returns their number.
    fn write_pages_beyond(&mut self, row_key: &[u8], pages_max: usize) -> Result<usize, BadBytes> {
        let found = self.dirty.find(self.dirty.hasher().of_row(row_key), row_key);
        let Some(found) = found.filter(|row| row.is_decoded()) else { return Ok(0) };
        let (Some(mut row), Some(location)) = (found.to_row(), found.meta()?.location) else {
            return Ok(0);
        };
        let (slot, incarnation, _) = layout::read_data_key(&found.to_key())?;
        let mut has_written = false;
        let pages = row.write_pages_beyond(pages_max, &mut |page, change| {
            let key =
                layout::page(PageKey { slot, generation: location.generation, page }, incarnation);
            self.set(KeyedRow::new(&key, change.node.map(Row::Page)));
            has_written = true;
        });
        if has_written {
            self.set(KeyedRow::new(row_key, Some(row)));
        }
        Ok(pages)
    }
}
