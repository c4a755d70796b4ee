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
    pub(crate) fn note(&self, time: Duration) {
        if self.answers.load(Ordering::Relaxed) > 0 {
            return;
        }
        let reads = self.reads.fetch_add(1, Ordering::Relaxed) + 1;
        let is_slow = u32::from(time >= FROM_DISK);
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
        let left = self.answers.load(Ordering::Relaxed);
        if left > 0 {
            self.answers.store(left - 1, Ordering::Relaxed);
        }
        left > 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MEMORY: Duration = Duration::from_micros(3);
    const DISK: Duration = Duration::from_micros(100);

    /// Returns whether reads count as disk-bound if one in `one_in` goes to disk.
    fn wait_with(one_in: u32) -> bool {
        let waits = LatencySampler::default();
        (0..SAMPLE * 4).for_each(|at| waits.note(if at % one_in == 0 { DISK } else { MEMORY }));
        waits.are_long()
    }

    #[test]
    fn some_reads_from_a_disk_are_waited_for_and_many_are_fetched() {
        assert!(wait_with(1) && wait_with(6));
        assert!(!wait_with(10) && !wait_with(SAMPLE));
    }

    #[test]
    fn reads_that_were_fetched_do_not_count_and_others_do_again() {
        let waits = LatencySampler::default();
        (0..SLOW_LEAST).for_each(|_| waits.note(DISK));
        for _ in 0..ANSWERS {
            assert!(waits.are_long());
            waits.note(MEMORY);
        }
        assert!(!waits.are_long());
        (0..SAMPLE).for_each(|_| waits.note(MEMORY));
        assert!(!waits.are_long());
        (0..SLOW_LEAST).for_each(|_| waits.note(DISK));
        assert!(waits.are_long());
    }
}
