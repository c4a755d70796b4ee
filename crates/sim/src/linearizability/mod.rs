//! A linearizability checker: the algorithm of Wing and Gong (1993), with Lowe's linked list and
//! configuration cache (2017).
//!
//! A history is linearizable if each operation can be assigned a point between its invocation and
//! its response, such that executing the operations in that order yields the same replies. An
//! operation with an unknown outcome may take effect at any time after its invocation, or never. A
//! refused operation never takes effect.
//!
//! Linearizability is a local property (Herlihy and Wing 1990), so each key is checked separately.
//! Keys that share a multi-key command or a transaction form one partition and are checked
//! together. Multi-key commands are ordered by a single log only within one slot, so a recorder
//! should combine only keys with the same hash tag.
//!
//! There are three verdicts. An exhausted budget is inconclusive, and never counts as success: see
//! [`Verdict::NoVerdict`].

mod cache;
mod compile;
mod model;
mod problem;
mod search;
mod value;

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use bytes::Bytes;

use crate::history::{History, Outcome};
use compile::Keys;
use problem::{Compiled, Problem};
use search::{Order, SearchResult};

/// The search limits for each partition of keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Budget {
    /// The maximum number of model steps. The default of 40,000,000 takes about ten seconds.
    pub steps: u64,
    /// The maximum number of cached configurations. The default of 4,000,000 takes about 600 MB for
    /// thousands of operations.
    pub configurations: u64,
    /// The tolerated clock skew.
    pub clocks: Clocks,
}

/// The tolerated skew between the store's clock, which expires keys, and the history's clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Clocks {
    /// How early a key may expire, counted from the invocation that set its TTL. Defaults to 10 ms.
    pub ahead: Duration,
    /// How late a key may expire, counted from the response to that operation. Defaults to `None`:
    /// the key need never expire.
    pub behind: Option<Duration>,
}

impl Default for Budget {
    fn default() -> Self {
        Self { steps: 40_000_000, configurations: 4_000_000, clocks: Clocks::default() }
    }
}

impl Default for Clocks {
    fn default() -> Self {
        Self { ahead: Duration::from_millis(10), behind: None }
    }
}

/// The result of checking a history.
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use]
pub enum Verdict {
    /// Every key has a linearization.
    Linearizable(Effort),
    /// Some key has no linearization.
    Violation(Violation),
    /// The check was inconclusive for some key.
    NoVerdict(NoVerdict),
}

/// Statistics of a successful check.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Effort {
    /// The number of key partitions checked.
    pub groups: u64,
    /// The number of completed operations in the largest partition.
    pub largest: u64,
    /// The number of model steps.
    pub steps: u64,
}

/// A counterexample: a partition of keys that has no linearization.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The keys of the partition.
    pub keys: Vec<Bytes>,
    /// The operations on these keys that were invoked by `until`, as history indexes.
    pub operations: Vec<usize>,
    /// The end of the shortest non-linearizable prefix, in nanoseconds.
    pub until: u64,
    /// A linearization of the replies before `until`, as history indexes.
    pub order: Vec<usize>,
    /// The keys' values after each of the last operations of `order`. The final state belongs to
    /// the final operation.
    pub states: Vec<Vec<Option<Vec<u8>>>>,
    /// The operations that completed at `until`, usually just one. No linearization explains their
    /// replies together with the earlier ones.
    pub stuck: Vec<usize>,
}

/// The reason for an inconclusive check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NoVerdict {
    /// The search budget was exhausted.
    OutOfBudget {
        /// The keys of the partition.
        keys: Vec<Bytes>,
        /// The number of completed operations on these keys.
        operations: usize,
        /// The length of the longest partial linearization found.
        ordered: usize,
    },
    /// The history contains a command that the model does not support.
    UnknownCommand {
        /// The operation's history index.
        operation: usize,
        /// A description of the command.
        what: String,
    },
}

impl Verdict {
    /// Returns whether every key has a linearization.
    pub fn is_linearizable(&self) -> bool {
        matches!(self, Self::Linearizable(_))
    }
}

/// Checks a history for linearizability, starting from an empty store.
pub fn check(history: &History, budget: &Budget) -> Verdict {
    let groups = match partition_by_keys(history) {
        Ok(groups) => groups,
        Err(no_verdict) => return Verdict::NoVerdict(no_verdict),
    };
    let mut effort = Effort::default();
    let mut inconclusive = None;
    for group in groups {
        let (problem, result, steps) = solve(&group, u64::MAX, history, budget);
        effort.groups += 1;
        effort.largest = effort.largest.max(problem.required.len() as u64);
        effort.steps += steps;
        match result {
            SearchResult::Order(_) => {}
            SearchResult::NoOrder => return Verdict::Violation(explain(&group, history, budget)),
            // Keep going: a violation in another partition takes precedence.
            SearchResult::Inconclusive(ordered) => {
                inconclusive.get_or_insert(NoVerdict::OutOfBudget {
                    keys: problem.keys,
                    operations: problem.required.len(),
                    ordered,
                });
            }
        }
    }
    match inconclusive {
        None => Verdict::Linearizable(effort),
        Some(no_verdict) => Verdict::NoVerdict(no_verdict),
    }
}

/// Searches for a linearization of the history prefix that ends at `until`.
fn solve(
    group: &[Compiled<'_>],
    until: u64,
    history: &History,
    budget: &Budget,
) -> (Problem, SearchResult, u64) {
    search(Problem::new(group, until, until, &budget.clocks), history, budget)
}

fn search(
    mut problem: Problem,
    history: &History,
    budget: &Budget,
) -> (Problem, SearchResult, u64) {
    problem.build_indexes(history);
    let (result, steps) = search::search(&problem, budget);
    (problem, result, steps)
}

/// Builds a counterexample for a non-linearizable partition, by finding the first reply that cannot
/// be explained.
fn explain(group: &[Compiled<'_>], history: &History, budget: &Budget) -> Violation {
    let returns = group.iter().filter_map(|compiled| compiled.operation.returned());
    let mut returns: Vec<u64> = returns.collect();
    returns.sort_unstable();
    returns.dedup();
    // Binary search for the shortest failing prefix. The prefix up to `returns[bad]` has no
    // linearization, and neither has any longer one.
    let (mut good, mut bad) = (0, returns.len().saturating_sub(1));
    while good < bad {
        let middle = (good + bad) / 2;
        match solve(group, returns[middle], history, budget).1 {
            SearchResult::NoOrder => bad = middle,
            SearchResult::Order(_) | SearchResult::Inconclusive(_) => good = middle + 1,
        }
    }
    let until = returns.get(bad).copied().unwrap_or(u64::MAX);
    // Linearize the prefix without its last replies, to show the state that they contradict.
    let problem = Problem::new(group, until, until.saturating_sub(1), &budget.clocks);
    let (problem, result, _) = search(problem, history, budget);
    let Order { operations: order, states } = match result {
        SearchResult::Order(order) => order,
        SearchResult::NoOrder | SearchResult::Inconclusive(_) => Order::default(),
    };
    let called = group.iter().filter(|compiled| compiled.operation.call <= until);
    let operations = called.map(|compiled| compiled.index).collect();
    let last = group.iter().filter(|compiled| compiled.operation.returned() == Some(until));
    let stuck = last.map(|compiled| compiled.index).collect();
    Violation { keys: problem.keys, operations, until, order, states, stuck }
}

/// Partitions the operations by connected keys, in order of the keys' first appearance.
fn partition_by_keys(history: &History) -> Result<Vec<Vec<Compiled<'_>>>, NoVerdict> {
    let mut compiled = Vec::with_capacity(history.operations.len());
    let mut keys = Keys::default();
    let mut partitions = UnionFind::default();
    for (index, operation) in history.operations.iter().enumerate() {
        if let Outcome::Refused { .. } = operation.outcome {
            continue;
        }
        let commands = compile::commands(operation)
            .map_err(|what| NoVerdict::UnknownCommand { operation: index, what })?;
        let Ok(answers) = compile::observed_replies(operation, &commands) else { continue };
        let mut first = None;
        for (key, _) in commands.iter().flat_map(|command| &command.steps) {
            let key = keys.number(key);
            partitions.union(*first.get_or_insert(key), key);
        }
        if let Some(first) = first {
            compiled.push((first, Compiled { index, operation, commands, answers }));
        }
    }
    let mut groups: BTreeMap<usize, Vec<Compiled<'_>>> = BTreeMap::new();
    for (key, operation) in compiled {
        groups.entry(partitions.root(key)).or_default().push(operation);
    }
    Ok(groups.into_values().collect())
}

/// A union-find structure over key numbers. Each key points to a lower one, or to itself.
#[derive(Default)]
struct UnionFind(Vec<usize>);

impl UnionFind {
    fn root(&mut self, mut key: usize) -> usize {
        while self.0.len() <= key {
            self.0.push(self.0.len());
        }
        while self.0[key] != key {
            self.0[key] = self.0[self.0[key]];
            key = self.0[key];
        }
        key
    }

    fn union(&mut self, a: usize, b: usize) {
        let (a, b) = (self.root(a), self.root(b));
        self.0[a.max(b)] = a.min(b);
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let keys: Vec<_> = self.keys.iter().map(|key| String::from_utf8_lossy(key)).collect();
        write!(
            f,
            "{}: {} of {} operations are linearizable, but the reply to operation {:?} \
             contradicts them",
            keys.join(", "),
            self.order.len(),
            self.operations.len(),
            self.stuck
        )
    }
}

impl fmt::Display for NoVerdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::OutOfBudget { keys, operations, ordered } => {
                let keys: Vec<_> = keys.iter().map(|key| String::from_utf8_lossy(key)).collect();
                let keys = keys.join(", ");
                write!(
                    f,
                    "{keys}: the search budget ran out after ordering {ordered} of {operations} \
                     operations"
                )
            }
            Self::UnknownCommand { operation, what } => write!(f, "operation {operation}: {what}"),
        }
    }
}
