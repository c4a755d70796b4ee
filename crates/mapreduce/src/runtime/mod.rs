//! Async runtime helpers.

pub(crate) mod clock;
