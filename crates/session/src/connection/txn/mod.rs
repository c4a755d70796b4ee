//! Commands that span groups: the planner, and the strategies that it chooses from.

pub(crate) mod coordinated;
pub(crate) mod native;
pub(crate) mod plan;
pub(crate) mod read_window;
pub(crate) mod scatter_gather;
pub(crate) mod script_retry;
pub(crate) mod snapshot_read;
