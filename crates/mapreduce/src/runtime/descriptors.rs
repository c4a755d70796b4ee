//! The file descriptor budget of concurrent tasks.

use kontiki_platform::process::{file_limit, raise_file_limit};

/// The descriptors of a task: a starting command's pipes and log, and its input, spills and output.
const PER_TASK: u64 = 20;

/// The descriptors that all tasks share: the cached map outputs, and the rest of the process.
const SHARED: u64 = 320;

/// Raises the limit on open files for `wanted` tasks at a time, and returns how many fit.
pub(crate) fn reserve_tasks(wanted: u32) -> u32 {
    // If this fails, the current limit applies.
    let _ = raise_file_limit(SHARED + PER_TASK * u64::from(wanted));
    let fitting = file_limit().saturating_sub(SHARED) / PER_TASK;
    u32::try_from(fitting).unwrap_or(u32::MAX).max(1).min(wanted)
}
