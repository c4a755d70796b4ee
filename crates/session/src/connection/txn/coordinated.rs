//! The gateway's side of a coordinated transaction.
//!
//! The gateway sends one write to the coordinator, whose leader does the rest. Before that, it
//! fetches the libraries of any function calls. If the coordinator lacks the source of a script, the
//! gateway fetches that from another group and tries again. At most one request is in flight.

use std::time::Duration;

use bytes::Bytes;
use kontiki_kv::Reply;
use kontiki_kv::command::scripts::{self, ExecScripts, Lacked, ScriptText};
use kontiki_kv::command::{Parsed, Read, Write, functions};
use kontiki_types::{GroupId, Instant, Seq, Slot};

use crate::connection::cluster::CROSS_SLOT;
use crate::connection::pipeline::logged_reads::wrap_in_exec;
use crate::connection::pipeline::order::OrderScope;
use crate::connection::{CommandState, Connection, error, into_reply, legacy_v2};
use crate::host::{CrossSlot, Host};
use crate::routing_table::RoutingTable;
use crate::types::{Answer, Ask, Failure, Request, Target};

/// Tickets reserved per transaction, since each request needs its own.
pub(crate) const TICKETS_PER_TXN: u64 = 1 << 20;

/// Time after the first attempt during which retries may start.
const RETRY_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum number of groups searched for a script's source. A script that one group lacks is
/// usually new to all of them.
pub(crate) const SCRIPT_SEARCH_GROUPS_MAX: usize = 8;

/// A transaction that spans slots or contains scripts.
#[derive(Debug)]
pub(crate) struct CoordinatedTxn {
    pub(crate) write: Write,
    /// Whether it wraps a single command, whose reply must be unwrapped from the result array.
    pub(crate) unwraps_reply: bool,
    /// Whether it may be sent like any other write, while earlier ones are in flight.
    pub(crate) is_pipelined: bool,
    /// The read of the function libraries, until it is sent.
    libraries: Option<Read>,
    /// The keys and scripts that the last attempt lacked.
    pub(crate) missing: Lacked,
    stage: Stage,
    /// The slot that stores the completion record.
    pub(crate) record_slot: Slot,
    /// The slot whose owner must coordinate, if the choice is not free.
    pub(crate) home: Option<Slot>,
    /// Deadline for starting another attempt.
    pub(crate) retry_until: Instant,
    /// The ticket of the last request, and its sequence number if it is a write.
    ticket: u64,
    pub(crate) seq: Option<Seq>,
    /// The stand-in for the coordinator in a store that is not fully upgraded.
    pub(crate) legacy_v2: Option<Box<legacy_v2::Gateway>>,
}

#[derive(Debug)]
enum Stage {
    FetchingLibraries,
    /// Fetching the script with this SHA-1 from a group. The listed groups are tried next.
    FetchingScript(Bytes, Vec<GroupId>),
    Executing,
}

/// A transaction's next step.
pub(crate) enum TxnAction {
    Send(Target, Ask),
    Done(Reply),
}

impl CoordinatedTxn {
    /// Creates a transaction for an `EXEC` or a script.
    pub(crate) fn from_write(write: Write, routing: &RoutingTable) -> Self {
        Self {
            unwraps_reply: false,
            is_pipelined: false,
            libraries: functions::libraries_of(&write),
            missing: Lacked::default(),
            stage: Stage::Executing,
            record_slot: routing.coordinator_slot(&write),
            home: None,
            retry_until: Instant(0),
            ticket: 0,
            seq: None,
            // The only place that selects the protocol of cluster version 2.
            legacy_v2: (!routing.has_coordinators()).then(|| legacy_v2::Gateway::new(&write, None)),
            write,
        }
    }

    /// Creates a transaction for a multi-slot command.
    pub(crate) fn from_command(command: Parsed, routing: &RoutingTable) -> Self {
        match command {
            Parsed::Read(read) => {
                Self { unwraps_reply: true, ..Self::from_write(wrap_in_exec(read), routing) }
            }
            Parsed::Write(write) => Self::from_write(write, routing),
        }
    }

    /// Creates a transaction for a command whose keys depend on stored data, such as `SORT` with
    /// `BY`.
    pub(crate) fn with_dynamic_keys(command: Parsed, routing: &RoutingTable) -> Self {
        let write = ExecScripts { watched: Vec::new(), commands: vec![command] }.into();
        Self { unwraps_reply: true, ..Self::from_write(write, routing) }
    }

    /// Allows pipelining, unless the gateway has work to do before the write or on its reply.
    pub(crate) fn pipelined(self) -> Self {
        Self { is_pipelined: self.libraries.is_none() && !self.is_read(), ..self }
    }

    /// Returns the commands that the write wraps, if it is an `EXEC`.
    pub(crate) fn commands(&self) -> Option<&[Parsed]> {
        transaction(&self.write)
    }

    fn is_read(&self) -> bool {
        let is_read = |command| matches!(command, &Parsed::Read(_));
        self.commands().is_some_and(|commands| commands.iter().all(is_read))
    }

    /// Converts the write's final reply into the client's.
    fn finish(&self, reply: Reply) -> Reply {
        match reply {
            // A read has no effect, whatever became of its entries.
            Reply::Error(line) if self.is_read() && line == Failure::Unknown.line() => {
                error(Failure::Unavailable.line())
            }
            Reply::Array(mut replies) if self.unwraps_reply && replies.len() == 1 => {
                replies.swap_remove(0)
            }
            reply => reply,
        }
    }
}

impl Connection {
    /// Starts a transaction whose requests use the tickets after `ticket`. The connection must have
    /// no other write in flight.
    pub(crate) fn begin_txn(
        &mut self,
        mut txn: Box<CoordinatedTxn>,
        ticket: u64,
        host: &dyn Host,
        requests: &mut Vec<Request>,
    ) -> CommandState {
        self.in_flight.begin_write(OrderScope::Wide, Seq(0));
        (txn.ticket, txn.retry_until) = (ticket, self.clock() + RETRY_TIMEOUT);
        let next = self.next_action(&mut txn, host);
        self.advance_txn(txn, next, requests)
    }

    /// Handles the answer to a request, unless it is a late one.
    pub(crate) fn on_txn_answer(
        &mut self,
        mut txn: Box<CoordinatedTxn>,
        ticket: u64,
        answer: Answer,
        host: &dyn Host,
        requests: &mut Vec<Request>,
    ) -> CommandState {
        if ticket != txn.ticket {
            return CommandState::Txn(txn);
        }
        let next = match (std::mem::replace(&mut txn.stage, Stage::Executing), answer) {
            (Stage::FetchingLibraries, Answer::Reply(Reply::Array(libraries))) => {
                txn.write = functions::with_libraries(&txn.write, libraries);
                self.next_action(&mut txn, host)
            }
            (Stage::FetchingScript(sha1, _), Answer::Reply(Reply::Bulk(text))) => {
                txn.write = scripts::with_text(&txn.write, &sha1, &text);
                self.next_action(&mut txn, host)
            }
            (Stage::FetchingScript(sha1, groups_left), Answer::Reply(Reply::Nil)) => {
                self.fetch_script(&mut txn, sha1, groups_left, host)
            }
            (Stage::Executing, answer) => self.on_write_answer(&mut txn, answer, host),
            (_, answer) => TxnAction::Done(into_reply(answer)),
        };
        self.advance_txn(txn, next, requests)
    }

    fn advance_txn(
        &mut self,
        mut txn: Box<CoordinatedTxn>,
        next: TxnAction,
        requests: &mut Vec<Request>,
    ) -> CommandState {
        match next {
            TxnAction::Send(to, ask) => {
                txn.ticket += 1;
                txn.seq = if let Ask::Write(write) = &ask { Some(write.seq) } else { None };
                requests.push(Request { ticket: txn.ticket, to, ask });
                CommandState::Txn(txn)
            }
            TxnAction::Done(reply) => {
                self.in_flight.end_write(OrderScope::Wide);
                CommandState::Ready(txn.finish(reply))
            }
        }
    }

    /// Fetches the next missing library or script, or else submits the write.
    fn next_action(&mut self, txn: &mut CoordinatedTxn, host: &dyn Host) -> TxnAction {
        if !txn.missing.keys.is_empty() && host.cross_slot() == CrossSlot::Refuse {
            return TxnAction::Done(error(CROSS_SLOT));
        }
        if let Some(read) = txn.libraries.take() {
            txn.stage = Stage::FetchingLibraries;
            return TxnAction::Send(Target::Slot(read.slot().unwrap_or_default()), Ask::Read(read));
        }
        let routing = host.routing_table();
        if let Some(sha1) = txn.missing.scripts.pop_first() {
            let groups = routing.data_groups().map(|(group, _)| group);
            let others = groups.filter(|group| Some(*group) != routing.owner(txn.record_slot));
            let others = others.take(SCRIPT_SEARCH_GROUPS_MAX).collect();
            return self.fetch_script(txn, sha1, others, host);
        }
        if let Some(gateway) = txn.legacy_v2.take() {
            return gateway.step(self, txn, None, host);
        }
        self.cluster.record_groups_of(&txn.write, &routing);
        txn.record_slot = txn.home.unwrap_or_else(|| routing.coordinator_slot(&txn.write));
        match self.request_ids.assign(&txn.write, txn.record_slot, host) {
            Ok(write) => TxnAction::Send(Target::Slot(txn.record_slot), Ask::Write(write)),
            Err(refusal) => TxnAction::Done(refusal),
        }
    }

    /// Requests a script's source from the next group.
    fn fetch_script(
        &mut self,
        txn: &mut CoordinatedTxn,
        sha1: Bytes,
        mut groups_left: Vec<GroupId>,
        host: &dyn Host,
    ) -> TxnAction {
        if let Some(group) = groups_left.pop() {
            let read = ScriptText { sum: sha1.clone() }.into();
            txn.stage = Stage::FetchingScript(sha1, groups_left);
            return TxnAction::Send(Target::Group(group), Ask::Read(read));
        }
        if txn.write.data::<ExecScripts>().is_none() {
            return TxnAction::Done(error(scripts::NO_SCRIPT));
        }
        txn.write = scripts::with_text(&txn.write, &sha1, &scripts::UNKNOWN.into());
        self.next_action(txn, host)
    }

    /// Handles the write's answer, and retries if keys or scripts were missing.
    fn on_write_answer(
        &mut self,
        txn: &mut CoordinatedTxn,
        answer: Answer,
        host: &dyn Host,
    ) -> TxnAction {
        let next = if let Some(gateway) = txn.legacy_v2.take() {
            gateway.step(self, txn, Some(answer), host)
        } else {
            txn.seq.into_iter().for_each(|seq| self.request_ids.complete(seq));
            TxnAction::Done(into_reply(answer))
        };
        let TxnAction::Done(reply) = &next else { return next };
        let Some(missing) = Lacked::read(reply) else { return next };
        if self.clock() >= txn.retry_until {
            return TxnAction::Done(error(Failure::Overloaded.line()));
        }
        txn.missing = missing;
        self.next_action(txn, host)
    }
}

/// Returns the commands of an `EXEC`, or `None` for any other write.
pub(crate) fn transaction(write: &Write) -> Option<&[Parsed]> {
    match (write, write.data()) {
        (Write::Exec { commands, .. }, _) | (_, Some(ExecScripts { commands, .. })) => {
            Some(commands)
        }
        _ => None,
    }
}
