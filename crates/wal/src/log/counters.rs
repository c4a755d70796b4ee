//! Write-ahead log metrics.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Counters since the log was opened, shared with the metrics reporter.
#[derive(Debug, Default)]
pub struct Counters {
    syncs: AtomicU64,
    sync_nanos: AtomicU64,
    frames: AtomicU64,
    bytes_written: AtomicU64,
    bytes_rewritten: AtomicU64,
    segments_allocated: AtomicU64,
    segments_recycled: AtomicU64,
    segments_freed: AtomicU64,
}

/// A snapshot of [`Counters`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Completed `fdatasync` calls on segments.
    pub syncs: u64,
    /// The total duration of those syncs, in nanoseconds.
    pub sync_nanos: u64,
    /// Frames written, including seals.
    pub frames: u64,
    /// Bytes written to segments.
    pub bytes_written: u64,
    /// The part of `bytes_written` that was copied forward to free a segment.
    pub bytes_rewritten: u64,
    /// Segments allocated synchronously, while a write was blocked.
    pub segments_allocated: u64,
    /// Segments taken from the spare pool.
    pub segments_recycled: u64,
    /// Segments released.
    pub segments_freed: u64,
}

impl Counters {
    /// Returns the current counts. They are read individually, not as an atomic snapshot.
    pub fn read(&self) -> Counts {
        let get = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        Counts {
            syncs: get(&self.syncs),
            sync_nanos: get(&self.sync_nanos),
            frames: get(&self.frames),
            bytes_written: get(&self.bytes_written),
            bytes_rewritten: get(&self.bytes_rewritten),
            segments_allocated: get(&self.segments_allocated),
            segments_recycled: get(&self.segments_recycled),
            segments_freed: get(&self.segments_freed),
        }
    }

    pub(super) fn record_sync(&self, duration: Duration) {
        self.syncs.fetch_add(1, Ordering::Relaxed);
        let nanos = u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX);
        self.sync_nanos.fetch_add(nanos, Ordering::Relaxed);
    }

    pub(super) fn record_write(&self, bytes: u64) {
        self.frames.fetch_add(1, Ordering::Relaxed);
        self.bytes_written.fetch_add(bytes, Ordering::Relaxed);
    }

    pub(super) fn record_rewrite(&self, bytes: u64) {
        self.bytes_rewritten.fetch_add(bytes, Ordering::Relaxed);
    }

    pub(super) fn record_new_segment(&self, recycled: bool) {
        let counter = if recycled { &self.segments_recycled } else { &self.segments_allocated };
        counter.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn record_freed_segment(&self) {
        self.segments_freed.fetch_add(1, Ordering::Relaxed);
    }
}
