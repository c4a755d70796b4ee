//! A cache of key ranges that hold only tombstones.
//!
//! An LSM engine keeps a tombstone until compaction, and each range read steps over it. Cancelled
//! deadlines and mass deletions leave long runs of them. The first read remembers such a run, and
//! later ones seek past it.
//!
//! Invariant: the ranges are disjoint, and none has a row, either stored or uncommitted.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included, Unbounded};

use kontiki_values::layout::successor;

const RANGES_MAX: usize = 256;

#[derive(Debug, Default)]
pub(super) struct EmptyRanges {
    /// The start of each range, by its exclusive end.
    starts: BTreeMap<Vec<u8>, Vec<u8>>,
    /// A bit for each table that may have ranges, which spares most writes a search.
    tables: u128,
}

fn table_of(key: &[u8]) -> u8 {
    key.first().map_or(0, |table| (*table).min(127))
}

impl EmptyRanges {
    /// Returns the first range that ends after `key`.
    pub(super) fn next(&self, key: &[u8]) -> Option<(&[u8], &[u8])> {
        let (end, start) = self.starts.range::<[u8], _>((Excluded(key), Unbounded)).next()?;
        Some((start, end))
    }

    /// Adds a range, which must contain all those that it overlaps.
    pub(super) fn insert(&mut self, start: Vec<u8>, end: Vec<u8>) {
        while let Some((inner, _)) =
            self.starts.range::<[u8], _>((Excluded(&start[..]), Included(&end[..]))).next()
        {
            self.starts.remove(&inner.clone());
        }
        if self.starts.len() >= RANGES_MAX {
            *self = Self::default();
        }
        (table_of(&start)..=table_of(&end)).for_each(|table| self.tables |= 1 << table);
        self.starts.insert(end, start);
    }

    /// Accounts for a row that is written or deleted.
    #[inline]
    pub(super) fn update(&mut self, key: &[u8], is_deleted: bool) {
        if self.tables != 0 && self.tables >> table_of(key) & 1 == 1 {
            if is_deleted { self.join_at(key) } else { self.split_at(key) }
        }
    }

    fn split_at(&mut self, key: &[u8]) {
        let next = self.starts.range_mut::<[u8], _>((Excluded(key), Unbounded)).next();
        let Some((end, start)) = next.filter(|(_, start)| start[..] <= *key) else { return };
        let old_start = std::mem::replace(start, successor(key));
        if *start == *end {
            self.starts.remove(&successor(key));
        }
        if old_start != key && self.starts.len() < RANGES_MAX {
            self.starts.insert(key.to_vec(), old_start);
        }
    }

    fn join_at(&mut self, key: &[u8]) {
        let mut ranges = self.starts.range_mut::<[u8], _>((Included(key), Unbounded));
        if let (Some((end, start)), Some((_, next_start))) = (ranges.next(), ranges.next())
            && end == key
            && next_start.strip_prefix(key) == Some(&[0])
        {
            *next_start = std::mem::take(start);
            self.starts.remove(key);
        }
    }
}
