//! Command infrastructure: declaration, parsing, log encoding and dispatch.

pub(crate) mod args;
pub(crate) mod declare;
pub(crate) mod entry;
pub(crate) mod error;
pub(crate) mod flags;
pub(crate) mod traits;
pub(crate) mod typed;
