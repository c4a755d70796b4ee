//! The in-memory Raft log: all entries after the base, durable or not.
//!
//! Cached entries are a sequence of shared ranges ([`Entries`]), as sealed by a leader or received
//! in an append. A lookup checks the last ranges first, then falls back to a binary search. Older
//! entries that are durable and applied may be evicted, leaving only the metadata in [`Evicted`].
//!
//! Invariants
//! - Indexes are contiguous from `base.id.index + 1` to `last.index`. No range is empty, and the
//!   first range starts right after `evicted.last`.
//! - Terms never decrease along the log.
//! - `memberships` holds the log's configuration entries, in order. The last one is in effect, or
//!   the base's if there is none (§6: effective on append, rolled back on truncation).
//! - A range's `cost` is its byte offset: the total cost of all earlier entries, from an arbitrary
//!   origin. The difference of two offsets is the size of the entries between them.

use alloc::collections::VecDeque;
use alloc::sync::Arc;
use alloc::vec::Vec;

use kontiki_types::injection::{InjectedBug, injected};
use kontiki_types::{Index, LogId, Term};

use crate::{Base, Entries, Entry, EntryData, Membership, Payload, StoredRun};
use evicted::Evicted;

pub(crate) struct Log<P> {
    base: Base,
    evicted: Evicted,
    ranges: VecDeque<Range<P>>,
    last: LogId,
    base_cost: u64,
    last_cost: u64,
    memberships: Vec<(LogId, Arc<Membership>)>,
}

struct Range<P> {
    entries: Entries<P>,
    first: Index,
    cost: u64,
}

impl<P> Range<P> {
    fn last(&self) -> Index {
        Index(self.first.0.saturating_add(self.entries.len() as u64).saturating_sub(1))
    }
}

impl<P: Payload> Log<P> {
    pub(crate) fn new(base: Base) -> Self {
        let last = base.id;
        Self {
            base,
            evicted: Evicted::empty(last, 0),
            ranges: VecDeque::new(),
            last,
            base_cost: 0,
            last_cost: 0,
            memberships: Vec::new(),
        }
    }

    pub(crate) fn base(&self) -> &Base {
        &self.base
    }

    pub(crate) fn first_index(&self) -> Index {
        self.base.id.index.next()
    }

    pub(crate) fn last(&self) -> LogId {
        self.last
    }

    /// Returns the log's size in bytes, including evicted entries.
    pub(crate) fn bytes(&self) -> u64 {
        self.last_cost.saturating_sub(self.base_cost)
    }

    /// Returns the size of the in-memory entries.
    pub(crate) fn cached_bytes(&self) -> u64 {
        self.last_cost.saturating_sub(self.evicted.cost)
    }

    /// Returns the last evicted index, or the base index if nothing is evicted.
    pub(crate) fn evicted(&self) -> Index {
        self.evicted.last.index
    }

    /// Returns the byte offset of the end of the log.
    pub(crate) fn last_cost(&self) -> u64 {
        self.last_cost
    }

    /// Returns the byte offset after the entry at `index`, clamped to the log. Approximate for
    /// evicted entries.
    pub(crate) fn cost_at(&self, index: Index) -> u64 {
        if index >= self.last.index {
            return self.last_cost;
        }
        let Some(range) = self.range_position(index).and_then(|position| self.ranges.get(position))
        else {
            return self.evicted.cost_at(index).unwrap_or(self.base_cost).max(self.base_cost);
        };
        let count = offset(range.first, index).saturating_add(1);
        range
            .entries
            .iter()
            .take(count)
            .fold(range.cost, |total, entry| total + entry.cost() as u64)
    }

    /// Returns the last index known to be followed by at least `bytes` of log, or the base index if
    /// there is none.
    pub(crate) fn index_before(&self, bytes: u64) -> Index {
        if bytes >= self.bytes() {
            return self.base.id.index;
        }
        let offset_max = self.last_cost.saturating_sub(bytes);
        // A range ends where the next one begins.
        let after = self.ranges.partition_point(|range| range.cost <= offset_max);
        let range = match after.checked_sub(1) {
            Some(position) if after == self.ranges.len() && self.last_cost <= offset_max => {
                Some(position)
            }
            Some(position) => position.checked_sub(1),
            None => None,
        };
        let candidate = range.and_then(|position| self.ranges.get(position)).map(Range::last);
        let candidate = candidate.or_else(|| self.evicted.index_at(offset_max));
        candidate.unwrap_or(self.base.id.index).max(self.base.id.index)
    }

    /// Returns the term at `index`, which may be the base index.
    pub(crate) fn term_at(&self, index: Index) -> Option<Term> {
        if index == self.last.index {
            return Some(self.last.term);
        }
        if index == self.base.id.index {
            return Some(self.base.id.term);
        }
        if index > self.base.id.index && index <= self.evicted.last.index {
            return self.evicted.term_at(index);
        }
        let range = self.ranges.get(self.range_position(index)?)?;
        range.entries.get(offset(range.first, index)).map(|entry| entry.id.term)
    }

    pub(crate) fn contains(&self, id: LogId) -> bool {
        self.term_at(id.index) == Some(id.term)
    }

    /// Returns the last entry at or before `index` whose term is at most `term`, or the base if
    /// there is none.
    pub(crate) fn last_not_above(&self, index: Index, term: Term) -> LogId {
        let index = index.min(self.last.index);
        let count = self.range_position(index).map_or(0, |position| position + 1);
        for range in self.ranges.iter().take(count).rev() {
            let count = offset(range.first, index).saturating_add(1).min(range.entries.len());
            let entries = range.entries.get(..count).unwrap_or(&[]);
            let below = entries.partition_point(|entry| entry.id.term <= term);
            if let Some(entry) = below.checked_sub(1).and_then(|position| entries.get(position)) {
                return entry.id;
            }
        }
        let evicted = self.evicted.last_not_above(index, term);
        evicted.filter(|id| id.index > self.base.id.index).unwrap_or(self.base.id)
    }

    /// Appends entries. The caller has checked that they are contiguous with the log.
    pub(crate) fn append(&mut self, entries: Entries<P>) {
        let (Some(first), Some(last)) = (entries.first(), entries.last()) else { return };
        let (first, last) = (first.id.index, last.id);
        let mut cost = self.last_cost;
        for entry in &entries {
            cost += entry.cost() as u64;
            if let EntryData::Membership(membership) = &entry.data {
                self.memberships.push((entry.id, membership.clone()));
            }
        }
        self.ranges.push_back(Range { entries, first, cost: self.last_cost });
        self.last = last;
        self.last_cost = cost;
    }

    /// Appends a run of durable entries as already evicted. The log must have no in-memory entries,
    /// and the caller has checked contiguity.
    pub(crate) fn append_stored(&mut self, run: &StoredRun) {
        self.last_cost = self.last_cost.saturating_add(run.bytes);
        self.evicted.extend(run.first, run.last, self.last_cost);
        self.last = run.last;
    }

    /// Records a configuration entry within a stored run.
    pub(crate) fn append_stored_membership(&mut self, id: LogId, membership: Arc<Membership>) {
        self.memberships.push((id, membership));
    }

    /// Removes the entries at and after `from`.
    pub(crate) fn truncate(&mut self, from: Index) {
        while let Some(range) = self.ranges.back_mut() {
            if range.last() < from {
                break;
            }
            if range.first >= from {
                self.ranges.pop_back();
                continue;
            }
            range.entries.truncate(offset(range.first, from));
        }
        if !injected(InjectedBug::ConfigurationStays) {
            self.memberships.retain(|(id, _)| id.index < from);
        }
        if from <= self.evicted.last.index {
            // The protocol never gets here, because evicted entries are committed.
            let last = from.prev().max(self.base.id.index);
            let term = self.term_at(last).unwrap_or(self.base.id.term);
            let cost = self.cost_at(last);
            self.evicted.end_with(LogId::new(term, last), cost);
        }
        match self.ranges.back() {
            Some(range) => {
                self.last = range.entries.last().map_or(self.base.id, |entry| entry.id);
                self.last_cost = range
                    .entries
                    .iter()
                    .fold(range.cost, |total, entry| total + entry.cost() as u64);
            }
            None => (self.last, self.last_cost) = (self.evicted.last, self.evicted.cost),
        }
    }

    /// Evicts whole ranges, up to index `upto`, until at most `keep` bytes are cached. The entries
    /// up to `upto` must be durable.
    pub(crate) fn evict(&mut self, keep: u64, upto: Index) {
        while self.cached_bytes() > keep
            && self.ranges.front().is_some_and(|range| range.last() <= upto)
            && let Some(range) = self.ranges.pop_front()
        {
            let cost = self.ranges.front().map_or(self.last_cost, |next| next.cost);
            let (Some(mut first), Some(last)) = (range.entries.first(), range.entries.last())
            else {
                continue;
            };
            // A range rarely spans terms. If it does, record each term's run separately.
            while first.id.term != last.id.term {
                let term_end =
                    range.entries.partition_point(|entry| entry.id.term <= first.id.term);
                let (end, next) = (term_end.checked_sub(1), range.entries.get(term_end));
                let (Some(end), Some(next)) =
                    (end.and_then(|position| range.entries.get(position)), next)
                else {
                    break;
                };
                self.evicted.extend(first.id.index, end.id, range.cost);
                first = next;
            }
            self.evicted.extend(first.id.index, last.id, cost);
        }
    }

    /// Removes the entries up to and including `upto`, which must be in the log.
    pub(crate) fn compact(&mut self, upto: Index) {
        let Some(term) = self.term_at(upto) else { return };
        let cost = self.cost_at(upto);
        let (membership_id, membership) = self.membership_at(upto);
        let membership = membership.clone();
        self.base = Base { id: LogId::new(term, upto), membership, membership_id };
        self.base_cost = cost;
        if upto < self.evicted.last.index {
            self.evicted.start_after(upto);
        } else {
            self.evicted = Evicted::empty(self.base.id, cost);
        }
        self.memberships.retain(|(id, _)| id.index > upto);
        while let Some(range) = self.ranges.front_mut() {
            if range.first > upto {
                break;
            }
            if range.last() <= upto {
                self.ranges.pop_front();
                continue;
            }
            range.entries.drop_front(offset(range.first, upto) + 1);
            range.first = upto.next();
            range.cost = cost;
        }
    }

    /// Resets the log's base to a snapshot. Later entries are kept if the log contains the
    /// snapshot's last entry (§7). Returns whether they were kept.
    pub(crate) fn install(&mut self, base: Base) -> bool {
        if self.contains(base.id) && base.id.index > self.base.id.index {
            self.compact(base.id.index);
            self.base = base;
            return true;
        }
        let origin = self.last_cost;
        let evicted = Evicted::empty(base.id, origin);
        *self = Self { evicted, base_cost: origin, last_cost: origin, ..Self::new(base) };
        false
    }

    /// Returns a range of entries starting at `from`, and its size. The range holds at most
    /// `bytes_max` bytes but at least one entry, and is empty if `from` is not in memory.
    pub(crate) fn slice(&self, from: Index, bytes_max: usize) -> (Entries<P>, usize) {
        let Some(position) = self.range_position(from) else { return (Entries::new(), 0) };
        let Some(range) = self.ranges.get(position) else { return (Entries::new(), 0) };
        let mut entries = range.entries.clone();
        entries.drop_front(offset(range.first, from));
        let (count, bytes) = fit(&entries, 0, bytes_max);
        if count < entries.len() || position + 1 == self.ranges.len() {
            entries.truncate(count);
            return (entries, bytes);
        }
        // Copy several small ranges into one, rather than send a message for each.
        let mut collected: Vec<Entry<P>> = entries.to_vec();
        let mut bytes = bytes;
        for range in self.ranges.iter().skip(position + 1) {
            let (count, total) = fit(&range.entries, bytes, bytes_max);
            collected.extend(range.entries.iter().take(count).cloned());
            bytes = total;
            if count < range.entries.len() {
                break;
            }
        }
        (collected.into(), bytes)
    }

    /// Returns the entries `from..=to` if they lie within a single range.
    pub(crate) fn single_range(&self, from: Index, to: Index) -> Option<Entries<P>> {
        let range = self.ranges.get(self.range_position(from)?)?;
        let skipped = offset(range.first, from);
        let count = offset(from, to).saturating_add(1);
        if from > to || range.entries.len().saturating_sub(skipped) < count {
            return None;
        }
        let mut entries = range.entries.clone();
        entries.drop_front(skipped);
        entries.truncate(count);
        Some(entries)
    }

    /// Returns the ranges that make up the entries `from..=to`, which must be in memory.
    pub(crate) fn ranges(&self, from: Index, to: Index) -> impl Iterator<Item = Entries<P>> {
        let count = self.ranges.len();
        let start = if from > to { None } else { self.range_position(from) };
        self.ranges
            .range(start.map_or(count, |start| start.min(count))..)
            .take_while(move |range| range.first <= to)
            .map(move |range| {
                let mut entries = range.entries.clone();
                entries.truncate(offset(range.first, to).saturating_add(1));
                if from > range.first {
                    entries.drop_front(offset(range.first, from));
                }
                entries
            })
    }

    /// Returns the current configuration and its log id.
    pub(crate) fn membership(&self) -> (LogId, &Arc<Membership>) {
        match self.memberships.last() {
            Some((id, membership)) => (*id, membership),
            None => (self.base.membership_id, &self.base.membership),
        }
    }

    /// Returns the configuration in effect at `index`, and its log id. `index` must not precede the
    /// base.
    pub(crate) fn membership_at(&self, index: Index) -> (LogId, &Arc<Membership>) {
        match self.memberships.iter().rev().find(|(id, _)| id.index <= index) {
            Some((id, membership)) => (*id, membership),
            None => (self.base.membership_id, &self.base.membership),
        }
    }

    /// Returns the configuration entries after `after`, up to and including `upto`.
    pub(crate) fn memberships(
        &self,
        after: Index,
        upto: Index,
    ) -> impl Iterator<Item = (LogId, &Arc<Membership>)> {
        self.memberships
            .iter()
            .filter(move |(id, _)| id.index > after && id.index <= upto)
            .map(|(id, membership)| (*id, membership))
    }

    #[inline]
    fn range_position(&self, index: Index) -> Option<usize> {
        if index <= self.evicted.last.index || index > self.last.index {
            return None;
        }
        // The index is nearly always in one of the last two ranges.
        let last = self.ranges.len().checked_sub(1)?;
        if self.ranges.get(last)?.first <= index {
            return Some(last);
        }
        let before = last.checked_sub(1)?;
        if self.ranges.get(before)?.first <= index {
            return Some(before);
        }
        self.ranges.partition_point(|range| range.first <= index).checked_sub(1)
    }
}

fn offset(first: Index, index: Index) -> usize {
    usize::try_from(index.0.saturating_sub(first.0)).unwrap_or(usize::MAX)
}

/// Returns how many entries fit within `bytes_max` on top of `bytes`, and the new total. The first
/// entry of a message always fits.
fn fit<P: Payload>(entries: &[Entry<P>], bytes: usize, bytes_max: usize) -> (usize, usize) {
    let mut total = bytes;
    for (count, entry) in entries.iter().enumerate() {
        let new_total = total.saturating_add(entry.cost());
        if new_total > bytes_max && new_total > entry.cost() {
            return (count, total);
        }
        total = new_total;
    }
    (entries.len(), total)
}

mod evicted;
#[cfg(test)]
mod tests;
