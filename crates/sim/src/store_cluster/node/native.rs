//! The requests of native clients on a simulated node.

use kontiki_commands::command::Write;
use kontiki_commands::legacy_v2::RequestId;
use kontiki_commands::{Body, Proposal};
use kontiki_driver::Input;
use kontiki_routing::{Answer, Ask, Caller, Request, Target};
use kontiki_session::{ConnectionLimits, NativeTxn};

use super::{NATIVE_TXN, NodeOutput, Running};

/// The low bits of a transaction's tickets number its subrequests. The rest is the client's ticket.
const SUBREQUEST_BITS: u32 = 20;

impl Running {
    /// Handles a native client's request, with this node as the gateway.
    pub(in crate::store_cluster) fn on_native_request(
        &mut self,
        ticket: u64,
        to: Target,
        ask: Ask,
    ) {
        let Some((write, request_id)) = transaction(&ask) else {
            let caller = Caller { connection: 0, ticket };
            return self.input(Input::Ask { to, caller, ask });
        };
        if let Some(to) = NativeTxn::target(&write, &self.host.published.routing) {
            let caller = Caller { connection: 0, ticket };
            return self.input(Input::Ask { to, caller, ask });
        }
        let (session, mut requests) = (self.new_client(), Vec::new());
        let (write, limits) = ((write, request_id), ConnectionLimits::default());
        let txn = NativeTxn::begin(session, write, limits, &self.host, &mut requests);
        self.advance_txn(ticket, txn, requests);
    }

    pub(super) fn on_txn_answer(&mut self, ticket: u64, answer: Answer) {
        let (client, ticket) = (ticket >> SUBREQUEST_BITS, ticket & ((1 << SUBREQUEST_BITS) - 1));
        let Some(mut write) = self.native_txns.remove(&client) else { return };
        let mut requests = Vec::new();
        write.answer(ticket, answer, &self.host, &mut requests);
        self.advance_txn(client, write, requests);
    }

    fn advance_txn(&mut self, client: u64, write: NativeTxn, requests: Vec<Request>) {
        if let Some(answer) = write.result() {
            return self.outputs.push(NodeOutput::Answer { ticket: client, answer });
        }
        self.native_txns.insert(client, write);
        for Request { ticket, to, ask } in requests {
            let ticket = client << SUBREQUEST_BITS | ticket;
            let caller = Caller { connection: NATIVE_TXN, ticket };
            self.input(Input::Ask { to, caller, ask });
        }
    }
}

/// Decodes a native client's request as a transaction and its request id, if it is one.
fn transaction(ask: &Ask) -> Option<(Write, RequestId)> {
    let Ask::Write(write) = ask else { return None };
    let Ok(Proposal { body: Body::Write(request), .. }) = Proposal::decode(&write.proposal) else {
        return None;
    };
    let write = Write::decode(&request.command).ok()?;
    matches!(write, Write::Transaction { .. }).then(|| (write, RequestId::of(&request)))
}
