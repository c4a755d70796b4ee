//! Page cache miss detection, which decides whether prefetching is worthwhile.
//!
//! A read's latency shows whether it went to disk, unless it was prefetched. So reads are sampled
//! only while prefetching is off, and a positive result is cached for a while.
//!
//! Meanwhile, a sample of the prefetches probes the page cache, and renews the result. Each lapse is
//! costly: reads block the event loop, and fill the page cache with the rows of other leaders.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

/// A read that takes at least this long counts as a page cache miss.
const MISS_LATENCY: Duration = Duration::from_micros(30);
/// The number of reads per sample.
const SAMPLE_READS: u32 = 64;
/// The minimum number of misses per sample. Below it, prefetching every read costs more than
/// waiting for the misses.
const MISSES_MIN: u32 = SAMPLE_READS / 8;
/// The number of queries for which a positive result holds before sampling resumes.
const RESULT_QUERIES: u32 = 1024;
/// The number of prefetches per probe, which takes a system call.
const PREFETCHES_PER_PROBE: u32 = 8;

/// A sampler of recent read latencies. Shared between threads; races only skew the counts slightly.
#[derive(Default)]
pub(crate) struct LatencySampler {
    reads: AtomicU32,
    slow: AtomicU32,
    queries_left: AtomicU32,
    prefetches: AtomicU32,
}

impl LatencySampler {
    /// Records the latency of a block read, or of a lookup that needed none.
    pub(crate) fn record(&self, latency: Duration) {
        if self.queries_left.load(Ordering::Relaxed) == 0 {
            self.count(latency >= MISS_LATENCY);
        }
    }

    /// Records a prefetch. If it is sampled, `is_miss` probes the page cache.
    pub(super) fn record_prefetch(&self, is_miss: impl FnOnce() -> bool) {
        if self.prefetches.fetch_add(1, Ordering::Relaxed).is_multiple_of(PREFETCHES_PER_PROBE) {
            self.count(is_miss());
        }
    }

    fn count(&self, is_miss: bool) {
        let reads = self.reads.fetch_add(1, Ordering::Relaxed) + 1;
        let is_slow = u32::from(is_miss);
        let slow = self.slow.fetch_add(is_slow, Ordering::Relaxed) + is_slow;
        if slow >= MISSES_MIN {
            self.queries_left.store(RESULT_QUERIES, Ordering::Relaxed);
        }
        if slow >= MISSES_MIN || reads >= SAMPLE_READS {
            self.reads.store(0, Ordering::Relaxed);
            self.slow.store(0, Ordering::Relaxed);
        }
    }

    /// Returns whether reads are currently disk-bound.
    pub(crate) fn is_disk_bound(&self) -> bool {
        let remaining = self.queries_left.load(Ordering::Relaxed);
        if remaining > 0 {
            self.queries_left.store(remaining - 1, Ordering::Relaxed);
        }
        remaining > 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MEMORY: Duration = Duration::from_micros(3);
    const DISK: Duration = Duration::from_micros(100);

    /// Returns whether reads count as disk-bound if one in `one_in` goes to disk.
    fn is_disk_bound_with(one_in: u32) -> bool {
        let sampler = LatencySampler::default();
        (0..SAMPLE_READS * 4)
            .for_each(|index| sampler.record(if index % one_in == 0 { DISK } else { MEMORY }));
        sampler.is_disk_bound()
    }

    #[test]
    fn disk_bound_above_miss_threshold() {
        assert!(is_disk_bound_with(1) && is_disk_bound_with(6));
        assert!(!is_disk_bound_with(10) && !is_disk_bound_with(SAMPLE_READS));
    }

    /// Returns for how many queries a result holds if one in `one_in` prefetches goes to disk.
    fn queries_until_lapse(one_in: u32) -> Option<u32> {
        let sampler = LatencySampler::default();
        (0..MISSES_MIN).for_each(|_| sampler.record(DISK));
        (0..RESULT_QUERIES * 10).find(|index| {
            sampler.record_prefetch(|| index % one_in == 0);
            sampler.record(MEMORY);
            !sampler.is_disk_bound()
        })
    }

    #[test]
    fn prefetches_renew_result_while_they_miss() {
        assert_eq!([1, 7, 11].map(queries_until_lapse), [None, None, Some(RESULT_QUERIES)]);
    }

    #[test]
    fn sampling_resumes_after_result_expires() {
        let sampler = LatencySampler::default();
        (0..MISSES_MIN).for_each(|_| sampler.record(DISK));
        for _ in 0..RESULT_QUERIES {
            assert!(sampler.is_disk_bound());
            sampler.record(MEMORY);
        }
        assert!(!sampler.is_disk_bound());
        (0..SAMPLE_READS).for_each(|_| sampler.record(MEMORY));
        assert!(!sampler.is_disk_bound());
        (0..MISSES_MIN).for_each(|_| sampler.record(DISK));
        assert!(sampler.is_disk_bound());
    }
}
