//! Retries of an item: by the coordinator if it offers them, and otherwise in place.

use std::time::{Duration, Instant};

use kontiki_schedule::backoff;

use crate::error::TaskError;
use crate::task::{Attempt, Monitor};

/// The interval between checks for cancellation during a backoff.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The report of an item that the coordinator skips.
const LOST_WORKERS: &str = "its worker died each time that it ran, perhaps for lack of memory\n\
                            hint: `kontiki mr status` names the workers";

/// Calls `run` until it succeeds or the item is out of retries. The inner error is the text of the
/// item's failure report.
///
/// # Errors
/// Fails if the coordinator should retry the item, or on any error other than [`TaskError::User`].
pub(super) fn run_with_retries<T>(
    retries: u32,
    attempt: &Attempt,
    monitor: &dyn Monitor,
    mut run: impl FnMut() -> Result<T, TaskError>,
) -> Result<Result<T, String>, TaskError> {
    if !attempt.skip.is_empty() {
        return Ok(Err(LOST_WORKERS.to_owned()));
    }
    let retries = match monitor.retries_left() {
        Some(1..) => return run().map(Ok),
        Some(0) => 0,
        None => retries,
    };
    let mut failures = 0;
    loop {
        let message = match run() {
            Err(TaskError::User { message, .. }) => message,
            result => return result.map(Ok),
        };
        if failures == retries {
            return Ok(Err(match monitor.worker() {
                Some(worker) => format!("{}\non worker {worker}", message.trim_end()),
                None => message,
            }));
        }
        failures += 1;
        let until = Instant::now() + backoff(failures);
        while Instant::now() < until {
            if monitor.is_cancelled() {
                return Err(TaskError::Cancelled);
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }
}
