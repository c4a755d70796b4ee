//! An episode's history: the atomic operations behind the clients' calls.

use std::fmt;

use kontiki_resp::Reply;
use kontiki_types::{Instant, LogTime};

use super::keyspace::{KEYS, KeySet, Keyspace};
use super::program::{Command, Container, Unit};
use super::replies;
use crate::invariants::{Checked, Violation};
use crate::store_cluster::CompletedCall;

/// The effect that an operation asks for.
#[derive(Clone, Debug)]
pub(super) enum Action {
    /// Starts watching the operation's key. `WATCH` need not be atomic across keys.
    Watch {
        /// Whether the transaction was aborted.
        is_aborted: bool,
    },
    Run(Unit),
}

/// The result that the client observed.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Outcome {
    /// The canonical reply to each command.
    Replies(Vec<Reply>),
    /// `EXEC` reported that a watched key had changed.
    Aborted,
    /// The operation may or may not have taken effect.
    Unknown,
}

/// An operation that takes effect atomically, between its invocation and its reply.
#[derive(Clone, Debug)]
pub(super) struct Operation {
    pub(super) client: u64,
    pub(super) database: u8,
    pub(super) action: Action,
    pub(super) outcome: Outcome,
    /// The keys that it may access.
    pub(super) keys: KeySet,
    pub(super) invoked: Instant,
    pub(super) returned: Instant,
    /// The earlier operations of its pipeline that must take effect first.
    pub(super) predecessors: Vec<usize>,
    /// Whether this is what the next operation of the history may have done while it was blocked.
    pub(super) is_blocked_attempt: bool,
}

impl Operation {
    pub(super) fn is_optional(&self) -> bool {
        self.outcome == Outcome::Unknown
    }

    /// Returns whether a request may still take effect.
    pub(super) fn is_unresolved(&self) -> bool {
        self.is_optional() && !self.is_blocked_attempt
    }

    /// Returns the creation of the consumer of a blocking `XREADGROUP`. As in Redis, other clients
    /// see it while the command waits.
    fn blocked_attempt(&self, unit: &Unit) -> Option<Self> {
        let [command] = &unit.commands[..] else { return None };
        let [_, _, group, consumer, .., key, _] = &command.0[..] else { return None };
        let may_block =
            unit.container == Container::Plain && command.0.iter().any(|it| it == "BLOCK");
        (may_block && command.name() == "XREADGROUP").then(|| {
            let mut create = Command::new(&["XGROUP", "CREATECONSUMER"]);
            create.0.extend([key, group, consumer].map(Clone::clone));
            Self {
                action: Action::Run(Unit::plain(create)),
                outcome: Outcome::Unknown,
                returned: Instant::MAX,
                is_blocked_attempt: true,
                ..self.clone()
            }
        })
    }
}

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let returned = if self.is_optional() { String::new() } else { self.returned.0.to_string() };
        write!(f, "{}..{returned} µs, client {}: ", self.invoked.0, self.client)?;
        let Action::Run(unit) = &self.action else { return write!(f, "WATCH {:06b}", self.keys) };
        match unit.container {
            Container::Plain if self.database == 0 => {}
            Container::Plain => write!(f, "in database {}: ", self.database)?,
            Container::Multi { .. } => write!(f, "MULTI ")?,
            Container::Script { caller, declared } => write!(f, "{caller} {declared:06b} ")?,
        }
        let commands: Vec<_> = unit.commands.iter().map(Command::to_string).collect();
        write!(f, "{} -> {}", commands.join("; "), self.outcome)
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Replies(replies) => {
                f.write_str(&replies.iter().map(replies::format).collect::<Vec<_>>().join("; "))
            }
            Self::Aborted => f.write_str("aborted"),
            Self::Unknown => f.write_str("unknown"),
        }
    }
}

/// The operations of one episode, which starts from an empty store.
pub(super) struct History {
    pub(super) keyspace: Keyspace,
    pub(super) deadline: Option<LogTime>,
    /// When the deadline passes if no clock is skewed. It only guides the search.
    pub(super) expected_expiry: Instant,
    pub(super) operations: Vec<Operation>,
    pub(super) may_be_sharded: bool,
    /// Whether the store runs with `pipeline-order = "slot"`.
    pub(super) is_ordered_per_slot: bool,
}

impl History {
    /// Records the call that sent `program`. `is_faulty` tells whether requests are allowed to fail.
    ///
    /// # Errors
    /// A request failed in a healthy cluster, or a read has an unknown outcome.
    pub(super) fn record(
        &mut self,
        program: &[Unit],
        database: u8,
        call: &CompletedCall,
        is_faulty: bool,
    ) -> Checked {
        // The pipeline's completed operations, each with the keys on which it precedes later ones.
        let mut ordered: Vec<(usize, KeySet)> = Vec::new();
        let is_per_slot = self.is_ordered_per_slot;
        let mut end = 0;
        for unit in program {
            let start = end;
            end += unit.requests(&self.keyspace).len();
            let declared = unit.declared(&self.keyspace);
            let footprint = unit.commands.iter().map(|command| command.footprint(&self.keyspace));
            let before = |keys: KeySet| -> Vec<usize> {
                let earlier = ordered.iter().filter(|(_, other)| !is_per_slot || other & keys != 0);
                earlier.map(|(id, _)| *id).collect()
            };
            let mut operation = Operation {
                client: call.client.0,
                database,
                action: Action::Run(unit.clone()),
                outcome: Outcome::Unknown,
                keys: footprint.fold(declared, |keys, more| keys | more),
                invoked: call.sent[start],
                returned: call.times.get(end - 1).copied().unwrap_or(Instant::MAX),
                predecessors: Vec::new(),
                is_blocked_attempt: false,
            };
            let Some(outcome) = classify(unit, call.replies.get(end - 1), is_faulty)? else {
                continue;
            };
            if let Container::Multi { watched } = unit.container
                && watched != 0
            {
                if let Some(Reply::Simple(_)) = call.replies.get(start) {
                    for key in (0..KEYS).map(|key| 1 << key).filter(|key| watched & key != 0) {
                        operation.predecessors.push(self.operations.len());
                        self.operations.push(Operation {
                            action: Action::Watch { is_aborted: outcome == Outcome::Aborted },
                            outcome: Outcome::Replies(Vec::new()),
                            keys: key,
                            returned: call.times[start],
                            predecessors: before(key),
                            ..operation.clone()
                        });
                    }
                } else if !is_faulty {
                    return Err(failure(unit, call.replies.get(start)));
                }
            }
            operation.predecessors.extend(before(declared));
            operation.outcome = outcome;
            self.operations.extend(operation.blocked_attempt(unit));
            let (first, is_optional) = (self.operations.len(), operation.is_optional());
            if is_optional {
                operation.returned = Instant::MAX;
            }
            // A `SCAN` visits one group after another, and its cursors depend on their number.
            let is_scan = unit.container == Container::Plain && unit.commands[0].name() == "SCAN";
            if !(self.may_be_sharded && is_scan) {
                self.operations.push(operation);
            }
            if !is_optional {
                let keys = self.keyspace.slot_mates(declared);
                ordered.extend((first..self.operations.len()).map(|id| (id, keys)));
            }
        }
        Ok(())
    }

    /// Records an attempt to evict a key, which clients observe as a `DEL` that may take effect.
    pub(super) fn record_eviction(&mut self, key: usize, now: Instant) {
        let command = Command::new(&["DEL", &self.keyspace.names()[key]]);
        self.operations.push(Operation {
            client: u64::MAX,
            database: 0,
            action: Action::Run(Unit::plain(command)),
            outcome: Outcome::Unknown,
            keys: 1 << key,
            invoked: now,
            returned: Instant::MAX,
            predecessors: Vec::new(),
            is_blocked_attempt: false,
        });
    }
}

/// Returns the outcome of a unit, or `None` if it had no effect and returned no data.
fn classify(
    unit: &Unit,
    reply: Option<&Reply>,
    is_faulty: bool,
) -> Result<Option<Outcome>, Violation> {
    let has_code =
        |code: &str| matches!(reply, Some(Reply::Error(line)) if line.starts_with(code.as_bytes()));
    let is_refused = has_code("CLUSTERDOWN") || has_code("TRYAGAIN");
    let may_write = unit.commands.iter().any(Command::may_write);
    let reply = match reply {
        Some(reply) if !is_refused && !has_code("UNKNOWN") => reply.clone(),
        _ if !is_faulty => return Err(failure(unit, reply)),
        Some(reply) if !is_refused && !may_write && unit.container == Container::Plain => {
            let message = format!("{} gets {}", unit.commands[0], replies::format(reply));
            return Err(Violation::new("A read has a known outcome", message));
        }
        _ => return Ok((may_write && !is_refused).then_some(Outcome::Unknown)),
    };
    let replies = match (unit.container, reply) {
        (Container::Plain, reply) => vec![reply],
        (Container::Multi { watched }, Reply::Null) if watched != 0 => {
            return Ok(Some(Outcome::Aborted));
        }
        (_, Reply::Array(replies)) if replies.len() == unit.commands.len() => replies,
        (_, reply) => {
            return Err(Violation::new("Valid transactions run", describe(unit, Some(&reply))));
        }
    };
    let pairs = unit.commands.iter().zip(replies);
    Ok(Some(Outcome::Replies(pairs.map(|(it, reply)| replies::canonical(it, reply)).collect())))
}

fn failure(unit: &Unit, reply: Option<&Reply>) -> Violation {
    Violation::new("No request fails without a fault", describe(unit, reply))
}

fn describe(unit: &Unit, reply: Option<&Reply>) -> String {
    let commands: Vec<_> = unit.commands.iter().map(Command::to_string).collect();
    let reply = reply.map_or_else(|| "no reply".to_owned(), replies::format);
    format!("{:?} with {} gets {reply}", unit.container, commands.join("; "))
}
