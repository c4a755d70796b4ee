//! The overlay: the rows in memory, layered over the store.

mod deferred_pages;
mod empty_ranges;
mod key_table;
mod memory_rows;
mod range_read;

use std::cell::RefCell;
use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;
use kontiki_values::Value;
use kontiki_values::collection::pages::PageLoader;
use kontiki_values::encoding::copy_bytes;
use kontiki_values::layer::{KeyedRow, Layer, RowHasher};
use kontiki_values::layout::{self, successor};
use kontiki_values::store::TableUsage;
use kontiki_values::{BadBytes, KeyMeta, Row, RowVisitor, Store, StoreError, StoreView};

use self::memory_rows::MemoryRows;
use self::range_read::RangeScan;
use super::key_lists::KeyLists;
use super::page_loader::StoredPages;
use crate::MachineError;

/// A source of ordered rows: a store, a store view, or a store with an overlay.
pub(crate) trait Rows {
    fn range(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<(Bytes, Row)>, StoreError>;
}

/// A store as a source of rows.
pub(crate) struct Stored<'a, S>(pub(crate) &'a S);

impl<S: Store> Rows for Stored<'_, S> {
    fn range(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<(Bytes, Row)>, StoreError> {
        self.0.range(from, to, limit)
    }
}

/// A store view as a source of rows.
pub(crate) struct Viewed<'a, V>(pub(crate) &'a V);

impl<V: StoreView> Rows for Viewed<'_, V> {
    fn range(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<(Bytes, Row)>, StoreError> {
        self.0.range(from, to, limit)
    }
}

/// The room for key lists under an engine that grants no cache.
const KEY_LIST_BYTES_MIN: usize = 1 << 10;

/// The most keys that are loaded into the CPU's caches together.
pub(crate) const WARMED_KEYS_MAX: usize = 16;

/// The key table and the uncommitted changes.
///
/// Reads need mutable access too: they fill the table, sort the changes, and write deferred pages.
#[derive(Debug, Default)]
pub(crate) struct Overlay {
    rows: RefCell<MemoryRows>,
    pub(crate) key_lists: RefCell<KeyLists>,
    /// Whether [`Overlay::take_for_update`] saves the row to the undo log, which costs a copy
    /// instead of an in-place update.
    saves_borrowed: bool,
}

/// The result of [`Overlay::report_usage`].
pub(crate) struct MemoryStatus {
    /// Whether the changes may stay uncommitted.
    pub(crate) may_defer: bool,
    /// Whether the key table still exceeds its limit.
    pub(crate) is_oversized: bool,
}

impl Overlay {
    pub(crate) fn new(hasher: RowHasher) -> Self {
        let rows = MemoryRows::new(Layer::new(hasher));
        Self { rows: rows.into(), ..Self::default() }
    }

    pub(crate) fn put(&mut self, key: impl AsRef<[u8]>, row: impl Into<Row>) {
        self.set(KeyedRow::new(key.as_ref(), Some(row.into())));
    }

    pub(crate) fn delete(&mut self, key: impl AsRef<[u8]>) {
        self.set(KeyedRow::new(key.as_ref(), None));
    }

    #[inline]
    pub(crate) fn set(&mut self, row: KeyedRow) {
        self.rows.get_mut().set(row);
    }

    /// Records that the collection under `row_key` has pages that are yet to be written.
    pub(crate) fn defer_pages(&mut self, row_key: &[u8]) {
        self.rows.get_mut().deferred.insert(row_key);
    }

    /// Takes out the row of a large collection, so that the caller has the only reference and can
    /// update it in place. Returns its header. The caller must put it back.
    pub(crate) fn take_for_update(&mut self, key: &[u8]) -> Option<KeyMeta> {
        let rows = self.rows.get_mut();
        let row = rows.take_decoded(key)?;
        if !self.saves_borrowed {
            rows.dirty.release();
        }
        row.meta().ok()
    }

    /// Sets a savepoint. Unless `saves_borrowed` is set, [`Overlay::take_for_update`] drops it.
    #[inline]
    pub(crate) fn begin(&mut self, saves_borrowed: bool) {
        self.rows.get_mut().dirty.begin();
        self.saves_borrowed = saves_borrowed;
    }

    /// Drops the savepoint, and keeps the changes.
    #[inline]
    pub(crate) fn release(&mut self) {
        self.rows.get_mut().dirty.release();
    }

    /// Undoes the changes since the savepoint, and drops it.
    pub(crate) fn roll_back(&mut self) {
        self.rows.get_mut().roll_back();
        self.key_lists.get_mut().clear();
    }

    /// Returns the length of the longest row key that has changed since the savepoint.
    pub(crate) fn longest_key_changed(&self) -> usize {
        self.rows.borrow().dirty.changed().map(|row| row.key().len()).max().unwrap_or(0)
    }

    /// Returns the bytes of all rows that this batch has put, replaced ones included.
    #[inline]
    pub(crate) fn bytes_put(&self) -> u64 {
        self.rows.borrow().bytes_put
    }

    /// Returns the size of the uncommitted changes.
    pub(crate) fn dirty_bytes(&self) -> usize {
        self.rows.borrow().dirty_bytes()
    }

    /// Returns the approximate change in the size of the data since the last commit.
    pub(crate) fn growth(&self) -> i64 {
        self.rows.borrow().growth
    }

    /// Returns whether a row was deleted or has shrunk since the last commit.
    pub(crate) fn has_freed(&self) -> bool {
        self.rows.borrow().has_freed
    }

    /// Writes the deferred pages of the collection with the row key `key`.
    pub(crate) fn write_pages(&mut self, key: &[u8]) -> Result<(), BadBytes> {
        self.rows.get_mut().write_pages(key)
    }

    /// Writes the deferred pages of all collections.
    pub(crate) fn write_all_pages(&mut self) -> Result<(), BadBytes> {
        while let Some(key) = self.rows.get_mut().deferred.first() {
            self.write_pages(&key)?;
        }
        Ok(())
    }

    /// Completes the loader of a collection that the key table may cache.
    pub(super) fn loader(&self, pages: StoredPages) -> Arc<dyn PageLoader> {
        let rows = &mut *self.rows.borrow_mut();
        pages.charged_to(&rows.loads).with_uncommitted(&mut rows.dirty).shared()
    }

    /// Returns a copy of a collection that loads `pages`, which come from a view.
    pub(crate) fn snapshot(&self, value: &Value, pages: StoredPages) -> Value {
        value.unloaded(&pages.with_uncommitted(&mut self.rows.borrow_mut().dirty).shared())
    }

    /// Returns the bytes that this batch has put, or loaded as pages.
    #[inline]
    pub(crate) fn batch_bytes(&self) -> u64 {
        let rows = self.rows.borrow();
        rows.bytes_put + rows.loads.bytes()
    }

    /// Prepares the uncommitted collections for `store`, which must not keep their pages alive.
    pub(crate) fn unload_collections(&mut self, store: &impl Store) -> Result<(), BadBytes> {
        self.write_all_pages()?;
        self.rows.get_mut().unload_dirty(store)
    }

    /// Returns a key's row if the key table has it. This needs no row key.
    #[inline(always)]
    pub(crate) fn cached(&self, incarnation: u64, key: &[u8]) -> Option<KeyedRow> {
        let rows = &mut *self.rows.borrow_mut();
        let hash = rows.dirty.hasher().of_key(incarnation, key);
        let row =
            rows.table.get(hash, |it| layout::split_data_key(it) == Some((incarnation, key)))?;
        rows.hits += 1;
        Some(row.clone())
    }

    /// Loads the rows of keys into the CPU's caches, given their slots' incarnations. With
    /// `is_write`, also those in the dirty list.
    pub(crate) fn warm(&self, keys: &[&[u8]], incarnations: &[u64], is_write: bool) {
        let (rows, mut hashes) = (self.rows.borrow(), [0; WARMED_KEYS_MAX]);
        for ((hash, key), incarnation) in hashes.iter_mut().zip(keys).zip(incarnations) {
            *hash = rows.dirty.hasher().of_key(*incarnation, key);
        }
        let (hashes, mut found) = (&hashes[..keys.len()], [None; WARMED_KEYS_MAX]);
        found.iter_mut().zip(hashes).for_each(|(row, hash)| *row = rows.table.candidate(*hash));
        if is_write {
            rows.dirty.warm(hashes);
        }
        found.iter().flatten().for_each(|row| row.warm());
    }

    /// Replaces a row by its decoded form. Returns whether the row is committed.
    pub(crate) fn cache_decoded(&self, row: &KeyedRow) -> bool {
        let mut rows = self.rows.borrow_mut();
        rows.cache_decoded(row);
        rows.dirty.find(rows.dirty.hasher().of_row(row.key()), row.key()).is_none()
    }

    pub(crate) fn end_batch(&mut self) -> Result<(), BadBytes> {
        let rows = self.rows.get_mut();
        rows.write_excess_pages()?;
        // Otherwise the next expiry would sort all deadlines since the last one at once.
        let (from, to) = layout::EXPIRY_TABLE;
        rows.dirty.sort(&from, &to, usize::MAX);
        rows.bytes_put = 0;
        Ok(())
    }

    /// Takes the uncommitted changes, which the caller must commit.
    pub(crate) fn take_dirty(&mut self) -> Result<Layer, BadBytes> {
        self.write_all_pages()?;
        let rows = self.rows.get_mut();
        (rows.bytes_put, rows.growth, rows.has_freed) = (0, 0, false);
        let next = Layer::new(rows.dirty.hasher().clone());
        Ok(std::mem::replace(&mut rows.dirty, next))
    }

    /// Evicts up to `rows_max` excess rows, reports the usage to `store`, and adopts its limit.
    pub(crate) fn report_usage(&mut self, store: &impl Store, rows_max: usize) -> MemoryStatus {
        let rows = self.rows.get_mut();
        rows.last_read = None;
        rows.charge_pages(store, rows_max);
        let lists = self.key_lists.get_mut();
        let (dirty_bytes, cached_bytes) = (rows.dirty_bytes(), rows.table.bytes() + lists.bytes());
        let hits = std::mem::take(&mut rows.hits);
        let limits = store.report_usage(TableUsage { dirty_bytes, cached_bytes, hits });
        lists.bytes_max = (limits.cached_bytes_max / 16).max(KEY_LIST_BYTES_MIN);
        rows.table.bytes_max = limits.cached_bytes_max.saturating_sub(lists.bytes());
        MemoryStatus { may_defer: limits.may_defer, is_oversized: rows.table.trim(0) }
    }
}

/// The result of [`Merged::bounded_range`].
#[derive(Default)]
pub(crate) struct RangeRead {
    pub(crate) rows: Vec<(Bytes, Row)>,
    /// The tombstone at which the read gave up, if it did. `rows` has all rows before it.
    pub(crate) stopped_at: Option<Bytes>,
}

/// A store merged with an overlay.
pub(crate) struct Merged<'a, S> {
    pub(crate) store: &'a S,
    pub(crate) overlay: &'a Overlay,
}

impl<S: Store> Merged<'_, S> {
    pub(crate) fn get(&self, key: &[u8]) -> Result<Option<Row>, StoreError> {
        self.overlay.rows.borrow_mut().refresh_page(key).map_err(StoreError::damage)?;
        Ok(self.keyed(key)?.to_row())
    }

    /// Returns the row or tombstone under `key`. A page may be outdated.
    #[inline]
    pub(crate) fn keyed(&self, key: &[u8]) -> Result<KeyedRow, StoreError> {
        let mut rows = self.overlay.rows.borrow_mut();
        rows.get(key).or_else(|hash| {
            let stored = KeyedRow::new(key, self.store.get(key)?);
            // Pages that were loaded into the store's copy would be charged to nobody.
            let own = rows.unloaded(self.store, &stored).map_err(StoreError::damage)?;
            Ok(rows.cache(hash, own.unwrap_or(stored)))
        })
    }

    /// Like [`Store::scan`], but pages may be outdated. `visit` must not use the overlay either.
    pub(crate) fn scan(
        &self,
        from: &[u8],
        to: &[u8],
        expected: usize,
        visit: RowVisitor<'_>,
    ) -> Result<(), StoreError> {
        let rows = &mut *self.overlay.rows.borrow_mut();
        rows.dirty.sort(from, to, usize::MAX);
        RangeScan::new(&mut rows.empty, visit).execute(
            self.store,
            &rows.dirty,
            (from, to),
            expected,
        )
    }

    /// Like [`Rows::range`], but gives up after `tombstones_max` tombstones.
    pub(crate) fn bounded_range(
        &self,
        from: &[u8],
        to: &[u8],
        limit: usize,
        tombstones_max: usize,
    ) -> Result<RangeRead, StoreError> {
        if limit == 0 {
            return Ok(RangeRead::default());
        }
        loop {
            let (mut read, mut tombstones) = (RangeRead::default(), 0);
            self.scan(from, to, limit.min(tombstones_max), &mut |key, row| {
                match row.to_row() {
                    Some(row) => read.rows.push((copy_bytes(key), row)),
                    None => tombstones += 1,
                }
                read.stopped_at = (tombstones == tombstones_max).then(|| copy_bytes(key));
                let is_done = read.rows.len() == limit || read.stopped_at.is_some();
                if is_done { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
            })?;
            let rows = &mut *self.overlay.rows.borrow_mut();
            let mut is_outdated = false;
            for (key, _) in &read.rows {
                is_outdated |= rows.refresh_page(key).map_err(StoreError::damage)?;
            }
            if !is_outdated {
                return Ok(read);
            }
        }
    }
}

impl<S: Store> Rows for Merged<'_, S> {
    /// Reads a range as if the overlay were committed. Fewer than `limit` rows means that no more
    /// follow.
    fn range(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<(Bytes, Row)>, StoreError> {
        Ok(self.bounded_range(from, to, limit, usize::MAX)?.rows)
    }
}

/// Rows per range read in [`for_each_row`].
const ROWS_PER_READ: usize = 64;

/// Calls `visit` with every row in `from..to`.
pub(crate) fn for_each_row(
    rows: &impl Rows,
    from: Vec<u8>,
    to: &[u8],
    mut visit: impl FnMut(&Bytes, &Bytes) -> Result<(), MachineError>,
) -> Result<(), MachineError> {
    visit_rows(rows, from, to, &mut visit)
}

/// The loop of [`for_each_row`], compiled once for all visitors.
fn visit_rows(
    rows: &impl Rows,
    mut from: Vec<u8>,
    to: &[u8],
    visit: &mut dyn FnMut(&Bytes, &Bytes) -> Result<(), MachineError>,
) -> Result<(), MachineError> {
    loop {
        let chunk = rows.range(&from, to, ROWS_PER_READ)?;
        for (key, row) in &chunk {
            visit(key, &row.to_bytes())?;
        }
        match chunk.last() {
            Some((last, _)) if chunk.len() == ROWS_PER_READ => from = successor(last),
            _ => return Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use kontiki_types::LogId;

    use super::*;
    use kontiki_values::MemStore;

    /// For every combination of stored rows and changes over four keys, the merged view equals the
    /// committed store.
    #[test]
    fn merged_view_equals_committed_store() {
        let key = |number: usize| Bytes::from(vec![b'a' + number as u8]);
        for case in 0..6usize.pow(4) {
            let mut rows = Vec::new();
            let mut overlay = Overlay::default();
            for number in 0..4 {
                let state = case / 6usize.pow(number as u32) % 6;
                if state % 2 == 1 {
                    rows.push((key(number), Some(Bytes::from_static(b"old").into())));
                }
                match state / 2 {
                    1 => overlay.delete(key(number)),
                    2 => overlay.put(key(number), Bytes::from_static(b"new")),
                    _ => {}
                }
            }
            let mut store = MemStore::new();
            store.commit(&mut rows, LogId::ZERO).unwrap();
            let before = store.clone();
            let merged = |from: &[u8], limit| {
                Merged { store: &before, overlay: &overlay }.range(from, b"z", limit).unwrap()
            };
            let answers: Vec<_> =
                (0..5).flat_map(|limit| [merged(b"a", limit), merged(b"b", limit)]).collect();
            store.commit_layer(overlay.take_dirty().unwrap(), LogId::ZERO).unwrap();
            for (limit, answers) in answers.chunks(2).enumerate() {
                assert_eq!(answers[0], store.range(b"a", b"z", limit).unwrap(), "case {case}");
                assert_eq!(answers[1], store.range(b"b", b"z", limit).unwrap(), "case {case}");
            }
        }
    }

    #[test]
    fn range_reads_match_a_model() {
        let (mut store, mut overlay) = (MemStore::new(), Overlay::default());
        let (mut model, mut saved) = (std::collections::BTreeSet::<Vec<u8>>::new(), None);
        for step in 0..60_000 {
            let draw = |name: u8, count: u64| (kontiki_values::hash64(step, &[name]) % count) as u8;
            // Half of the keys are the successors of others.
            let key = |name| {
                [draw(name, 2), draw(name + 1, 12), 0][..2 + draw(name + 2, 2) as usize].to_vec()
            };
            match draw(0, 200) {
                0 => {
                    overlay.release();
                    saved = None;
                    store.commit_layer(overlay.take_dirty().unwrap(), LogId::ZERO).unwrap();
                }
                1..10 => match saved.take() {
                    Some(saved) => {
                        overlay.roll_back();
                        model = saved;
                    }
                    None => {
                        overlay.begin(true);
                        saved = Some(model.clone());
                    }
                },
                10..35 => {
                    overlay.put(key(1), Bytes::new());
                    model.insert(key(1));
                }
                35..130 => {
                    overlay.delete(key(1));
                    model.remove(&key(1));
                }
                _ => {
                    let (from, to, limit) = (key(1), key(4), draw(7, 8).into());
                    let merged = Merged { store: &store, overlay: &overlay };
                    let read =
                        merged.bounded_range(&from, &to, limit, 1 + draw(8, 20) as usize).unwrap();
                    let end = read.stopped_at.map_or(to, Vec::from);
                    let expected = model.range(from..).filter(|key| **key < end).take(limit);
                    assert!(read.rows.iter().map(|(key, _)| key).eq(expected), "step {step}");
                }
            }
        }
    }
}
