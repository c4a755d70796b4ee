//! The memory that the key tables of all groups share.

use std::sync::atomic::{AtomicUsize, Ordering};

/// A pool from which each group may take what the others leave, and at least an equal share.
#[derive(Debug)]
pub(super) struct CachePool {
    limit: AtomicUsize,
    used: AtomicUsize,
}

impl CachePool {
    pub(super) fn new(limit: usize) -> Self {
        Self { limit: AtomicUsize::new(limit), used: AtomicUsize::new(0) }
    }

    pub(super) fn set_limit(&self, bytes: usize) {
        self.limit.store(bytes, Ordering::Relaxed);
    }

    pub(super) fn used(&self) -> usize {
        self.used.load(Ordering::Relaxed)
    }

    /// Records a change in the usage of one of `groups` groups, and returns that group's limit.
    pub(super) fn update_usage(&self, before: usize, after: usize, groups: usize) -> usize {
        let others = self.used.fetch_add(after.wrapping_sub(before), Ordering::Relaxed) - before;
        let limit = self.limit.load(Ordering::Relaxed);
        limit.saturating_sub(others).max(limit / groups)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn group_returns_what_it_has_borrowed() {
        let pool = CachePool::new(900);
        assert_eq!(pool.update_usage(0, 900, 3), 900);
        assert_eq!(pool.update_usage(0, 200, 3), 300);
        assert_eq!(pool.update_usage(900, 800, 3), 700);
        assert_eq!(pool.used(), 1000);
    }
}
