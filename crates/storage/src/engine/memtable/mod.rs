//! The committed rows of a group that are not flushed yet.

pub(crate) mod deferred_drop;
pub(crate) mod overlay;
