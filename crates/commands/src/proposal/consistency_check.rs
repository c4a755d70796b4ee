//! Incremental consistency checks between the replicas of a group.
//!
//! The leader proposes an entry with a position in the keyspace. On applying it, each replica
//! checksums a bounded range of live rows from that position. All replicas apply the same entries
//! in the same order, so their checksums must match. The next check carries the leader's checksum,
//! which each replica compares with its own. A full pass thus detects rows corrupted on disk or in
//! memory, and non-deterministic commands.
//!
//! Checksums are kept only in memory. After a restart or a snapshot installation, a replica resumes
//! comparing with its next checksum.

use std::collections::VecDeque;

use kontiki_types::Index;
use kontiki_values::encoding::{BadBytes, Cursor};

/// The number of recent checksums retained.
const HISTORY_LEN: usize = 8;

/// A consistency check entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Check {
    /// The start position: 0, or [`Checked::next`] of the previous check.
    pub from: u64,
    /// The log index of an earlier check, and the leader's checksum for it.
    pub before: Option<(Index, u128)>,
}

/// A replica's result for one check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Checked {
    /// The log index of the check.
    pub at: Index,
    /// The checksum of the rows.
    pub sum: u128,
    /// The start position of the next check.
    pub next: u64,
}

impl Check {
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        let (at, checksum) = self.before.unwrap_or_default();
        out.extend_from_slice(&self.from.to_be_bytes());
        out.extend_from_slice(&at.0.to_be_bytes());
        out.extend_from_slice(&checksum.to_be_bytes());
    }

    pub(crate) fn decode(cursor: &mut Cursor<'_>) -> Result<Self, BadBytes> {
        let (from, at) = (cursor.u64()?, Index(cursor.u64()?));
        let checksum = u128::from_be_bytes(*cursor.array()?);
        if !cursor.is_empty() {
            return Err(BadBytes::new("proposal: trailing bytes after consistency check"));
        }
        Ok(Self { from, before: Some((at, checksum)).filter(|(at, _)| at.0 > 0) })
    }
}

/// This replica's recent results, newest last.
#[derive(Debug, Default)]
pub struct ChecksumHistory(VecDeque<Checked>);

impl ChecksumHistory {
    /// Returns the checksum for the check at index `at`, if it is still retained.
    pub fn get(&self, at: Index) -> Option<u128> {
        self.0.iter().find(|result| result.at == at).map(|result| result.sum)
    }

    /// Returns the most recent result.
    pub fn last(&self) -> Option<Checked> {
        self.0.back().copied()
    }

    /// Records a result, dropping the oldest one if the history is full.
    pub fn push(&mut self, result: Checked) {
        if self.0.len() == HISTORY_LEN {
            self.0.pop_front();
        }
        self.0.push_back(result);
    }
}
