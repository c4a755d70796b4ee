//! The gateway's two-phase commit for native clients.

use kontiki_kv::command::Write;
use kontiki_kv::legacy_v2::RequestId;
use kontiki_types::ClientId;

use super::Gateway;
use crate::connection::txn::coordinated::CoordinatedTxn;
use crate::connection::{CommandState, Connection, ConnectionLimits};
use crate::host::AsHost;
use crate::types::{Answer, Request};

/// A native client's cross-group transaction in progress. It has at most one request in flight.
#[derive(Debug)]
pub struct NativeTxn {
    connection: Connection,
    state: CommandState,
}

impl NativeTxn {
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
        let mut txn = CoordinatedTxn::from_write(write, &host.routing_table());
        txn.legacy_v2 = Some(Gateway::new(&txn.write, Some(request_id)));
        let state = connection.begin_txn(Box::new(txn), 0, host, requests);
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
                self.connection.on_txn_answer(txn, ticket, answer, host, requests)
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
