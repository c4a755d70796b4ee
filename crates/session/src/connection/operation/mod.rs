//! Operations: the protocols that turn a command or a run into requests, and answers into replies.
//!
//! An operation knows nothing of its connection or of other commands. Its caller keeps the order.

pub(crate) mod coordinated;
pub(crate) mod probe;
pub(crate) mod reads;
pub(crate) mod request_ids;
pub(crate) mod scatter_gather;
pub(crate) mod snapshot_read;
mod validator;
pub(crate) mod waiters;

use kontiki_commands::command::Parsed;
use kontiki_commands::command::scripts::{self, Missing};
use kontiki_routing::{FIRST_GROUP, Failure, Request, RequestBody, Response, RoutingTable, Target};
use kontiki_types::{Instant, Seq};
use kontiki_values::{Reply, Rules};

use crate::connection::reply::errors::{error, into_reply};
use crate::host::Host;
use coordinated::CoordinatedTxn;
use request_ids::RequestIds;
use scatter_gather::ScatterGather;
use snapshot_read::SnapshotRead;

/// The tickets reserved for an operation that may send more than one request.
pub(crate) const OPERATION_TICKETS: u64 = 1 << 20;

/// The target of the reads that the gateway's event loop answers itself.
pub(crate) const GATEWAY: Target = Target::Replica(FIRST_GROUP);

/// Returns whether the [`GATEWAY`] can read the keys of all groups at one instant.
pub(crate) fn has_atomic_keyspace_reads(routing: &RoutingTable) -> bool {
    Rules::of(routing.cluster_version()).barrier_stops_writes()
}

/// Everything that an operation needs to send requests.
pub(crate) struct OperationContext<'a> {
    pub(crate) ids: &'a mut RequestIds,
    pub(crate) host: &'a dyn Host,
    pub(crate) now: Instant,
    /// The size above which a reply that is assembled from parts becomes an error.
    pub(crate) reply_bytes_max: usize,
    pub(crate) requests: &'a mut Vec<Request>,
}

/// A command in flight.
#[derive(Debug)]
pub(crate) enum Operation {
    /// A single request, with its sequence number if it is a write.
    Single(Option<Seq>),
    Scatter(Box<ScatterGather>),
    SnapshotRead(Box<SnapshotRead>),
    Coordinated(Box<CoordinatedTxn>),
}

/// The state of an operation after a step.
#[derive(Debug)]
pub(crate) enum Progress {
    Running(Operation),
    Done(Reply),
}

impl OperationContext<'_> {
    /// Sends a command as one request. Returns its sequence number if it is a write.
    pub(crate) fn send(
        &mut self,
        command: Parsed,
        to: Target,
        ticket: u64,
    ) -> Result<Option<Seq>, Reply> {
        let (seq, body) = match command {
            Parsed::Read(read) => (None, RequestBody::Read(read)),
            Parsed::Write(write) => {
                let slot = match to {
                    Target::Slot(slot) => slot,
                    _ => write.slot().unwrap_or_default(),
                };
                let write = self.ids.assign(&write, slot, self.host)?;
                (Some(write.seq), RequestBody::Write(write))
            }
        };
        self.requests.push(Request { ticket, to, body });
        Ok(seq)
    }
}

impl Operation {
    /// Handles the answer to `ticket`, unless it is a late one. `first` is the operation's first ticket.
    pub(crate) fn on_answer(
        self,
        first: u64,
        ticket: u64,
        answer: Response,
        context: &mut OperationContext<'_>,
    ) -> Progress {
        match self {
            Self::Single(_) if ticket != first => Progress::Running(self),
            Self::Single(None) => Progress::Done(into_reply(answer)),
            Self::Single(Some(seq)) => {
                context.ids.complete(seq);
                Progress::Done(without_retry(into_reply(answer)))
            }
            Self::Scatter(mut parts) => {
                parts.on_answer((ticket - first) as usize, answer, context);
                parts.advance(first, context)
            }
            Self::SnapshotRead(read) => read.on_answer(first, ticket - first, answer, context),
            Self::Coordinated(txn) => txn.on_answer(ticket, answer, context),
        }
    }
}

/// Returns the client's reply for a write that is not rerun. A script reports missing keys here if
/// the store was sharded while it was in flight. It had no effect.
fn without_retry(reply: Reply) -> Reply {
    match Missing::read(&reply) {
        None => reply,
        Some(missing) if missing.keys.is_empty() => error(scripts::NO_SCRIPT),
        Some(_) => error(Failure::NotHere.line()),
    }
}
