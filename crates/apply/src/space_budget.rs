//! The disk space that copies of data may use.
//!
//! The limits are multiples of the free space below which the disk counts as full. A copy is planned
//! against a wider margin than the one that stops it, because plans rest on estimates and old reports.

use kontiki_wal::disk::Disk;
use kontiki_wal::snapshot::SnapshotReceiver;

/// A disk's limits for snapshots and migrations.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, Default)]
pub struct SpaceBudget {
    full_below: u64,
}

impl SpaceBudget {
    /// Creates the budget of a disk that counts as full with less free space than `full_below`.
    pub fn new(full_below: u64) -> Self {
        Self { full_below }
    }

    /// Returns the space that the node offers for copies. Above the limit, it keeps as much again for
    /// each of the next log segment, the growth of the space reserve, and the writes of clients.
    pub fn offered(self, free: u64) -> u64 {
        free.saturating_sub(self.full_below.saturating_mul(4))
    }

    /// Returns the bytes that an incoming snapshot has yet to write: the rest of its file, and the state.
    pub fn remaining<D: Disk>(receiver: &SnapshotReceiver<D>) -> u64 {
        receiver.meta().bytes.saturating_mul(2) - receiver.offset()
    }

    /// Checks that incoming snapshots may write another `bytes`. Small ones always may, so that the
    /// controller and new groups can have replicas on full disks.
    ///
    /// # Errors
    /// Returns the reason for an operator.
    pub fn check(self, free: u64, bytes: u64) -> Result<(), String> {
        let needed = bytes.saturating_add(self.full_below / 2 * 3);
        match bytes <= self.full_below / 16 || needed <= free {
            true => Ok(()),
            false => {
                Err(format!("it needs {needed} bytes of free disk space, and there are {free}"))
            }
        }
    }

    /// Returns the largest snapshot that a sender stores in a file. The rest of the offered space is
    /// for incoming copies.
    pub(crate) fn file_bytes_max(self, free: u64) -> u64 {
        self.offered(free) / 4
    }
}
