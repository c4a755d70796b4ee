//! Running totals over a table's rows.
//!
//! The totals are replica-local and never persisted. After opening, the machine scans the rows in
//! pieces between entries, and applies each change to an already scanned row to the totals.
//!
//! Invariant: the totals cover exactly the rows up to the scan position.

use bytes::Bytes;
use kontiki_types::Slot;
use smallvec::SmallVec;

/// A row's contribution to a total.
pub(crate) trait Amount: Copy + Default + PartialEq {
    fn and(self, other: Self) -> Self;
    fn without(self, other: Self) -> Self;
}

/// A size in bytes.
impl Amount for u64 {
    fn and(self, other: Self) -> Self {
        self.saturating_add(other)
    }

    fn without(self, other: Self) -> Self {
        self.saturating_sub(other)
    }
}

/// The rows that share a total: a slot, an incarnation and a database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TotalId(Slot, u64, u8);

impl From<(Slot, u64, u8)> for TotalId {
    fn from((slot, incarnation, database): (Slot, u64, u8)) -> Self {
        Self(slot, incarnation, database)
    }
}

/// A total that does not distinguish databases is that of database 0.
impl From<(Slot, u64)> for TotalId {
    fn from((slot, incarnation): (Slot, u64)) -> Self {
        Self(slot, incarnation, 0)
    }
}

/// Slots per chunk. A chunk is allocated when one of its slots first has a total.
const SLOTS_PER_CHUNK: usize = 64;

/// The nonzero totals of each of a chunk's slots. Most slots have one.
type Chunk<A> = [SmallVec<(TotalId, A), 1>; SLOTS_PER_CHUNK];

/// The progress of the initial scan.
#[derive(Clone, Debug, PartialEq, Eq)]
enum ScanProgress {
    /// Scanned up to and including this row key. Empty before the first row.
    UpTo(Bytes),
    Complete,
}

/// Running totals of rows, per slot.
#[derive(Debug)]
pub(crate) struct RowTotals<A> {
    /// The totals, including those of staged and dead incarnations.
    chunks: Vec<Option<Box<Chunk<A>>>>,
    // Invariant: the sum over the live incarnations of all slots.
    live: A,
    progress: ScanProgress,
    /// `live` and `progress` as of the savepoint, while there is one.
    saved: Option<(A, ScanProgress)>,
    /// The totals replaced since the savepoint, oldest first.
    undo: Vec<(TotalId, A)>,
}

impl<A: Amount> RowTotals<A> {
    pub(crate) fn new() -> Self {
        let progress = ScanProgress::UpTo(Bytes::new());
        Self { chunks: Vec::new(), live: A::default(), progress, saved: None, undo: Vec::new() }
    }

    /// Resets the totals for an empty table, which needs no scan.
    pub(crate) fn reset(&mut self) {
        let old = std::mem::take(&mut self.chunks);
        if self.saved.is_some() {
            self.undo.extend(old.into_iter().flatten().flat_map(|chunk| *chunk).flatten());
        }
        (self.live, self.progress) = (A::default(), ScanProgress::Complete);
    }

    /// Sets a savepoint.
    pub(crate) fn begin(&mut self) {
        self.saved = Some((self.live, self.progress.clone()));
    }

    /// Drops the savepoint, and keeps the changes.
    pub(crate) fn release(&mut self) {
        self.saved = None;
        self.undo.clear();
    }

    /// Undoes the changes since the savepoint, and drops it.
    pub(crate) fn roll_back(&mut self) {
        let Some(saved) = self.saved.take() else { return };
        (self.live, self.progress) = saved;
        while let Some((key, sum)) = self.undo.pop() {
            self.update(key, |_| sum);
        }
    }

    fn update(&mut self, key: TotalId, change: impl FnOnce(A) -> A) {
        let slot = usize::from(key.0.get());
        if self.chunks.len() <= slot / SLOTS_PER_CHUNK {
            self.chunks.resize_with(slot / SLOTS_PER_CHUNK + 1, || None);
        }
        let new_chunk = || Box::new(std::array::from_fn(|_| SmallVec::new()));
        let chunk = self.chunks[slot / SLOTS_PER_CHUNK].get_or_insert_with(new_chunk);
        let totals = &mut chunk[slot % SLOTS_PER_CHUNK];
        let position = totals.iter().position(|(id, _)| *id == key);
        let old = position.map_or_else(A::default, |position| totals.swap_remove(position).1);
        if self.saved.is_some() {
            self.undo.push((key, old));
        }
        let new = change(old);
        if new != A::default() {
            totals.push((key, new));
        }
    }

    fn of_slot(&self, slot: Slot) -> impl Iterator<Item = (TotalId, A)> {
        let slot = usize::from(slot.get());
        let chunk = self.chunks.get(slot / SLOTS_PER_CHUNK).and_then(Option::as_deref);
        chunk.map_or(&[][..], |chunk| &chunk[slot % SLOTS_PER_CHUNK]).iter().copied()
    }

    /// Accounts for an inserted row. `is_live` means that it is in its slot's live incarnation.
    pub(crate) fn add(&mut self, row: &[u8], key: impl Into<TotalId>, amount: A, is_live: bool) {
        if self.has_scanned(row) {
            self.count(key, amount, is_live);
        }
    }

    /// Accounts for a deleted row.
    pub(crate) fn remove(&mut self, row: &[u8], key: impl Into<TotalId>, amount: A, is_live: bool) {
        if !self.has_scanned(row) {
            return;
        }
        self.update(key.into(), |sum| sum.without(amount));
        if is_live {
            self.live = self.live.without(amount);
        }
    }

    /// Updates the live total when a slot's incarnation changes from `old` to `new`.
    pub(crate) fn replace(&mut self, slot: Slot, old: u64, new: u64) {
        self.live = self.live.without(self.of(slot, old)).and(self.of(slot, new));
    }

    /// Drops the slot's totals for incarnations below `incarnation`.
    pub(crate) fn remove_before(&mut self, slot: Slot, incarnation: u64) {
        let dead = self.of_slot(slot).filter(|(id, _)| id.1 < incarnation);
        for (key, _) in dead.collect::<Vec<_>>() {
            self.update(key, |_| A::default());
        }
    }

    /// Returns the total over live incarnations, or `None` until the scan is complete.
    pub(crate) fn live(&self) -> Option<A> {
        (self.progress == ScanProgress::Complete).then_some(self.live)
    }

    /// Returns the total of one slot incarnation, as far as it is scanned.
    pub(crate) fn of(&self, slot: Slot, incarnation: u64) -> A {
        let totals = self.of_slot(slot).filter(|(id, _)| id.1 == incarnation);
        totals.fold(A::default(), |sum, (_, amount)| sum.and(amount))
    }

    /// Returns one database's part of [`RowTotals::of`].
    pub(crate) fn of_database(&self, slot: Slot, incarnation: u64, database: u8) -> A {
        let total = self.of_slot(slot).find(|(id, _)| *id == TotalId(slot, incarnation, database));
        total.map_or_else(A::default, |(_, amount)| amount)
    }

    /// Returns the total over live incarnations, as far as they are scanned.
    pub(crate) fn scanned(&self) -> A {
        self.live
    }

    /// Returns the last row key scanned, which is empty at the start, or `None` once the scan is
    /// complete.
    pub(crate) fn cursor(&self) -> Option<&Bytes> {
        match &self.progress {
            ScanProgress::UpTo(cursor) => Some(cursor),
            ScanProgress::Complete => None,
        }
    }

    /// Advances the scan position to `last`. `None` completes the scan.
    pub(crate) fn set_cursor(&mut self, last: Option<Bytes>) {
        self.progress = last.map_or(ScanProgress::Complete, ScanProgress::UpTo);
    }

    /// Adds a row found by the scan.
    pub(crate) fn count(&mut self, key: impl Into<TotalId>, amount: A, is_live: bool) {
        self.update(key.into(), |sum| sum.and(amount));
        if is_live {
            self.live = self.live.and(amount);
        }
    }

    fn has_scanned(&self, row: &[u8]) -> bool {
        match &self.progress {
            ScanProgress::UpTo(cursor) => row <= &cursor[..],
            ScanProgress::Complete => true,
        }
    }
}
