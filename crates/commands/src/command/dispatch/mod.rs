//! Operations on any parsed command: execution, log encoding, and properties for routing.

pub(crate) mod cluster_version;
pub(crate) mod demand;
pub(crate) mod execute;
mod load_limit;
pub(crate) mod log_format;
pub(crate) mod long_writes;
mod pattern_table;
pub(crate) mod properties;
pub(crate) mod queue_use;
mod read_only;
