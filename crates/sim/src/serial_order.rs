//! Depth-first search for a serial order that explains a concurrent history (Wing and Gong's algorithm,
//! with Lowe's memoization of visited states).
//!
//! This module enforces real-time order, backtracks, and remembers the dead ends. A [`Search`] adds a
//! model, and decides in which order to try the operations. [`crate::linearizability`] has its own
//! search, which scales to long histories of strings.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher};

/// The return time of an operation with an unknown outcome, which may take effect at any time after its
/// invocation, or never.
pub(crate) const NEVER: u64 = u64::MAX;

/// The times between which an operation takes effect.
pub(crate) struct Interval {
    pub(crate) invoked: u64,
    pub(crate) returned: u64,
}

/// A prefix of a serial order. Operations are identified by the index of their interval.
pub(crate) struct Prefix {
    intervals: Vec<Interval>,
    /// The operations in the order of their replies, which is usually close to the serial order.
    pub(crate) by_reply: Vec<usize>,
    pub(crate) is_placed: Vec<bool>,
    pub(crate) order: Vec<usize>,
    /// The hashes of the (placed operations, state) pairs that cannot be completed.
    pub(crate) refuted: BTreeSet<u64>,
    /// The work that is left, which [`Search::try_choices`] spends. At 0, a failure refutes nothing.
    pub(crate) budget: u64,
}

impl Prefix {
    pub(crate) fn new(intervals: Vec<Interval>, budget: u64) -> Self {
        let mut by_reply: Vec<_> = (0..intervals.len()).collect();
        by_reply.sort_by_key(|&id| intervals[id].returned);
        let is_placed = vec![false; intervals.len()];
        Self { intervals, by_reply, is_placed, order: Vec::new(), refuted: BTreeSet::new(), budget }
    }

    /// Returns the operations that may come next, in the order of their replies, or `None` if the order
    /// is complete. An operation may come next only if it was invoked before every pending one returned.
    fn candidates(&self) -> Option<Vec<usize>> {
        let pending = self.by_reply.iter().copied().filter(|&id| !self.is_placed[id]);
        let horizon = self.intervals[pending.clone().next()?].returned;
        (horizon != NEVER)
            .then(|| pending.filter(|&id| self.intervals[id].invoked <= horizon).collect())
    }
}

/// A search with a model.
pub(crate) trait Search {
    /// The model's state.
    type State: Hash;

    fn prefix(&mut self) -> &mut Prefix;

    /// Calls [`Search::place`] for each candidate whose outcome fits `state`, until that succeeds or the
    /// budget is spent.
    fn try_choices(&mut self, state: &Self::State, candidates: Vec<usize>) -> bool;

    /// Returns whether to search on from `state`, to which the operation `last` has led.
    fn is_promising(&mut self, _last: usize, _state: &Self::State) -> bool {
        true
    }

    /// Returns whether the prefix, which leads to `state`, can be completed.
    fn extend(&mut self, state: &Self::State) -> bool {
        let prefix = self.prefix();
        let Some(candidates) = prefix.candidates() else { return true };
        let mut hasher = DefaultHasher::new();
        (&prefix.is_placed, state).hash(&mut hasher);
        if prefix.budget == 0 || prefix.refuted.contains(&hasher.finish()) {
            return false;
        }
        let is_complete = self.try_choices(state, candidates);
        if !is_complete && self.prefix().budget > 0 {
            self.prefix().refuted.insert(hasher.finish());
        }
        is_complete
    }

    /// Returns whether the prefix can be completed after the operation `id`, which leads to `next`.
    fn place(&mut self, id: usize, next: &Self::State) -> bool {
        self.prefix().is_placed[id] = true;
        self.prefix().order.push(id);
        let is_complete = self.is_promising(id, next) && self.extend(next);
        self.prefix().order.pop();
        self.prefix().is_placed[id] = false;
        is_complete
    }
}
