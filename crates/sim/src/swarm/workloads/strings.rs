//! The string workload's request generator, and the expected state of its counters and token lists.
//!
//! - A counter is only incremented by one, and no value is returned twice. Its final value is at
//!   least the number of acknowledged increments, and at most that plus the unknown ones.
//! - A list is built by appending unique tokens. An acknowledged token appears once, a refused one
//!   never, and an unknown one at most once. The second token of a pipelined pair never appears
//!   without the first before it.
//!
//! Registers, expiring keys and the transactions on them are checked only for linearizability.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use kontiki_resp::Reply;

use crate::history::{Outcome, Request};
use crate::invariants::{Checked, Violation};
use crate::random::Random;

/// The number of key families of each kind.
const REGISTERS: u64 = 2;
const COUNTERS: u64 = 2;
const LISTS: u64 = 2;
const EXPIRING: u64 = 1;

#[derive(Default)]
struct Counter {
    acknowledged: i64,
    unknown: i64,
    returned: BTreeSet<i64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum WriteOutcome {
    Acknowledged,
    Unknown,
    Refused,
}

/// The recorded outcomes of all increments and appends.
#[derive(Default)]
pub(crate) struct StringWorkload {
    next: u64,
    counters: BTreeMap<Bytes, Counter>,
    lists: BTreeMap<Bytes, BTreeMap<Bytes, WriteOutcome>>,
    /// Maps the second token of each pair to the first.
    pairs: BTreeMap<Bytes, Bytes>,
}

fn words(words: &[&str]) -> Vec<Bytes> {
    words.iter().map(|word| Bytes::copy_from_slice(word.as_bytes())).collect()
}

impl StringWorkload {
    /// Returns all keys, for the final reads.
    pub(crate) fn keys() -> Vec<String> {
        let registers = (0..REGISTERS).flat_map(|index| [register(index, 0), register(index, 1)]);
        let others = (0..COUNTERS).map(counter).chain((0..LISTS).map(list));
        registers.chain(others).chain((0..EXPIRING).map(expiring)).collect()
    }

    /// Generates a RESP client's next requests. Also returns the number of extra replies that
    /// precede the last request's result, if that is a transaction.
    pub(crate) fn next_call(&mut self, random: &mut Random) -> (Vec<Request>, usize) {
        match random.below(10) {
            0 => {
                let list = list(random.below(LISTS));
                let (first, second) = (self.token(), self.token());
                self.pairs.insert(second.clone(), first.clone());
                let append = |token| {
                    let mut command = words(&["APPEND", &list]);
                    command.push(token);
                    Request::Command(command)
                };
                (vec![append(first), append(second)], 0)
            }
            1 => {
                let inner = self.transaction(random);
                let extra = inner.len() + 1;
                (vec![Request::Transaction(inner)], extra)
            }
            2 if random.chance(300) => {
                let requests = self.watch_transaction(random);
                let extra = requests.last().map_or(0, |last| last.commands().len()) + 1;
                (requests, extra)
            }
            2 => {
                let max = if random.chance(200) { 16 } else { 4 };
                let count = random.between(2, max);
                let commands = (0..count).map(|_| Request::Command(self.next_command(random)));
                (commands.collect(), 0)
            }
            _ => (vec![Request::Command(self.next_command(random))], 0),
        }
    }

    /// Generates a single command.
    pub(crate) fn next_command(&mut self, random: &mut Random) -> Vec<Bytes> {
        match random.below(12) {
            0..5 => self.on_register(random),
            5..7 => {
                let counter = counter(random.below(COUNTERS));
                if random.chance(750) {
                    words(&["INCR", &counter])
                } else {
                    words(&["GET", &counter])
                }
            }
            7..10 => {
                let list = list(random.below(LISTS));
                if random.chance(750) {
                    let mut command = words(&["APPEND", &list]);
                    command.push(self.token());
                    command
                } else {
                    words(&["GET", &list])
                }
            }
            _ => self.on_expiring(random),
        }
    }

    /// Generates a single read-only command.
    pub(crate) fn read(random: &mut Random) -> Vec<Bytes> {
        match random.below(5) {
            0 => words(&["GET", &counter(random.below(COUNTERS))]),
            1 => words(&["GET", &list(random.below(LISTS))]),
            2 => words(&["GET", &expiring(random.below(EXPIRING))]),
            _ => words(&["GET", &register(random.below(REGISTERS), random.below(2))]),
        }
    }

    fn on_register(&mut self, random: &mut Random) -> Vec<Bytes> {
        let family = random.below(REGISTERS);
        let (key, other) = (register(family, random.below(2)), register(family, 1));
        let mut value = self.value();
        if random.chance(60) {
            // Pad the value, so that a few of them fill a message or the retained log.
            value.extend(std::iter::repeat_n('x', random.between(500, 3000) as usize));
        }
        match random.below(16) {
            0..5 => words(&["SET", &key, &value]),
            5..10 => words(&["GET", &key]),
            10 => words(&["DEL", &key]),
            11 => words(&["GETDEL", &key]),
            12 => words(&["SET", &key, &value, "NX"]),
            13 => words(&["SET", &key, &value, "XX"]),
            14 => words(&["SET", &key, &value, "GET"]),
            _ if random.chance(500) => words(&["EXISTS", &key]),
            _ => words(&["MGET", &register(family, 0), &other]),
        }
    }

    fn on_expiring(&mut self, random: &mut Random) -> Vec<Bytes> {
        let key = expiring(random.below(EXPIRING));
        match random.below(6) {
            0 | 1 => {
                // The long TTLs usually outlast the run, so these keys expire only if time is
                // wrong.
                let max = if random.chance(500) { 4000 } else { 2_000_000 };
                let millis = random.between(50, max).to_string();
                words(&["SET", &key, &self.value(), "PX", &millis])
            }
            2 => words(&["SET", &key, &self.value()]),
            _ => words(&["GET", &key]),
        }
    }

    /// Generates the commands of a transaction within one family.
    fn transaction(&mut self, random: &mut Random) -> Vec<Vec<Bytes>> {
        match random.below(3) {
            0 => {
                let family = random.below(REGISTERS);
                let value = self.value();
                let (first, second) = (register(family, 0), register(family, 1));
                vec![
                    words(&["SET", &first, &value]),
                    words(&["GET", &second]),
                    words(&["SET", &second, &value]),
                ]
            }
            1 => {
                let counter = counter(random.below(COUNTERS));
                vec![words(&["INCR", &counter]), words(&["GET", &counter])]
            }
            _ => {
                let list = list(random.below(LISTS));
                let mut append = words(&["APPEND", &list]);
                append.push(self.token());
                vec![append, words(&["GET", &list])]
            }
        }
    }

    /// Generates a `WATCH`, a read of the watched key, and a transaction on its family.
    fn watch_transaction(&mut self, random: &mut Random) -> Vec<Request> {
        let family = random.below(REGISTERS);
        let key = register(family, random.below(2));
        let value = self.value();
        let inner = vec![
            words(&["SET", &register(family, 0), &value]),
            words(&["SET", &register(family, 1), &value]),
        ];
        vec![
            Request::Command(words(&["WATCH", &key])),
            Request::Command(words(&["GET", &key])),
            Request::Transaction(inner),
        ]
    }

    fn value(&mut self) -> String {
        self.next += 1;
        format!("v{}", self.next)
    }

    fn token(&mut self) -> Bytes {
        self.next += 1;
        format!("{};", self.next).into()
    }

    /// Records the outcome of a request.
    ///
    /// # Errors
    /// The reply is invalid.
    pub(crate) fn record(&mut self, request: &Request, outcome: &Outcome) -> Checked {
        let commands = request.commands();
        for (index, command) in commands.iter().enumerate() {
            let reply = match (request, outcome) {
                (Request::Transaction(_), Outcome::Known { reply: Reply::Array(replies), .. }) => {
                    replies.get(index)
                }
                (_, Outcome::Known { reply, .. }) => Some(reply),
                _ => None,
            };
            let status = match outcome {
                Outcome::Known { .. } => WriteOutcome::Acknowledged,
                Outcome::Refused { .. } => WriteOutcome::Refused,
                Outcome::Unknown => WriteOutcome::Unknown,
            };
            match &command[0][..] {
                b"INCR" => self.record_increment(&command[1], status, reply)?,
                b"APPEND" => {
                    let tokens = self.lists.entry(command[1].clone()).or_default();
                    tokens.insert(command[2].clone(), status);
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// Checks that each list read in a pipeline observes the pipeline's earlier appends, and none
    /// of its later ones.
    ///
    /// # Errors
    /// A read is out of order.
    pub(crate) fn check_pipeline_order(&self, requests: &[Request], replies: &[Reply]) -> Checked {
        let appended = |request: &Request, key: &Bytes| match request {
            Request::Command(command) if command[0] == "APPEND" && command[1] == *key => {
                Some(command[2].clone())
            }
            _ => None,
        };
        for (position, request) in requests.iter().enumerate() {
            let Request::Command(command) = request else { continue };
            let value = match replies.get(position) {
                Some(Reply::Bulk(value)) if command[0] == "GET" => value,
                _ => continue,
            };
            let has = |token: &Bytes| {
                value.split_inclusive(|&byte| byte == b';').any(|part| part == token)
            };
            for (other, request) in requests.iter().enumerate() {
                let Some(token) = appended(request, &command[1]) else { continue };
                let is_acknowledged = matches!(replies.get(other), Some(Reply::Integer(_)));
                if other > position && has(&token)
                    || other < position && is_acknowledged && !has(&token)
                {
                    return Err(Violation::new(
                        "Commands of a connection keep their order",
                        format!(
                            "command {position} reads {value:?}, and command {other} appends \
                             {token:?}"
                        ),
                    ));
                }
            }
        }
        Ok(())
    }

    fn record_increment(
        &mut self,
        key: &Bytes,
        status: WriteOutcome,
        reply: Option<&Reply>,
    ) -> Checked {
        let counter = self.counters.entry(key.clone()).or_default();
        match (status, reply) {
            (WriteOutcome::Unknown, _) => counter.unknown += 1,
            (WriteOutcome::Refused, _) => {}
            (WriteOutcome::Acknowledged, Some(&Reply::Integer(value))) => {
                counter.acknowledged += 1;
                if !counter.returned.insert(value) {
                    return duplicate_write(format!("{key:?} was incremented to {value} twice"));
                }
            }
            (WriteOutcome::Acknowledged, other) => {
                return duplicate_write(format!("INCR {key:?} returns {other:?}"));
            }
        }
        Ok(())
    }

    /// Checks a key's final value against the recorded outcomes.
    ///
    /// # Errors
    /// A write was lost or duplicated.
    pub(crate) fn audit(&self, key: &str, reply: &Reply) -> Checked {
        let value = match reply {
            Reply::Bulk(value) => value.clone(),
            _ => Bytes::new(),
        };
        if let Some(counter) = self.counters.get(key.as_bytes()) {
            let text = if value.is_empty() { "0".into() } else { String::from_utf8_lossy(&value) };
            let Ok(number) = text.parse::<i64>() else {
                return duplicate_write(format!("counter {key} holds {text}"));
            };
            let Counter { acknowledged, unknown, .. } = counter;
            if number < *acknowledged {
                return lost_write(format!(
                    "{key} holds {number}, and {acknowledged} were acknowledged"
                ));
            }
            if number > acknowledged + unknown {
                return duplicate_write(format!(
                    "{key} holds {number} after {acknowledged} acknowledged and {unknown} unknown"
                ));
            }
        }
        match self.lists.get(key.as_bytes()) {
            Some(tokens) => self.audit_list(key, &value, tokens),
            None => Ok(()),
        }
    }

    fn audit_list(
        &self,
        key: &str,
        value: &Bytes,
        tokens: &BTreeMap<Bytes, WriteOutcome>,
    ) -> Checked {
        let mut present = BTreeSet::new();
        for token in value.split_inclusive(|&byte| byte == b';') {
            let token = Bytes::copy_from_slice(token);
            if tokens.get(&token).is_none_or(|status| *status == WriteOutcome::Refused) {
                return duplicate_write(format!(
                    "{key} has {token:?}, which was refused or never sent"
                ));
            }
            if let Some(first) = self.pairs.get(&token)
                && !present.contains(first)
                && tokens.get(first) != Some(&WriteOutcome::Refused)
            {
                return Err(Violation::new(
                    "Commands of a connection keep their order",
                    format!("{key} has {token:?} and not {first:?} before it"),
                ));
            }
            if !present.insert(token.clone()) {
                return duplicate_write(format!("{key} has {token:?} twice"));
            }
        }
        let missing = tokens.iter().find(|(token, status)| {
            **status == WriteOutcome::Acknowledged && !present.contains(*token)
        });
        match missing {
            Some((token, _)) => {
                lost_write(format!("{key} lacks {token:?}, which was acknowledged"))
            }
            None => Ok(()),
        }
    }
}

fn lost_write(message: String) -> Checked {
    Err(Violation::new("Acknowledged writes survive", message))
}

fn duplicate_write(message: String) -> Checked {
    Err(Violation::new("Each write takes effect once", message))
}

fn register(family: u64, index: u64) -> String {
    format!("{{r{family}}}{index}")
}

fn counter(family: u64) -> String {
    format!("{{c{family}}}")
}

fn list(family: u64) -> String {
    format!("{{l{family}}}")
}

fn expiring(family: u64) -> String {
    format!("{{t{family}}}")
}
