//! The gateway's two-phase commit for native clients.

use kontiki_commands::command::Write;
use kontiki_commands::legacy_v2::RequestId;
use kontiki_routing::{Answer, Request, RoutingTable, Target};
use kontiki_types::{ClientId, Instant};
use kontiki_values::Reply;

use super::operation::legacy_v2::Gateway;
use super::operation::request_ids::RequestIds;
use super::operation::{Context, Progress};
use super::plan::Planner;
use crate::connection::ConnectionLimits;
use crate::connection::operation::coordinated::CoordinatedTxn;
use crate::host::{AsHost, Host};

/// A native client's cross-group transaction in progress. It has at most one request in flight.
#[derive(Debug)]
pub struct NativeTxn {
    ids: RequestIds,
    state: Progress,
}

impl NativeTxn {
    /// Returns the target of a native client's write, or `None` if the gateway must run it as a
    /// `NativeTxn`: its keys span groups, and the store has cluster version 2.
    pub fn target(write: &Write, routing: &RoutingTable) -> Option<Target> {
        Planner {
            routing,
            may_span: true,
            node: None,
            entry_bytes: usize::MAX,
            reply_bytes: usize::MAX,
            coordinator: None,
            splits_runs: false,
        }
        .native(write)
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
        let mut ids = RequestIds::new(session, limits.entry_bytes);
        let mut txn = CoordinatedTxn::from_write(write, &host.routing_table());
        txn.legacy_v2 = Some(Gateway::new(&txn.write, Some(request_id)));
        let state = Box::new(txn).start(0, &mut context(&mut ids, host, requests));
        Self { ids, state }
    }

    /// Handles the answer to the last request.
    pub fn answer(
        &mut self,
        ticket: u64,
        answer: Answer,
        host: &(impl AsHost + ?Sized),
        requests: &mut Vec<Request>,
    ) {
        let mut context = context(&mut self.ids, host.as_host(), requests);
        self.state = match std::mem::replace(&mut self.state, Progress::Done(Reply::Nil)) {
            Progress::Running(txn) => txn.on_answer((0, ticket), answer, &mut context),
            state => state,
        };
    }

    /// Returns the outcome, or `None` if the transaction is still in progress.
    pub fn result(&self) -> Option<Answer> {
        let Progress::Done(reply) = &self.state else { return None };
        Some(Answer::Reply(reply.clone()).with_logged_failure())
    }
}

/// Returns a context whose clock stands still, so that only the caller's deadline ends the retries.
fn context<'a>(
    ids: &'a mut RequestIds,
    host: &'a dyn Host,
    requests: &'a mut Vec<Request>,
) -> Context<'a> {
    Context { ids, host, now: Instant(0), reply_bytes_max: usize::MAX, requests }
}
