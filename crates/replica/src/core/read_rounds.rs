//! The submission of [read rounds](crate::routing::read_rounds), and the delivery of their answers.

use kontiki_commands::command::read_round::ValidatedRun;
use kontiki_routing::{Caller, Failure, RequestBody, Response, Target};

use super::Core;
use super::internal::InternalCaller;
use crate::routed_request::Routed;
use crate::routing::read_rounds::{ReadRounds, RoundContext};

impl Core {
    /// Starts a connection's validated run.
    pub(super) fn start_validated_run(&mut self, caller: Caller, run: &ValidatedRun) {
        if self.read_rounds.len() >= self.config.waiting_max {
            return self.answer(caller, Response::Failed(Failure::Overloaded));
        }
        self.context.load.count_validated(run);
        self.with_read_rounds(|rounds, context| rounds.start(caller, run, context));
    }

    /// Submits the rounds that may be sent.
    #[inline]
    pub(super) fn send_read_rounds(&mut self) {
        while self.read_rounds.is_due()
            && let Some((id, read, deadline)) = self.read_rounds.next_round()
        {
            let caller = self.internal.register(InternalCaller::ReadRound(id));
            let (to, request) = (Target::Group(id.group), RequestBody::Read(read));
            self.submit(id.group, Routed { caller, to, request, deadline, attempts: 0 });
        }
    }

    /// Returns whether a request is one of this node's own rounds.
    pub(super) fn is_read_round(&self, caller: Caller) -> bool {
        caller.is_internal()
            && matches!(self.internal.get(caller.ticket), Some(InternalCaller::ReadRound(_)))
    }

    /// Runs `action` on the rounds, and answers the runs that it ends.
    pub(super) fn with_read_rounds(
        &mut self,
        action: impl FnOnce(&mut ReadRounds, RoundContext<'_>),
    ) {
        let owner_of = &|slot| self.context.gossip.owner(Target::Slot(slot));
        let (now, timeout) = (self.context.now, self.config.request_timeout);
        action(&mut self.read_rounds, RoundContext { now, timeout, owner_of });
        for (caller, answer) in self.read_rounds.take_answers() {
            self.answer(caller, answer);
        }
    }
}
