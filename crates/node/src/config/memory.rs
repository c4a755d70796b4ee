//! The node's memory budget and its division among components.
//!
//! `memory` limits the whole process. After a fixed overhead, every cache, queue and buffer that
//! can grow gets a share, so that the total stays within the limit even if all are full. The
//! allocator retains some freed memory, so the resident size is monitored too: the caches shrink
//! while it exceeds the limit, and grow back once there is headroom. Most shares are rarely full, so
//! the key tables may [borrow](super::memory_loan) what is free.

use kontiki_storage::engine::{EngineMeter, LsmConfig};

use crate::config::memory_loan::Loan;
use crate::config::settings::Settings;

/// The fixed overhead: code, thread stacks and untracked allocations.
const PROGRAM_BYTES: u64 = 40 << 20;
/// The smallest `memory` value used to compute the shares.
const MEMORY_MIN: u64 = 72 << 20;
/// The denominator of the shares.
const PARTS: u64 = 32;

/// Memory shares in bytes. Together with the fixed overhead, they total at most `memory`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Budgets {
    /// The limit for the whole process.
    pub(crate) memory: u64,
    /// Applied changes that are not yet flushed to SSTables.
    pub(crate) overlay: u64,
    /// The key tables, without a loan.
    pub(crate) rows: u64,
    /// The block cache: SSTable data, index and filter blocks.
    pub(crate) blocks: u64,
    /// Log entries cached for followers, across all groups.
    pub(crate) log_cache: u64,
    /// Uncommitted entries, per group.
    pub(crate) uncommitted: u64,
    /// Unapplied entries, per group.
    pub(crate) unapplied: u64,
    /// The send queues of all peers.
    pub(crate) peers: u64,
    /// Client input and output buffers.
    pub(crate) connections: u64,
    /// Snapshots being sent, received, built or installed.
    pub(crate) snapshots: u64,
}

impl Budgets {
    pub(crate) fn new(memory: u64) -> Self {
        let available = memory.max(MEMORY_MIN) - PROGRAM_BYTES;
        let parts = |count: u64| available / PARTS * count;
        Self {
            memory,
            overlay: parts(4),
            rows: parts(4),
            blocks: parts(10),
            log_cache: parts(2),
            uncommitted: parts(2),
            unapplied: parts(4),
            peers: parts(2),
            connections: parts(3),
            snapshots: parts(1),
        }
    }

    /// Returns the state engine's memory configuration.
    pub(crate) fn engine(&self) -> LsmConfig {
        let size = |bytes: u64| usize::try_from(bytes).unwrap_or(usize::MAX);
        LsmConfig {
            overlay_bytes: size(self.overlay),
            cache_bytes: size(self.rows),
            block_cache_bytes: self.blocks,
        }
    }

    /// Returns the limit on all Redis clients' requests and replies. It exceeds their share, because
    /// it must fit several of the largest replies.
    pub(crate) fn client_bytes(&self, output_bytes_max: usize) -> usize {
        (self.connections as usize).max(output_bytes_max).saturating_mul(4).min(usize::MAX / 2)
    }

    /// Lowers the configured limits to their shares, but never below what a maximum-size entry
    /// needs.
    pub(crate) fn clamp_settings(&self, settings: &mut Settings) {
        let size = |bytes: u64| usize::try_from(bytes).unwrap_or(usize::MAX);
        let entry = settings.entry_bytes_max.saturating_mul(2);
        let raft = &mut settings.raft;
        let lower = |limit: &mut usize, share: u64| *limit = (*limit).min(size(share).max(entry));
        lower(&mut raft.uncommitted_bytes_max, self.uncommitted);
        lower(&mut raft.unapplied_bytes_max, self.unapplied);
        lower(&mut raft.inflight_bytes_max, self.peers);
        lower(&mut settings.output_bytes_max, self.connections);
        raft.log_cache_bytes = raft.log_cache_bytes.min(self.log_cache);
        // Each peer's queue gets half of the share, since two lagging nodes are already a majority
        // of most groups.
        //
        // A queue must fit all clients' in-flight writes; see [`crate::clients::backpressure`]. A
        // quarter of it is for writes forwarded to a leader, and half for this node's messages as a
        // leader.
        let queue = (self.peers / 2).max(size_of_entries(settings.entry_bytes_max, 4));
        lower(&mut settings.peer_transport.queue_bytes_max, queue);
        raft.snapshot_chunk_bytes = raft.snapshot_chunk_bytes.min(size(self.snapshots / 4));
    }
}

fn size_of_entries(entry_bytes_max: usize, count: usize) -> u64 {
    entry_bytes_max.saturating_mul(count) as u64
}

/// A feedback controller that shrinks the caches while the process exceeds its memory limit.
pub(crate) struct MemoryGovernor {
    memory: u64,
    engine: EngineMeter,
    /// The caches' current size, as a percentage of their share.
    percent: u32,
    loan: Loan,
}

/// The step by which the caches shrink or grow.
const STEP_PERCENT: u32 = 10;
const PERCENT_MIN: u32 = 10;

impl MemoryGovernor {
    pub(crate) fn new(memory: u64, engine: EngineMeter) -> Self {
        Self { memory, engine, percent: 100, loan: Loan::default() }
    }

    /// Resizes the caches given the resident size. Call this about once a second. Returns whether all
    /// groups must be flushed, to complete the recall of a loan.
    #[must_use]
    pub(crate) fn adjust(&mut self, resident: u64) -> bool {
        let percent = next_percent(self.percent, resident, self.memory);
        if percent != self.percent {
            self.percent = percent;
            self.engine.set_memory_scale(percent);
        }
        let counts = self.engine.counts();
        self.loan.record_reads(counts.hits, counts.misses, self.engine.waits_for_disk());
        let cached = self.engine.cached_bytes() as u64;
        let share = self.engine.limits().cache_bytes as u64;
        let limit = self.loan.limit(resident, self.memory, cached, share);
        let limit = limit.unwrap_or(share * u64::from(percent) / 100);
        self.engine.set_cache_limit(usize::try_from(limit).unwrap_or(usize::MAX));
        self.loan.take_flush_request()
    }
}

fn next_percent(percent: u32, resident: u64, memory: u64) -> u32 {
    if resident > memory {
        percent.saturating_sub(STEP_PERCENT).max(PERCENT_MIN)
    } else if resident < memory - memory / 8 {
        (percent + STEP_PERCENT).min(100)
    } else {
        percent
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shares_fit_within_limit() {
        for memory in [72 << 20, 100 << 20, 512 << 20, 4 << 30, 1 << 40] {
            let budgets = Budgets::new(memory);
            let Budgets { overlay, rows, blocks, log_cache, uncommitted, .. } = budgets;
            let Budgets { unapplied, peers, connections, snapshots, .. } = budgets;
            let state = overlay + rows + blocks;
            let queues = log_cache + uncommitted + unapplied + peers + connections + snapshots;
            assert!(PROGRAM_BYTES + state + queues <= memory, "{budgets:?}");
            assert!(state >= memory / 8);
        }
    }

    #[test]
    fn lowered_limits_still_fit_one_entry() {
        let mut settings = Settings::new(kontiki_types::NodeId(1), "dir".into(), 0);
        let original = settings.clone();
        Budgets::new(64 << 30).clamp_settings(&mut settings);
        assert_eq!(settings.raft.unapplied_bytes_max, original.raft.unapplied_bytes_max);
        Budgets::new(16 << 20).clamp_settings(&mut settings);
        let entry = settings.entry_bytes_max;
        assert_eq!(settings.raft.unapplied_bytes_max, 2 * entry);
        assert!(settings.raft.snapshot_chunk_bytes >= 64 << 10);
        assert!(settings.raft.log_cache_bytes < original.raft.log_cache_bytes);
    }

    #[test]
    fn caches_shrink_and_regrow() {
        assert_eq!(next_percent(100, 90, 100), 100);
        assert_eq!(next_percent(100, 101, 100), 90);
        assert_eq!(next_percent(90, 95, 100), 90);
        assert_eq!(next_percent(90, 80, 100), 100);
        assert_eq!(next_percent(10, 500, 100), 10);
    }
}
