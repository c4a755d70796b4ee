//! The last stage of the request path: replies, in command order.

pub(crate) mod encode;
mod flush;
pub(crate) mod mode;
pub(crate) mod queue;
pub(crate) mod size;
