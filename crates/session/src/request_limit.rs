//! The limit on the size of a write or a message.

use std::fmt;

use kontiki_commands::command::REQUEST_BYTES_MAX;

/// The limit in force. It displays as its name and value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequestLimit {
    /// The limit in bytes.
    pub bytes: usize,
    /// Whether that is the setting `entry-bytes-max`.
    is_entry: bool,
}

impl RequestLimit {
    /// Returns the limit of a gateway with these limits on entries and on replies. A write may span
    /// entries, and shares the limit on replies.
    pub fn new(entry_bytes: usize, reply_bytes: usize) -> Self {
        match reply_bytes.min(REQUEST_BYTES_MAX) {
            bytes if bytes > entry_bytes => Self { bytes, is_entry: false },
            _ => Self::of_entry(entry_bytes),
        }
    }

    /// Returns the limit on a request that must fit into one entry.
    pub(crate) fn of_entry(bytes: usize) -> Self {
        Self { bytes, is_entry: true }
    }
}

impl fmt::Display for RequestLimit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = if self.is_entry { "entry-bytes-max" } else { "request-bytes-max" };
        write!(f, "{name} {}", self.bytes)
    }
}
