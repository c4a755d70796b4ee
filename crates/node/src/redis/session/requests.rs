//! The request path, from the input buffer to the event loop.

use kontiki_resp::RequestParse;
use kontiki_routing::{Failure, RETENTION_MILLIS, RequestBody, Response, renew_deadline};
use kontiki_types::LogTime;

use super::Session;
use crate::input::{Input, LoopInput};
use crate::runtime::clock;

/// The maximum number of requests for which an idle connection keeps space.
const BATCH_CAPACITY_MAX: usize = 32;

/// The output to accumulate before writing to the socket.
const OUTPUT_BYTES: usize = 1 << 20;

impl Session {
    /// Parses and dispatches as many buffered requests as allowed. Returns whether no complete
    /// request remains.
    pub(super) fn parse(&mut self) -> bool {
        if self.is_steady && self.input.is_empty() {
            return true;
        }
        let is_starved = self.parse_all();
        self.connection.uncork(&*self.node, &mut self.requests);
        // The arguments reference the input buffer, and would prevent its reuse.
        self.args.clear();
        is_starved
    }

    fn parse_all(&mut self) -> bool {
        while self.can_accept() && self.connection.output().len() < OUTPUT_BYTES {
            let buffered = self.input.len();
            match self.parser.parse(&mut self.input, &mut self.args) {
                RequestParse::Incomplete => return true,
                RequestParse::Request => {
                    self.input_charge
                        .add_request(buffered - self.input.len(), &self.outbox.account);
                    let hot_keys = &self.node.local.recorder.hot_keys;
                    if hot_keys.is_sampling() && self.connection.is_authenticated() {
                        hot_keys.observe(self.connection.description().database, &self.args);
                    }
                    if !self.input.is_empty() {
                        self.connection.cork();
                    }
                    self.connection.command(&self.args, &*self.node, &mut self.requests);
                    self.parser.set_authenticated(self.connection.is_authenticated());
                    if self.input.is_empty() {
                        return true;
                    }
                }
                RequestParse::Invalid(error) => {
                    self.connection.protocol_error(&error.to_string());
                    return true;
                }
            }
        }
        false
    }

    /// Submits the pending requests to the event loop as one batch, as far as flow control admits them.
    pub(super) fn submit(&mut self) {
        if self.requests.is_empty() {
            return;
        }
        let at = clock::now();
        let routing = || self.node.local.routing_table();
        let has_waited = self.writes.is_waiting();
        let admitted = self.writes.admit(&self.requests, &self.node.connections.flow, routing, at);
        if admitted == 0 {
            return;
        }
        if has_waited {
            self.renew_deadlines();
        }
        let connection = self.connection.id();
        // The next batch is likely to be as large as this one.
        let mut next = Vec::with_capacity(self.requests.len().min(BATCH_CAPACITY_MAX));
        if admitted < self.requests.len() {
            next.extend(self.requests.drain(admitted..));
        }
        self.deferred.track(&self.requests);
        let requests = std::mem::replace(&mut self.requests, next);
        let at = self.queue_sampler.is_due().then_some(at);
        self.node.local.events.send(match at {
            None => Input::Requests { connection, requests }.into(),
            Some(at) => LoopInput::SampledRequests { connection, requests, at },
        });
    }

    /// Gives the writes that have waited for flow control their whole retry window. The queue has no
    /// time limit, and none of them has left this task.
    #[cold]
    fn renew_deadlines(&mut self) {
        let now = self.node.local.log_time();
        let due = LogTime(now.0.saturating_add(RETENTION_MILLIS));
        for request in &mut self.requests {
            if let RequestBody::Write(write) = &mut request.body {
                renew_deadline(&mut write.proposal, now, due);
            }
        }
    }

    /// Fails the write that waits for flow control, if its group has stayed unavailable.
    #[cold]
    pub(super) fn expire_write(&mut self) {
        let local = &self.node.local;
        if self.writes.expire(&local.routing_table(), local.settings.request_timeout, clock::now())
        {
            let (ticket, failure) = (self.requests.remove(0).ticket, Failure::Unavailable);
            self.renew_deadlines();
            self.connection.answer(
                ticket,
                Response::Failed(failure),
                &*self.node,
                &mut self.requests,
            );
        }
    }
}
