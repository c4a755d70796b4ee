//! Delayed commands: `CLIENT PAUSE`, and waiting for the topology.
//!
//! As in Redis, a paused command waits before it is processed at all, and stalls the later commands
//! of its connection. A command that would be rejected anyway is not paused. A client that was
//! already blocked stays blocked, and pops nothing until the pause ends.
//!
//! By the same mechanism, commands wait until a newly started node knows whether the store is
//! sharded. A routing table without a configuration means that one group owns every slot. That is
//! wrong on a node that has yet to receive the configuration: `FLUSHALL` would empty one group and
//! succeed.

use bytes::Bytes;
use kontiki_commands::command::{Parsed, Write, no_writes};
use kontiki_commands::table::{self, Entry, Flag};
use kontiki_routing::{Failure, Request, RequestBody, Response};
use kontiki_types::Instant;
use kontiki_values::Reply;

use super::Connection;
use super::args::{may_write, parse_command};
use super::reply::errors::error;
use crate::host::{Host, Pause};

/// A connection's paused command, if any.
#[derive(Debug, Default)]
pub(crate) struct PauseState {
    paused: Option<PausedCommand>,
    /// Deadline for learning the topology. All commands share it, so that a pipeline does not wait
    /// once per command.
    topology_deadline: Option<Instant>,
}

#[derive(Debug)]
struct PausedCommand {
    args: Vec<Bytes>,
    /// The latest end of the pause.
    until: Instant,
    /// The ticket of the query whether the command's script writes, and the script call.
    query: Option<(u64, Write)>,
}

/// First ticket of the range reserved for these queries.
const FIRST_QUERY_TICKET: u64 = 1 << 63;

/// Returns whether a ticket belongs to a query about a paused script.
pub(crate) fn is_script_query(ticket: u64) -> bool {
    ticket >= FIRST_QUERY_TICKET
}

impl PauseState {
    /// Returns the latest time at which the paused command resumes, or `None` if there is none.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.paused.as_ref().map(|paused| paused.until)
    }

    /// Returns the deadline for learning the topology, or `None` if it has passed.
    fn topology_deadline(&mut self, host: &dyn Host) -> Option<Instant> {
        let timeout = host.request_timeout();
        let deadline = *self.topology_deadline.get_or_insert_with(|| host.now() + timeout);
        (host.now() < deadline).then_some(deadline)
    }

    /// Removes and returns the paused command if `answer` shows that its script is read-only.
    fn take_if_read_only(&mut self, ticket: u64, answer: &Response) -> Option<PausedCommand> {
        let Response::Reply(reply) = answer else { return None };
        self.paused.take_if(|paused| {
            let query = paused.query.as_ref().filter(|(query_ticket, _)| *query_ticket == ticket);
            query.is_some_and(|(_, call)| no_writes::is_declared_in_reply(call, reply))
        })
    }
}

impl Connection {
    /// Returns whether a command is waiting for a pause to end.
    pub fn is_paused(&self) -> bool {
        self.pause.deadline().is_some()
    }

    /// Returns the time until which a command must wait, or `None` if it need not.
    #[inline]
    pub(crate) fn pause_deadline(&mut self, args: &[Bytes], host: &dyn Host) -> Option<Instant> {
        let pause = host.pause();
        if pause.is_none() && host.knows_topology() {
            return None;
        }
        self.deadline_under(pause, args, host)
    }

    #[cold]
    #[inline(never)]
    fn deadline_under(
        &mut self,
        pause: Option<Pause>,
        args: &[Bytes],
        host: &dyn Host,
    ) -> Option<Instant> {
        let entry = table::resolve(args).ok()?;
        if !self.client.is_authenticated() && !entry.is(Flag::NoAuth)
            || self.subscriber.check_command(entry, self.client.protocol()).is_some()
        {
            return None;
        }
        let applies = |pause: &Pause| {
            !pause.only_writes
                || may_write(entry, args)
                || entry.name == "exec" && self.multi.may_write()
        };
        match pause.filter(applies) {
            Some(pause) => Some(pause.until),
            None if self.lacks_topology(entry, host) => self.pause.topology_deadline(host),
            None => None,
        }
    }

    /// Pauses a command. If it calls a script by name, queries whether that script writes.
    pub(crate) fn pause_command(
        &mut self,
        args: &[Bytes],
        until: Instant,
        host: &dyn Host,
        requests: &mut Vec<Request>,
    ) {
        let calls_by_name = |entry: &Entry| ["evalsha", "fcall"].contains(&entry.name);
        let only_writes = host.pause().is_some_and(|pause| pause.only_writes);
        let mut query = None;
        if only_writes
            && host.knows_topology()
            && !self.multi.is_open()
            && table::resolve(args).is_ok_and(calls_by_name)
            && let Ok(Parsed::Write(call)) = parse_command(self.client.database(), args, host)
            && let Some(read) = no_writes::source_query(&call)
        {
            let ticket = FIRST_QUERY_TICKET + self.queue.next_ticket();
            let slot = match read.slot() {
                Some(slot) => slot,
                None => call.slot().unwrap_or_else(|| call.home_slot()),
            };
            let to = host.routing_table().target(slot);
            requests.push(Request { ticket, to, body: RequestBody::Read(read) });
            query = Some((ticket, call));
        }
        self.pause.paused = Some(PausedCommand { args: args.to_vec(), until, query });
    }

    /// Handles the answer to that query, and resumes the command if its script is read-only.
    pub(crate) fn on_pause_answer(
        &mut self,
        ticket: u64,
        answer: &Response,
        host: &dyn Host,
        requests: &mut Vec<Request>,
    ) {
        if let Some(paused) = self.pause.take_if_read_only(ticket, answer) {
            self.set_clock(host.now());
            self.dispatch(&paused.args, host, requests);
        }
    }

    /// Executes the paused command if the pause has ended.
    pub(crate) fn resume(&mut self, host: &dyn Host, requests: &mut Vec<Request>) {
        let Some(paused) = self.pause.paused.take() else { return };
        match self.pause_deadline(&paused.args, host) {
            Some(until) => self.pause.paused = Some(PausedCommand { until, ..paused }),
            None => {
                self.set_clock(host.now());
                self.dispatch(&paused.args, host, requests);
            }
        }
    }

    /// Returns the error for a command that timed out waiting for the topology, and discards any
    /// open transaction.
    #[inline]
    pub(crate) fn topology_timeout(&mut self, entry: &Entry, host: &dyn Host) -> Option<Reply> {
        self.lacks_topology(entry, host).then(|| {
            if self.multi.is_open() {
                self.discard_transaction();
            }
            error(Failure::Unavailable.line())
        })
    }

    #[inline]
    fn lacks_topology(&self, entry: &Entry, host: &dyn Host) -> bool {
        let is_routed = || match entry.name {
            "exec" => self.multi.is_open(),
            _ if self.multi.is_open() => false,
            "watch"
            | "cluster|slots"
            | "cluster|shards"
            | "cluster|nodes"
            | "cluster|countkeysinslot"
            | "cluster|getkeysinslot" => true,
            _ => !entry.is_local(),
        };
        !host.knows_topology() && is_routed()
    }
}
