//! Slot numbers for the commands of this process, within its limit on open files.

use std::collections::BTreeSet;
use std::sync::{Condvar, Mutex, PoisonError};
use std::time::Duration;

use kontiki_platform::process::{file_limit, raise_file_limit};

use crate::error::TaskError;
use crate::task::Monitor;

/// The descriptors of a starting command: both ends of four pipes, its output and its log.
const DESCRIPTORS_PER_SLOT: u64 = 10;

/// The descriptors that are left for the rest of the process.
const DESCRIPTORS_RESERVED: u64 = 48;

/// The interval at which an item that waits for a slot checks for cancellation.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

static POOL: Mutex<SlotPool> = Mutex::new(SlotPool { size: 0, free: BTreeSet::new() });
static RELEASED: Condvar = Condvar::new();

struct SlotPool {
    size: u32,
    free: BTreeSet<u32>,
}

/// Raises the limit on open files for `wanted` commands at a time, and returns how many fit.
pub fn reserve_slots(wanted: u32) -> u32 {
    // If this fails, the current limit applies.
    let _ = raise_file_limit(DESCRIPTORS_RESERVED + DESCRIPTORS_PER_SLOT * u64::from(wanted));
    let fitting = file_limit().saturating_sub(DESCRIPTORS_RESERVED) / DESCRIPTORS_PER_SLOT;
    u32::try_from(fitting).unwrap_or(u32::MAX).max(1).min(wanted)
}

/// A number from 1 that no other running command has. It is released on drop.
pub(super) struct CommandSlot(pub(super) u32);

impl CommandSlot {
    /// Takes the lowest free slot. Blocks if there are no descriptors for another command.
    pub(super) fn acquire(monitor: &dyn Monitor) -> Result<Self, TaskError> {
        let mut pool = POOL.lock().unwrap_or_else(PoisonError::into_inner);
        while !monitor.is_cancelled() {
            if let Some(number) = pool.free.pop_first() {
                return Ok(Self(number));
            }
            if reserve_slots(pool.size + 1) > pool.size {
                pool.size += 1;
                return Ok(Self(pool.size));
            }
            (pool, _) =
                RELEASED.wait_timeout(pool, POLL_INTERVAL).unwrap_or_else(PoisonError::into_inner);
        }
        Err(TaskError::Cancelled)
    }
}

impl Drop for CommandSlot {
    fn drop(&mut self) {
        POOL.lock().unwrap_or_else(PoisonError::into_inner).free.insert(self.0);
        RELEASED.notify_one();
    }
}
