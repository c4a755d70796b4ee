//! The collections whose dirty pages have not been written to rows yet.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;
use kontiki_values::layout;

/// The most dirty pages that may wait between batches. It bounds the pause of the commit that writes
/// them to a few milliseconds.
const PAGES_MAX: usize = 8192;

/// The row keys of all collections with dirty pages, and perhaps of others.
#[derive(Debug, Default)]
pub(super) struct DeferredPages {
    /// The number of dirty pages of each, or `None` if it is in `uncounted`.
    counts: BTreeMap<Bytes, Option<usize>>,
    uncounted: Vec<Bytes>,
    total: usize,
}

impl DeferredPages {
    pub(super) fn pages(&self) -> usize {
        self.total
    }

    /// Records a change to the collection under `row_key`.
    pub(super) fn insert(&mut self, row_key: &[u8]) {
        if self.counts.get(row_key) != Some(&None) {
            let row_key = Bytes::copy_from_slice(row_key);
            self.total -= self.counts.insert(row_key.clone(), None).flatten().unwrap_or(0);
            self.uncounted.push(row_key);
        }
    }

    /// Returns whether the collection was there.
    pub(super) fn remove(&mut self, row_key: &[u8]) -> bool {
        self.counts.remove(row_key).inspect(|count| self.total -= count.unwrap_or(0)).is_some()
    }

    /// Removes a collection that has changed, and returns it with the dirty pages that it may keep.
    pub(super) fn pop_uncounted(&mut self) -> Option<(Bytes, usize)> {
        let row_key = self.uncounted.pop()?;
        self.remove(&row_key);
        Some((row_key, PAGES_MAX.saturating_sub(self.total)))
    }

    /// Puts back the collection from [`DeferredPages::pop_uncounted`].
    pub(super) fn insert_counted(&mut self, row_key: Bytes, pages: usize) {
        if pages > 0 {
            self.total += pages;
            self.counts.insert(row_key, Some(pages));
        }
    }

    pub(super) fn first(&self) -> Option<Bytes> {
        self.counts.keys().next().cloned()
    }

    /// Returns a collection of which `row_key` may be a page.
    pub(super) fn possible_owner(&self, row_key: &[u8]) -> Option<Bytes> {
        let prefix = layout::slot_prefix(row_key).filter(|_| layout::is_page(row_key))?;
        let bounds = (Bound::Included(prefix), Bound::Excluded(row_key));
        self.counts.range::<[u8], _>(bounds).next().map(|(owner, _)| owner.clone())
    }
}
