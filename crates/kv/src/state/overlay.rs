//! The overlay: a write buffer for the uncommitted row changes of an apply batch.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use bytes::Bytes;
use kontiki_values::layout::{self, successor};
use kontiki_values::page_key::PageKey;
use kontiki_values::{BadBytes, Row, Store, StoreError, StoreView, WriteSet};

use super::undo_log::{Change, Saved, UndoLog};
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

/// Uncommitted row changes, where `None` is a deletion.
///
/// Many commands in a batch may modify the same collection, so page writes are coalesced. Dirty
/// pages are written only when needed: before the commit, or before the collection is deleted.
#[derive(Debug, Default)]
pub(crate) struct Overlay {
    rows: BTreeMap<Bytes, Change>,
    /// The row keys of collections with deferred page writes.
    deferred: BTreeSet<Bytes>,
    undo: UndoLog,
    /// Whether [`Overlay::take_for_update`] saves the row to the undo log, which costs a copy
    /// instead of an in-place update.
    saves_borrowed: bool,
    /// The total bytes of the rows written since the last commit.
    bytes_put: u64,
}

impl Overlay {
    pub(crate) fn put(&mut self, key: Bytes, row: impl Into<Row>) {
        self.set(key, Some(row.into()));
    }

    pub(crate) fn delete(&mut self, key: Bytes) {
        self.set(key, None);
    }

    fn set(&mut self, key: Bytes, row: Option<Row>) {
        self.bytes_put += (key.len() + row.as_ref().map_or(0, Row::weight)) as u64;
        let is_deferred = self.deferred.contains(&key);
        match self.rows.entry(key) {
            Entry::Vacant(entry) => {
                let savepoint = self.undo.save(entry.key(), None, is_deferred);
                entry.insert(Change { row, savepoint });
            }
            Entry::Occupied(mut entry) => {
                let savepoint = self.undo.save(entry.key(), Some(entry.get()), is_deferred);
                entry.insert(Change { row, savepoint });
            }
        }
    }

    /// Writes the row of a collection whose page writes are deferred.
    pub(crate) fn put_deferred(&mut self, key: Bytes, row: Row) {
        self.put(key.clone(), row);
        self.deferred.insert(key);
    }

    /// Takes out the row of a large collection, so that the caller has the only reference and can
    /// update it in place. The caller must put it back.
    pub(crate) fn take_for_update(&mut self, key: &[u8]) -> Option<Row> {
        if self.saves_borrowed {
            self.save(key);
        }
        self.rows.get_mut(key)?.row.take_if(|row| matches!(row, Row::Held(_)))
    }

    /// Sets a savepoint. Unless `saves_borrowed` is set, a rollback is impossible after
    /// [`Overlay::take_for_update`].
    pub(crate) fn begin(&mut self, saves_borrowed: bool) {
        self.undo.begin();
        self.saves_borrowed = saves_borrowed;
    }

    /// Drops the savepoint, and keeps the changes.
    pub(crate) fn release(&mut self) {
        self.undo.end();
        self.saves_borrowed = false;
    }

    /// Undoes the changes since the savepoint, and drops it.
    pub(crate) fn roll_back(&mut self) {
        for (key, Saved { change, was_deferred }) in self.undo.drain() {
            match was_deferred {
                true => self.deferred.insert(key.clone()),
                false => self.deferred.remove(&key),
            };
            match change {
                Some(row) => self.rows.insert(key, Change::from(row)),
                None => self.rows.remove(&key),
            };
        }
        self.release();
    }

    /// Returns the length of the longest row key that has changed since the savepoint.
    pub(crate) fn longest_key_changed(&self) -> usize {
        self.undo.longest_key()
    }

    /// Returns the bytes of all rows that were put since the last commit, replaced ones included.
    pub(crate) fn bytes_put(&self) -> u64 {
        self.bytes_put
    }

    /// Returns the bytes of the rows that the overlay holds.
    pub(crate) fn bytes(&self) -> u64 {
        let bytes = |(key, change): (&Bytes, &Change)| {
            key.len() + change.row.as_ref().map_or(0, Row::weight)
        };
        self.rows.iter().map(bytes).sum::<usize>() as u64
    }

    /// Saves a row of the overlay before it is modified in place.
    fn save(&mut self, key: &[u8]) {
        if let Some(change) = self.rows.get_mut(key) {
            change.savepoint = self.undo.save(key, Some(change), self.deferred.contains(key));
        }
    }

    /// Writes the deferred pages of the collection with the row key `key`.
    pub(crate) fn write_pages(&mut self, key: &[u8]) -> Result<(), BadBytes> {
        let Some(key) = self.deferred.get(key).cloned() else { return Ok(()) };
        self.save(&key);
        self.deferred.remove(&key);
        let (slot, incarnation, _) = layout::read_data_key(&key)?;
        let Some(Change { row: Some(row), .. }) = self.rows.get_mut(&key) else { return Ok(()) };
        let generation = row.header()?.location.map_or(0, |home| home.generation);
        let mut pages = Vec::new();
        row.write_pages(&mut |page, change| pages.push((page, change.node)));
        for (page, node) in pages {
            let row_key = layout::page(PageKey { slot, generation, page }, incarnation);
            self.set(Bytes::copy_from_slice(&row_key), node.map(Row::Page));
        }
        Ok(())
    }

    /// Writes the deferred pages of all collections.
    pub(crate) fn write_all_pages(&mut self) -> Result<(), BadBytes> {
        while let Some(key) = self.deferred.first().cloned() {
            self.write_pages(&key)?;
        }
        Ok(())
    }

    /// Returns whether there are no changes.
    pub(crate) fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    /// Returns whether any row with `from <= key < to` has changed.
    pub(crate) fn has_changes_in(&self, from: &[u8], to: &[u8]) -> bool {
        let bounds = (Bound::Included(from), Bound::Excluded(to));
        from < to && self.rows.range::<[u8], _>(bounds).next().is_some()
    }

    /// Returns the change to a row, or `None` if it is unmodified.
    pub(crate) fn get(&self, key: &[u8]) -> Option<&Option<Row>> {
        self.rows.get(key).map(|change| &change.row)
    }

    /// Moves all changes into `batch`, in key order. Deferred pages must have been written.
    pub(crate) fn drain_into(&mut self, batch: &mut WriteSet) {
        debug_assert!(self.deferred.is_empty() && !self.undo.is_active());
        self.bytes_put = 0;
        batch.extend(
            core::mem::take(&mut self.rows).into_iter().map(|(key, change)| (key, change.row)),
        );
    }
}

/// A store merged with an overlay.
pub(crate) struct Merged<'a, S> {
    pub(crate) store: &'a S,
    pub(crate) overlay: &'a Overlay,
}

impl<S: Store> Merged<'_, S> {
    pub(crate) fn get(&self, key: &[u8]) -> Result<Option<Row>, StoreError> {
        match self.overlay.get(key) {
            Some(changed) => Ok(changed.clone()),
            None => self.store.get(key),
        }
    }
}

impl<S: Store> Rows for Merged<'_, S> {
    /// Reads a range as if the overlay were committed. Fewer than `limit` rows means that no more
    /// follow.
    fn range(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<(Bytes, Row)>, StoreError> {
        if from >= to || limit == 0 {
            return Ok(Vec::new());
        }
        let bounds = (Bound::Included(from), Bound::Excluded(to));
        let changed = self.overlay.rows.range::<[u8], _>(bounds);
        let mut changed = changed.map(|(key, change)| (key, &change.row)).peekable();
        let mut merged = Vec::new();
        let mut push = |key: &Bytes, row: &Option<Row>| {
            merged.extend(row.as_ref().map(|row| (key.clone(), row.clone())));
            merged.len() >= limit
        };
        // Deletions in the overlay may hide stored rows, so one read from the store may not be
        // enough.
        let mut from = from.to_vec();
        loop {
            let stored = self.store.range(&from, to, limit)?;
            let is_last = stored.len() < limit;
            if let Some((last, _)) = stored.last() {
                from = successor(last);
            }
            let mut is_full = false;
            for (key, row) in stored {
                while let Some((other, change)) = changed.next_if(|(other, _)| **other < key) {
                    is_full |= push(other, change);
                }
                is_full |= match changed.next_if(|(other, _)| **other == key) {
                    Some((_, change)) => push(&key, change),
                    None => push(&key, &Some(row)),
                };
            }
            if is_last {
                changed.by_ref().for_each(|(key, change)| is_full |= push(key, change));
            }
            if is_last || is_full {
                merged.truncate(limit);
                return Ok(merged);
            }
        }
    }
}

/// Rows per range read in [`for_each_row`].
const ROWS_PER_READ: usize = 64;

/// Calls `visit` with every row in `from..to`.
pub(crate) fn for_each_row(
    rows: &impl Rows,
    mut from: Vec<u8>,
    to: &[u8],
    mut visit: impl FnMut(&Bytes, &Bytes) -> Result<(), MachineError>,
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
            let mut all = Vec::new();
            let mut changes = Overlay { rows: overlay.rows.clone(), ..Overlay::default() };
            changes.drain_into(&mut all);
            store.commit(&mut all, LogId::ZERO).unwrap();
            for (limit, answers) in answers.chunks(2).enumerate() {
                assert_eq!(answers[0], store.range(b"a", b"z", limit).unwrap(), "case {case}");
                assert_eq!(answers[1], store.range(b"b", b"z", limit).unwrap(), "case {case}");
            }
        }
    }
}
