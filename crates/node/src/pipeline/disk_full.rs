//! Full-disk handling.
//!
//! Writes stop while some space remains, because votes, deletions and compactions need it. A
//! [`Reserve`] holds that space, and is released when the log, the state engine or startup runs
//! out.

use std::path::Path;

use kontiki_wal::disk::{Disk, RealDisk};
use kontiki_wal::reserve::Reserve;
use tracing::warn;

use crate::config::FREE_BYTES_MIN;

/// The reserve for the compaction that reclaims deleted rows, on top of the unflushed changes.
const COMPACTION_BYTES: u64 = 64 << 20;

/// Returns the size of the reserve for a state of `state_bytes`, in memory and on disk. Unflushed
/// changes may fill their budget, `overlay`, but a small state has few of them. Doubling keeps the
/// reserve ahead of the state.
pub(crate) fn reserve_bytes(state_bytes: u64, overlay: u64) -> u64 {
    const STEP_BYTES_MIN: u64 = 1 << 20;
    let unflushed = (2 * state_bytes).max(STEP_BYTES_MIN).next_power_of_two();
    COMPACTION_BYTES + unflushed.min(overlay)
}

/// Opens the data directory's reserve, and releases both reserves if the disk is full, since startup
/// needs some space.
pub(crate) fn open_reserve(dir: &Path) -> Reserve<RealDisk> {
    let reserve = Reserve::open(RealDisk, dir, COMPACTION_BYTES);
    if RealDisk.free_space(dir).is_ok_and(|free| free < FREE_BYTES_MIN) {
        release(&reserve);
        release(&Reserve::open_for_startup(RealDisk, dir));
    }
    reserve
}

/// Releases the reserve. Returns whether that freed any space.
pub(crate) fn release(reserve: &Reserve<RealDisk>) -> bool {
    match reserve.release() {
        Ok(released) => {
            if released {
                warn!(bytes = reserve.bytes(), "the disk is full; released the space reserve");
            }
            released
        }
        Err(error) => {
            warn!(%error, "cannot release the disk space reserve");
            false
        }
    }
}
