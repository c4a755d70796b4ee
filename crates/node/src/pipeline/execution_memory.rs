//! Admission control for speculative executions that hold much memory.
//!
//! Each execution has its own limits, but a node may run several for every group that it leads.
//! They share a pool of a quarter of `memory`. One execution at a time may outgrow the pool, so it
//! always finishes. The others wait for memory, or restart.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use kontiki_commands::Plan;

use crate::pipeline::script_memory::MEMORY_MIN;

/// The memory of a node's executions.
pub(super) struct ExecutionMemory {
    /// The `memory` setting from which the limits are computed.
    memory: u64,
    pool: Mutex<ExecutionPool>,
    released: Condvar,
}

#[derive(Default)]
struct ExecutionPool {
    /// The reserved bytes, excluding those of the exclusive reservation.
    bytes: u64,
    has_exclusive: bool,
}

/// An execution's memory reservation, released on drop.
pub(super) struct Reservation {
    node: Arc<ExecutionMemory>,
    /// The share of the pool. This and `is_exclusive` change only under the pool's lock.
    bytes: AtomicU64,
    /// Whether this is the execution that has outgrown the pool.
    is_exclusive: AtomicBool,
}

impl ExecutionMemory {
    pub(super) fn new(memory: u64) -> Self {
        Self { memory: memory.max(MEMORY_MIN), pool: Mutex::default(), released: Condvar::new() }
    }

    /// Returns an empty reservation.
    pub(super) fn reservation(self: &Arc<Self>) -> Reservation {
        let (bytes, is_exclusive) = Default::default();
        Reservation { node: Arc::clone(self), bytes, is_exclusive }
    }

    fn pool(&self) -> MutexGuard<'_, ExecutionPool> {
        self.pool.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Reservation {
    /// See [`kontiki_commands::Groups::memory`].
    pub(super) fn memory(&self) -> u64 {
        self.node.memory
    }

    /// Grows the reservation to `bytes`. Returns `false` if there is no room within `timeout`.
    pub(super) fn grow(&self, bytes: u64, timeout: Duration) -> bool {
        if self.is_exclusive.load(Relaxed) {
            return true;
        }
        let held = self.bytes.load(Relaxed);
        let fits = |pool: &ExecutionPool| pool.bytes - held + bytes <= self.node.memory / 4;
        let must_wait = |pool: &mut ExecutionPool| pool.has_exclusive && !fits(pool);
        let waited = self.node.released.wait_timeout_while(self.node.pool(), timeout, must_wait);
        let (mut pool, _) = waited.unwrap_or_else(PoisonError::into_inner);
        if must_wait(&mut pool) {
            return false;
        }
        let share = if fits(&pool) {
            bytes
        } else {
            pool.has_exclusive = true;
            self.is_exclusive.store(true, Relaxed);
            self.node.released.notify_all();
            0
        };
        pool.bytes = pool.bytes - held + share;
        self.bytes.store(share, Relaxed);
        true
    }

    fn is_empty(&self) -> bool {
        self.bytes.load(Relaxed) == 0 && !self.is_exclusive.load(Relaxed)
    }

    /// Keeps the reservation until the coordinator drops `plan`, once it has committed or aborted.
    pub(super) fn attach(self: &Arc<Self>, plan: &mut Plan) {
        if !self.is_empty() {
            let payload = std::mem::take(&mut plan.own.payload);
            plan.own.payload =
                Bytes::from_owner(ReservedPayload { payload, _reservation: Arc::clone(self) });
        }
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        if !self.is_empty() {
            let mut pool = self.node.pool();
            pool.bytes -= *self.bytes.get_mut();
            pool.has_exclusive &= !*self.is_exclusive.get_mut();
            self.node.released.notify_all();
        }
    }
}

/// A plan's payload, with the reservation of its execution.
struct ReservedPayload {
    payload: Bytes,
    _reservation: Arc<Reservation>,
}

impl AsRef<[u8]> for ReservedPayload {
    fn as_ref(&self) -> &[u8] {
        &self.payload
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const POOL: u64 = MEMORY_MIN / 4;

    #[test]
    fn one_execution_at_a_time_outgrows_the_pool() {
        let memory = Arc::new(ExecutionMemory::new(0));
        let grow = |reservation: &Reservation, bytes| reservation.grow(bytes, Duration::ZERO);
        let [large, first, second] = [(); 3].map(|()| memory.reservation());
        assert!(grow(&large, POOL / 2) && grow(&large, 2 * POOL) && grow(&large, 3 * POOL));
        assert!(grow(&first, POOL / 2) && grow(&second, POOL / 2));
        assert!(!grow(&second, POOL));
        drop(first);
        assert!(grow(&second, POOL) && !grow(&second, 2 * POOL));
        drop(large);
        assert!(grow(&second, 2 * POOL));
        drop(second);
        let pool = memory.pool();
        assert_eq!((pool.bytes, pool.has_exclusive), (0, false));
    }
}
