//! Linearizability checking against the reference model, by a search for a serial order.
//!
//! The search is meant for short histories, so workloads switch to fresh keys periodically. A read
//! that matches the state is placed immediately, since it changes nothing.

use kontiki_resp::Reply;

use super::{Choice, Store, is_read_only, matches_reply};
use crate::history::{Operation, Outcome, Request};
use crate::serial_order::{self, Interval, NEVER, Prefix, Search as _};

/// The result of a search.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SearchResult {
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
    /// Its budget is the number of writes that the model may still execute, plus one.
    prefix: Prefix,
}

/// Searches for a linearization, starting from an empty store.
pub fn search(operations: &[Operation], steps_max: u64) -> SearchResult {
    search_until(operations, u64::MAX, steps_max)
}

fn search_until(operations: &[Operation], until: u64, steps_max: u64) -> SearchResult {
    let is_relevant = |operation: &&Operation| match operation.outcome {
        Outcome::Refused { .. } => false,
        Outcome::Known { at, .. } if at <= until => true,
        _ => {
            operation.call <= until
                && !operation.request.commands().iter().all(|item| is_read_only(item))
        }
    };
    let operations: Vec<_> = operations.iter().filter(is_relevant).collect();
    let interval = |it: &&Operation| Interval { invoked: it.call, returned: returned(it, until) };
    let prefix = Prefix::new(operations.iter().map(interval).collect(), steps_max + 1);
    let mut search = Search { operations, until, prefix };
    match search.extend(&Store::default()) {
        true => SearchResult::Order,
        false if search.prefix.budget == 0 => SearchResult::Open,
        false => SearchResult::None,
    }
}

/// Formats a non-linearizable history, up to the first reply that cannot be explained.
pub fn explain(operations: &[Operation], steps_max: u64) -> String {
    let mut returns: Vec<u64> = operations.iter().filter_map(Operation::returned).collect();
    returns.sort_unstable();
    let at = returns
        .partition_point(|until| search_until(operations, *until, steps_max) != SearchResult::None);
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

/// Returns the time of an operation's reply, if it had one by `until`.
fn returned(operation: &Operation, until: u64) -> u64 {
    match operation.outcome {
        Outcome::Known { at, .. } if at <= until => at,
        _ => NEVER,
    }
}

impl serial_order::Search for Search<'_> {
    type State = Store;

    fn prefix(&mut self) -> &mut Prefix {
        &mut self.prefix
    }

    fn try_choices(&mut self, store: &Store, candidates: Vec<usize>) -> bool {
        // The only reads among the operations have known replies.
        let is_matching_read = |operation: &Operation| {
            operation.request.commands().iter().all(|item| is_read_only(item))
                && successor_states(operation, store, true).next().is_some()
        };
        if let Some(&read) = candidates.iter().find(|&&id| is_matching_read(self.operations[id])) {
            return self.place(read, store);
        }
        for id in candidates {
            let operation = self.operations[id];
            let is_known = returned(operation, self.until) != NEVER;
            for after in successor_states(operation, store, is_known) {
                self.prefix.budget = self.prefix.budget.saturating_sub(1);
                if self.prefix.budget == 0 {
                    return false;
                }
                // An unknown operation that changes nothing need not be placed.
                if (is_known || after != *store) && self.place(id, &after) {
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
