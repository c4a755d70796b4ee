//! Page cache miss detection, which decides whether prefetching is worthwhile.
//!
//! A read's latency shows whether it went to disk, unless it was prefetched. So reads are sampled
//! only while prefetching is off, and a positive result is cached for a while.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

/// A read that takes at least this long counts as a page cache miss.
const FROM_DISK: Duration = Duration::from_micros(30);
/// The number of reads per sample.
const SAMPLE: u32 = 64;
/// The minimum number of misses per sample. Below it, prefetching every read costs more than
/// waiting for the misses.
const SLOW_LEAST: u32 = SAMPLE / 8;
/// The number of queries for which a positive result holds before sampling resumes.
const ANSWERS: u32 = 1024;

/// A sampler of recent read latencies. Shared between threads; races only skew the counts slightly.
#[derive(Default)]
pub(crate) struct LatencySampler {
    reads: AtomicU32,
    slow: AtomicU32,
    answers: AtomicU32,
}

impl LatencySampler {
    /// Records the latency of a block read, or of a lookup that needed none.
    pub(crate) fn note(&self, latency: Duration) {
        if self.answers.load(Ordering::Relaxed) > 0 {
            return;
        }
        let reads = self.reads.fetch_add(1, Ordering::Relaxed) + 1;
        let is_slow = u32::from(latency >= FROM_DISK);
        let slow = self.slow.fetch_add(is_slow, Ordering::Relaxed) + is_slow;
        if slow >= SLOW_LEAST {
            self.answers.store(ANSWERS, Ordering::Relaxed);
        }
        if slow >= SLOW_LEAST || reads >= SAMPLE {
            self.reads.store(0, Ordering::Relaxed);
            self.slow.store(0, Ordering::Relaxed);
        }
    }

    /// Returns whether reads are currently disk-bound.
    pub(crate) fn are_long(&self) -> bool {
        let remaining = self.answers.load(Ordering::Relaxed);
        if remaining > 0 {
            self.answers.store(remaining - 1, Ordering::Relaxed);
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
    fn wait_with(one_in: u32) -> bool {
        let sampler = LatencySampler::default();
        (0..SAMPLE * 4)
            .for_each(|index| sampler.note(if index % one_in == 0 { DISK } else { MEMORY }));
        sampler.are_long()
    }

    #[test]
    fn disk_bound_above_miss_threshold() {
        assert!(wait_with(1) && wait_with(6));
        assert!(!wait_with(10) && !wait_with(SAMPLE));
    }

    #[test]
    fn sampling_resumes_after_result_expires() {
        let sampler = LatencySampler::default();
        (0..SLOW_LEAST).for_each(|_| sampler.note(DISK));
        for _ in 0..ANSWERS {
            assert!(sampler.are_long());
            sampler.note(MEMORY);
        }
        assert!(!sampler.are_long());
        (0..SAMPLE).for_each(|_| sampler.note(MEMORY));
        assert!(!sampler.are_long());
        (0..SLOW_LEAST).for_each(|_| sampler.note(DISK));
        assert!(sampler.are_long());
    }
}
