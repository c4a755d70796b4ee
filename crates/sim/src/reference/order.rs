//! Linearizability checking against the reference model (Wing and Gong 1993).
//!
//! The search is meant for short histories, so workloads switch to fresh keys periodically. A read
//! that matches the state is placed immediately, since it changes nothing. Each configuration (the
//! placed operations and the state) is visited once. An operation with an unknown outcome may take
//! effect at any time after its invocation, or never.

use std::collections::HashSet;

use kontiki_resp::Reply;

use super::{Choice, Store, is_read_only, matches_reply};
use crate::history::{Operation, Outcome, Request};

/// The maximum number of operations in one search.
pub const OPERATIONS_MAX: usize = 128;

/// The result of a search.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Found {
    /// A linearization exists.
    Order,
    /// No linearization exists.
    None,
    /// The step budget was exhausted.
    Open,
}

struct Search<'a> {
    /// The operations, excluding refused ones and reads with an unknown outcome.
    operations: Vec<&'a Operation>,
    /// The cutoff time. Later replies are treated as unknown.
    until: u64,
    visited: HashSet<(u128, Store)>,
    steps: u64,
    steps_max: u64,
}

/// Searches for a linearization, starting from an empty store.
///
/// # Panics
/// There are more than [`OPERATIONS_MAX`] operations.
pub fn search(operations: &[Operation], steps_max: u64) -> Found {
    search_until(operations, u64::MAX, steps_max)
}

fn search_until(operations: &[Operation], until: u64, steps_max: u64) -> Found {
    let is_relevant = |operation: &&Operation| match operation.outcome {
        Outcome::Refused { .. } => false,
        Outcome::Known { at, .. } if at <= until => true,
        _ => {
            operation.call <= until
                && !operation.request.commands().iter().all(|item| is_read_only(item))
        }
    };
    let operations: Vec<_> = operations.iter().filter(is_relevant).collect();
    assert!(operations.len() <= OPERATIONS_MAX, "{} operations", operations.len());
    let mut search = Search { operations, until, visited: HashSet::new(), steps: 0, steps_max };
    match search.extend(0, &Store::default()) {
        true => Found::Order,
        false if search.steps > steps_max => Found::Open,
        false => Found::None,
    }
}

/// Formats a non-linearizable history, up to the first reply that cannot be explained.
pub fn explain(operations: &[Operation], steps_max: u64) -> String {
    let mut returns: Vec<u64> = operations.iter().filter_map(Operation::returned).collect();
    returns.sort_unstable();
    let at =
        returns.partition_point(|until| search_until(operations, *until, steps_max) != Found::None);
    let until = returns.get(at).copied().unwrap_or(u64::MAX);
    let mut called: Vec<_> = operations.iter().filter(|item| item.call <= until).collect();
    called.sort_by_key(|item| item.call);
    let lines = called.into_iter().map(|Operation { client, request, call, outcome }| {
        let words: Vec<String> = request
            .commands()
            .iter()
            .map(|words| words.iter().map(|word| abbreviate(word)).collect::<Vec<_>>().join(" "))
            .collect();
        let outcome = match outcome {
            Outcome::Known { reply, at } if *at == until => {
                format!("{at}: {reply:?} <- does not fit")
            }
            Outcome::Known { reply, at } if *at < until => format!("{at}: {reply:?}"),
            Outcome::Refused { .. } => "refused".to_owned(),
            _ => "?".to_owned(),
        };
        format!("\n  client {client} at {call}: {} -> {outcome}", words.join("; "))
    });
    lines.collect()
}

fn abbreviate(word: &[u8]) -> String {
    let text = String::from_utf8_lossy(word);
    text.chars().take(40).collect::<String>().replace('\n', " ")
}

impl Search<'_> {
    /// Returns whether the partial linearization can be completed. `placed` is the bitset of its
    /// operations, and `store` the resulting state.
    fn extend(&mut self, placed: u128, store: &Store) -> bool {
        let is_unplaced = |index: usize| placed & 1 << index == 0;
        let until = self.until;
        let returned = |operation: &Operation| match operation.outcome {
            Outcome::Known { at, .. } if at <= until => at,
            _ => u64::MAX,
        };
        let unplaced = || (0..self.operations.len()).filter(|&index| is_unplaced(index));
        let first_return = unplaced().map(|index| returned(self.operations[index])).min();
        let Some(first_return) = first_return.filter(|at| *at < u64::MAX) else { return true };
        let mut next: Vec<usize> =
            unplaced().filter(|&index| self.operations[index].call <= first_return).collect();
        // Heuristic: the operation that returned first most likely took effect first.
        next.sort_by_key(|&index| returned(self.operations[index]));
        let is_known_read = |index: usize| {
            returned(self.operations[index]) < u64::MAX
                && self.operations[index].request.commands().iter().all(|item| is_read_only(item))
        };
        for &index in next.iter().filter(|&&index| is_known_read(index)) {
            if successor_states(self.operations[index], store, true).next().is_some() {
                return self.extend(placed | 1 << index, store);
            }
        }
        if !self.visited.insert((placed, store.clone())) {
            return false;
        }
        for index in next {
            let operation = self.operations[index];
            let is_known = returned(operation) < u64::MAX;
            for after in successor_states(operation, store, is_known) {
                self.steps += 1;
                if self.steps > self.steps_max {
                    return false;
                }
                // An unknown operation that changes nothing need not be placed.
                if (is_known || after != *store) && self.extend(placed | 1 << index, &after) {
                    return true;
                }
            }
        }
        false
    }
}

/// Returns the states that an operation can lead to. With `is_known`, returns only those consistent
/// with its reply.
fn successor_states(
    operation: &Operation,
    store: &Store,
    is_known: bool,
) -> impl Iterator<Item = Store> {
    let reply = match &operation.outcome {
        Outcome::Known { reply, .. } if is_known => Some(reply),
        _ => None,
    };
    let mut next = Some(Choice::FIRST);
    std::iter::from_fn(move || {
        while let Some(mut choice) = next {
            let mut after = store.clone();
            let matches = run(&operation.request, reply, &mut after, &mut choice);
            next = (choice.at + 1 < choice.of).then_some(Choice { at: choice.at + 1, of: 1 });
            if matches {
                return Some(after);
            }
        }
        None
    })
}

/// Executes a request, and returns whether the replies match.
fn run(request: &Request, reply: Option<&Reply>, store: &mut Store, choice: &mut Choice) -> bool {
    let mut replies = match (request, reply) {
        (_, None) => None,
        (Request::Transaction(_), Some(Reply::Array(replies))) => Some(replies.iter()),
        (Request::Transaction(_), _) => return false,
        (Request::Command(_), Some(reply)) => Some(std::slice::from_ref(reply).iter()),
    };
    request.commands().iter().all(|words| {
        let expected = store.run(words, choice);
        match &mut replies {
            Some(replies) => {
                replies.next().is_some_and(|reply| matches_reply(words, &expected, reply))
            }
            None => true,
        }
    })
}
