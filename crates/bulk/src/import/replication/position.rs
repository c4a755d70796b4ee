//! Positions in a replication stream.

use anyhow::{Context, Result};

use crate::redis::connection::Info;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Position {
    /// The replication id.
    pub(crate) id: String,
    /// The number of stream bytes before this position.
    pub(crate) offset: u64,
}

impl Position {
    /// Returns the end of a server's stream, from its `INFO replication`.
    pub(crate) fn latest(info: &Info) -> Result<Self> {
        let id = info.get("master_replid").context("the source's INFO lacks master_replid")?;
        Ok(Self { id: id.to_owned(), offset: info.number("master_repl_offset")? })
    }

    /// Returns whether a server's history includes this position. A promoted replica takes a new
    /// id, and remembers up to which offset it shares the old one.
    pub(crate) fn is_in_history(&self, info: &Info) -> bool {
        info.get("master_replid") == Some(&self.id)
            || (info.get("master_replid2") == Some(&self.id)
                && info.number("second_repl_offset").is_ok_and(|fork| self.offset < fork))
    }
}
