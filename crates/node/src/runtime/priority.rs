//! Scheduling priority of background threads.

use tracing::warn;

/// The nice value of background threads. They must still make progress, because commits may wait
/// for compactions.
const BACKGROUND_NICE: u8 = 5;

/// Lowers the calling thread's priority below that of latency-sensitive threads.
pub(crate) fn lower_priority() {
    if let Err(error) = kontiki_platform::process::lower_thread_priority(BACKGROUND_NICE) {
        warn!(%error, "cannot lower the priority of a background thread");
    }
}
