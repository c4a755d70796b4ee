//! Metadata of entries evicted from memory.
//!
//! The log keeps their terms, which the consistency checks need, and their approximate byte
//! offsets. Both are compact: terms are run-length encoded, and offsets are sampled.

use alloc::collections::VecDeque;

use kontiki_types::{Index, LogId, Term};

/// Approximate distance between sampled byte offsets.
const MARK_BYTES: u64 = 64 << 10;

pub(super) struct Evicted {
    /// The last evicted entry, or the log's base if there is none.
    pub(super) last: LogId,
    /// The byte offset after `last`.
    pub(super) cost: u64,
    /// The first index of each term, ascending. The first run may start before the log's base.
    runs: VecDeque<(Index, Term)>,
    /// Sampled byte offsets, each after the given index, ascending.
    marks: VecDeque<(Index, u64)>,
}

impl Evicted {
    /// Returns empty metadata for a log that starts after `base`.
    pub(super) fn empty(base: LogId, cost: u64) -> Self {
        Self { last: base, cost, runs: VecDeque::new(), marks: VecDeque::new() }
    }

    /// Records the eviction of `first..=last`, which share one term and end at offset `cost`.
    pub(super) fn extend(&mut self, first: Index, last: LogId, cost: u64) {
        if self.runs.back().is_none_or(|&(_, term)| term != last.term) {
            self.runs.push_back((first, last.term));
        }
        let marked = self.marks.back().map_or(0, |&(_, cost)| cost);
        if cost.saturating_sub(marked) >= MARK_BYTES {
            self.marks.push_back((last.index, cost));
        }
        (self.last, self.cost) = (last, cost);
    }

    /// Returns the term of an evicted entry.
    pub(super) fn term_at(&self, index: Index) -> Option<Term> {
        let after = self.runs.partition_point(|&(first, _)| first <= index);
        self.runs.get(after.checked_sub(1)?).map(|&(_, term)| term)
    }

    /// Returns the last evicted entry at or before `index` whose term is at most `term`.
    pub(super) fn last_not_above(&self, index: Index, term: Term) -> Option<LogId> {
        let mut end = self.last.index;
        for &(first, run_term) in self.runs.iter().rev() {
            if first <= index && run_term <= term {
                return Some(LogId::new(run_term, end.min(index)));
            }
            end = first.prev();
        }
        None
    }

    /// Returns the byte offset after the entry at `index`, rounded down to a sample.
    pub(super) fn cost_at(&self, index: Index) -> Option<u64> {
        if index == self.last.index {
            return Some(self.cost);
        }
        let after = self.marks.partition_point(|&(marked, _)| marked <= index);
        self.marks.get(after.checked_sub(1)?).map(|&(_, cost)| cost)
    }

    /// Returns the last evicted index known to end at or before the offset `cost`.
    pub(super) fn index_at(&self, cost: u64) -> Option<Index> {
        if self.cost <= cost {
            return Some(self.last.index);
        }
        let after = self.marks.partition_point(|&(_, marked)| marked <= cost);
        self.marks.get(after.checked_sub(1)?).map(|&(index, _)| index)
    }

    /// Drops the metadata up to the evicted index `base`, after a compaction.
    pub(super) fn start_after(&mut self, base: Index) {
        while self.runs.get(1).is_some_and(|&(first, _)| first <= base.next()) {
            self.runs.pop_front();
        }
        while self.marks.front().is_some_and(|&(marked, _)| marked <= base) {
            self.marks.pop_front();
        }
    }

    /// Drops the metadata after `last`, which is an evicted entry or the base.
    pub(super) fn end_with(&mut self, last: LogId, cost: u64) {
        self.runs.retain(|&(first, _)| first <= last.index);
        self.marks.retain(|&(marked, _)| marked <= last.index);
        (self.last, self.cost) = (last, cost);
    }
}
