//! Script memory limits, derived from the `memory` setting.
//!
//! Scripts get half of `memory` on top of the node's other shares: a sixteenth for the interpreter
//! of quick scripts, and the rest as a pool for slow ones. The interpreter counts only the bytes
//! that it allocates. Values that a script has read or modified, and allocator fragmentation,
//! appear only in the resident set size, which has its own limit.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use crate::metrics::resident_bytes;

/// The smallest `memory` value used to compute the limits, so that ordinary scripts always run.
pub(super) const MEMORY_MIN: u64 = 128 << 20;

/// The upper bound for one interpreter. Lua 5.1 stores some lengths in 32-bit integers.
const INTERPRETER_BYTES_MAX: u64 = 1 << 30;

/// The lifetime of a resident set size sample.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(4);

/// The script memory limits, and the pool for slow scripts.
pub(crate) struct ScriptMemory {
    /// The limit of a batch of quick scripts. A script that exceeds it runs again as a slow one.
    pub(crate) quick_bytes_max: usize,
    /// The limit of one slow script: less than the pool, so that other scripts can still run.
    pub(crate) slow_bytes_max: usize,
    pool_bytes_max: usize,
    resident_bytes_max: u64,
    /// The resident set size up to which the key tables keep their loan, and scripts their whole pool.
    lent_bytes_max: u64,
    /// Growth that is tolerated beyond `resident_bytes_max`, which other work may have reached.
    growth_bytes_max: u64,
    pool: Mutex<ScriptPool>,
}

#[derive(Default)]
struct ScriptPool {
    /// The shares by lease number, so the oldest comes first.
    shares: BTreeMap<u64, Share>,
    last_id: u64,
}

#[derive(Default)]
struct Share {
    bytes: usize,
    /// An atomic outside the lock, because every limit check reads it.
    is_revoked: Arc<AtomicBool>,
}

/// One slow script's share of the pool, returned on drop.
pub(crate) struct Lease {
    memory: Arc<ScriptMemory>,
    id: u64,
    is_revoked: Arc<AtomicBool>,
}

impl ScriptMemory {
    pub(crate) fn new(memory: u64) -> Self {
        let sixteenth = memory.max(MEMORY_MIN) / 16;
        let size = |bytes: u64| usize::try_from(bytes).unwrap_or(usize::MAX);
        Self {
            quick_bytes_max: size(sixteenth.min(INTERPRETER_BYTES_MAX)),
            slow_bytes_max: size((6 * sixteenth).min(INTERPRETER_BYTES_MAX)),
            pool_bytes_max: size(7 * sixteenth),
            resident_bytes_max: sixteenth.saturating_mul(20),
            lent_bytes_max: 15 * sixteenth,
            growth_bytes_max: sixteenth,
            pool: Mutex::default(),
        }
    }

    /// Returns an empty share of the pool.
    pub(crate) fn lease(self: &Arc<Self>) -> Lease {
        let mut pool = self.pool();
        pool.last_id += 1;
        let number = pool.last_id;
        let is_revoked = Arc::clone(&pool.shares.entry(number).or_default().is_revoked);
        Lease { memory: Arc::clone(self), id: number, is_revoked }
    }

    /// Returns whether scripts that started at a resident set size of `before` must stop at `now`.
    pub(crate) fn is_exhausted(&self, before: u64, now: u64) -> bool {
        let with_pool = before.min(self.lent_bytes_max).saturating_add(self.pool_bytes_max as u64);
        now > self
            .resident_bytes_max
            .max(with_pool)
            .max(before.saturating_add(self.growth_bytes_max))
    }

    fn pool(&self) -> MutexGuard<'_, ScriptPool> {
        self.pool.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Lease {
    /// Grows the share to `bytes`, at most `slow_bytes_max`, and returns whether the pool had room.
    ///
    /// If not, the largest share is revoked, possibly this one, and the caller tries again. The
    /// oldest share is never revoked, so some script always finishes.
    pub(crate) fn try_grow(&self, bytes: usize) -> bool {
        let mut pool = self.memory.pool();
        let requested = |number: &u64, share: &Share| match *number == self.id {
            true => bytes,
            false => share.bytes,
        };
        let total: usize = pool.shares.iter().map(|(number, share)| requested(number, share)).sum();
        if total <= self.memory.pool_bytes_max {
            pool.shares.entry(self.id).or_default().bytes = bytes;
            return true;
        }
        // A revoked share is about to be returned, which may be enough.
        if !pool.shares.values().any(|share| share.is_revoked.load(Ordering::Relaxed)) {
            let younger = pool.shares.iter_mut().skip(1);
            if let Some((_, share)) = younger.max_by_key(|(number, share)| requested(number, share))
            {
                share.is_revoked.store(true, Ordering::Relaxed);
            }
        }
        false
    }

    /// Returns whether the script must release its memory and restart.
    pub(crate) fn is_revoked(&self) -> bool {
        self.is_revoked.load(Ordering::Relaxed)
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        self.memory.pool().shares.remove(&self.id);
    }
}

/// The resident set size of the process, sampled at a bounded rate.
pub(crate) struct ResidentSize {
    bytes: u64,
    sampled_at: Instant,
}

impl ResidentSize {
    pub(crate) fn new() -> Self {
        Self { bytes: resident_bytes(), sampled_at: Instant::now() }
    }

    pub(crate) fn bytes(&mut self, now: Instant) -> u64 {
        if now.duration_since(self.sampled_at) >= SAMPLE_INTERVAL {
            *self = Self::new();
        }
        self.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    #[test]
    fn scripts_get_at_most_half_of_memory() {
        for memory in [128 << 20, 512 << 20, 4 << 30, 1 << 40] {
            let limits = ScriptMemory::new(memory);
            assert!((limits.quick_bytes_max + limits.pool_bytes_max) as u64 <= memory / 2);
            assert!(limits.slow_bytes_max < limits.pool_bytes_max);
        }
    }

    #[test]
    fn full_pool_revokes_largest_share_except_oldest() {
        let memory = Arc::new(ScriptMemory::new(512 << 20));
        let (oldest, large, small) = (memory.lease(), memory.lease(), memory.lease());
        assert!(oldest.try_grow(150 * MIB) && large.try_grow(60 * MIB) && small.try_grow(MIB));

        assert!(!small.try_grow(20 * MIB));
        assert!(!oldest.try_grow(170 * MIB));
        assert_eq!([&oldest, &large, &small].map(Lease::is_revoked), [false, true, false]);
        drop(large);
        assert!(small.try_grow(20 * MIB) && oldest.try_grow(192 * MIB));

        assert!(!small.try_grow(40 * MIB));
        assert_eq!([&oldest, &small].map(Lease::is_revoked), [false, true]);
    }

    #[test]
    fn full_key_tables_leave_scripts_their_pool() {
        let memory = ScriptMemory::new(512 << 20);
        assert!(!memory.is_exhausted(480 << 20, 704 << 20));
        assert!(memory.is_exhausted(600 << 20, 705 << 20));
    }

    #[test]
    fn only_growth_during_script_counts() {
        let memory = ScriptMemory::new(512 << 20);
        assert!(!memory.is_exhausted(100 << 20, 640 << 20));
        assert!(memory.is_exhausted(100 << 20, 641 << 20));
        assert!(!memory.is_exhausted(700 << 20, 710 << 20));
        assert!(memory.is_exhausted(700 << 20, 740 << 20));
    }
}
