//! Node settings, and the limits and addresses derived from them.

pub(crate) mod advertise;
pub(crate) mod byte_size;
pub(crate) mod cluster_port;
pub(crate) mod descriptors;
pub(crate) mod listeners;
pub(crate) mod management;
pub(crate) mod memory;
mod memory_loan;
pub(crate) mod settings;
pub(crate) mod validation;

/// The free space below which the disk counts as full. The log uses the same threshold.
pub(crate) const FREE_BYTES_MIN: u64 = 64 << 20;
