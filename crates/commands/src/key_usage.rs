//! Approximate LRU and LFU statistics for eviction, local to one replica.
//!
//! They are tracked only under policies that need them, in four bytes per key. The table is indexed
//! by key hash, and colliding keys share a bucket. The statistics are therefore estimates, which is
//! all that eviction needs.

use std::cell::Cell;

use kontiki_types::LogTime;
use kontiki_values::checksum::hash64;
use kontiki_values::position::ScanPosition;

/// The maximum number of buckets. Beyond this, more keys share each bucket.
const BUCKETS_MAX: usize = 1 << 20;

/// The initial LFU counter. As in Redis, it keeps a key with one access from looking unused.
const LFU_INITIAL: u8 = 5;

/// The LFU log factor. An access increments the counter with probability 1 / (factor × n + 1),
/// where n is its excess over the initial value.
const LFU_LOG_FACTOR: u64 = 10;

/// A key's idle time and access frequency. The frequency is a logarithmic counter, which decays by
/// one per idle minute.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AccessStats {
    /// Seconds since the last access.
    pub idle: u64,
    /// The logarithmic LFU counter, after decay.
    pub frequency: u8,
}

/// A bucket. The upper 24 bits are the access time in seconds since [`AccessTable`] was created,
/// which wraps after about half a year. The lower 8 bits are the LFU counter.
type Bucket = u32;

const SECONDS_MAX: u64 = (1 << 24) - 1;

/// The tolerated backward clock step since a key's last access, in seconds.
const CLOCK_STEP_MAX: u64 = 3600;

/// The access statistic that the eviction policy uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Used {
    /// LRU: seconds since the last access.
    Idle(u64),
    /// LFU: the logarithmic access counter, from 0 to 255.
    Often(u8),
}

/// Approximate access statistics for the keys of one group.
#[derive(Debug)]
pub struct AccessTable {
    /// Whether the policy is LFU rather than LRU.
    pub is_lfu: bool,
    since: LogTime,
    buckets: Vec<Cell<Bucket>>,
    accesses: Cell<u64>,
    is_no_touch: Cell<bool>,
}

impl AccessTable {
    /// Creates an empty table. `is_lfu` selects LFU instead of LRU.
    pub fn new(is_lfu: bool, now: LogTime) -> Self {
        Self {
            is_lfu,
            since: now,
            buckets: vec![Cell::new(Bucket::from(LFU_INITIAL)); 1024],
            accesses: Cell::new(0),
            is_no_touch: Cell::new(false),
        }
    }

    /// Grows the table to fit `keys` keys.
    pub fn reserve(&mut self, keys: u64) {
        while keys > self.buckets.len() as u64 && self.buckets.len() < BUCKETS_MAX {
            // Duplicate the buckets, so that a key finds its statistics in either half.
            let copy = self.buckets.clone();
            self.buckets.extend(copy);
        }
    }

    fn bucket(&self, position: ScanPosition) -> &Cell<Bucket> {
        &self.buckets[position.number() as usize & (self.buckets.len() - 1)]
    }

    fn seconds(&self, now: LogTime) -> u64 {
        now.0.saturating_sub(self.since.0) / 1000
    }

    /// Disables or enables [`AccessTable::record_access`]. Returns the previous setting.
    pub fn set_no_touch(&self, is_no_touch: bool) -> bool {
        self.is_no_touch.replace(is_no_touch)
    }

    /// Records an access to the key at `position`.
    pub fn record_access(&self, position: ScanPosition, now: LogTime) {
        if !self.is_no_touch.get() {
            self.record(position, now);
        }
    }

    /// Records the creation of a key. It always counts, or the key would be evicted first.
    pub fn record_creation(&self, position: ScanPosition, now: LogTime) {
        self.record(position, now);
    }

    fn record(&self, position: ScanPosition, now: LogTime) {
        let count = self.stats(position, now).frequency;
        let uses = self.accesses.get() + 1;
        self.accesses.set(uses);
        let excess = u64::from(count.saturating_sub(LFU_INITIAL));
        let increments = hash64(uses, b"use").is_multiple_of(excess * LFU_LOG_FACTOR + 1);
        let count = count.saturating_add(u8::from(increments));
        self.bucket(position).set((self.seconds(now) as Bucket) << 8 | Bucket::from(count));
    }

    /// Returns the statistic that the policy uses for the key at `position`.
    pub fn policy_statistic(&self, position: ScanPosition, now: LogTime) -> Used {
        let AccessStats { idle, frequency } = self.stats(position, now);
        if self.is_lfu { Used::Often(frequency) } else { Used::Idle(idle) }
    }

    /// Returns the idle time and decayed LFU counter of the key at `position`.
    pub fn stats(&self, position: ScanPosition, now: LogTime) -> AccessStats {
        let bucket = self.bucket(position).get();
        let elapsed = self.seconds(now).wrapping_sub(u64::from(bucket >> 8)) & SECONDS_MAX;
        let idle = if elapsed > SECONDS_MAX - CLOCK_STEP_MAX { 0 } else { elapsed };
        let minutes = u8::try_from(idle / 60).unwrap_or(u8::MAX);
        AccessStats { idle, frequency: (bucket as u8).saturating_sub(minutes) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tracks_recency_and_frequency() {
        let mut table = AccessTable::new(false, LogTime(5_000));
        let (often, once) = (ScanPosition::of(b"often"), ScanPosition::of(b"once"));
        table.record_access(once, LogTime(5_000));
        for second in 0..100 {
            table.record_access(often, LogTime(5_000 + second * 1000));
        }
        table.reserve(5_000);
        let now = LogTime(110_000);
        assert_eq!(table.policy_statistic(often, now), Used::Idle(6));
        assert_eq!((table.stats(often, now).idle, table.stats(once, now).idle), (6, 105));
        assert!(table.stats(often, now).frequency > table.stats(once, now).frequency + 2);
        assert_eq!(table.stats(often, LogTime(100_000_000)).frequency, 0);
    }

    #[test]
    fn idle_time_survives_clock_wraparound() {
        let table = AccessTable::new(false, LogTime(0));
        let (before, after) = (ScanPosition::of(b"before"), ScanPosition::of(b"after"));
        let at = |seconds: u64| LogTime((SECONDS_MAX + seconds) * 1000);
        table.record_access(before, at(0));
        table.record_access(after, at(50));
        assert_eq!((table.stats(before, at(60)).idle, table.stats(after, at(60)).idle), (60, 10));
        assert_eq!(table.stats(after, at(49)).idle, 0);
    }
}
