//! Node-wide memory budgets for the state of connections.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// A limit on the memory used by all connections' transactions and watched keys, or by their
/// subscriptions. Clones share the budget.
#[derive(Clone, Debug)]
pub struct QueueBudget(Arc<SharedBudget>);

#[derive(Debug)]
struct SharedBudget {
    max: usize,
    used: AtomicUsize,
    external: AtomicUsize,
}

impl QueueBudget {
    /// Creates a budget of `max` bytes.
    pub fn new(max: usize) -> Self {
        Self(Arc::new(SharedBudget {
            max,
            used: AtomicUsize::new(0),
            external: AtomicUsize::new(0),
        }))
    }

    /// Returns the limit, in bytes.
    pub fn max(&self) -> usize {
        self.0.max
    }

    /// Returns the bytes in use.
    pub fn used(&self) -> usize {
        self.0.used.load(Ordering::Relaxed)
    }

    /// Sets the usage that belongs to no connection, and cannot be refused.
    pub fn set_external(&self, bytes: usize) {
        let before = self.0.external.swap(bytes, Ordering::Relaxed);
        self.0.used.fetch_add(bytes.wrapping_sub(before), Ordering::Relaxed);
    }
}

/// One connection's reservation from the budget, released on drop.
#[derive(Debug)]
pub(crate) struct QueueReservation {
    budget: QueueBudget,
    bytes: usize,
}

impl QueueReservation {
    pub(crate) fn new(budget: QueueBudget) -> Self {
        Self { budget, bytes: 0 }
    }

    /// Returns the limit of the whole budget, in bytes.
    pub(crate) fn max(&self) -> usize {
        self.budget.max()
    }

    pub(crate) fn is_used(&self) -> bool {
        self.bytes > 0
    }

    /// Resizes the reservation to `bytes`. Returns `false`, and changes nothing, if that exceeds
    /// the budget.
    pub(crate) fn resize(&mut self, bytes: usize) -> bool {
        if let Some(growth) = bytes.checked_sub(self.bytes) {
            let budget = &*self.budget.0;
            let before = budget.used.fetch_add(growth, Ordering::Relaxed);
            if growth > 0 && before.saturating_add(growth) > budget.max {
                budget.used.fetch_sub(growth, Ordering::Relaxed);
                return false;
            }
        } else {
            self.budget.0.used.fetch_sub(self.bytes - bytes, Ordering::Relaxed);
        }
        self.bytes = bytes;
        true
    }
}

impl Drop for QueueReservation {
    fn drop(&mut self) {
        self.resize(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reservations_share_the_limit_and_are_released() {
        let budget = QueueBudget::new(100);
        let (mut a, mut b) =
            (QueueReservation::new(budget.clone()), QueueReservation::new(budget.clone()));
        assert!(a.resize(60) && b.resize(40));
        assert!(!b.resize(41));
        assert_eq!(budget.used(), 100);
        assert!(a.resize(10) && b.resize(90));
        drop(b);
        assert_eq!(budget.used(), 10);
    }
}
