//! Redis commands and cross-group transactions for native clients, which retry unanswered requests,
//! possibly on other nodes.

use std::collections::BTreeSet;

use bytes::Bytes;
use kontiki_kv::command::table::{self, Group};
use kontiki_kv::command::{Parsed, Write};
use kontiki_kv::{Reply, RequestId};
use kontiki_types::{ClientId, Slot};

use super::two_phase_commit::CrossGroupTxn;
use crate::connection::args::{is_whole_keyspace, parse_with_seed};
use crate::connection::{CommandState, Connection, ConnectionLimits, error};
use crate::host::AsHost;
use crate::routing_table::RoutingTable;
use crate::types::{Answer, FIRST_GROUP, Request, Target};

/// Parses a native client's command. `seed` seeds randomised commands, and must be the same for
/// every retry.
///
/// # Errors
/// Returns the error reply for an invalid command, a script, or a command that does not operate on
/// keys.
pub fn native_command(
    seed: u64,
    args: &[Bytes],
    host: &(impl AsHost + ?Sized),
) -> Result<Parsed, Reply> {
    let host = host.as_host();
    let entry = table::resolve(args)?;
    if entry.is_local() || entry.group == Group::Scripting {
        return Err(error(
            "ERR only Redis clients can use this command; native clients have those on keys",
        ));
    }
    let (command, routing) = (parse_with_seed(seed, 0, args, host)?, host.routing_table());
    if routing.is_sharded() && is_whole_keyspace(&command) {
        return Err(error(
            "ERR in a store of several groups only Redis clients can use this command",
        ));
    }
    routing.adapt_to_cluster_version(command)
}

/// A native client's cross-group transaction in progress. It has at most one request in flight.
#[derive(Debug)]
pub struct NativeTxn {
    connection: Connection,
    state: CommandState,
}

impl NativeTxn {
    /// Returns the target of a native client's write, or `None` if the gateway must run it as a
    /// `NativeTxn`: its keys span groups, and the store has cluster version 2.
    pub fn target(write: &Write, routing: &RoutingTable) -> Option<Target> {
        if !routing.is_sharded() {
            return Some(Target::Group(FIRST_GROUP));
        }
        if let Some(slot) = write.slot() {
            return Some(Target::Slot(slot));
        }
        // Every gateway must choose the same slot, since it stores the completion record.
        if routing.has_coordinators() {
            return Some(Target::Slot(write.home_slot()));
        }
        let mut owners = BTreeSet::new();
        write.each_key(&mut |key| {
            owners.insert(routing.owner(Slot::of(key)));
        });
        match owners.first() {
            None => Some(Target::Slot(Slot::default())),
            Some(Some(group)) if owners.len() == 1 => Some(Target::Group(*group)),
            Some(_) => None,
        }
    }

    /// Starts a transaction under the client's request id. `session` must never have been used
    /// before.
    pub fn begin(
        session: ClientId,
        (write, request_id): (Write, RequestId),
        limits: ConnectionLimits,
        host: &(impl AsHost + ?Sized),
        requests: &mut Vec<Request>,
    ) -> Self {
        let host = host.as_host();
        let mut connection = Connection::new(0, session, true, limits);
        let txn = Box::new(CrossGroupTxn::with_request_id(write, request_id));
        let state = connection.begin_txn(txn, host, requests);
        Self { connection, state }
    }

    /// Handles the answer to the last request.
    pub fn answer(
        &mut self,
        ticket: u64,
        answer: Answer,
        host: &(impl AsHost + ?Sized),
        requests: &mut Vec<Request>,
    ) {
        let host = host.as_host();
        self.state = match self.state.take() {
            CommandState::Txn(txn) => {
                self.connection.on_txn_answer(txn, (0, ticket), answer, host, requests)
            }
            state => state,
        };
    }

    /// Returns the outcome, or `None` if the transaction is still in progress.
    pub fn result(&self) -> Option<Answer> {
        let CommandState::Ready(reply) = &self.state else { return None };
        Some(Answer::Reply(reply.clone()).with_logged_failure())
    }
}
