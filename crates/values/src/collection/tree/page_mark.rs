//! Dirty tracking for the pages of tree nodes.

use std::sync::atomic::{AtomicU64, Ordering};

/// A node's page number (0 if it has none yet) and dirty bit.
///
/// It is atomic because it is set while other threads read the node. Only the marks of an unshared
/// node may change their value.
#[derive(Debug)]
pub(in crate::collection) struct PageMark(AtomicU64);

const DIRTY: u64 = 1;

impl PageMark {
    pub(in crate::collection) fn clean(page: u64) -> Self {
        Self(AtomicU64::new(page << 1))
    }

    fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    pub(in crate::collection) fn page(&self) -> Option<u64> {
        Some(self.get() >> 1).filter(|page| *page > 0)
    }

    pub(in crate::collection) fn mark_dirty(&mut self) {
        *self.0.get_mut() |= DIRTY;
    }

    pub(in crate::collection) fn is_dirty(&self) -> bool {
        self.get() & DIRTY > 0
    }

    pub(in crate::collection) fn mark_clean(&self, page: u64) {
        self.0.store(page << 1, Ordering::Relaxed);
    }
}

impl Default for PageMark {
    fn default() -> Self {
        Self(AtomicU64::new(DIRTY))
    }
}

impl Clone for PageMark {
    fn clone(&self) -> Self {
        Self(AtomicU64::new(self.get()))
    }
}
