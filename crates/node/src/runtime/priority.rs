//! Scheduling priority of background threads.

use tracing::warn;

/// The nice value of background threads. They must still make progress, because commits may wait
/// for compactions.
const BACKGROUND_NICE: i32 = 5;

/// Lowers the calling thread's priority below that of latency-sensitive threads.
pub(crate) fn lower_priority() {
    // On Linux, this affects only the calling thread.
    if let Err(error) = rustix::process::setpriority_process(None, BACKGROUND_NICE) {
        warn!(%error, "cannot lower the priority of a background thread");
    }
}
