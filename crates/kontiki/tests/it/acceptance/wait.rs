//! Polling with a timeout.

use anyhow::{Context, Result};
use kontiki_testkit::wait::{POLL_INTERVAL, poll};
use std::time::Duration;

/// Polls `probe` until it returns a value or an error. Fails after `timeout` with an error that
/// names `condition`.
pub fn until<T>(
    condition: &str,
    timeout: Duration,
    mut probe: impl FnMut() -> Result<Option<T>>,
) -> Result<T> {
    poll(timeout, POLL_INTERVAL, || probe().transpose())
        .with_context(|| format!("timed out after {timeout:?} waiting for {condition}"))?
}

/// Sleeps for `time`. Use this for workload durations and pauses, never to wait for a condition.
pub fn sleep(time: Duration) {
    std::thread::sleep(time);
}
