//! Retry state of tasks, and exponential backoff.

use std::time::Duration;

/// The delay before a task's first retry.
const BACKOFF_MIN: Duration = Duration::from_millis(100);
/// The longest delay before a retry.
const BACKOFF_MAX: Duration = Duration::from_secs(10);

/// Returns the delay before retrying a task that has failed `failures` times. It starts at 100 ms,
/// and doubles up to 10 s.
pub fn backoff(failures: u32) -> Duration {
    BACKOFF_MIN.saturating_mul(2_u32.saturating_pow(failures.saturating_sub(1))).min(BACKOFF_MAX)
}
