//! Background I/O pause.
//!
//! Suspends flushes and compactions during short latency-critical periods, such as a migration's
//! cutover. Clients are then blocked on a few log entries, which would compete with this work for
//! CPU and disk.

use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use lsm_tree::compaction::filter::{Context, Factory};
use lsm_tree::compaction::{CompactionFilter, ItemAccessor, Verdict};

/// The interval at which paused work polls for the end of the pause.
const POLL_INTERVAL: Duration = Duration::from_millis(1);
/// The number of rows that a flush or compaction processes between checks for a pause.
pub(super) const ROWS_PER_CHECK: usize = 16;

/// The pause deadline, shared by the requesters and the background work.
#[derive(Debug)]
pub(crate) struct IoPause {
    origin: Instant,
    /// The end of the pause, in microseconds since `origin`.
    until: AtomicU64,
}

impl IoPause {
    pub(super) fn new() -> Self {
        Self { origin: Instant::now(), until: AtomicU64::new(0) }
    }

    fn now(&self) -> u64 {
        u64::try_from(self.origin.elapsed().as_micros()).unwrap_or(u64::MAX)
    }

    /// Extends the pause to at least `duration` from now.
    pub(super) fn extend(&self, duration: Duration) {
        let micros = u64::try_from(duration.as_micros()).unwrap_or(0);
        self.until.fetch_max(self.now().saturating_add(micros), Ordering::Relaxed);
    }

    pub(super) fn is_active(&self) -> bool {
        self.until.load(Ordering::Relaxed) > self.now()
    }

    /// Blocks until the pause ends or `is_urgent` returns `true`.
    pub(super) fn wait(&self, is_urgent: impl Fn() -> bool) {
        while self.is_active() && !is_urgent() {
            thread::sleep(POLL_INTERVAL);
        }
    }
}

/// A compaction filter factory that makes compactions honour the pause. The filter keeps every row,
/// and serves only as a per-row hook.
pub(super) struct PauseFilterFactory(pub(super) std::sync::Arc<IoPause>);

impl Factory for PauseFilterFactory {
    fn name(&self) -> &str {
        "io pause"
    }

    fn make_filter(&self, _: &Context) -> Box<dyn CompactionFilter> {
        Box::new(PauseFilter { pause: std::sync::Arc::clone(&self.0), rows: 0 })
    }
}

struct PauseFilter {
    pause: std::sync::Arc<IoPause>,
    rows: usize,
}

impl CompactionFilter for PauseFilter {
    fn filter_item(&mut self, _: ItemAccessor<'_>, _: &Context) -> lsm_tree::Result<Verdict> {
        self.rows += 1;
        if self.rows.is_multiple_of(ROWS_PER_CHECK) {
            self.pause.wait(|| false);
        }
        Ok(Verdict::Keep)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waits_until_deadline_unless_urgent() {
        let pause = IoPause::new();
        pause.wait(|| false);
        assert!(!pause.is_active());
        pause.extend(Duration::from_secs(3600));
        pause.extend(Duration::from_millis(1));
        assert!(pause.is_active());
        pause.wait(|| true);
        let brief = IoPause::new();
        let start = Instant::now();
        brief.extend(Duration::from_millis(20));
        brief.wait(|| false);
        assert!(start.elapsed() >= Duration::from_millis(20));
    }
}
