//! `CLIENT PAUSE`.
//!
//! As in Redis, a paused command waits before it is processed at all, and stalls the later commands
//! of its connection. A command that would be rejected anyway is not paused. A client that was
//! already blocked stays blocked, and pops nothing until the pause ends.
//!
//! Commands wait for the [topology](super::pipeline::topology) by the same mechanism.

use bytes::Bytes;
use kontiki_kv::command::{Parsed, Write, no_writes};
use kontiki_kv::table::{self, Entry, Flag};
use kontiki_types::Instant;

use crate::connection::{Connection, parse_bounded};
use crate::host::{Host, Pause};
use crate::types::{Answer, Ask, FIRST_GROUP, Request, Target};

/// A paused command.
#[derive(Debug)]
pub(crate) struct Paused {
    args: Vec<Bytes>,
    /// The latest end of the pause.
    pub(crate) until: Instant,
    /// The ticket of the query whether the command's script writes, and the script call.
    question: Option<(u64, Write)>,
}

/// First ticket of the range reserved for these queries.
const QUESTIONS: u64 = 1 << 63;

/// Returns whether a ticket belongs to a query about a paused script.
pub(crate) fn is_question(ticket: u64) -> bool {
    ticket >= QUESTIONS
}

impl Connection {
    /// Returns whether a command is waiting for a pause to end.
    pub fn is_paused(&self) -> bool {
        self.paused.is_some()
    }

    /// Returns the command in paused form, or `None` if it need not wait.
    pub(crate) fn pause_for(&mut self, args: &[Bytes], host: &dyn Host) -> Option<Paused> {
        let pause = host.pause();
        if pause.is_none() && host.knows_topology() {
            return None;
        }
        let entry = table::resolve(args).ok()?;
        if !self.authenticated && !entry.is(Flag::NoAuth)
            || self.refused_while_listening(entry).is_some()
        {
            return None;
        }
        let exec_writes = || self.transaction.as_ref().is_some_and(|one| one.may_write);
        let waits = |pause: &Pause| {
            !pause.only_writes || may_write(entry, args) || entry.name == "exec" && exec_writes()
        };
        let until = pause.filter(waits).map(|pause| pause.until);
        let until = until.or_else(|| self.topology_deadline(entry, host))?;
        Some(Paused { args: args.to_vec(), until, question: None })
    }

    /// Pauses a command. If it calls a script by name, queries whether that script writes.
    pub(crate) fn pause(
        &mut self,
        mut paused: Paused,
        host: &dyn Host,
        requests: &mut Vec<Request>,
    ) {
        let is_named = |entry: &Entry| ["evalsha", "fcall"].contains(&entry.name);
        let only_writes = host.pause().is_some_and(|pause| pause.only_writes);
        if only_writes
            && host.knows_topology()
            && self.transaction.is_none()
            && table::resolve(&paused.args).is_ok_and(is_named)
            && let Ok(Parsed::Write(call)) = parse_bounded(self.database, &paused.args, host)
            && let Some(read) = no_writes::question(&call)
        {
            let ticket = QUESTIONS + self.next_ticket;
            let slot = match read.slot() {
                Some(slot) => slot,
                None => call.slot().unwrap_or_else(|| call.home_slot()),
            };
            let to = match host.routing_table().is_sharded() {
                true => Target::Slot(slot),
                false => Target::Group(FIRST_GROUP),
            };
            requests.push(Request { ticket, to, ask: Ask::Read(read) });
            paused.question = Some((ticket, call));
        }
        self.paused = Some(paused);
    }

    /// Handles the answer to that query, and resumes the command if its script is read-only.
    pub(crate) fn on_pause_answer(
        &mut self,
        ticket: u64,
        answer: &Answer,
        host: &dyn Host,
        requests: &mut Vec<Request>,
    ) {
        let goes_on = |paused: &mut Paused| {
            let asked = paused.question.as_ref().filter(|(asked, _)| *asked == ticket);
            let said = |(_, call): &(u64, Write)| matches!(answer, Answer::Reply(reply) if no_writes::is_answered_by(call, reply));
            asked.is_some_and(said)
        };
        if let Some(Paused { args, .. }) = self.paused.take_if(goes_on) {
            self.set_clock(host.now());
            self.take(&args, host, requests);
        }
    }

    /// Executes the paused command if the pause has ended.
    pub(crate) fn resume(&mut self, host: &dyn Host, requests: &mut Vec<Request>) {
        let Some(Paused { args, question, .. }) = self.paused.take() else { return };
        self.paused = self.pause_for(&args, host).map(|paused| Paused { question, ..paused });
        if !self.is_paused() {
            self.set_clock(host.now());
            self.take(&args, host, requests);
        }
    }
}

/// Returns whether `CLIENT PAUSE WRITE` applies to a command.
pub(crate) fn may_write(entry: &Entry, args: &[Bytes]) -> bool {
    let only_reads =
        || entry.name == "eval" && args.get(1).is_some_and(|text| no_writes::is_said_by(text));
    entry.may_write() && !only_reads()
}
