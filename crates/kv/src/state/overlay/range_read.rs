//! A range read of the store, merged with the uncommitted changes.

use std::ops::ControlFlow::{self, Continue};

use kontiki_values::layer::Layer;
use kontiki_values::{RowRef, RowVisitor, Store, StoreError};

use super::empty_ranges::EmptyRanges;

/// The number of consecutive tombstones that cost more than a seek.
const TOMBSTONES_PER_SEEK: usize = if cfg!(test) { 2 } else { 64 };

/// A scan that skips the known runs of tombstones, and remembers new ones.
pub(super) struct RangeScan<'a> {
    empty: &'a mut EmptyRanges,
    visit: RowVisitor<'a>,
    /// The tombstones since the last row.
    run: Option<TombstoneRun>,
}

struct TombstoneRun {
    start: Vec<u8>,
    end: Vec<u8>,
    length: usize,
}

/// Adds tombstones from `start` on to a run, and returns the buffer for its new end.
fn extend_run<'a>(
    run: &'a mut Option<TombstoneRun>,
    start: &[u8],
    length: usize,
) -> &'a mut Vec<u8> {
    let run = run.get_or_insert_with(|| TombstoneRun {
        start: start.to_vec(),
        end: Vec::new(),
        length: 0,
    });
    run.length += length;
    run.end.clear();
    &mut run.end
}

impl<'a> RangeScan<'a> {
    pub(super) fn new(empty: &'a mut EmptyRanges, visit: RowVisitor<'a>) -> Self {
        Self { empty, visit, run: None }
    }

    /// Scans `from..to` like [`Store::scan`]. `dirty` must be sorted for that range.
    pub(super) fn execute(
        mut self,
        store: &impl Store,
        dirty: &Layer,
        (from, to): (&[u8], &[u8]),
        expected: usize,
    ) -> Result<(), StoreError> {
        let (mut cursor, mut flow) = (from.to_vec(), Continue(()));
        while flow.is_continue() && cursor[..] < *to {
            let end = match self.empty.next(&cursor) {
                Some((start, end)) if *start <= cursor[..] => {
                    extend_run(&mut self.run, start, TOMBSTONES_PER_SEEK).extend_from_slice(end);
                    cursor = end.to_vec();
                    continue;
                }
                next => next.map_or(to, |(start, _)| start.min(to)).to_vec(),
            };
            let mut changes = dirty.range(&cursor, &end).peekable();
            let mut merge = |key: &[u8], stored: RowRef<'_>| {
                while let Some(change) = changes.next_if(|it| it.key() <= key) {
                    self.emit(change.key(), change.row())?;
                    if change.key() == key {
                        return Continue(());
                    }
                }
                self.emit(key, stored)
            };
            store.scan(&cursor, &end, expected, &mut |key, stored| {
                flow = merge(key, stored);
                flow
            })?;
            if flow.is_continue() {
                flow = changes.try_for_each(|change| self.emit(change.key(), change.row()));
            }
            cursor = end;
        }
        self.end_run();
        Ok(())
    }

    fn emit(&mut self, key: &[u8], row: RowRef<'_>) -> ControlFlow<()> {
        match row {
            RowRef::Tombstone => extend_run(&mut self.run, key, 1).extend(key.iter().chain(&[0])),
            _ => self.end_run(),
        }
        (self.visit)(key, row)
    }

    #[inline]
    fn end_run(&mut self) {
        if let Some(run) = self.run.take().filter(|run| run.length > TOMBSTONES_PER_SEEK) {
            self.empty.insert(run.start, run.end);
        }
    }
}
