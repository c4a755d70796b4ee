//! State that a node keeps about its connected clients.

pub(crate) mod acl_log;
pub(crate) mod backpressure;
pub(crate) mod buffer_trim;
pub(crate) mod copy_pacer;
pub(crate) mod deferred_replies;
pub(crate) mod gauges;
pub(crate) mod ids;
pub(crate) mod memory;
pub(crate) mod memory_pool;
pub(crate) mod monitors;
pub(crate) mod outbox;
pub(crate) mod output_limits;
pub(crate) mod pause;
pub(crate) mod publish_counts;
pub(crate) mod registry;
pub(crate) mod shared_chunks;
pub(crate) mod socket_options;
