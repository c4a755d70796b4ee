//! Pipelining: the order and flow control of a connection's commands, and their replies.

pub(crate) mod encode;
pub(crate) mod logged_reads;
pub(crate) mod order;
pub(crate) mod queue;
pub(crate) mod read_order;
pub(crate) mod reply_mode;
pub(crate) mod reply_size;
pub(crate) mod request_ids;
