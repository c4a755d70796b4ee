//! Pipelining: the order, routing and flow control of a connection's commands.

pub(crate) mod encode;
pub(crate) mod logged_reads;
pub(crate) mod order;
pub(crate) mod reply_mode;
pub(crate) mod reply_size;
mod request_ids;
pub(crate) mod topology;
