//! Fault injection into every [`RealDisk`](super::RealDisk) of the process, for `kontiki chaos` and
//! the console's playground.

use std::sync::atomic::{AtomicU8, Ordering};
use std::thread::sleep;
use std::time::Duration;

const SLOW_SYNC: Duration = Duration::from_millis(300);
const HANG_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The free space of a full disk, which leaves room for deletions.
const FULL_FREE_BYTES: u64 = 32 << 20;

static STATE: AtomicU8 = AtomicU8::new(DiskState::Healthy as u8);

/// An injected state of the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum DiskState {
    /// No fault.
    Healthy,
    /// Each data sync takes 300 ms longer.
    Slow,
    /// Data syncs block.
    Hung,
    /// The disk reports almost no free space.
    Full,
}

impl DiskState {
    /// The environment variable that makes a node read states from its standard input, one per line.
    pub const VARIABLE: &str = "_KONTIKI_DISK_FAULTS";

    /// Returns the state's line.
    pub fn name(self) -> &'static str {
        match self {
            Self::Healthy => "healthy",
            Self::Slow => "slow",
            Self::Hung => "hung",
            Self::Full => "full",
        }
    }

    /// Injects the states that `lines` name, until they end.
    pub fn follow(lines: impl Iterator<Item = String>) {
        for line in lines {
            let fault =
                [Self::Slow, Self::Hung, Self::Full].into_iter().find(|it| it.name() == line);
            STATE.store(fault.unwrap_or(Self::Healthy) as u8, Ordering::Relaxed);
        }
    }

    fn is_current(self) -> bool {
        STATE.load(Ordering::Relaxed) == self as u8
    }
}

pub(super) fn delay_sync() {
    while DiskState::Hung.is_current() {
        sleep(HANG_POLL_INTERVAL);
    }
    if DiskState::Slow.is_current() {
        sleep(SLOW_SYNC);
    }
}

pub(super) fn limit_free_space(bytes: u64) -> u64 {
    if DiskState::Full.is_current() { bytes.min(FULL_FREE_BYTES) } else { bytes }
}
