//! Linearizable reads (Raft thesis, §6.4): a read index is at least the highest index committed
//! anywhere when the read was requested.

use std::collections::BTreeMap;

use kontiki_types::Index;

use super::{Checked, Violation};

/// The read index checker for one group.
#[derive(Debug, Default)]
pub struct ReadIndex {
    asked: BTreeMap<u64, Index>,
}

impl ReadIndex {
    /// Records that the read `token` was requested while the highest commit index was `committed`.
    pub fn asked(&mut self, token: u64, committed: Index) {
        self.asked.insert(token, committed);
    }

    /// Checks the read index that was returned for `token`.
    ///
    /// # Errors
    /// The read could miss a committed entry.
    pub fn check_ready(&mut self, token: u64, index: Index) -> Checked {
        match self.asked.remove(&token) {
            Some(committed) if index < committed => Err(Violation::new(
                "Linearizable reads",
                format!("read {token} at {index}, and {committed} was committed before it"),
            )),
            _ => Ok(()),
        }
    }

    /// Discards a failed read.
    pub fn failed(&mut self, token: u64) {
        self.asked.remove(&token);
    }
}
