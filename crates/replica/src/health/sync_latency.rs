//! An estimate of the log's sync latency that ignores isolated spikes.

use kontiki_types::codec::fields;
use std::time::Duration;

/// The number of samples of which the median is taken.
const SAMPLES: usize = 5;

/// The cumulative counters of a node's log.
#[derive(Clone, Copy, Debug, Default)]
pub struct SyncTotals {
    /// The number of completed syncs.
    pub count: u64,
    /// The time that they took.
    pub time: Duration,
    /// The age of the disk operation in progress, or zero.
    pub pending: Duration,
}

/// A disk's latencies, in microseconds.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct SyncLatency {
    pub(crate) median: u64,
    pub(crate) latest: u64,
    /// The age of the operation in progress.
    pub(crate) pending: u64,
}

impl SyncLatency {
    pub(crate) fn worst(self) -> u64 {
        self.median.max(self.latest).max(self.pending)
    }
}

/// The mean sync time in each of the latest rounds that completed any, newest first.
#[derive(Debug, Default)]
pub(crate) struct SyncSamples {
    samples: [u64; SAMPLES],
    totals: SyncTotals,
}

impl SyncSamples {
    /// Returns whether the log has done nothing since the last [`Self::record`].
    pub(crate) fn is_idle(&self, totals: SyncTotals) -> bool {
        totals.count == self.totals.count && totals.pending.is_zero()
    }

    pub(crate) fn record(&mut self, totals: SyncTotals) -> SyncLatency {
        let before = std::mem::replace(&mut self.totals, totals);
        let time = totals.time.saturating_sub(before.time).as_micros() as u64;
        if let Some(mean) = time.checked_div(totals.count.saturating_sub(before.count)) {
            self.samples.rotate_right(1);
            self.samples[0] = mean;
        }
        let mut sorted = self.samples;
        sorted.sort_unstable();
        SyncLatency {
            median: sorted[SAMPLES / 2],
            latest: self.samples[0],
            pending: totals.pending.as_micros() as u64,
        }
    }
}

fields!(SyncLatency { median, latest, pending });
