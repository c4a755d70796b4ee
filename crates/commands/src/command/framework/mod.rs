//! Command infrastructure: declaration, table entries, argument parsing and typed access.

pub(crate) mod access_pattern;
pub(crate) mod args;
pub(crate) mod blocking;
pub(crate) mod declare;
pub(crate) mod entry;
pub(crate) mod error;
pub(crate) mod flags;
pub(crate) mod no_touch;
pub(crate) mod reply;
pub(crate) mod system_keys;
pub(crate) mod traits;
pub(crate) mod typed;
