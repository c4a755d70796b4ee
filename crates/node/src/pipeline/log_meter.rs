//! The log thread's latency, which the event loop can read while that thread hangs.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use kontiki_replica::health::SyncTotals;
use kontiki_types::Instant;
use kontiki_wal::log::Counters;

use crate::runtime::clock;

pub(crate) struct LogMeter {
    counters: Arc<Counters>,
    /// The start of the work in progress, or [`Instant::MAX`].
    busy_since: AtomicU64,
}

impl LogMeter {
    pub(crate) fn new(counters: Arc<Counters>) -> Self {
        Self { counters, busy_since: AtomicU64::new(Instant::MAX.0) }
    }

    /// Runs `wait`, and counts the thread as busy from its end.
    pub(super) fn idle(&self, wait: impl FnOnce()) {
        self.busy_since.store(Instant::MAX.0, Ordering::Relaxed);
        wait();
        self.busy_since.store(clock::now().0, Ordering::Relaxed);
    }

    pub(super) fn totals(&self) -> SyncTotals {
        let (now, counts) = (clock::now(), self.counters.read());
        SyncTotals {
            count: counts.syncs,
            time: Duration::from_nanos(counts.sync_nanos),
            pending: now.since(Instant(self.busy_since.load(Ordering::Relaxed))),
        }
    }
}
