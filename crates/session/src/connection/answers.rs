//! The delivery of an answer to the run or the command that owns its ticket.

use kontiki_commands::command::record::AwaitRecord;
use kontiki_routing::{Caller, Request, Response};
use kontiki_values::Reply;

use super::Connection;
use super::backlog::FIRST_RUN_TICKET;
use super::operation::Progress;
use super::operation::probe::PROBE_TICKET;
use super::pause::is_script_query;
use super::plan::ask_gateway;
use super::queue::item::CommandState;
use super::step::Continuation;
use crate::host::Host;
use crate::subscriptions::Push;

impl Connection {
    pub(crate) fn on_answer(
        &mut self,
        ticket: u64,
        answer: Response,
        host: &dyn Host,
        requests: &mut Vec<Request>,
    ) {
        if is_script_query(ticket) {
            return self.on_pause_answer(ticket, &answer, host, requests);
        }
        if ticket >= FIRST_RUN_TICKET {
            return self.on_run_answer(ticket, answer, host, requests);
        }
        if ticket >= Caller::NO_EFFECT_TICKET {
            return self.on_no_effect(ticket - Caller::NO_EFFECT_TICKET);
        }
        if let Some(ticket) = ticket.checked_sub(PROBE_TICKET) {
            let Some(answer) = self.on_probe_answer(ticket, answer, host, requests) else { return };
            return self.on_answer(ticket, answer, host, requests);
        }
        let Some(item) = self.queue.find_mut(ticket) else { return };
        let first = item.ticket;
        let state = match item.state.take() {
            CommandState::Running(backlog, operation) => {
                let before = requests.len();
                self.use_stamp_of(backlog);
                let progress =
                    operation.on_answer(first, ticket, answer, &mut self.context(host, requests));
                self.advance_probe(backlog, &progress, &mut requests[before..]);
                return self.on_progress(backlog, first, progress, host);
            }
            CommandState::Local(operation, then) => {
                self.request_ids.rights = self.client.stamp();
                let progress =
                    operation.on_answer(first, ticket, answer, &mut self.context(host, requests));
                self.continue_local(first, progress, then, host, requests)
            }
            CommandState::Blocked(blocked) => {
                item.record.exclude_wait();
                self.on_blocked_answer(blocked, ticket, answer, host, requests)
            }
            // A late duplicate changes nothing.
            state => return item.state = state,
        };
        self.queue.set_state(first, state, self.accounting.now());
    }

    /// Returns the state of a local command after a step of its operation.
    pub(crate) fn continue_local(
        &mut self,
        ticket: u64,
        progress: Progress,
        then: Option<Box<Continuation>>,
        host: &dyn Host,
        requests: &mut Vec<Request>,
    ) -> CommandState {
        let reply = match progress {
            Progress::Running(operation) => return CommandState::Local(operation, then),
            Progress::Done(reply) => reply,
        };
        let is_error = |reply: &Reply| matches!(reply, Reply::Error(_));
        let then = match then.map(|then| *then) {
            None => return CommandState::Ready(reply),
            Some(Continuation::Watch(keys)) => {
                return CommandState::Ready(self.on_watch_reply(&keys, reply));
            }
            Some(Continuation::Users(awaiting)) => {
                match self.on_users_reply(&awaiting, reply, host) {
                    reply if awaiting.is_write && !is_error(&reply) && has_record(host) => {
                        Continuation::UsersSpread(reply)
                    }
                    reply => return CommandState::Ready(reply),
                }
            }
            Some(Continuation::UsersSpread(done)) => {
                return CommandState::Ready(if is_error(&reply) { reply } else { done });
            }
            Some(Continuation::Settings(command)) if !is_error(&reply) => {
                Continuation::SettingsSpread(command)
            }
            Some(Continuation::Settings(command) | Continuation::SettingsSpread(command)) => {
                return CommandState::Ready(self.finish_settings(command, reply, host));
            }
            Some(Continuation::Ping(pong)) => {
                // The client must not trust its cache after the `PONG` if changes may be missing.
                if is_error(&reply) {
                    self.write_push(&Push::Invalidate { keys: None, is_redirected: true });
                }
                return CommandState::Ready(pong);
            }
        };
        let progress =
            ask_gateway(AwaitRecord {}.into()).start(ticket, &mut self.context(host, requests));
        self.continue_local(ticket, progress, Some(Box::new(then)), host, requests)
    }
}

/// Returns whether the node has a cluster record, which no store has at cluster version 6.
fn has_record(host: &dyn Host) -> bool {
    host.users().record_version > 0
}
