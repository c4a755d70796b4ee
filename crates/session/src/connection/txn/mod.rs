//! Transactions: `MULTI`, and the gateway's side of two-phase commit across groups.

pub(crate) mod native;
pub(crate) mod scatter_gather;
pub(crate) mod script_retry;
pub(crate) mod snapshot_read;
pub(crate) mod two_phase_commit;
