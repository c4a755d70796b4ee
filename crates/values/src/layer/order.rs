//! The key order of a layer, which is built lazily and by table.
//!
//! Most layers see range reads only in small tables, such as the expiry index. Their data rows are
//! then never sorted on the thread that applies entries.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;

use super::row_key::{KeyParts, RowKey, SearchKey};
use crate::layout;

#[derive(Debug, Default)]
pub(super) struct Order {
    sorted: BTreeMap<RowKey, usize>,
    /// The positions of the other rows, ascending.
    unsorted: Vec<(Section, Vec<usize>)>,
}

/// A table. The keys and the pages in the data table count separately.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Section {
    table: Option<u8>,
    has_pages: bool,
}

impl Section {
    fn of(key: &[u8]) -> Self {
        Self { table: key.first().copied(), has_pages: layout::is_page(key) }
    }

    fn may_overlap(self, from: &[u8], to: &[u8]) -> bool {
        if layout::is_page(from) && layout::slot_prefix(from) == layout::slot_prefix(to) {
            return self.has_pages;
        }
        Self::of(from).table <= self.table && self.table.as_slice() < to
    }
}

impl Order {
    /// Adds the layer's last row.
    pub(super) fn push(&mut self, key: &[u8], position: usize) {
        let section = Section::of(key);
        match self.unsorted.iter_mut().find(|(other, _)| *other == section) {
            Some((_, positions)) => positions.push(position),
            None => self.unsorted.push((section, vec![position])),
        }
    }

    /// Removes the layer's last row.
    pub(super) fn pop(&mut self, key: &[u8]) {
        let unsorted = self.unsorted.iter_mut().find(|(other, _)| *other == Section::of(key));
        if unsorted.and_then(|(_, positions)| positions.pop()).is_none() {
            self.sorted.remove(SearchKey::new(key).as_key_parts());
        }
    }

    /// Sorts the sections that overlap `from..to`, and have at most `rows_max` unsorted rows.
    pub(super) fn sort(
        &mut self,
        from: &[u8],
        to: &[u8],
        rows_max: usize,
        key_at: impl Fn(usize) -> Bytes,
    ) {
        for (section, positions) in &mut self.unsorted {
            if (1..=rows_max).contains(&positions.len()) && section.may_overlap(from, to) {
                let is_bulk = positions.len() > self.sorted.len() / 4;
                let rows = positions.drain(..).map(|at| (RowKey::new(key_at(at)), at));
                match is_bulk {
                    true => self.sorted.append(&mut rows.collect()),
                    false => self.sorted.extend(rows),
                }
            }
        }
    }

    /// Returns the positions of the rows in `from..to`, or `None` if some may be unsorted.
    pub(super) fn range<'a>(
        &'a self,
        from: &[u8],
        to: &[u8],
    ) -> Option<impl Iterator<Item = usize> + use<'a>> {
        let mut unsorted = self.unsorted.iter().filter(|(_, positions)| !positions.is_empty());
        if unsorted.any(|(section, _)| section.may_overlap(from, to)) {
            return None;
        }
        let (from, to) = (SearchKey::new(from), SearchKey::new(to.max(from)));
        let bounds = (Bound::Included(from.as_key_parts()), Bound::Excluded(to.as_key_parts()));
        Some(self.sorted.range::<dyn KeyParts, _>(bounds).map(|(_, &position)| position))
    }
}
