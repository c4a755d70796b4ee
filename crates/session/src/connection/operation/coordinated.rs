//! The gateway's side of a coordinated transaction.
//!
//! The gateway sends one write to the coordinator, whose leader does the rest. Before that, it
//! fetches the libraries of any function calls. If the coordinator lacks the source of a script, the
//! gateway fetches that from another group and tries again. At most one request is in flight.

use std::time::Duration;

use bytes::Bytes;
use kontiki_commands::command::scripts::{self, ExecScripts, Missing, ScriptText};
use kontiki_commands::command::{Parsed, Read, Write, functions};
use kontiki_routing::{Failure, Request, RequestBody, Response, RoutingTable, Target};
use kontiki_types::{GroupId, Instant, Seq, Slot};
use kontiki_values::Reply;

use super::{Operation, OperationContext, Progress};
use crate::connection::cluster::CROSS_SLOT;
use crate::connection::data_command::transaction;
use crate::connection::reply::errors::{error, into_reply};
use crate::host::CrossSlot;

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
    unwraps_reply: bool,
    /// The read of the function libraries, until it is sent.
    libraries: Option<Read>,
    /// The libraries, as long as the write has only references to them.
    unsent_libraries: Option<Vec<Reply>>,
    /// The keys and scripts that the last attempt lacked.
    missing: Missing,
    stage: TxnStage,
    /// The slot that stores the completion record.
    pub(crate) record_slot: Slot,
    /// The slot whose owner must coordinate, if the choice is not free.
    pub(crate) pinned_slot: Option<Slot>,
    /// Deadline for starting another attempt.
    retry_until: Instant,
    /// The ticket of the last request, and its sequence number if it is a write.
    ticket: u64,
    seq: Option<Seq>,
}

#[derive(Debug)]
enum TxnStage {
    /// Fetching the libraries of this many calls.
    FetchingLibraries(usize),
    /// Fetching the script with this SHA-1 from a group. The listed groups are tried next.
    FetchingScript(Bytes, Vec<GroupId>),
    Executing,
}

/// A transaction's next step.
enum TxnAction {
    Send(Target, RequestBody),
    Done(Reply),
}

impl CoordinatedTxn {
    /// Creates a transaction for an `EXEC` or a script.
    pub(crate) fn from_write(write: Write, routing: &RoutingTable) -> Self {
        Self {
            unwraps_reply: false,
            libraries: functions::libraries_of(&write),
            unsent_libraries: None,
            missing: Missing::default(),
            stage: TxnStage::Executing,
            record_slot: routing.coordinator_slot(&write),
            pinned_slot: None,
            retry_until: Instant(0),
            ticket: 0,
            seq: None,
            write,
        }
    }

    /// Creates a transaction for a multi-slot command.
    pub(crate) fn from_command(command: Parsed, routing: &RoutingTable) -> Self {
        match command {
            Parsed::Read(_) => {
                let write = Write::Exec { watched: Vec::new(), commands: vec![command] };
                Self { unwraps_reply: true, ..Self::from_write(write, routing) }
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

    /// Returns whether the gateway has nothing to do before the write, or on its reply.
    pub(crate) fn is_one_request(&self) -> bool {
        !scripts::needs_leader(&self.write) && !self.is_read()
    }

    fn is_read(&self) -> bool {
        let is_read = |command| matches!(command, &Parsed::Read(_));
        transaction(&self.write).is_some_and(|commands| commands.iter().all(is_read))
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

// The protocol.
impl CoordinatedTxn {
    /// Starts the transaction, whose requests use the tickets from `ticket` on.
    pub(crate) fn start(
        mut self: Box<Self>,
        ticket: u64,
        context: &mut OperationContext<'_>,
    ) -> Progress {
        self.retry_until = context.now + RETRY_TIMEOUT;
        let next = self.next_action(context);
        self.advance(next, ticket, context)
    }

    /// Handles the answer to a request, unless it is a late one.
    pub(super) fn on_answer(
        mut self: Box<Self>,
        ticket: u64,
        answer: Response,
        context: &mut OperationContext<'_>,
    ) -> Progress {
        if ticket != self.ticket {
            return Progress::Running(Operation::Coordinated(self));
        }
        let next = match (std::mem::replace(&mut self.stage, TxnStage::Executing), answer) {
            (TxnStage::FetchingLibraries(calls), Response::Reply(Reply::Array(mut libraries))) => {
                let references = libraries.split_off(calls.min(libraries.len()));
                if !references.is_empty() && references != libraries {
                    self.unsent_libraries = Some(std::mem::replace(&mut libraries, references));
                }
                self.write = functions::with_libraries(&self.write, libraries);
                self.next_action(context)
            }
            (TxnStage::FetchingScript(sha1, _), Response::Reply(Reply::Bulk(text))) => {
                self.write = scripts::with_text(&self.write, &sha1, &text);
                self.next_action(context)
            }
            (TxnStage::FetchingScript(sha1, groups_left), Response::Reply(Reply::Nil)) => {
                self.fetch_script(sha1, groups_left, context)
            }
            (TxnStage::Executing, answer) => self.on_write_answer(answer, context),
            (_, answer) => TxnAction::Done(into_reply(answer)),
        };
        self.advance(next, ticket + 1, context)
    }

    fn advance(
        mut self: Box<Self>,
        next: TxnAction,
        ticket: u64,
        context: &mut OperationContext<'_>,
    ) -> Progress {
        match next {
            TxnAction::Send(to, body) => {
                self.ticket = ticket;
                self.seq =
                    if let RequestBody::Write(write) = &body { Some(write.seq) } else { None };
                context.requests.push(Request { ticket, to, body });
                Progress::Running(Operation::Coordinated(self))
            }
            TxnAction::Done(reply) => Progress::Done(self.finish(reply)),
        }
    }

    /// Fetches the next missing library or script, or else submits the write.
    fn next_action(&mut self, context: &mut OperationContext<'_>) -> TxnAction {
        if !self.missing.keys.is_empty() && context.host.cross_slot() == CrossSlot::Refuse {
            return TxnAction::Done(error(CROSS_SLOT));
        }
        if let Some(read) = self.libraries.take() {
            let calls = read.data().map_or(0, |read: &functions::LibrariesOf| read.functions.len());
            self.stage = TxnStage::FetchingLibraries(calls);
            return TxnAction::Send(
                Target::Slot(read.slot().unwrap_or_default()),
                RequestBody::Read(read),
            );
        }
        let routing = context.host.routing_table();
        if let Some(sha1) = self.missing.scripts.pop_first() {
            let groups = routing.data_groups().map(|(group, _)| group);
            let others = groups.filter(|group| Some(*group) != routing.owner(self.record_slot));
            let others = others.take(SCRIPT_SEARCH_GROUPS_MAX).collect();
            return self.fetch_script(sha1, others, context);
        }
        self.record_slot =
            self.pinned_slot.unwrap_or_else(|| routing.coordinator_slot(&self.write));
        match context.ids.assign(&self.write, self.record_slot, context.host) {
            Ok(write) => TxnAction::Send(Target::Slot(self.record_slot), RequestBody::Write(write)),
            Err(refusal) => TxnAction::Done(refusal),
        }
    }

    /// Requests a script's source from the next group.
    fn fetch_script(
        &mut self,
        sha1: Bytes,
        mut groups_left: Vec<GroupId>,
        context: &mut OperationContext<'_>,
    ) -> TxnAction {
        if let Some(group) = groups_left.pop() {
            let read = ScriptText { sum: sha1.clone() }.into();
            self.stage = TxnStage::FetchingScript(sha1, groups_left);
            return TxnAction::Send(Target::Group(group), RequestBody::Read(read));
        }
        if self.write.data::<ExecScripts>().is_none() {
            return TxnAction::Done(error(scripts::NO_SCRIPT));
        }
        self.write = scripts::with_text(&self.write, &sha1, &scripts::UNKNOWN.into());
        self.next_action(context)
    }

    /// Handles the write's answer, and retries if keys or scripts were missing.
    fn on_write_answer(
        &mut self,
        answer: Response,
        context: &mut OperationContext<'_>,
    ) -> TxnAction {
        self.seq.into_iter().for_each(|seq| context.ids.complete(seq));
        let reply = into_reply(answer);
        let Some(missing) = Missing::read(&reply) else { return TxnAction::Done(reply) };
        if let Some(libraries) = self.unsent_libraries.take() {
            self.write = functions::with_libraries(&self.write, libraries);
            return self.next_action(context);
        }
        if context.now >= self.retry_until {
            return TxnAction::Done(error(Failure::Overloaded.line()));
        }
        self.missing = missing;
        self.next_action(context)
    }
}
