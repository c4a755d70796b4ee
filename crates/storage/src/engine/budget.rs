//! The node-wide memory budget for unflushed writes.
//!
//! A single group may use the whole budget. With several groups, those above their share are
//! flushed first. A commit that exceeds the budget flushes the largest group, which may be one that
//! is no longer written to.

use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

/// The write buffer budget, shared by all groups of an engine. `T` is a group.
pub(super) struct Budget<T> {
    limit: usize,
    total: AtomicUsize,
    /// The percentage of the limit that is in effect.
    percent: AtomicU32,
    groups: Mutex<Vec<Weak<T>>>,
    group_count: AtomicUsize,
}

impl<T> Budget<T> {
    pub(super) fn new(limit: usize) -> Self {
        let (total, percent) = (AtomicUsize::new(0), AtomicU32::new(100));
        Self { limit, total, percent, groups: Mutex::default(), group_count: AtomicUsize::new(0) }
    }

    fn groups(&self) -> MutexGuard<'_, Vec<Weak<T>>> {
        self.groups.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Registers a group until it is dropped.
    pub(super) fn register(&self, group: &Arc<T>) {
        let mut groups = self.groups();
        groups.retain(|group| group.strong_count() > 0);
        groups.push(Arc::downgrade(group));
        self.group_count.store(groups.len(), Ordering::Relaxed);
    }

    /// Returns the number of registered groups, at least 1.
    pub(super) fn group_count(&self) -> usize {
        self.group_count.load(Ordering::Relaxed).max(1)
    }

    /// Returns the live registered groups.
    pub(super) fn live_groups(&self) -> Vec<Arc<T>> {
        self.groups().iter().filter_map(Weak::upgrade).collect()
    }

    /// Returns the unflushed bytes of all groups.
    pub(super) fn used(&self) -> usize {
        self.total.load(Ordering::Relaxed)
    }

    /// Scales all limits to `percent` of their configured size.
    pub(super) fn set_scale(&self, percent: u32) {
        self.percent.store(percent.clamp(1, 100), Ordering::Relaxed);
    }

    /// Returns `limit`, scaled by the current percentage.
    pub(super) fn scaled(&self, limit: usize) -> usize {
        let percent = self.percent.load(Ordering::Relaxed).min(100);
        limit - limit / 100 * (100 - percent as usize)
    }

    /// Records that a group's unflushed bytes changed from `before` to `after`.
    pub(super) fn update_usage(&self, before: usize, after: usize) {
        if after >= before {
            self.total.fetch_add(after - before, Ordering::Relaxed);
        } else {
            self.total.fetch_sub(before - after, Ordering::Relaxed);
        }
    }

    /// Returns whether the unflushed bytes exceed the limit.
    pub(super) fn is_exceeded(&self) -> bool {
        self.total.load(Ordering::Relaxed) > self.scaled(self.limit)
    }

    /// Returns whether a group with `group_bytes` unflushed bytes should be flushed soon.
    ///
    /// Above half of the limit, groups with twice the mean are due. The threshold falls to the mean
    /// at three quarters. This staggers the flushes, and makes each about twice as large as if all
    /// groups flushed together.
    pub(super) fn is_due(&self, group_bytes: usize) -> bool {
        let total = self.total.load(Ordering::Relaxed);
        let limit = self.scaled(self.limit);
        let (half, quarter) = (limit / 2, (limit / 4).max(1));
        if total <= half {
            return false;
        }
        let headroom = quarter - (total - half).min(quarter);
        let needed = total as u128 * (quarter + headroom) as u128;
        group_bytes as u128 * self.group_count() as u128 * quarter as u128 >= needed
    }

    /// Returns whether a state that is being installed takes too much of the budget from live
    /// groups.
    pub(super) fn exceeds_install_share(&self, group_bytes: usize) -> bool {
        group_bytes > self.scaled(self.limit) / 8
    }

    /// Returns the group with the most unflushed bytes.
    pub(super) fn largest(&self, bytes: impl Fn(&T) -> usize) -> Option<Arc<T>> {
        self.live_groups().into_iter().max_by_key(|group| bytes(group))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Under a uniform load, flushes are staggered, and each is close to the largest possible size.
    #[test]
    fn flushes_are_staggered() {
        let groups: Vec<Arc<()>> = (0..4).map(|_| Arc::new(())).collect();
        let budget = Budget::new(100_000);
        groups.iter().for_each(|group| budget.register(group));
        let (mut group_bytes, mut persisted) = ([0; 4], Vec::new());
        for step in 0..40_000 {
            let group = step % group_bytes.len();
            group_bytes[group] += 10;
            budget.update_usage(0, 10);
            assert!(!budget.is_exceeded());
            if budget.is_due(group_bytes[group]) {
                persisted.push(group_bytes[group]);
                budget.update_usage(std::mem::take(&mut group_bytes[group]), 0);
            }
        }
        let steady_state = &persisted[8..];
        assert!(steady_state.iter().all(|bytes| *bytes > 20_000), "{persisted:?}");
    }

    #[test]
    fn flush_threshold_depends_on_group_count() {
        let budget = Budget::new(1000);
        let group = Arc::new(());
        budget.register(&group);
        budget.update_usage(0, 749);
        assert!(!budget.is_due(749));
        budget.update_usage(749, 750);
        assert!(budget.is_due(750));
        let other = Arc::new(());
        budget.register(&other);
        assert!(budget.is_due(375) && !budget.is_due(374));
        budget.update_usage(750, 600);
        assert!(budget.is_due(480) && !budget.is_due(470));
    }
}
