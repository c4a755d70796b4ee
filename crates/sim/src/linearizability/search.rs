//! Backtracking search for a linearization: Wing and Gong's algorithm, with Lowe's list and cache.
//!
//! The list holds the invocations and responses of the required operations that are not yet
//! *placed* in the linearization, in time order. Any operation invoked before the first response
//! can be placed next. Placing an operation unlinks it from the list, and backtracking relinks it.
//!
//! These pruning rules speed up the search without missing a linearization:
//!
//! - *A read that matches the state is placed immediately.* It changes nothing and all its
//!   predecessors are placed, so it can be moved to the front of any continuation.
//! - *An unread `SET` is placed immediately* if the key has only blind writes and reads, and its
//!   current value has no TTL and no remaining readers. Any continuation overwrites either value.
//! - *Each configuration is visited once.* A configuration is also skipped if it differs from a
//!   visited one only by additional optional operations (see `ConfigurationCache`).
//! - *Optional operations are tried last*, since none of them has to be placed. Equivalent ones are
//!   placed in invocation order, because they are interchangeable.
//! - *An append-only key* is always a prefix of the longest value read from it
//!   (`Problem::longest_reads`), and never longer than an unplaced operation observed it.
//! - *A value with unplaced readers* is not overwritten unless an unplaced write can restore it.
//!   This applies to keys that are only set, only appended to or only incremented. An optional
//!   `SET` of a value without remaining readers is skipped.
//! - *A value that cannot be restored* is not set too early: no unplaced operation that overwrites
//!   or deletes it may have returned before its last read was invoked.

use super::cache::{Bits, ConfigurationCache};
use super::model::Cell;
use super::problem::{Op, Problem};
use super::{Budget, Clocks};

/// Searches for a linearization. Returns the result and the number of steps taken.
///
/// After a wrong choice, the search could try all permutations of the optional operations before
/// backtracking. A short first pass is therefore followed by iterative deepening on the number of
/// consecutive optional operations.
pub(super) fn search(problem: &Problem, budget: &Budget) -> (SearchResult, u64) {
    let first_pass = FIRST_PASS_STEPS * (problem.required.len() + problem.optional.len()) as u64;
    let mut steps = 0;
    let mut ordered = 0;
    for (consecutive_max, share) in PASSES {
        let remaining = budget.steps.saturating_sub(steps);
        let steps_max = share.map_or(first_pass, |share| budget.steps / share).min(remaining);
        let mut search = Search::new(problem, budget, consecutive_max, steps_max);
        let result = search.run();
        steps += search.steps;
        match result {
            SearchResult::Order(_) | SearchResult::NoOrder => return (result, steps),
            SearchResult::Inconclusive(max_placed) => ordered = ordered.max(max_placed),
        }
    }
    (SearchResult::Inconclusive(ordered), steps)
}

/// The passes of the search: the limit on consecutive optional operations, and the divisor of the
/// step budget (`None` for the short first pass).
const PASSES: [(usize, Option<u64>); 5] =
    [(usize::MAX, None), (1, Some(8)), (2, Some(8)), (4, Some(8)), (usize::MAX, Some(1))];
/// The first pass's step budget per operation.
const FIRST_PASS_STEPS: u64 = 20;

/// The result of a search.
#[derive(Debug)]
pub(super) enum SearchResult {
    Order(Order),
    NoOrder,
    /// The search was inconclusive. Holds the highest number of required operations that were
    /// placed.
    Inconclusive(usize),
}

/// A linearization.
#[derive(Debug, Default)]
pub(super) struct Order {
    /// The operations, as history indexes.
    pub(super) operations: Vec<usize>,
    /// The keys' values after each of the last operations.
    pub(super) states: Vec<Vec<Option<Vec<u8>>>>,
}

/// An index into `Problem::required` or `Problem::optional`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum OpIndex {
    Required(usize),
    Optional(usize),
}

/// A position among the candidates for the next operation.
#[derive(Clone, Copy, Debug)]
struct Cursor {
    /// The current list entry, or `None` once the cursor has reached the optional operations.
    entry: Option<usize>,
    optional: usize,
    /// A bitmask of the keys that are assumed to have expired.
    expired: u32,
}

#[derive(Clone, Copy, Debug)]
struct Placement {
    op_index: OpIndex,
    expired: u32,
    state_before: u32,
    call_before: u64,
    consecutive_before: usize,
    /// The candidate to resume at after backtracking, or `None` if this placement was forced.
    next: Option<Cursor>,
}

struct Search<'a> {
    problem: &'a Problem,
    clocks: &'a Clocks,
    budget: &'a Budget,
    list: List,
    cache: ConfigurationCache,
    required: Bits,
    optional: Bits,
    placed: Vec<Placement>,
    /// The number of placed required operations.
    count: usize,
    state: u32,
    /// The latest invocation time among the placed operations, a lower bound on the current time.
    call: u64,
    /// The number of optional operations placed since the last required one.
    consecutive: usize,
    /// The limit on `row`.
    consecutive_max: usize,
    /// Whether `consecutive_max` cut off a branch, making the search incomplete.
    is_pruned: bool,
    steps: u64,
    steps_max: u64,
    cells: Vec<Cell>,
    /// For each key, the length of the fully placed prefix of `Problem::observed_lengths`.
    lengths_placed: Vec<usize>,
    /// For each key, the length of the fully placed prefix of `Problem::overwrite_times`.
    overwrites_placed: Vec<usize>,
    /// For each numbered value, the number of unplaced operations that read it (`unread`) and set
    /// it (`unset`).
    unread: Vec<u32>,
    unset: Vec<u32>,
    /// The highest `count` reached.
    max_placed: usize,
}

impl<'a> Search<'a> {
    /// Creates a search of at most `steps_max` steps, with at most `consecutive_max` consecutive
    /// optional operations.
    fn new(
        problem: &'a Problem,
        budget: &'a Budget,
        consecutive_max: usize,
        steps_max: u64,
    ) -> Self {
        let mut cache = ConfigurationCache::default();
        let cells = vec![None; problem.keys.len()];
        let state = cache.state(&cells);
        let mut unread = vec![0; problem.values()];
        let mut unset = unread.clone();
        for op in problem.required.iter().chain(&problem.optional) {
            op.reads.iter().for_each(|&value| unread[value] += 1);
            op.sets.iter().for_each(|&value| unset[value] += 1);
        }
        Self {
            problem,
            clocks: &budget.clocks,
            budget,
            list: List::new(&problem.required),
            cache,
            required: Bits::new(problem.required.len()),
            optional: Bits::new(problem.optional.len()),
            placed: Vec::new(),
            count: 0,
            state,
            call: 0,
            consecutive: 0,
            consecutive_max,
            is_pruned: false,
            steps: 0,
            steps_max,
            cells,
            lengths_placed: vec![0; problem.keys.len()],
            overwrites_placed: vec![0; problem.keys.len()],
            unread,
            unset,
            max_placed: 0,
        }
    }

    fn run(&mut self) -> SearchResult {
        // The candidate to resume at, or `None` in a newly entered configuration.
        let mut cursor = None;
        loop {
            if self.count == self.problem.required.len() {
                return SearchResult::Order(self.order());
            }
            if self.steps > self.steps_max || self.cache.count > self.budget.configurations {
                return SearchResult::Inconclusive(self.max_placed);
            }
            let placed = match cursor {
                None => self.forced_placement().or_else(|| self.next(self.start())),
                // This configuration had no forced placement on the first visit, so it has none
                // now.
                Some(cursor) => self.next(cursor),
            };
            match placed {
                Some(placed) => {
                    self.place(placed);
                    cursor = None;
                }
                None => {
                    cursor = self.backtrack();
                    if cursor.is_none() {
                        return if self.is_pruned {
                            SearchResult::Inconclusive(self.max_placed)
                        } else {
                            SearchResult::NoOrder
                        };
                    }
                }
            }
        }
    }

    /// Backtracks to the latest choice point, or returns `None` if there is none.
    fn backtrack(&mut self) -> Option<Cursor> {
        while let Some(placed) = self.placed.pop() {
            self.unplace(placed);
            if placed.next.is_some() {
                return placed.next;
            }
        }
        None
    }

    fn start(&self) -> Cursor {
        Cursor { entry: self.list.first(), optional: 0, expired: 0 }
    }

    fn op(&self, op_index: OpIndex) -> &'a Op {
        match op_index {
            OpIndex::Required(index) => &self.problem.required[index],
            OpIndex::Optional(index) => &self.problem.optional[index],
        }
    }

    /// Returns a forced placement, if any: an operation that every continuation can start with.
    fn forced_placement(&mut self) -> Option<Placement> {
        let mut entry = self.list.first();
        while let Some((position, index)) =
            entry.and_then(|index| Some((index, self.list.call_at(index)?)))
        {
            entry = self.list.after(position);
            let op = self.op(OpIndex::Required(index));
            let is_read = op.is_read_only && (!self.problem.has_latest || op.call <= self.call);
            if !is_read && !self.is_unobserved(op) {
                continue;
            }
            self.steps += 1;
            let must = self.expirable(op).1;
            if must == 0 && self.try_run(op, 0).is_some() {
                return Some(Placement {
                    op_index: OpIndex::Required(index),
                    expired: 0,
                    state_before: self.state,
                    call_before: self.call,
                    consecutive_before: self.consecutive,
                    next: None,
                });
            }
        }
        None
    }

    /// Returns whether `op` is a blind write, and neither the new value, the current value nor its
    /// expiry can be observed by an unplaced operation.
    fn is_unobserved(&self, op: &Op) -> bool {
        let [Some(live)] = self.cache.cells(self.state) else { return false };
        op.is_blind_write
            && live.expires.is_none()
            && op.sets.iter().all(|&value| self.unread[value] == 0)
            && self.problem.value(0, live.value).is_some_and(|value| self.unread[value] == 0)
    }

    /// Returns the first candidate from `cursor` on that matches the model and leads to an
    /// unvisited configuration.
    fn next(&mut self, mut cursor: Cursor) -> Option<Placement> {
        let until = self.list.first_return(&self.problem.required);
        loop {
            let op_index = match cursor.entry.and_then(|entry| self.list.call_at(entry)) {
                Some(index) => OpIndex::Required(index),
                None => {
                    cursor.entry = None;
                    let op = self.problem.optional.get(cursor.optional)?;
                    if op.call > until {
                        return None;
                    }
                    let is_unplaced = |twin| !self.optional.contains(twin);
                    let is_useless =
                        op.is_blind_write && op.sets.iter().all(|&other| self.unread[other] == 0);
                    if self.optional.contains(cursor.optional)
                        || op.earlier_equivalent.is_some_and(is_unplaced)
                        || is_useless
                    {
                        cursor.optional += 1;
                        continue;
                    }
                    if self.consecutive == self.consecutive_max {
                        self.is_pruned = true;
                        return None;
                    }
                    OpIndex::Optional(cursor.optional)
                }
            };
            let op = self.op(op_index);
            let (may, must) = self.expirable(op);
            // Try each subset of the expirable keys that includes all of `must`.
            while cursor.expired <= may {
                let expired = cursor.expired;
                cursor.expired += 1;
                if expired & !may != 0 || must & !expired != 0 {
                    continue;
                }
                self.steps += 1;
                if self.try_run(op, expired).is_some() && self.is_new(op_index) {
                    return Some(Placement {
                        op_index,
                        expired,
                        state_before: self.state,
                        call_before: self.call,
                        consecutive_before: self.consecutive,
                        next: Some(cursor),
                    });
                }
            }
            cursor.expired = 0;
            match cursor.entry {
                Some(entry) => cursor.entry = self.list.after(entry),
                None => cursor.optional += 1,
            }
        }
    }

    /// Returns bitmasks of the keys of `op` that may have expired, and that must have, if it runs
    /// next.
    fn expirable(&self, op: &Op) -> (u32, u32) {
        let cells = self.cache.cells(self.state);
        let (mut may, mut must) = (0, 0);
        if op.keys.iter().all(|&key| cells[key].is_none_or(|live| live.expires.is_none())) {
            return (0, 0);
        }
        let latest = self.list.first_return(&self.problem.required);
        let earliest = self.call.max(op.call);
        for (bit, &key) in op.keys.iter().enumerate().take(EXPIRABLE_MAX) {
            let Some(expires) = cells[key].and_then(|live| live.expires) else { continue };
            may |= u32::from(expires.earliest <= latest) << bit;
            must |= u32::from(expires.latest < earliest) << bit;
        }
        (may | must, must)
    }

    /// Runs `op` on a copy of the state, leaving the result in `cells`. Returns `None` if the reply
    /// does not match or the branch is pruned.
    fn try_run(&mut self, op: &Op, expired: u32) -> Option<()> {
        self.cells.clear();
        self.cells.extend_from_slice(self.cache.cells(self.state));
        expire(&mut self.cells, op, expired);
        op.run(&mut self.cells, self.clocks, &self.problem.longest_reads)?;
        let leads_nowhere = |key| {
            self.loses_needed_value(op, key)
                || self.exceeds_observed_length(op, key)
                || self.sets_too_early(op, key)
        };
        (!op.keys.iter().copied().any(leads_nowhere)).then_some(())
    }

    /// Returns whether `op` made `key` longer than an unplaced operation observed it.
    fn exceeds_observed_length(&mut self, op: &Op, key: usize) -> bool {
        let found_at = &self.problem.observed_lengths[key];
        let length = self.cells[key].map_or(0, |live| live.value.length());
        let is_placed = |index: usize| self.required.contains(index);
        let first = &mut self.lengths_placed[key];
        while found_at.get(*first).is_some_and(|&(_, index)| is_placed(index)) {
            *first += 1;
        }
        let mut others = found_at[*first..].iter().filter(|&&(_, index)| {
            !is_placed(index) && self.problem.required[index].index != op.index
        });
        others.next().is_some_and(|&(observed, _)| length > observed)
    }

    /// Returns whether `op` irrecoverably removed a value of `key` that an unplaced operation must
    /// read.
    fn loses_needed_value(&self, op: &Op, key: usize) -> bool {
        let Some(before) = self.cache.cells(self.state)[key].map(|live| live.value) else {
            return false;
        };
        if self.cells[key].is_some_and(|live| live.value == before) {
            return false;
        }
        let Some(value) = self.problem.value(key, before) else { return false };
        let own_count =
            |list: &[usize]| list.iter().filter(|&&other| other == value).count() as u32;
        self.unread[value] > own_count(&op.reads) && self.unset[value] == own_count(&op.sets)
    }

    /// Returns whether `op` left a value in `key` that cannot be restored, and that must be
    /// overwritten before its last read is invoked.
    fn sets_too_early(&mut self, op: &Op, key: usize) -> bool {
        let Some(live) = self.cells[key] else { return false };
        let Some(value) = self.problem.value(key, live.value) else { return false };
        let own_count =
            |list: &[usize]| list.iter().filter(|&&other| other == value).count() as u32;
        if self.unread[value] == own_count(&op.reads) || self.unset[value] != own_count(&op.sets) {
            return false;
        }
        let required = &self.required;
        let is_unplaced = |index: usize| {
            !required.contains(index) && self.problem.required[index].index != op.index
        };
        let mut readers =
            self.problem.read_times[value].iter().filter(|&&(_, index)| is_unplaced(index));
        let Some(&(read, _)) = readers.next() else { return false };
        let ends_at = &self.problem.overwrite_times[key];
        let first = &mut self.overwrites_placed[key];
        while ends_at.get(*first).is_some_and(|&(_, index)| required.contains(index)) {
            *first += 1;
        }
        let restores = |index: usize| self.problem.required[index].sets.contains(&value);
        let mut ends =
            ends_at[*first..].iter().filter(|&&(_, index)| is_unplaced(index) && !restores(index));
        ends.next().is_some_and(|&(returned, _)| returned < read)
    }

    /// Returns whether placing `op_index`, with the state in `cells`, gives a configuration worth
    /// exploring.
    fn is_new(&mut self, op_index: OpIndex) -> bool {
        let state = self.cache.state(&self.cells);
        let first = self.list.first_except(op_index);
        match op_index {
            OpIndex::Required(index) => {
                self.required.set(index);
                let new = self.cache.is_new(state, first, &self.required, &self.optional);
                self.required.clear(index);
                new
            }
            OpIndex::Optional(index) => {
                self.optional.set(index);
                let new = self.cache.is_new(state, first, &self.required, &self.optional);
                self.optional.clear(index);
                new
            }
        }
    }

    /// Places the operation that was last run by `try_run`.
    fn place(&mut self, placed: Placement) {
        self.state = self.cache.state(&self.cells);
        let op = self.op(placed.op_index);
        self.call = self.call.max(op.call);
        op.reads.iter().for_each(|&value| self.unread[value] -= 1);
        op.sets.iter().for_each(|&value| self.unset[value] -= 1);
        match placed.op_index {
            OpIndex::Required(index) => {
                self.required.set(index);
                self.list.unlink(index);
                self.consecutive = 0;
                self.count += 1;
                self.max_placed = self.max_placed.max(self.count);
            }
            OpIndex::Optional(index) => {
                self.consecutive += 1;
                self.optional.set(index);
            }
        }
        self.placed.push(placed);
    }

    fn unplace(&mut self, placed: Placement) {
        self.state = placed.state_before;
        self.call = placed.call_before;
        self.consecutive = placed.consecutive_before;
        let op = self.op(placed.op_index);
        op.reads.iter().for_each(|&value| self.unread[value] += 1);
        op.sets.iter().for_each(|&value| self.unset[value] += 1);
        for &(key, position) in &op.length_positions {
            self.lengths_placed[key] = self.lengths_placed[key].min(position);
        }
        for &(key, position) in &op.overwrite_positions {
            self.overwrites_placed[key] = self.overwrites_placed[key].min(position);
        }
        match placed.op_index {
            OpIndex::Required(index) => {
                self.required.clear(index);
                self.list.relink(index);
                self.count -= 1;
            }
            OpIndex::Optional(index) => self.optional.clear(index),
        }
    }

    /// Replays the linearization to reconstruct the final values.
    fn order(&self) -> Order {
        let mut cells: Vec<Cell> = vec![None; self.problem.keys.len()];
        let mut texts: Vec<Option<Vec<u8>>> = vec![None; cells.len()];
        let mut order = Order::default();
        for (index, placed) in self.placed.iter().enumerate() {
            let op = self.op(placed.op_index);
            expire(&mut cells, op, placed.expired);
            for &key in &op.keys {
                let before = texts[key].take().filter(|_| cells[key].is_some());
                texts[key] = op.text_after(key, before, cells[key], self.clocks);
            }
            // Cannot fail: the operation already ran successfully in this order.
            let _ = op.run(&mut cells, self.clocks, &self.problem.longest_reads);
            order.operations.push(op.index);
            if index + STATES_MAX >= self.placed.len() {
                order.states.push(texts.clone());
            }
        }
        order
    }
}

fn expire(cells: &mut [Cell], op: &Op, expired: u32) {
    for (bit, &key) in op.keys.iter().enumerate().take(EXPIRABLE_MAX) {
        if expired & 1 << bit != 0 {
            cells[key] = None;
        }
    }
}

/// The maximum number of keys per operation that may expire independently.
const EXPIRABLE_MAX: usize = 8;
/// The number of final states reported with a linearization.
const STATES_MAX: usize = 40;

/// A doubly linked list of invocations and responses, in time order. Operations can be unlinked in
/// any order, and are relinked in reverse.
struct List {
    /// Each entry's operation, and whether the entry is its invocation.
    entries: Vec<(usize, bool)>,
    /// Each entry's successor. The last element is the sentinel for both ends.
    next: Vec<usize>,
    previous: Vec<usize>,
    /// The entries of each operation's invocation and response.
    positions: Vec<(usize, usize)>,
}

impl List {
    fn new(ops: &[Op]) -> Self {
        // On equal timestamps, invocations sort first, so the two operations are concurrent.
        let mut entries: Vec<(u64, bool, usize)> = Vec::with_capacity(2 * ops.len());
        for (index, op) in ops.iter().enumerate() {
            entries.push((op.call, false, index));
            entries.push((op.returned, true, index));
        }
        entries.sort_unstable();
        let mut places = vec![(0, 0); ops.len()];
        for (position, &(_, is_return, op)) in entries.iter().enumerate() {
            if is_return {
                places[op].1 = position;
            } else {
                places[op].0 = position;
            }
        }
        let count = entries.len() + 1;
        let entries = entries.into_iter().map(|(_, is_return, op)| (op, !is_return)).collect();
        let next = (0..count).map(|index| (index + 1) % count).collect();
        let previous = (0..count).map(|index| (index + count - 1) % count).collect();
        Self { entries, next, previous, positions: places }
    }

    fn end(&self) -> usize {
        self.entries.len()
    }

    fn first(&self) -> Option<usize> {
        self.after(self.end())
    }

    fn after(&self, entry: usize) -> Option<usize> {
        Some(self.next[entry]).filter(|&entry| entry != self.end())
    }

    /// Returns the operation invoked at `entry`, or `None` for a response.
    fn call_at(&self, entry: usize) -> Option<usize> {
        self.entries.get(entry).filter(|entry| entry.1).map(|entry| entry.0)
    }

    /// Returns the time of the first response.
    fn first_return(&self, ops: &[Op]) -> u64 {
        let mut entry = self.first();
        while let Some(index) = entry {
            if !self.entries[index].1 {
                return ops[self.entries[index].0].returned;
            }
            entry = self.after(index);
        }
        u64::MAX
    }

    /// Returns the earliest invoked operation other than `op_index`.
    fn first_except(&self, op_index: OpIndex) -> usize {
        let mut entry = self.first();
        while let Some(index) = entry {
            match self.entries[index] {
                (op, true) if OpIndex::Required(op) != op_index => return op,
                _ => entry = self.after(index),
            }
        }
        self.positions.len()
    }

    fn unlink(&mut self, op: usize) {
        let (call, returned) = self.positions[op];
        for entry in [call, returned] {
            let (previous, next) = (self.previous[entry], self.next[entry]);
            self.next[previous] = next;
            self.previous[next] = previous;
        }
    }

    fn relink(&mut self, op: usize) {
        let (call, returned) = self.positions[op];
        for entry in [returned, call] {
            let (previous, next) = (self.previous[entry], self.next[entry]);
            self.next[previous] = entry;
            self.previous[next] = entry;
        }
    }
}
