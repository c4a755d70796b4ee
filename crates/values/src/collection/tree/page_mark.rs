//! Dirty tracking for the pages of tree nodes.

use std::sync::atomic::{AtomicU64, Ordering};

/// A node's page number (0 if it has none yet) and dirty bit.
///
/// It is atomic because it is set while other threads read the node. Only the marks of an unshared
/// node may change their value.
#[derive(Debug)]
pub(in crate::collection) struct PageMark(AtomicU64);

const DIRTY: u64 = 1;
/// Set if the node, or one below it, may have no page.
const HAS_NEW: u64 = 2;
const FLAG_BITS: u32 = 2;

impl PageMark {
    pub(in crate::collection) fn clean(page: u64) -> Self {
        Self(AtomicU64::new(page << FLAG_BITS))
    }

    fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    pub(in crate::collection) fn page(&self) -> Option<u64> {
        Some(self.get() >> FLAG_BITS).filter(|page| *page > 0)
    }

    pub(in crate::collection) fn mark_dirty(&mut self, has_new: bool) {
        *self.0.get_mut() |= if has_new { DIRTY | HAS_NEW } else { DIRTY };
    }

    pub(in crate::collection) fn dirty(page: u64) -> Self {
        Self(AtomicU64::new(page << FLAG_BITS | DIRTY))
    }

    pub(in crate::collection) fn has_new(&self) -> bool {
        self.get() & HAS_NEW > 0
    }

    pub(in crate::collection) fn is_dirty(&self) -> bool {
        self.get() & DIRTY > 0
    }

    pub(in crate::collection) fn mark_clean(&self, page: u64) {
        self.0.store(page << FLAG_BITS, Ordering::Relaxed);
    }
}

impl Default for PageMark {
    fn default() -> Self {
        Self(AtomicU64::new(DIRTY | HAS_NEW))
    }
}

impl Clone for PageMark {
    fn clone(&self) -> Self {
        Self(AtomicU64::new(self.get()))
    }
}

/// The changes to a tree's pages that have not been written.
#[derive(Clone, Debug, Default)]
pub(in crate::collection) struct Unwritten {
    /// The pages of removed nodes, to be deleted.
    pub(in crate::collection) freed_pages: Vec<u64>,
    /// Whether nodes were created since pages were last allocated.
    pub(in crate::collection) has_new_nodes: bool,
    /// The number of dirty nodes that have a page.
    pub(in crate::collection) dirty_pages: usize,
}

impl Unwritten {
    /// Records the removal of the node with this mark.
    pub(in crate::collection) fn free(&mut self, mark: &PageMark) {
        if let Some(page) = mark.page() {
            self.freed_pages.push(page);
            self.dirty_pages = self.dirty_pages.saturating_sub(mark.is_dirty().into());
        }
    }
}
