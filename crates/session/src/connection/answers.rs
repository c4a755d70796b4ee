//! The delivery of an answer to the run or the command that owns its ticket.

use kontiki_routing::{Caller, Request, Response};

use super::Connection;
use super::backlog::FIRST_RUN_TICKET;
use super::operation::Progress;
use super::operation::probe::PROBE_TICKET;
use super::pause::is_script_query;
use super::queue::item::CommandState;
use super::step::Continuation;
use crate::host::Host;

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
            let Some(answer) = self.on_probe_answer(ticket, answer, requests) else { return };
            return self.on_answer(ticket, answer, host, requests);
        }
        let Some(item) = self.queue.find_mut(ticket) else { return };
        let first = item.ticket;
        let state = match item.state.take() {
            CommandState::Running(backlog, operation) => {
                let before = requests.len();
                let progress =
                    operation.on_answer(first, ticket, answer, &mut self.context(host, requests));
                self.advance_probe(backlog, &progress, &mut requests[before..]);
                return self.on_progress(backlog, first, progress, host);
            }
            CommandState::Local(operation, then) => {
                let progress =
                    operation.on_answer(first, ticket, answer, &mut self.context(host, requests));
                self.continue_local(progress, then, host)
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
        progress: Progress,
        then: Option<Box<Continuation>>,
        host: &dyn Host,
    ) -> CommandState {
        let reply = match progress {
            Progress::Running(operation) => return CommandState::Local(operation, then),
            Progress::Done(reply) => reply,
        };
        CommandState::Ready(match then.as_deref() {
            None => reply,
            Some(Continuation::Watch(keys)) => self.on_watch_reply(keys, reply),
            Some(Continuation::Users(awaiting)) => self.on_users_reply(awaiting, reply, host),
        })
    }
}
