//! Commands that span groups: two-phase commit, snapshot reads and scatter-gather.

pub(crate) mod native;
pub(crate) mod scatter_gather;
pub(crate) mod script_retry;
pub(crate) mod snapshot_read;
pub(crate) mod two_phase_commit;
