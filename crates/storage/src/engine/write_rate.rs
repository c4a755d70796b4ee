//! Write throttling while compaction is behind, after RocksDB's slowdown and stop triggers.

/// The number of level 0 runs from which writes are slowed. Compaction starts at half as many.
pub(super) const SLOWDOWN_RUNS: usize = 16;

/// The number above which a stalled commit also waits for a compaction, since every read probes
/// all runs.
pub(super) const STOP_RUNS: usize = 36;

const FIRST_BYTES_PER_SECOND: u64 = 64 << 20;

/// Returns the write rate for a tree, which halves with every two further runs.
pub(super) fn bytes_per_second(runs: usize) -> Option<u64> {
    Some(FIRST_BYTES_PER_SECOND >> (runs.min(STOP_RUNS).checked_sub(SLOWDOWN_RUNS)? / 2))
}
