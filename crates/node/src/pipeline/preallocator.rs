//! The thread that allocates disk space ahead of its use: spare log segments, and the reserve for a
//! full disk. Allocating a segment takes as long as writing it, so the log thread must not.

use std::io;
use std::thread;
use std::time::{Duration, Instant};

use kontiki_storage::engine::EngineMeter;
use kontiki_wal::disk::{RealDisk, is_full};
use kontiki_wal::log::SparePool;
use kontiki_wal::reserve::Reserve;
use tracing::warn;

use crate::config::FREE_BYTES_MIN;
use crate::pipeline::disk_full;
use crate::runtime::spawn::spawn_thread;

/// The interval between checks of the reserve, and between retries.
const INTERVAL: Duration = Duration::from_secs(1);

/// The log's growth per second above which new segments are not zero-filled. Zeroing doubles the
/// bytes written and delays the log's syncs, which at this rate costs more than it saves them.
const BUSY_BYTES_PER_SECOND: f64 = 8e6;

/// Starts the thread. `overlay` is the engine's budget for unflushed changes.
pub(crate) fn start(
    spares: SparePool<RealDisk>,
    reserve: Reserve<RealDisk>,
    engine: EngineMeter,
    overlay: u64,
) {
    let run = move || {
        let startup_reserve = Reserve::open_for_startup(RealDisk, reserve.directory());
        let mut filled_at = None;
        loop {
            if let Err(error) = refill(&spares, &mut filled_at) {
                // The log thread reports a full disk.
                if !is_full(&error) {
                    warn!(%error, "cannot preallocate a log segment");
                }
                thread::sleep(INTERVAL);
            }
            let usage = engine.usage();
            reserve.resize(disk_full::reserve_bytes(usage.overlay + usage.disk, overlay));
            if let Err(error) = startup_reserve.fill(0).and_then(|_| reserve.fill(FREE_BYTES_MIN)) {
                warn!(%error, "cannot allocate the disk space reserve");
            }
            spares.wait_until_empty(INTERVAL);
        }
    };
    if let Err(error) = spawn_thread("spare-segments", run) {
        warn!(%error, "cannot start the preallocation thread");
    }
}

/// Allocates a spare segment if none is ready. `filled_at` is the time of the previous allocation.
fn refill(spares: &SparePool<RealDisk>, filled_at: &mut Option<Instant>) -> io::Result<()> {
    if !spares.needs_fill() {
        return Ok(());
    }
    let busy_interval =
        Duration::from_secs_f64(spares.spare_bytes() as f64 / BUSY_BYTES_PER_SECOND);
    if filled_at.is_some_and(|at| at.elapsed() < busy_interval) {
        spares.fill_without_zeroing()?;
    } else {
        spares.fill()?;
    }
    *filled_at = Some(Instant::now());
    Ok(())
}
