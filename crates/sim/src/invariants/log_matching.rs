//! Log Matching (Raft paper, Figure 3 and §5.3): if two logs contain an entry with the same index
//! and term, they are identical up to that entry.
//!
//! The check is per entry: all entries with the same index and term must have the same content and
//! predecessor. The property follows by induction.

use std::collections::BTreeMap;

use kontiki_types::{LogId, Term};

use super::by_index::ByIndex;
use super::{Checked, Violation};

/// The Log Matching checker for one group.
#[derive(Debug, Default)]
pub struct LogMatching {
    /// The first entry observed at each index: its term, its predecessor's term and its content
    /// hash.
    entries: ByIndex<(Term, Term, u64)>,
    /// Entries with a different term than the first one observed at their index.
    others: BTreeMap<LogId, (Term, u64)>,
}

impl LogMatching {
    /// Records that a log contains the entry `id`, with this content, after an entry of term
    /// `previous`.
    ///
    /// # Errors
    /// Another log has the same entry with a different content or predecessor.
    pub fn has(&mut self, id: LogId, previous: Term, content: u64) -> Checked {
        let (term, before, first) =
            self.entries.get_or_insert(id.index, (id.term, previous, content));
        let recorded = if term == id.term {
            (before, first)
        } else {
            *self.others.entry(id).or_insert((previous, content))
        };
        if recorded == (previous, content) {
            return Ok(());
        }
        let message = format!(
            "entry {id} after {previous} with content {content:x}, and after {} with {:x}",
            recorded.0, recorded.1
        );
        Err(Violation::new("Log Matching", message))
    }
}
