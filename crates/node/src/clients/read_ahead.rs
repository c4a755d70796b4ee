//! Memory budget for input that is pipelined behind a blocked command.
//!
//! A disconnect is visible only after all earlier input has been read. A blocked connection must
//! therefore keep reading, or it could pop an element for a client that has already disconnected.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Input that any connection may buffer, as it does for one large read.
pub(super) const FREE_BYTES: usize = 256 << 10;

/// The budget of all connections of a node.
pub(crate) struct ReadAheadBudget {
    used: AtomicUsize,
    max: usize,
}

impl ReadAheadBudget {
    pub(crate) fn new(max: usize) -> Self {
        Self { used: AtomicUsize::new(0), max }
    }
}

/// One connection's share of the budget, returned on drop.
pub(crate) struct ReadAhead {
    budget: Arc<ReadAheadBudget>,
    bytes: usize,
}

impl ReadAhead {
    pub(crate) fn new(budget: Arc<ReadAheadBudget>) -> Self {
        Self { budget, bytes: 0 }
    }

    /// Accounts for `buffered` bytes of input, and returns whether more may be read.
    pub(crate) fn set(&mut self, buffered: usize) -> bool {
        let bytes = buffered.saturating_sub(FREE_BYTES);
        let before = std::mem::replace(&mut self.bytes, bytes);
        if bytes > before {
            self.budget.used.fetch_add(bytes - before, Ordering::Relaxed);
        } else if bytes < before {
            self.budget.used.fetch_sub(before - bytes, Ordering::Relaxed);
        }
        bytes == 0 || self.budget.used.load(Ordering::Relaxed) < self.budget.max
    }

    /// Returns whether the connection has a share.
    pub(crate) fn is_used(&self) -> bool {
        self.bytes > 0
    }
}

impl Drop for ReadAhead {
    fn drop(&mut self) {
        self.set(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_share_budget() {
        let budget = Arc::new(ReadAheadBudget::new(100));
        let [mut first, mut second] = [(); 2].map(|()| ReadAhead::new(Arc::clone(&budget)));
        assert!(first.set(FREE_BYTES + 99));
        assert!(!second.set(FREE_BYTES + 1));
        assert!(!first.set(FREE_BYTES + 200) && second.set(FREE_BYTES));
        drop(first);
        assert!(second.set(FREE_BYTES + 99));
    }
}
