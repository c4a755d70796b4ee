//! Verification of the final store contents against a workload history.

use anyhow::{Context, Result, bail, ensure};
use kontiki_testkit::resp::Reply;
use std::collections::{BTreeMap, BTreeSet};

use super::{ClientHistory, History, Operation, Outcome, SHARED_COUNTER, log_key, private_counter};

/// Reads the value of a key.
type ReadKey<'a> = &'a mut dyn FnMut(&str) -> Result<Reply>;

pub fn verify(history: &History, read: ReadKey<'_>) -> Result<()> {
    let mut shared = Increments::default();
    for client in &history.clients {
        let mut private = Increments::default();
        for event in &client.events {
            match event.operation {
                Operation::IncrPrivate => private.add(&event.outcome),
                Operation::IncrShared => shared.add(&event.outcome),
                Operation::Append(_) => {}
            }
        }
        private.check(&private_counter(client.client), read)?;
        check_log(client, read)?;
    }
    shared.check(SHARED_COUNTER, read)
}

/// The replies to one counter's increments.
#[derive(Default)]
struct Increments {
    values: Vec<i64>,
    unknown: usize,
}

impl Increments {
    fn add(&mut self, outcome: &Outcome) {
        match outcome {
            Outcome::Acknowledged(value) => self.values.push(*value),
            Outcome::Unknown(_) => self.unknown += 1,
        }
    }

    /// Checks that acknowledged ≤ final ≤ acknowledged + unknown, and that all replies are
    /// distinct.
    fn check(&self, key: &str, read: ReadKey<'_>) -> Result<()> {
        let last = match read(key)? {
            Reply::Bulk(bytes) => std::str::from_utf8(&bytes)?.parse::<usize>()?,
            Reply::Nil => 0,
            other => bail!("GET {key} returned {other:?}"),
        };
        let acknowledged = self.values.len();
        ensure!(
            last >= acknowledged,
            "{key} is {last}, but {acknowledged} increments were acknowledged: lost writes"
        );
        ensure!(
            last <= acknowledged + self.unknown,
            "{key} is {last} after {acknowledged} acknowledged and {} unknown: duplicated writes",
            self.unknown
        );
        let distinct: BTreeSet<i64> = self.values.iter().copied().collect();
        ensure!(distinct.len() == acknowledged, "{key} answered the same number twice");
        let highest = distinct.last().copied().unwrap_or(0);
        ensure!(highest <= last as i64, "{key} is {last}, but {highest} was answered");
        Ok(())
    }
}

/// Checks that each acknowledged number appears once and in order. Any other number must have an
/// unknown outcome.
fn check_log(client: &ClientHistory, read: ReadKey<'_>) -> Result<()> {
    let mut acknowledged: BTreeMap<String, Vec<u64>> = BTreeMap::new();
    let mut unknown = BTreeSet::new();
    for event in &client.events {
        let Operation::Append(number) = event.operation else { continue };
        let numbers = acknowledged.entry(log_key(client.client, number)).or_default();
        match event.outcome {
            Outcome::Acknowledged(_) => numbers.push(number),
            Outcome::Unknown(_) => drop(unknown.insert(number)),
        }
    }
    for (key, expected) in acknowledged {
        let stored = match read(&key)? {
            Reply::Bulk(bytes) => numbers(&bytes).with_context(|| format!("{key} is garbled"))?,
            Reply::Nil => Vec::new(),
            other => bail!("GET {key} returned {other:?}"),
        };
        let distinct: BTreeSet<u64> = stored.iter().copied().collect();
        ensure!(distinct.len() == stored.len(), "{key} holds a number twice: duplicated writes");
        let known: Vec<u64> =
            stored.iter().copied().filter(|number| !unknown.contains(number)).collect();
        if known != expected {
            let lost: Vec<&u64> =
                expected.iter().filter(|number| !distinct.contains(number)).collect();
            bail!("{key} does not hold the acknowledged numbers in order; missing: {lost:?}");
        }
    }
    Ok(())
}

fn numbers(bytes: &[u8]) -> Result<Vec<u64>> {
    let words = std::str::from_utf8(bytes)?.split_whitespace();
    Ok(words.map(str::parse).collect::<Result<Vec<u64>, _>>()?)
}

#[cfg(test)]
mod tests {
    use super::super::Event;
    use super::*;
    use std::time::Instant;

    fn event(operation: Operation, outcome: Option<i64>) -> Event {
        let now = Instant::now();
        let outcome = outcome.map_or(Outcome::Unknown("no".into()), Outcome::Acknowledged);
        Event { operation, invoked_at: now, completed_at: now, outcome }
    }

    /// Two acknowledged increments and one unknown; numbers 0 and 2 acknowledged, 1 unknown.
    fn history() -> History {
        let events = vec![
            event(Operation::IncrPrivate, Some(1)),
            event(Operation::IncrPrivate, None),
            event(Operation::IncrPrivate, Some(3)),
            event(Operation::Append(0), Some(2)),
            event(Operation::Append(1), None),
            event(Operation::Append(2), Some(4)),
        ];
        History { clients: vec![ClientHistory { client: 0, node: 0, events }] }
    }

    fn check(counter: &str, log: &str) -> Result<()> {
        verify(&history(), &mut |key| {
            Ok(match key {
                "count:0" => Reply::Bulk(counter.into()),
                "log:0:0" => Reply::Bulk(log.into()),
                _ => Reply::Nil,
            })
        })
    }

    #[test]
    fn accepts_either_outcome_of_unknown_write() {
        check("3", "0 2 ").expect("the unknown append was not applied");
        check("3", "0 1 2 ").expect("the unknown append was applied");
        check("3", "0 2 1 ").expect("the unknown append was applied late");
    }

    #[test]
    fn detects_lost_duplicated_and_phantom_writes() {
        for (counter, log, reason) in [
            ("1", "0 2 ", "lost"),
            ("4", "0 2 ", "duplicated"),
            ("2", "0 2 ", "was answered"),
            ("3", "0 1 ", "missing: [2]"),
            ("3", "0 1 1 2 ", "twice"),
            ("3", "2 0 ", "in order"),
            ("3", "0 2 9 ", "in order"),
            ("3", "0 x ", "garbled"),
        ] {
            let error = check(counter, log).expect_err(reason);
            assert!(format!("{error:#}").contains(reason), "{error:#} instead of {reason}");
        }
    }

    #[test]
    fn detects_duplicate_counter_value() {
        let events =
            vec![event(Operation::IncrShared, Some(1)), event(Operation::IncrShared, Some(1))];
        let history = History { clients: vec![ClientHistory { client: 0, node: 0, events }] };
        let mut read = |key: &str| match key {
            SHARED_COUNTER => Ok(Reply::Bulk(b"2".to_vec())),
            _ => Ok(Reply::Nil),
        };
        let error = verify(&history, &mut read).expect_err("twice");
        assert!(error.to_string().contains("twice"));
    }
}
