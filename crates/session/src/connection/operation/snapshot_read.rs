//! Snapshot reads across groups, including read-only transactions.
//!
//! Each group returns its part of the result from a single state, with the versions of the keys.
//! The gateway then reads all versions again, to [validate](super::validator) them.
//!
//! For `MGET`, `EXISTS` and `TOUCH`, each group computes a partial reply. For other commands, such
//! as `SUNION`, the groups return their values, and the gateway executes the command. If one group
//! has a paged collection, an extra round ships the other values to that group instead.
//!
//! This writes nothing and blocks no other client. If validation keeps failing, the read is
//! executed like a write, which can lock its keys.

use std::collections::BTreeMap;

use bytes::Bytes;
use kontiki_commands::command::{Parsed, Read, Spread, scripts};
use kontiki_commands::{TransferredValue, Values};
use kontiki_kv::OffloadedRead;
use kontiki_routing::{Failure, Request, RequestBody, Response, RoutingTable, Target};
use kontiki_types::injection::{InjectedBug, injected};
use kontiki_types::{CollectBTree, LogTime, Slot};
use kontiki_values::Reply;

use super::coordinated::CoordinatedTxn;
use super::scatter_gather::PARTS_MAX;
use super::validator::{Validator, initial_reply, merge, split_keys};
use super::{Operation, OperationContext, Progress};
use crate::connection::args::{has_key_patterns, is_whole_keyspace};
use crate::connection::reply::errors::{error, into_reply};
use crate::connection::reply::size::limit_size;

/// Maximum bytes of values that the gateway processes itself, which stalls the thread's other
/// clients for under a millisecond. Above it, the coordinator executes the command.
const FETCHED_BYTES_MAX: usize = 256 << 10;

/// Number of failed validations after which the read falls back to locking.
const ATTEMPTS_MAX: u32 = 4;

/// A snapshot read in progress.
#[derive(Debug, Default)]
pub(crate) struct SnapshotRead {
    commands: Vec<Parsed>,
    /// The watched keys and their expected versions, or `None` for a single command outside a
    /// transaction.
    watched: Option<Vec<(Bytes, u64)>>,
    parts: Vec<ReadPart>,
    /// Whether to split by slot instead of by group, because a group did not serve a slot or its
    /// reply was too large.
    is_by_slot: bool,
    attempts: u32,
    /// Number of tickets used by earlier rounds.
    tickets_used: u64,
    /// Number of parts sent in this round, and number not yet answered.
    sent: usize,
    pending: usize,
    /// Bytes of values fetched for commands that the gateway executes.
    fetched_bytes: usize,
    /// Whether a part has returned replies in this round, so that another must validate them.
    has_new_replies: bool,
}

/// The part of a snapshot read that goes to one group or slot.
#[derive(Debug)]
struct ReadPart {
    to: Target,
    reads: Vec<Parsed>,
    /// For each read, the index of its command and the positions of its keys in that command.
    positions: Vec<(usize, Vec<usize>)>,
    watched: Vec<Bytes>,
    replies: Vec<Reply>,
    validator: Validator,
}

/// The next step after an answer.
enum ReadStep {
    /// Wait for the remaining answers.
    Wait,
    /// Start the next round, which validates the parts that have replied.
    Validate,
    /// Restart from the first round.
    Restart,
    Done(Reply),
}

impl SnapshotRead {
    /// Plans a snapshot read for a multi-slot command. Returns `None` if it cannot be split.
    pub(crate) fn for_command(command: &Parsed, routing: &RoutingTable) -> Option<Self> {
        Self::new(vec![command.clone()], None, routing)
    }

    /// Plans a snapshot read for a multi-slot transaction. Returns `None` if it writes or cannot be
    /// split.
    pub(crate) fn for_exec(
        commands: &[Parsed],
        watched: &[(Bytes, u64)],
        routing: &RoutingTable,
    ) -> Option<Self> {
        Self::new(commands.to_vec(), Some(watched.to_vec()), routing)
    }

    fn new(
        commands: Vec<Parsed>,
        watched: Option<Vec<(Bytes, u64)>>,
        routing: &RoutingTable,
    ) -> Option<Self> {
        // A fetch of values counts as an access, unless a coordinator makes it.
        let may_fetch = |it: &Parsed| matches!(it.spread(), Spread::One) && it.slot().is_none();
        if commands.iter().any(|command| command.is_no_touch() && may_fetch(command)) {
            return None;
        }
        let new = Self { commands, watched, ..Self::default() };
        let parts = new.split(routing).filter(|parts| !parts.is_empty())?;
        Some(Self { parts, ..new })
    }

    /// Splits the commands by target. Returns `None` if a command cannot be split.
    fn split(&self, routing: &RoutingTable) -> Option<Vec<ReadPart>> {
        let target_of = |key: &[u8]| {
            let slot = Slot::of(key);
            let group = routing.owner(slot).filter(|_| !self.is_by_slot);
            group.map_or(Target::Slot(slot), Target::Group)
        };
        let mut by_target = BTreeMap::new();
        let mut update_part = |to: Target, update: &mut dyn FnMut(&mut ReadPart)| {
            update(by_target.entry(to).or_insert_with(|| ReadPart::new(to)));
        };
        for (command_index, command) in self.commands.iter().enumerate() {
            match command {
                Parsed::Read(Read::Answer(_)) => continue,
                Parsed::Read(_) if !has_key_patterns(command) && !is_whole_keyspace(command) => {}
                _ => return None,
            }
            let parts = split_keys(command.keys(), target_of);
            let spread = command.spread();
            let is_whole = parts.len() == 1;
            let needs_values =
                matches!((command, &spread), (Parsed::Read(Read::Data(_)), Spread::One));
            if !is_whole && !needs_values && !matches!(spread, Spread::BySlot { .. }) {
                return None;
            }
            for (to, (keys, positions)) in parts {
                if let Some(reads) = per_key_reads(command, &positions).filter(|_| !is_whole) {
                    update_part(to, &mut |part| {
                        part.reads.extend(reads.iter().cloned());
                        part.positions
                            .extend(positions.iter().map(|at| (command_index, vec![*at])));
                    });
                    continue;
                }
                let read = match spread {
                    Spread::BySlot { part, .. } if !is_whole => {
                        part(keys).with_no_touch(command.is_no_touch())
                    }
                    _ if !is_whole => Parsed::Read(Read::Values { keys }),
                    _ => command.clone(),
                };
                update_part(to, &mut |update_part| {
                    update_part.reads.push(read.clone());
                    update_part.positions.push((command_index, positions.clone()));
                });
            }
        }
        for (key, _) in self.watched.iter().flatten() {
            update_part(target_of(key), &mut |update_part| update_part.watched.push(key.clone()));
        }
        Some(by_target.into_values().collect())
    }

    /// Handles the answer to part `index` of the current round.
    fn accept(&mut self, index: usize, answer: Response, now: LogTime) -> ReadStep {
        let fetched_bytes_max = self.fetched_bytes_max();
        let Some(part) = self.parts.get_mut(index) else { return ReadStep::Wait };
        let reply = match answer {
            Response::Failed(Failure::NotHere | Failure::ReplyTooLarge) if !self.is_by_slot => {
                self.is_by_slot = true;
                return ReadStep::Restart;
            }
            answer => into_reply(answer),
        };
        self.has_new_replies |= match (reply, &part.validator.versions) {
            (Reply::Array(versions), Some(previous)) if versions.len() == previous.len() => {
                let keys = versions.len();
                part.validator.other_versions = versions;
                if part.validator.unchanged_keys() < keys {
                    self.attempts += 1;
                    return ReadStep::Restart;
                }
                false
            }
            (Reply::Array(pair), None) => match part.validator.take_replies(pair) {
                Some(replies) if replies.len() == part.reads.len() => {
                    self.fetched_bytes += fetched_value_bytes(&part.reads, &replies);
                    if self.fetched_bytes > fetched_bytes_max {
                        return self.give_up();
                    }
                    part.replies = replies;
                    true
                }
                _ => return ReadStep::Done(error(UNEXPECTED_ANSWER)),
            },
            (failure @ Reply::Error(_), _) => return ReadStep::Done(failure),
            _ => return ReadStep::Done(error(UNEXPECTED_ANSWER)),
        };
        self.pending -= 1;
        if self.pending > 0 {
            return ReadStep::Wait;
        }
        if self.ship_values().is_none() {
            return self.give_up();
        }
        // Even a single part may have passed the lock of a transaction that was then acknowledged.
        let needs_validation = std::mem::take(&mut self.has_new_replies);
        if needs_validation && !injected(InjectedBug::ReadGroupByGroup) {
            return ReadStep::Validate;
        }
        if !Validator::share_a_time(self.parts.iter().map(|part| &part.validator)) {
            // A coordinator executes at one timestamp.
            return self.give_up();
        }
        ReadStep::Done(self.finish(now))
    }

    /// Leaves the read to a coordinator.
    fn give_up(&mut self) -> ReadStep {
        self.attempts = ATTEMPTS_MAX;
        ReadStep::Restart
    }

    /// Rewrites each part that has withheld a paged collection, so that it executes the command with
    /// the other parts' values. Returns `None` if that is impossible, or has been tried.
    fn ship_values(&mut self) -> Option<()> {
        let mut rewrites = Vec::new();
        for (number, part) in self.parts.iter().enumerate() {
            for (at, _) in part.replies.iter().enumerate().filter(|(_, it)| **it == Values::PAGED) {
                let command_index = part.positions[at].0;
                let (Parsed::Read(Read::Values { .. }), Parsed::Read(read)) =
                    (&part.reads[at], &self.commands[command_index])
                else {
                    return None;
                };
                let mut values = Vec::new();
                for other in self.parts.iter().filter(|other| other.to != part.to) {
                    values.extend(other.values_for(command_index)?);
                }
                rewrites.push((number, at, Read::WithValues { values, read: read.clone().into() }));
            }
        }
        for (number, at, read) in rewrites {
            let part = &mut self.parts[number];
            (part.reads[at], part.validator.versions) = (Parsed::Read(read), None);
        }
        Some(())
    }

    /// Returns the maximum bytes of values that the gateway may process for these commands.
    fn fetched_bytes_max(&self) -> usize {
        let long_from = |command: &Parsed| match command {
            Parsed::Read(read) => read.long_from(),
            Parsed::Write(_) => usize::MAX,
        };
        self.commands.iter().map(long_from).fold(FETCHED_BYTES_MAX, usize::min)
    }

    /// Returns the request for the next unsent part, if any.
    fn next_request(&mut self, first: u64) -> Option<Request> {
        let part = self.parts.get(self.sent)?;
        let ticket = first + self.tickets_used + self.sent as u64;
        self.sent += 1;
        Some(Request { ticket, to: part.to, body: part.request() })
    }

    /// Assembles the reply from the validated parts.
    fn finish(&mut self, now: LogTime) -> Reply {
        if self.has_changed() {
            return Reply::NilArray;
        }
        let mut merged: Vec<Reply> = self.commands.iter().map(initial_reply).collect();
        let mut fetched: BTreeMap<usize, Vec<(Bytes, Option<TransferredValue>)>> = BTreeMap::new();
        let mut per_key: BTreeMap<usize, BTreeMap<usize, Reply>> = BTreeMap::new();
        let mut executed = BTreeMap::new();
        for part in &mut self.parts {
            let replies = part.reads.iter().zip(part.replies.drain(..));
            for ((command_index, positions), (read, reply)) in part.positions.iter().zip(replies) {
                if let Parsed::Read(Read::WithValues { .. }) = read {
                    executed.insert(*command_index, reply);
                } else if let Parsed::Read(Read::Values { keys }) = read {
                    let Ok(Values(values)) = Values::read(&reply) else {
                        return error(UNEXPECTED_ANSWER);
                    };
                    fetched
                        .entry(*command_index)
                        .or_default()
                        .extend(keys.iter().cloned().zip(values));
                } else if let ([position], Some(command)) =
                    (&positions[..], self.commands.get(*command_index))
                    && per_key_reads(command, positions).is_some()
                {
                    per_key.entry(*command_index).or_default().insert(*position, reply);
                } else if let Some(merged) = merged.get_mut(*command_index) {
                    merge(merged, positions, reply);
                }
            }
        }
        for (command_index, replies) in per_key {
            if let Some(merged) = merged.get_mut(command_index) {
                *merged = concatenate(replies.into_values());
            }
        }
        for (command_index, values) in fetched {
            if let (Some(Parsed::Read(read)), Some(merged)) =
                (self.commands.get(command_index), merged.get_mut(command_index))
            {
                let execute = || OffloadedRead::over(read.clone(), values, now).ok()?.answer().ok();
                let reply = executed.remove(&command_index).or_else(execute);
                *merged = reply.unwrap_or_else(|| error(UNEXPECTED_ANSWER));
            }
        }
        match self.watched {
            None => merged.pop().unwrap_or(Reply::Nil),
            Some(_) => Reply::Array(merged),
        }
    }

    /// Returns whether the version of a watched key has changed.
    fn has_changed(&self) -> bool {
        let expected: BTreeMap<&Bytes, u64> =
            self.watched.iter().flatten().map(|(key, version)| (key, *version)).collect_btree();
        self.parts.iter().any(|part| {
            let versions = part.validator.versions.iter().flatten().rev();
            part.watched.iter().rev().zip(versions).any(|(key, version)| {
                let expected = expected.get(key).map(|version| version.cast_signed());
                expected.map(Reply::Integer).as_ref() != Some(version)
            })
        })
    }

    /// Converts the read into a transaction that locks its keys.
    fn to_txn(&self, routing: &RoutingTable) -> CoordinatedTxn {
        match (&self.watched, &self.commands[..]) {
            (None, [command]) => CoordinatedTxn::from_command(command.clone(), routing),
            (watched, commands) => {
                let watched = watched.clone().unwrap_or_default();
                CoordinatedTxn::from_write(scripts::exec(watched, commands.to_vec()), routing)
            }
        }
    }
}

const UNEXPECTED_ANSWER: &str = "ERR unexpected reply from a group";

impl ReadPart {
    fn new(to: Target) -> Self {
        let (reads, positions, watched) = (Vec::new(), Vec::new(), Vec::new());
        Self { to, reads, positions, watched, replies: Vec::new(), validator: Validator::default() }
    }

    /// Returns the values that this part has fetched for a command, or `None` if it has withheld them.
    fn values_for(&self, command_index: usize) -> Option<Vec<(Bytes, Option<TransferredValue>)>> {
        let Some(at) = self.positions.iter().position(|(index, _)| *index == command_index) else {
            return Some(Vec::new());
        };
        let Parsed::Read(Read::Values { keys }) = &self.reads[at] else { return None };
        let Values(values) = Values::read(&self.replies[at]).ok()?;
        Some(keys.iter().cloned().zip(values).collect())
    }

    fn request(&self) -> RequestBody {
        let read = Read::Dated { reads: self.reads.clone(), watched: self.watched.clone() };
        RequestBody::Read(match self.validator.versions {
            None => read,
            Some(_) => {
                let mut keys = Vec::new();
                read.each_key(&mut |key| keys.push(key.clone()));
                Read::Versions { keys }
            }
        })
    }
}

/// Returns one read for each of these key positions, if the command's keys are independent.
fn per_key_reads(command: &Parsed, positions: &[usize]) -> Option<Vec<Parsed>> {
    let Parsed::Read(Read::Data(command)) = command else { return None };
    positions.iter().map(|position| command.for_key(*position).map(Parsed::Read)).collect()
}

/// Merges the replies of [`per_key_reads`], in key order. The first error wins.
fn concatenate(replies: impl Iterator<Item = Reply>) -> Reply {
    let mut all = Vec::new();
    for reply in replies {
        match reply {
            Reply::Keyed(entries) => all.extend(entries),
            Reply::NilArray => {}
            error => return error,
        }
    }
    if all.is_empty() { Reply::NilArray } else { Reply::Keyed(all) }
}

/// Returns the bytes of fetched values in a part's replies.
fn fetched_value_bytes(reads: &[Parsed], replies: &[Reply]) -> usize {
    let pair = reads.iter().zip(replies);
    let values = pair.filter(|(read, _)| matches!(read, Parsed::Read(Read::Values { .. })));
    values.map(|(_, reply)| if let Reply::Bulk(bytes) = reply { bytes.len() } else { 0 }).sum()
}

// The protocol.
impl SnapshotRead {
    /// Starts a round, with tickets counted from `first`.
    pub(crate) fn start_round(
        mut self: Box<Self>,
        first: u64,
        context: &mut OperationContext<'_>,
    ) -> Progress {
        (self.sent, self.pending) = (0, self.parts.len());
        context.requests.extend((0..PARTS_MAX).map_while(|_| self.next_request(first)));
        Progress::Running(Operation::SnapshotRead(self))
    }

    /// Handles the answer to the request at ticket offset `index`.
    pub(super) fn on_answer(
        mut self: Box<Self>,
        first: u64,
        index: u64,
        answer: Response,
        context: &mut OperationContext<'_>,
    ) -> Progress {
        // Ignore late answers from earlier rounds.
        let Some(index) = index.checked_sub(self.tickets_used) else {
            return Progress::Running(Operation::SnapshotRead(self));
        };
        let tickets_used = self.tickets_used + self.parts.len() as u64;
        match self.accept(index as usize, answer, context.host.log_time()) {
            ReadStep::Wait => {
                context.requests.extend(self.next_request(first));
                return Progress::Running(Operation::SnapshotRead(self));
            }
            ReadStep::Done(reply) => {
                return Progress::Done(limit_size(reply, context.reply_bytes_max));
            }
            ReadStep::Validate => {}
            ReadStep::Restart => {
                let routing = context.host.routing_table();
                let Some(parts) = self.split(&routing).filter(|_| self.attempts < ATTEMPTS_MAX)
                else {
                    return Box::new(self.to_txn(&routing)).start(first + tickets_used, context);
                };
                (self.parts, self.fetched_bytes) = (parts, 0);
            }
        }
        self.tickets_used = tickets_used;
        self.start_round(first, context)
    }
}
