//! Engine metrics and runtime controls.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::{GroupShared, LsmConfig};
use crate::engine::budget::Budget;
use crate::engine::cache_pool::CachePool;
use crate::engine::memtable::overlay::{EngineCounters, EngineCounts};
use crate::engine::sst::tables::Trees;

/// A handle for monitoring and throttling an engine while it is in use.
#[derive(Clone)]
pub struct EngineMeter {
    pub(super) config: LsmConfig,
    pub(in crate::engine) trees: Arc<Trees>,
    pub(in crate::engine) budget: Arc<Budget<GroupShared>>,
    pub(super) cache_pool: Arc<CachePool>,
    pub(super) counters: Arc<EngineCounters>,
}

/// An engine's current memory and disk usage. Sizes are in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EngineUsage {
    /// Unflushed changes.
    pub overlay: u64,
    /// The key tables, which cache rows.
    pub cache: u64,
    /// The block cache and the row indexes.
    pub block_cache: u64,
    /// Tables on disk.
    pub disk: u64,
    /// The highest number of unmerged sorted runs in any group.
    pub runs: u64,
}

impl EngineMeter {
    /// Returns the engine's counters since it was opened.
    pub fn counts(&self) -> EngineCounts {
        self.counters.read()
    }

    /// Returns the point reads of tables, plus the rows and tombstones that range reads have visited
    /// in them.
    pub fn rows_read(&self) -> u64 {
        self.trees.rows_read.load(Ordering::Relaxed)
    }

    /// Returns the configured memory limits.
    pub fn limits(&self) -> LsmConfig {
        self.config
    }

    /// Sets whether the disk is full. If it is, compactions run only to reclaim space.
    pub fn set_space_scarce(&self, is_scarce: bool) {
        self.trees.is_disk_full.store(is_scarce, Ordering::Relaxed);
    }

    /// Returns the value last passed to [`EngineMeter::set_space_scarce`].
    pub fn is_space_scarce(&self) -> bool {
        self.trees.is_disk_full.load(Ordering::Relaxed)
    }

    /// Scales the limits for unflushed and cached rows to `percent` of their configured size.
    pub fn set_memory_scale(&self, percent: u32) {
        self.budget.set_scale(percent);
        self.set_cache_limit(self.budget.scaled(self.config.cache_bytes));
    }

    /// Sets the limit for cached rows, until the next [`EngineMeter::set_memory_scale`].
    pub fn set_cache_limit(&self, bytes: usize) {
        self.cache_pool.set_limit(bytes);
    }

    /// Returns the size of the cached rows.
    pub fn cached_bytes(&self) -> usize {
        self.cache_pool.used()
    }

    /// Returns whether the unflushed rows are so near their limit that the largest group is due.
    pub fn is_write_buffer_nearly_full(&self) -> bool {
        self.budget.used() >= self.budget.scaled(self.config.overlay_bytes) / 4 * 3
    }

    /// Pauses non-urgent flushes and compactions for `duration`, while clients are blocked on a few
    /// log entries.
    pub fn pause_background_io(&self, duration: Duration) {
        self.trees.pause.extend(duration);
    }

    /// Returns whether background I/O is paused.
    pub fn is_background_io_paused(&self) -> bool {
        self.trees.pause.is_active()
    }

    /// Returns whether many recent reads missed the page cache, which makes
    /// [`Store::prefetch`](kontiki_values::Store::prefetch) worthwhile for reads known in advance. A
    /// positive result expires after a fixed number of calls, unless prefetches keep missing.
    pub fn waits_for_disk(&self) -> bool {
        self.trees.row_indexes.sampler.is_disk_bound()
    }

    /// Returns the current usage. Visits every group, so call it rarely.
    pub fn usage(&self) -> EngineUsage {
        let mut usage = EngineUsage {
            overlay: self.budget.used() as u64,
            cache: self.cached_bytes() as u64,
            block_cache: self.trees.cache.size() + self.trees.row_indexes.bytes(),
            ..EngineUsage::default()
        };
        for group in self.budget.live_groups() {
            usage.disk += group.tree.reader().map_or(0, |reader| reader.disk_bytes);
            usage.runs = usage.runs.max(group.runs() as u64);
        }
        usage
    }
}
