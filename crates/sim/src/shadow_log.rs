//! A shadow copy of a replica's log, reconstructed from its write batches.

use std::collections::VecDeque;

use kontiki_raft::{EntryData, HardState, Recovered, WriteBatch};
use kontiki_types::{Index, LogId, Term};

use crate::invariants::{Checked, LogMatching};

/// An entry without its content.
#[derive(Clone, Copy, Debug)]
struct ShadowEntry {
    id: LogId,
    is_command: bool,
}

/// The changes made by one write batch.
#[derive(Debug, Default)]
pub(crate) struct Change {
    pub(crate) hard_state: Option<HardState>,
    base: Option<LogId>,
    pub(crate) truncate_from: Option<Index>,
    /// The appended entries, with their content hashes.
    entries: Vec<(ShadowEntry, u64)>,
}

impl Change {
    /// Summarizes a batch. `content` hashes an entry.
    pub(crate) fn from_batch<P>(batch: &WriteBatch<P>, content: fn(&EntryData<P>) -> u64) -> Self {
        let entries = batch.entries().map(|entry| {
            let is_command = matches!(entry.data, EntryData::Command(_));
            (ShadowEntry { id: entry.id, is_command }, content(&entry.data))
        });
        Self {
            hard_state: batch.hard_state(),
            base: batch.base().map(|base| base.id),
            truncate_from: batch.truncate_from(),
            entries: entries.collect(),
        }
    }
}

/// The contiguous entry ids of a log.
#[derive(Clone, Debug, Default)]
pub(crate) struct ShadowLog {
    base: LogId,
    entries: VecDeque<ShadowEntry>,
}

impl ShadowLog {
    /// Copies a recovered log. The entries that were not loaded count as no commands.
    pub(crate) fn from_recovered<P>(recovered: &Recovered<P>) -> Self {
        let base = recovered.base.as_ref().map_or(LogId::ZERO, |base| base.id);
        let unloaded = base.index.0 + 1..=recovered.last().index.0 - recovered.entries.len() as u64;
        let unloaded = unloaded.map(Index).filter_map(|index| {
            Some(ShadowEntry {
                id: LogId::new(recovered.term_at(index)?, index),
                is_command: false,
            })
        });
        let loaded = recovered.entries.iter().map(|entry| ShadowEntry {
            id: entry.id,
            is_command: matches!(entry.data, EntryData::Command(_)),
        });
        Self { base, entries: unloaded.chain(loaded).collect() }
    }

    pub(crate) fn base(&self) -> LogId {
        self.base
    }

    pub(crate) fn first(&self) -> Index {
        self.base.index.next()
    }

    pub(crate) fn last(&self) -> LogId {
        self.entries.back().map_or(self.base, |entry| entry.id)
    }

    pub(crate) fn ids(&self) -> impl Iterator<Item = LogId> {
        self.entries.iter().map(|entry| entry.id)
    }

    pub(crate) fn term_at(&self, index: Index) -> Option<Term> {
        if index == self.base.index {
            return Some(self.base.term);
        }
        let offset = index.0.checked_sub(self.first().0)?;
        self.entries.get(offset as usize).map(|entry| entry.id.term)
    }

    /// Returns whether `id` is the base or an entry.
    pub(crate) fn contains(&self, id: LogId) -> bool {
        self.term_at(id.index) == Some(id.term)
    }

    /// Counts the commands with indexes in `(after, upto]`. Indexes past the end of the log count
    /// as commands.
    pub(crate) fn commands(&self, after: Index, upto: Index) -> u64 {
        let within = |id: LogId| id.index > after && id.index <= upto;
        let commands = self.entries.iter().filter(|entry| entry.is_command && within(entry.id));
        commands.count() as u64 + upto.0.saturating_sub(self.last().index.0.max(after.0))
    }

    pub(crate) fn apply(&mut self, change: &Change) {
        self.trim(change);
        self.entries.extend(change.entries.iter().map(|(entry, _)| *entry));
    }

    /// Like [`ShadowLog::apply`], and checks Log Matching.
    pub(crate) fn apply_checked(&mut self, change: &Change, matching: &mut LogMatching) -> Checked {
        self.trim(change);
        for &(entry, content) in &change.entries {
            matching.has(entry.id, self.last().term, content)?;
            self.entries.push_back(entry);
        }
        Ok(())
    }

    /// Removes the entries that `change` compacts or truncates.
    fn trim(&mut self, change: &Change) {
        if let Some(base) = change.base {
            while self.entries.front().is_some_and(|entry| entry.id.index <= base.index) {
                self.entries.pop_front();
            }
            self.base = base;
        }
        if let Some(from) = change.truncate_from {
            while self.entries.back().is_some_and(|entry| entry.id.index >= from) {
                self.entries.pop_back();
            }
        }
    }
}
