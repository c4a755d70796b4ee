//! The event queue that drives virtual time.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use kontiki_types::Instant;

/// An event's time (64 bits), insertion number (40) and slab index (24), packed for a single
/// comparison.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Key(u128);

const SLOT_BITS: u32 = 24;
const ADDED_BITS: u32 = 40;

/// The capacity of the sorted list. On overflow, its later half moves to the heap.
const NEXT_MAX: usize = 64;

impl Key {
    fn new(at: Instant, added: u64, slot: usize) -> Self {
        assert!(slot < 1 << SLOT_BITS && added < 1 << ADDED_BITS, "event counter overflow");
        let low = added << SLOT_BITS | slot as u64;
        Self(u128::from(at.0) << 64 | u128::from(low))
    }

    fn at(self) -> Instant {
        Instant((self.0 >> 64) as u64)
    }

    fn slot(self) -> usize {
        self.0 as usize & ((1 << SLOT_BITS) - 1)
    }
}

/// A priority queue of events, ordered by time. Ties are broken by insertion order, which keeps
/// runs deterministic.
///
/// Most events fire soon after they are added, so the earliest ones are kept in a short list,
/// sorted in descending order. Only later events go into a heap.
///
/// Invariants
/// - Every key in `next` precedes every key in `later`.
/// - If `next` is empty, so is `later`.
#[derive(Debug)]
pub struct Schedule<E> {
    next: Vec<Key>,
    later: BinaryHeap<Reverse<Key>>,
    /// A slab of the events. They are large, so only their keys are sorted.
    events: Vec<Option<E>>,
    free: Vec<usize>,
    added: u64,
}

impl<E> Default for Schedule<E> {
    fn default() -> Self {
        Self {
            next: Vec::with_capacity(NEXT_MAX + 1),
            later: BinaryHeap::new(),
            events: Vec::new(),
            free: Vec::new(),
            added: 0,
        }
    }
}

impl<E> Schedule<E> {
    /// Schedules `event` at time `at`.
    #[inline(always)]
    pub fn add(&mut self, at: Instant, event: E) {
        let slot = match self.free.pop() {
            Some(slot) => {
                self.events[slot] = Some(event);
                slot
            }
            None => {
                self.events.push(Some(event));
                self.events.len() - 1
            }
        };
        self.enqueue(at, slot);
    }

    fn enqueue(&mut self, at: Instant, slot: usize) {
        self.added += 1;
        let key = Key::new(at, self.added, slot);
        if self.later.peek().is_some_and(|&Reverse(later)| later < key) {
            return self.later.push(Reverse(key));
        }
        // Few events are earlier, so the insertion shifts few keys.
        let sooner = self.next.iter().rev().take_while(|&&next| next < key).count();
        self.next.insert(self.next.len() - sooner, key);
        if self.next.len() > NEXT_MAX {
            self.later.extend(self.next.drain(..NEXT_MAX / 2).map(Reverse));
        }
    }

    /// Returns the time of the next event.
    pub fn next_at(&self) -> Option<Instant> {
        self.next.last().map(|key| key.at())
    }

    /// Removes and returns the next event, if it is due by `until`.
    #[inline]
    pub fn pop(&mut self, until: Instant) -> Option<(Instant, E)> {
        let key = self.next.pop_if(|key| key.at() <= until)?;
        if self.next.is_empty() {
            self.refill_next();
        }
        self.free.push(key.slot());
        Some((key.at(), self.events[key.slot()].take()?))
    }

    #[inline(never)]
    fn refill_next(&mut self) {
        while self.next.len() < NEXT_MAX / 2
            && let Some(Reverse(key)) = self.later.pop()
        {
            self.next.push(key);
        }
        self.next.reverse();
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::random::Random;

    #[test]
    fn events_are_ordered_by_time_then_insertion() {
        let mut schedule = Schedule::default();
        for (at, event) in [(5, 'c'), (1, 'a'), (5, 'd'), (2, 'b')] {
            schedule.add(Instant(at), event);
        }
        let mut popped = String::new();
        while let Some((_, event)) = schedule.pop(Instant(5)) {
            popped.push(event);
        }
        assert_eq!(popped, "abcd");
        schedule.add(Instant(9), 'e');
        assert!(schedule.pop(Instant(8)).is_none());
    }

    /// Interleaves adds and pops of near and far events, well beyond the sorted list's capacity.
    #[test]
    fn order_holds_beyond_sorted_list() {
        let (mut random, mut schedule) = (Random::new(7), Schedule::default());
        let (mut waiting, mut now) = (BTreeSet::new(), Instant(0));
        for round in 0..40_000u64 {
            let is_growing = (round / 5000).is_multiple_of(2);
            if waiting.is_empty() || random.chance(if is_growing { 600 } else { 400 }) {
                let far = if random.chance(300) { 10_000 } else { 50 };
                let at = Instant(now.0 + random.below(far));
                waiting.insert((at, round));
                schedule.add(at, round);
                continue;
            }
            assert_eq!(schedule.next_at(), waiting.first().map(|&(at, _)| at));
            let expected = waiting.pop_first();
            let popped = schedule.pop(Instant::MAX);
            assert_eq!(popped, expected);
            now = popped.map_or(now, |(at, _)| at);
        }
    }
}
