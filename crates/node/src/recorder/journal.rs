//! The journal of operational events.

use std::collections::{BTreeMap, VecDeque};

use serde::{Deserialize, Serialize};

use crate::runtime::clock;

/// The number of entries kept of each kind, so that no kind displaces another.
const ENTRIES_MAX: usize = 100;

/// The subject of an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum EventKind {
    Election,
    Membership,
    Migration,
    Backup,
    Node,
}

/// An event, as a sentence.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct JournalEntry {
    /// The Unix time in milliseconds.
    pub(crate) time: u64,
    pub(crate) kind: EventKind,
    pub(crate) text: String,
}

#[derive(Default)]
pub(crate) struct Journal(BTreeMap<EventKind, VecDeque<JournalEntry>>);

impl Journal {
    pub(crate) fn record(&mut self, kind: EventKind, text: String) {
        let entries = self.0.entry(kind).or_default();
        if entries.len() == ENTRIES_MAX {
            entries.pop_front();
        }
        entries.push_back(JournalEntry { time: clock::wall_time().0, kind, text });
    }

    pub(crate) fn entries(&self) -> impl Iterator<Item = &JournalEntry> {
        self.0.values().flatten()
    }
}
