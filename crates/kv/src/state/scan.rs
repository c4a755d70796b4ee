//! Keyspace scans, shared by queries and writes.

use std::ops::ControlFlow::{Break, Continue};

use bytes::{Bytes, BytesMut};
use kontiki_types::{LogTime, Slot, split_key};
use kontiki_values::checksum::hash64;
use kontiki_values::layout::{self, read_data_key, read_expiry_key};
use kontiki_values::page_key::PageKey;
use kontiki_values::position::ScanPosition;
use kontiki_values::{BadBytes, KeyMeta, Row, RowRef, Store};

use crate::MachineError;
use crate::state::databases;
use crate::state::field_index::counts_as_expired_key;
use crate::state::overlay::{Merged, Rows};
use crate::state::slots::Slots;

/// The maximum number of rows per range read.
pub(crate) const CHUNK: usize = 64;

/// The approximate bytes per range read. A store reads whole rows, whose values may be megabytes.
const CHUNK_BYTES: usize = 1 << 20;

/// The maximum number of keys per range read that copies no values.
const KEYS_PER_READ: usize = 256;

/// The number of unwanted rows that cost more than a seek.
const ROWS_PER_SEEK: usize = 4;

/// The number of hash bits in a [`ScanPosition`], below the slot.
const HASH_BITS: u32 = 39;

/// A row in the live incarnation of its slot.
pub(crate) struct LiveRow {
    pub(crate) slot: Slot,
    /// The full row key in the store.
    pub(crate) row_key: Bytes,
    pub(crate) key: Bytes,
    pub(crate) row: Row,
}

/// A chunked iterator over live rows, in `SCAN` order.
#[derive(Debug)]
pub(crate) struct LiveRows {
    /// The row key at which to resume, or `None` at the end.
    cursor: Option<Vec<u8>>,
    /// The last slot to scan.
    last: Slot,
    pacer: ReadPacer,
    /// Whether to include the pages of large collections.
    with_pages: bool,
}

/// An adaptive row limit for range reads, based on the sizes of recent rows.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReadPacer(usize);

impl ReadPacer {
    pub(crate) const START: Self = Self(8);

    pub(crate) fn rows(self) -> usize {
        self.0
    }

    /// Adjusts the limit after a read. The limit at most doubles.
    pub(crate) fn observe(&mut self, rows: &[(Bytes, Row)]) {
        let bytes: usize = rows.iter().map(|(_, row)| row.weight()).sum();
        let fitting = (rows.len() * CHUNK_BYTES).checked_div(bytes).unwrap_or(CHUNK);
        self.0 = fitting.clamp(1, CHUNK.min(2 * self.0));
    }
}

impl LiveRows {
    pub(crate) fn from(from: ScanPosition, slots: &Slots) -> Self {
        Self::at(layout::data_at(from, slots.get(from.slot()).incarnation))
    }

    /// Starts a scan after the row of `key`.
    pub(crate) fn after(key: &[u8], slots: &Slots) -> Self {
        let position = ScanPosition::of(key);
        let incarnation = slots.get(position.slot()).incarnation;
        Self::at(layout::successor(&layout::data(position, incarnation, key)))
    }

    /// Starts a scan at the row of `key`.
    pub(crate) fn at_key(key: &[u8], slots: &Slots) -> Self {
        let position = ScanPosition::of(key);
        let incarnation = slots.get(position.slot()).incarnation;
        Self::at(layout::data(position, incarnation, key).to_vec())
    }

    /// Starts a scan of the slots `first..=last`, after the row key `cursor` if given.
    pub(crate) fn in_slots(first: Slot, last: Slot, cursor: Option<&[u8]>, slots: &Slots) -> Self {
        let (start, _) = layout::data_of(first, slots.get(first).incarnation);
        Self {
            last,
            ..Self::at(cursor.map_or(start.clone(), |cursor| start.max(layout::successor(cursor))))
        }
    }

    fn at(cursor: Vec<u8>) -> Self {
        Self { cursor: Some(cursor), last: Slot::LAST, pacer: ReadPacer::START, with_pages: true }
    }

    /// Excludes the pages of large collections.
    pub(crate) fn without_pages(self) -> Self {
        Self { with_pages: false, ..self }
    }

    /// Ends the scan with the slot `last`.
    pub(crate) fn up_to(self, last: Slot) -> Self {
        Self { last, ..self }
    }

    /// Returns up to `limit` rows, or `None` at the end. A chunk may be empty before the end.
    pub(crate) fn chunk(
        &mut self,
        rows: &impl Rows,
        slots: &Slots,
        limit: usize,
    ) -> Result<Option<Vec<LiveRow>>, MachineError> {
        let limit = limit.min(self.pacer.rows());
        let Some((from, end)) = self.take_range(slots, limit) else { return Ok(None) };
        let chunk = rows.range(&from, &end, limit)?;
        self.pacer.observe(&chunk);
        let is_full = chunk.len() == limit;
        self.cursor = Some(match chunk.last() {
            Some((last, _)) if is_full => layout::successor(last),
            _ => end,
        });
        let (mut live_rows, mut skip_to) = (Vec::with_capacity(chunk.len()), None);
        for (row_key, row) in chunk {
            let (slot, incarnation, key) = read_data_key(&row_key)?;
            skip_to = self.skip_to(slots, (slot, incarnation), &key);
            if skip_to.is_none() {
                live_rows.push(LiveRow { slot, row_key, key, row });
            }
        }
        if is_full && skip_to.is_some() {
            self.cursor = skip_to;
        }
        Ok(Some(live_rows))
    }

    /// Takes the cursor, and returns the range for a read of `limit` rows, or `None` at the end.
    fn take_range(&mut self, slots: &Slots, limit: usize) -> Option<(Vec<u8>, Vec<u8>)> {
        let cursor = self.cursor.take()?;
        let first = layout::data_slot(&cursor).filter(|slot| *slot <= self.last)?;
        // Each non-empty slot has at least one row, so the read spans at most `limit` of them.
        let (start, last) = slots.next_live(first, limit).filter(|it| it.0 <= self.last)?;
        let (live, _) = layout::data_of(start, slots.get(start).incarnation);
        Some((cursor.max(live), layout::data_slot_end(last.min(self.last))))
    }

    /// Returns where to continue if a row is garbage or an unwanted page, which may span many rows:
    /// at the live incarnation, or at the next slot.
    #[inline]
    fn skip_to(
        &self,
        slots: &Slots,
        (slot, incarnation): (Slot, u64),
        key: &[u8],
    ) -> Option<Vec<u8>> {
        let live = slots.get(slot).incarnation;
        let is_unwanted = !self.with_pages && PageKey::is_page_key(key);
        (incarnation != live || is_unwanted).then(|| match incarnation < live {
            true => layout::data_of(slot, live).0,
            false => layout::data_slot_end(slot),
        })
    }
}

/// A chunked iterator over the keys of one database, including expired ones.
///
/// The rows of all databases are interleaved. It seeks over the slots that have only those of others,
/// so that a small database is quick to scan beside a large one.
pub(crate) struct DatabaseKeyScan {
    rows: LiveRows,
    database: u8,
    /// The last slot that the counters have shown to have keys of the database.
    occupied: Option<Slot>,
    /// The number of keys of other databases that ends a chunk.
    others_max: usize,
}

impl DatabaseKeyScan {
    pub(crate) fn from(from: ScanPosition, database: u8, slots: &Slots) -> Self {
        let rows = LiveRows::from(from, slots).without_pages();
        Self { rows, database, occupied: None, others_max: ReadPacer::START.rows() }
    }

    /// Returns up to `wanted` keys, or `None` at the end. A chunk may be empty before the end. Its
    /// keys share a buffer.
    pub(crate) fn chunk(
        &mut self,
        rows: &Merged<'_, impl Store>,
        slots: &Slots,
        wanted: usize,
    ) -> Result<Option<Vec<(Bytes, KeyMeta)>>, MachineError> {
        let wanted = wanted.clamp(1, KEYS_PER_READ);
        let range = self.rows.take_range(slots, wanted + self.others_max);
        let Some((from, end)) = range else { return Ok(None) };
        let (mut keys, mut last) = (Vec::with_capacity(wanted), None);
        let (mut names, mut others, mut unwanted) = (BytesMut::with_capacity(32 * wanted), 0, 0);
        // Returns the row key at which to resume, if the chunk ends with this row.
        let mut visit = |row_key: &[u8], row: RowRef<'_>| {
            let parts = layout::data_slot(row_key).zip(layout::split_data_key(row_key));
            let (slot, (incarnation, key)) = parts.ok_or(BadBytes::new("data row: invalid key"))?;
            if let Some(next) = self.rows.skip_to(slots, (slot, incarnation), key) {
                unwanted += 1;
                return Ok((unwanted == ROWS_PER_SEEK).then_some(next));
            }
            (last, unwanted) = (Some(slot), 0);
            match (split_key(key).0 == self.database).then(|| row.meta()).transpose()? {
                Some(meta) if !slots.flushed().hides(key, meta.version) => {
                    names.extend_from_slice(key);
                    keys.push((names.split().freeze(), meta));
                }
                _ => others += 1,
            }
            let is_full = keys.len() == wanted || others == self.others_max;
            Ok::<_, BadBytes>(is_full.then(|| layout::successor(row_key)))
        };
        let mut resume = Ok(None);
        rows.scan(&from, &end, wanted.min(CHUNK), &mut |row_key, row| {
            if !matches!(row, RowRef::Tombstone) {
                resume = visit(row_key, row);
            }
            if resume == Ok(None) { Continue(()) } else { Break(()) }
        })?;
        self.rows.cursor = Some(resume?.unwrap_or(end));
        self.others_max = CHUNK.min(2 * self.others_max);
        if let Some(last) = last.filter(|_| keys.is_empty() && last != self.occupied) {
            self.occupied = databases::next_slot_with_keys(rows, slots, self.database, last)?;
            let start = self.occupied.map(|it| layout::data_of(it, slots.get(it).incarnation).0);
            self.rows.cursor = self.rows.cursor.take().zip(start).map(|(at, start)| at.max(start));
        }
        Ok(Some(keys))
    }
}

/// A scanner over the keys of one database that are live at `now`.
pub(crate) struct KeyScanner<'a, S> {
    pub(crate) rows: Merged<'a, S>,
    pub(crate) slots: &'a Slots,
    pub(crate) now: LogTime,
    pub(crate) generation: u64,
    /// A lower bound on the earliest expiry in the expiry index.
    pub(crate) next_due: u64,
    /// The database to scan. Keys of other databases are skipped.
    pub(crate) database: u8,
}

impl<S: Store> KeyScanner<'_, S> {
    /// Returns the metadata of a key, unless it is absent or flushed.
    fn meta(&self, key: &[u8]) -> Result<Option<KeyMeta>, MachineError> {
        let row = self.rows.keyed(&layout::data(
            ScanPosition::of(key),
            self.slots.incarnation_of(key),
            key,
        ))?;
        let meta = (!row.is_tombstone()).then(|| row.meta()).transpose()?;
        Ok(meta.filter(|meta| !self.slots.flushed().hides(key, meta.version)))
    }

    /// Returns up to `limit` live keys at or after `from`.
    pub(crate) fn keys(
        &self,
        mut from: ScanPosition,
        limit: usize,
    ) -> Result<Vec<Bytes>, MachineError> {
        let mut keys = Vec::new();
        if self.slots.keys_of(self.database) == 0 {
            return Ok(keys);
        }
        let (mut lists, mut extends_list) = (self.rows.overlay.key_lists.borrow_mut(), false);
        if let Some(list) = lists.for_scan(self.slots, self.database) {
            let mut listed = list.keys_from(from);
            while keys.len() < limit
                && let Some(key) = listed.next()
            {
                keys.extend(
                    self.meta(key)?.filter(|meta| !meta.is_expired(self.now)).map(|_| key.clone()),
                );
            }
            let Some(end) = list.end else { return Ok(keys) };
            (extends_list, from) = (from <= end, from.max(end));
        }
        let mut live_keys = DatabaseKeyScan::from(from, self.database, self.slots);
        while keys.len() < limit {
            let Some(chunk) = live_keys.chunk(&self.rows, self.slots, limit - keys.len())? else {
                if extends_list {
                    lists.extend(self.database, None);
                }
                break;
            };
            keys.reserve(chunk.len());
            for (key, meta) in chunk {
                extends_list = extends_list && lists.extend(self.database, Some(&key));
                if keys.len() < limit && !meta.is_expired(self.now) {
                    keys.push(key);
                }
            }
        }
        Ok(keys)
    }

    /// Returns the number of live keys.
    pub(crate) fn len(&self) -> Result<u64, MachineError> {
        let mut overdue = 0;
        if self.next_due <= self.now.0 {
            self.for_each_expired(|_, key| {
                overdue += u64::from(split_key(key).0 == self.database)
            })?;
        }
        Ok(self.database_key_count(self.slots.keys(), None)?.saturating_sub(overdue))
    }

    /// Returns the number of live keys in the sorted `slots`.
    pub(crate) fn count_in(&self, slots: &[Slot]) -> Result<u64, MachineError> {
        let mut overdue = 0;
        if self.next_due <= self.now.0 {
            self.for_each_expired(|slot, key| {
                let is_selected = slots.binary_search(&slot).is_ok();
                overdue += u64::from(is_selected && split_key(key).0 == self.database);
            })?;
        }
        let keys: u64 = slots.iter().map(|slot| self.slots.get(*slot).keys).sum();
        Ok(self.database_key_count(keys, Some(slots))?.saturating_sub(overdue))
    }

    /// Returns this database's key count, including expired keys, given the total `total` over all
    /// databases.
    fn database_key_count(&self, total: u64, only: Option<&[Slot]>) -> Result<u64, MachineError> {
        // The served slots have all keys, except during a migration.
        let Some(only) = only.filter(|_| total != self.slots.keys()) else {
            return Ok(self.slots.keys_of(self.database));
        };
        let others = databases::count(&self.rows, self.slots, Some(only))?;
        let stored = match self.database {
            0 => total.saturating_sub(others.iter().map(|counts| counts.keys).sum()),
            database => others.get(usize::from(database)).map_or(0, |counts| counts.keys),
        };
        let flushed = only.iter().map(|slot| self.slots.flushed().keys((*slot, self.database)));
        Ok(stored.saturating_sub(flushed.sum()))
    }

    /// Returns a roughly uniformly random live key. Picks a slot weighted by key count, then the
    /// first key from a random position in that slot.
    pub(crate) fn random_key(&self, choice: u64) -> Result<Option<Bytes>, MachineError> {
        let nth = choice.checked_rem(self.slots.keys());
        let Some(slot) = nth.and_then(|nth| self.slots.slot_of_nth_key(nth)) else {
            return Ok(None);
        };
        let hash = hash64(choice, b"random key") >> (64 - HASH_BITS);
        let cursor = u64::from(slot.get()) << HASH_BITS | hash;
        for from in [ScanPosition::from_cursor(cursor), ScanPosition::START] {
            if let Some(key) = self.keys(from, 1)?.pop() {
                return Ok(Some(key));
            }
        }
        Ok(None)
    }

    /// Calls `visit` with every key of a live incarnation that has expired but is not deleted yet.
    fn for_each_expired(&self, mut visit: impl FnMut(Slot, &[u8])) -> Result<(), MachineError> {
        let (mut from, to) = layout::expiry_range(self.generation, self.next_due, self.now.0);
        loop {
            let chunk = self.rows.range(&from, &to, CHUNK)?;
            for (row, value) in &chunk {
                let due = read_expiry_key(row)?;
                let is_live = self.slots.get(due.slot).incarnation == due.incarnation;
                if is_live
                    && !PageKey::is_page_key(&due.key)
                    && counts_as_expired_key(value, self.now)
                    && (self.slots.flushed().of_key(&due.key).is_none()
                        || self.meta(&due.key)?.is_some())
                {
                    visit(due.slot, &due.key);
                }
            }
            match chunk.last() {
                Some((last, _)) if chunk.len() == CHUNK => from = layout::successor(last),
                _ => return Ok(()),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;
    use crate::state::slots::SlotMeta;
    use kontiki_values::{MemStore, Store, StoreError};

    /// Slots emptied by a migration.
    const EMPTY: core::ops::Range<u16> = 4000..12_000;

    /// A store that counts the rows read from the emptied slots.
    struct CountingRows<'a>(&'a MemStore, Cell<usize>);

    impl Rows for CountingRows<'_> {
        fn range(
            &self,
            from: &[u8],
            to: &[u8],
            limit: usize,
        ) -> Result<Vec<(Bytes, Row)>, StoreError> {
            let rows = self.0.range(from, to, limit)?;
            let slots = rows.iter().filter_map(|(key, _)| layout::data_slot(key));
            self.1.set(self.1.get() + slots.filter(|slot| EMPTY.contains(&slot.get())).count());
            Ok(rows)
        }
    }

    /// Regression test: a migration leaves dead rows in thousands of slots. Every consistency check
    /// read them all, on all nodes at once, for longer than an election takes.
    #[test]
    fn scan_skips_emptied_slots() {
        let (mut store, mut slots, mut rows) = (MemStore::new(), Slots::new(), Vec::new());
        let mut expected = Vec::new();
        for number in 0..4000 {
            let key = format!("key:{number}");
            let position = ScanPosition::of(key.as_bytes());
            let slot = position.slot();
            // Add isolated empty slots, which are not worth a separate seek.
            let is_dead = EMPTY.contains(&slot.get()) || slot.get().is_multiple_of(7);
            let incarnation = u64::from(is_dead);
            let keys = if is_dead { 0 } else { slots.get(slot).keys + 1 };
            slots.restore(slot, SlotMeta { incarnation, version: 1, keys, ..SlotMeta::default() });
            let row_key = Bytes::copy_from_slice(&layout::data(position, 0, key.as_bytes()));
            if !is_dead {
                expected.push((row_key.clone(), Bytes::from(key)));
            }
            rows.push((row_key, Some(Bytes::from_static(b"row").into())));
        }
        expected.sort_unstable();
        store.commit(&mut rows, kontiki_types::LogId::ZERO).expect("the commit succeeds");
        let counted = CountingRows(&store, Cell::new(0));
        let mut live = LiveRows::from(ScanPosition::START, &slots);
        let mut found = Vec::new();
        while let Some(chunk) = live.chunk(&counted, &slots, usize::MAX).expect("the scan succeeds")
        {
            found.extend(chunk.into_iter().map(|row| row.key));
        }
        assert_eq!(found, expected.into_iter().map(|(_, key)| key).collect::<Vec<_>>());
        assert_eq!(counted.1.get(), 0, "rows of emptied slots were read");
    }
}
