//! The write pipeline: the event loop, the log thread and the apply stage.

pub(crate) mod apply;
pub(crate) mod disk_full;
pub(crate) mod engine;
pub(crate) mod event_loop;
mod execution_memory;
mod groups;
pub(crate) mod log_meter;
pub(crate) mod log_writer;
pub(crate) mod long_reads;
pub(crate) mod offload;
pub(crate) mod persist;
pub(crate) mod preallocator;
pub(crate) mod script_memory;
pub(crate) mod script_threads;
pub(crate) mod script_trace;
pub(crate) mod scrub;
