//! The limit on the size of a write or a message.

use std::fmt;

use kontiki_commands::command::REQUEST_BYTES_MAX;
use kontiki_types::ClusterVersion;

/// The limit at one cluster version. It displays as its name and value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequestLimit {
    /// The limit in bytes.
    pub bytes: usize,
    /// Whether that is the setting `entry-bytes-max`.
    is_entry: bool,
}

impl RequestLimit {
    /// Returns the limit of a gateway with these limits on entries and on replies. From cluster
    /// version 6, a write may span entries, and shares the limit on replies.
    pub fn new(entry_bytes: usize, reply_bytes: usize, version: ClusterVersion) -> Self {
        let staged = reply_bytes.min(REQUEST_BYTES_MAX);
        let is_entry = version < ClusterVersion::SIXTH || staged <= entry_bytes;
        Self { bytes: if is_entry { entry_bytes } else { staged }, is_entry }
    }
}

impl fmt::Display for RequestLimit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = if self.is_entry { "entry-bytes-max" } else { "request-bytes-max" };
        write!(f, "{name} {}", self.bytes)
    }
}
