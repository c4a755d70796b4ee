//! Retry state of tasks, and exponential backoff.

use std::time::Duration;

use kontiki_types::Instant;

use crate::WorkerId;

/// The delay before a task's first retry.
const BACKOFF_MIN: Duration = Duration::from_millis(100);
/// The longest delay before a retry.
const BACKOFF_MAX: Duration = Duration::from_secs(10);

/// The number of workers that a task remembers having failed on.
pub(crate) const FAILED_WORKERS_MAX: usize = 32;

/// The state of an unfinished task that has failed.
#[derive(Debug, Default)]
pub(crate) struct Retry {
    /// The workers on which the task failed, oldest first.
    pub(crate) failed_on: Vec<WorkerId>,
    /// The workers on which its current probe failed.
    pub(crate) probe_failed_on: Vec<WorkerId>,
    /// The end of its latest backoff.
    pub(crate) not_before: Instant,
}

/// Returns the delay before retrying a task that has failed `failures` times. It starts at 100 ms,
/// and doubles up to 10 s.
pub fn backoff(failures: u32) -> Duration {
    BACKOFF_MIN.saturating_mul(2_u32.saturating_pow(failures.saturating_sub(1))).min(BACKOFF_MAX)
}
