//! A range read of the store, merged with the uncommitted changes.

use bytes::Bytes;
use kontiki_values::layer::{KeyedRow, Layer};
use kontiki_values::layout::successor;
use kontiki_values::{Row, Store, StoreError, WriteSet};

use super::empty_ranges::EmptyRanges;

/// The size of a read from the store up to which the next one is twice as long.
const READ_AHEAD_BYTES_MAX: usize = 16 << 10;

/// The number of consecutive tombstones that cost more than a seek.
const TOMBSTONES_PER_SEEK: usize = if cfg!(test) { 2 } else { 64 };

/// A range read's limits and results.
pub(crate) struct RangeRead {
    pub(crate) rows: Vec<(Bytes, Row)>,
    /// The tombstone at which the read gave up, if it did. `rows` has all rows before it.
    pub(crate) stopped_at: Option<Bytes>,
    rows_max: usize,
    tombstones_left: usize,
    /// The tombstones since the last row.
    run: Option<TombstoneRun>,
}

struct TombstoneRun {
    start: Vec<u8>,
    end: Vec<u8>,
    length: usize,
}

impl RangeRead {
    pub(super) fn new(rows_max: usize, tombstones_max: usize) -> Self {
        Self {
            rows: Vec::new(),
            stopped_at: None,
            rows_max,
            tombstones_left: tombstones_max,
            run: None,
        }
    }

    /// Reads `from..to`, for which `dirty` must be sorted.
    pub(super) fn execute(
        mut self,
        store: &impl Store,
        dirty: &Layer,
        empty: &mut EmptyRanges,
        from: &[u8],
        to: &[u8],
    ) -> Result<Self, StoreError> {
        let (mut cursor, mut requested) = (from.to_vec(), self.rows_max.min(self.tombstones_left));
        while !self.is_done() && cursor[..] < *to {
            let end = match empty.next(&cursor) {
                Some((start, end)) if *start <= cursor[..] => {
                    self.extend_run(start, TOMBSTONES_PER_SEEK).extend_from_slice(end);
                    cursor = end.to_vec();
                    continue;
                }
                next => next.map_or(to, |(start, _)| start.min(to)),
            };
            let stored = store.range_with_tombstones(&cursor, end, requested)?;
            let last = stored.last().filter(|_| stored.len() >= requested);
            let end = last.map_or_else(|| end.to_vec(), |(key, _)| successor(key));
            let bytes =
                stored.iter().map(|(key, row)| key.len() + row.as_ref().map_or(0, Row::weight));
            // Uncommitted deletions may hide many stored rows.
            if stored.iter().all(|(_, row)| row.is_some())
                && bytes.sum::<usize>() < READ_AHEAD_BYTES_MAX
            {
                requested = requested.max(2 * stored.len());
            }
            self.merge(stored, dirty.range(&cursor, &end), empty);
            cursor = end;
        }
        self.end_run(empty);
        Ok(self)
    }

    fn is_done(&self) -> bool {
        self.rows.len() >= self.rows_max || self.stopped_at.is_some()
    }

    fn merge<'a>(
        &mut self,
        stored: WriteSet,
        changes: impl Iterator<Item = &'a KeyedRow>,
        empty: &mut EmptyRanges,
    ) {
        let (mut stored, mut changes) = (stored.into_iter().peekable(), changes.peekable());
        while !self.is_done() {
            let change =
                changes.next_if(|it| stored.peek().is_none_or(|(key, _)| *it.key() <= key[..]));
            let old = stored.next_if(|(key, _)| change.is_none_or(|it| key == it.key()));
            match change.map(KeyedRow::to_pair).or(old) {
                Some((key, Some(row))) => {
                    self.end_run(empty);
                    self.rows.push((key, row));
                }
                Some((key, None)) => {
                    self.extend_run(&key, 1).extend(key.iter().chain(&[0]));
                    self.tombstones_left -= 1;
                    self.stopped_at = (self.tombstones_left == 0).then_some(key);
                }
                None => break,
            }
        }
    }

    /// Adds tombstones from `start` on to the run, and returns the buffer for its new end.
    fn extend_run(&mut self, start: &[u8], length: usize) -> &mut Vec<u8> {
        let run = self.run.get_or_insert_with(|| TombstoneRun {
            start: start.to_vec(),
            end: Vec::new(),
            length: 0,
        });
        run.length += length;
        run.end.clear();
        &mut run.end
    }

    fn end_run(&mut self, empty: &mut EmptyRanges) {
        if let Some(run) = self.run.take().filter(|run| run.length > TOMBSTONES_PER_SEEK) {
            empty.insert(run.start, run.end);
        }
    }
}
