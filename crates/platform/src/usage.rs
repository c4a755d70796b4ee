//! The resource usage of a process.

use std::time::Duration;

/// The resources that a process has used since it started.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Usage {
    /// User plus system CPU time.
    pub cpu_time: Duration,
    /// The current resident size, as defined by [`crate::memory::resident_bytes`].
    pub resident_bytes: u64,
    /// The bytes written to storage, or 0 if the system does not disclose them.
    pub written_bytes: u64,
}
