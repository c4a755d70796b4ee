//! The memory limit for replies to peers, from their execution until the core has sent or deferred them.
//!
//! The core sees a batch of reads only once all are executed, which is too late for thousands of large
//! replies. So the stage defers those beyond its budget itself.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

/// The bytes from which further replies are deferred.
const BYTES_MAX: usize = 32 << 20;

#[derive(Default)]
pub(crate) struct ReplyBudget(Arc<AtomicUsize>);

/// A part of the budget for replies to peers, released on drop.
pub struct ReplyCharge {
    used: Arc<AtomicUsize>,
    bytes: usize,
}

impl ReplyBudget {
    /// Charges a reply, unless the budget is spent. Only the stage's thread may call it.
    pub(crate) fn try_charge(&self, bytes: usize) -> Option<ReplyCharge> {
        (self.0.load(Relaxed) < BYTES_MAX).then(|| {
            self.0.fetch_add(bytes, Relaxed);
            ReplyCharge { used: Arc::clone(&self.0), bytes }
        })
    }
}

impl Drop for ReplyCharge {
    fn drop(&mut self) {
        self.used.fetch_sub(self.bytes, Relaxed);
    }
}
