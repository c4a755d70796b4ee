//! The free memory that the key tables may use beyond their share.
//!
//! Evicting some rows frees no whole pages, so the allocator can reuse their memory only for other
//! rows. The loan is therefore recalled by emptying the tables. A flush must follow, because the
//! unflushed rows are scattered over the same pages, and a single row keeps its page resident.
//!
//! Memory that the process does not use serves as page cache. So the loan is also recalled while the
//! tables thrash: reads wait for the disk, and the tables answer few of them.

/// The least memory that is never lent. It absorbs a burst of large requests until the next sample.
const RESERVE_BYTES_MIN: u64 = 96 << 20;

/// The samples after a recall in which nothing is lent, so that other components can grow first.
const COOLDOWN_SAMPLES: u32 = 60;

/// The tables thrash if they answer fewer than one in this many reads. The page cache holds rows more
/// densely, but most of a page is rows that nobody has asked for, so it wins only without locality.
const HIT_DIVISOR: u64 = 8;

/// The consecutive samples with thrashing that recall the loan. A short sweep over cold keys must not
/// cost the hot ones.
const THRASHING_SAMPLES: u32 = 10;

#[derive(Debug, Default)]
pub(super) struct Loan {
    /// The largest size of the tables since they were last empty. During a recall, their last size.
    peak: u64,
    is_recalled: bool,
    needs_flush: bool,
    cooldown: u32,
    /// The total hits and misses at the last sample.
    reads: (u64, u64),
    /// The latest consecutive samples with thrashing.
    thrashing_samples: u32,
}

impl Loan {
    /// Records the total hits and misses of row reads, and whether misses wait for the disk.
    pub(super) fn record_reads(&mut self, hits: u64, misses: u64, is_disk_bound: bool) {
        let before = std::mem::replace(&mut self.reads, (hits, misses));
        let (hits, misses) = (hits.saturating_sub(before.0), misses.saturating_sub(before.1));
        let is_thrashing = is_disk_bound && hits * HIT_DIVISOR < hits + misses;
        self.thrashing_samples =
            if is_thrashing { self.thrashing_samples.saturating_add(1) } else { 0 };
    }

    /// Returns the limit for the key tables, or `None` for their share. It takes the size and limit
    /// of the process, and the size and share of the tables.
    pub(super) fn limit(
        &mut self,
        resident: u64,
        memory: u64,
        cached: u64,
        share: u64,
    ) -> Option<u64> {
        let reserve = (memory / 16 * 3).max(RESERVE_BYTES_MIN);
        self.peak = self.peak.max(cached);
        // Groups exceed their common limit slightly, while one returns memory to another.
        let has_borrowed = self.peak > share + share / 4;
        let is_thrashing = self.thrashing_samples >= THRASHING_SAMPLES;
        self.is_recalled |= has_borrowed && (is_thrashing || resident + reserve / 3 > memory);
        if self.is_recalled {
            // The last few rows can pin most pages, so they get one more sample to be evicted.
            self.is_recalled = cached > 0 && self.peak > share / 64;
            self.needs_flush = !self.is_recalled;
            (self.peak, self.cooldown) = (cached, COOLDOWN_SAMPLES);
            return self.is_recalled.then_some(0);
        }
        self.cooldown =
            if is_thrashing { COOLDOWN_SAMPLES } else { self.cooldown.saturating_sub(1) };
        // Lend half, since the other components may grow as well before the next sample. A resident
        // size of 0 is unknown.
        let free = memory.saturating_sub(resident + reserve) / 2;
        let lends = self.cooldown == 0 && resident > 0 && (has_borrowed || free > 0);
        Some(self.peak.max(cached + free)).filter(|limit| lends && *limit > share)
    }

    /// Returns `true` once per recall, when the tables have been emptied.
    pub(super) fn take_flush_request(&mut self) -> bool {
        std::mem::take(&mut self.needs_flush)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Samples a node of `memory` MiB whose tables have an eighth of it.
    fn limit(loan: &mut Loan, memory: u64, resident: u64, cached: u64) -> Option<u64> {
        let limit = loan.limit(resident << 20, memory << 20, cached << 20, memory << 17);
        limit.map(|bytes| bytes >> 20)
    }

    #[test]
    fn lends_up_to_reserve_and_recalls_all() {
        let (mut loan, mut cached) = (Loan::default(), 0);
        for _ in 0..20 {
            cached = limit(&mut loan, 512, 100 + cached, cached).unwrap();
        }
        assert_eq!(100 + cached, 415);
        assert_eq!(limit(&mut loan, 512, 470, cached), Some(cached));
        assert_eq!(limit(&mut loan, 512, 490, cached), Some(0));
        assert_eq!(limit(&mut loan, 512, 300, 30), Some(0));
        assert!((0..COOLDOWN_SAMPLES).all(|_| limit(&mut loan, 512, 200, 0).is_none()));
        assert_eq!(limit(&mut loan, 512, 200, 64), Some(172));
    }

    #[test]
    fn recall_evicts_last_rows_and_then_flushes() {
        // A busy group may keep a few rows, which must not prolong the recall.
        for remainder in [0, 1] {
            let mut loan = Loan::default();
            let mut sample = |it| (limit(&mut loan, 512, 490, it), loan.take_flush_request());
            assert_eq!([300, 30, 1].map(&mut sample), [(Some(0), false); 3]);
            assert_eq!(sample(remainder), (None, true));
            assert_eq!(sample(64), (None, false));
        }
    }

    /// Samples a node of 512 MiB after 100 more reads.
    fn after_reads(loan: &mut Loan, hits: u64, is_disk_bound: bool, cached: u64) -> Option<u64> {
        loan.record_reads(loan.reads.0 + hits, loan.reads.1 + 100 - hits, is_disk_bound);
        limit(loan, 512, 216 + cached, cached)
    }

    #[test]
    fn thrashing_recalls_loan_until_it_ends() {
        let mut loan = Loan::default();
        assert!((1..THRASHING_SAMPLES).all(|_| after_reads(&mut loan, 4, true, 200) == Some(200)));
        assert_eq!(after_reads(&mut loan, 4, true, 200), Some(0));
        assert!((0..200).all(|_| after_reads(&mut loan, 4, true, 0).is_none()));
        assert!((1..COOLDOWN_SAMPLES).all(|_| after_reads(&mut loan, 90, true, 64).is_none()));
        assert_eq!(after_reads(&mut loan, 90, true, 64), Some(132));
    }

    #[test]
    fn loan_survives_hits_cached_pages_and_short_sweeps() {
        let mut loan = Loan::default();
        for sample in 0..100 {
            let hits = if sample % THRASHING_SAMPLES == 0 { 90 } else { 0 };
            assert_eq!(after_reads(&mut loan, hits, true, 200), Some(200));
        }
        assert!((0..100).all(|_| after_reads(&mut loan, 20, true, 200) == Some(200)));
        assert!((0..100).all(|_| after_reads(&mut loan, 0, false, 200) == Some(200)));
    }

    #[test]
    fn small_node_lends_nothing() {
        let mut loan = Loan::default();
        assert!([40, 100, 200].iter().all(|&used| limit(&mut loan, 128, used, 17).is_none()));
    }
}
