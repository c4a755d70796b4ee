//! The probes of the writes that a backlog sends alone.

use kontiki_commands::command::Parsed;
use kontiki_routing::{Failure, Request, Response};

use crate::connection::Connection;
use crate::connection::operation::probe::{ProbedWrite, WriteKind};
use crate::connection::operation::{Operation, Progress};
use crate::connection::queue::item::CommandState;
use crate::host::Host;

impl Connection {
    /// Decides whether a backlog probes the command that it is about to send alone.
    pub(super) fn plan_probe(&mut self, index: usize, command: &Parsed) {
        let Parsed::Write(write) = command else { return };
        let probed = |kind| ProbedWrite::new(kind, self.probe_policy.should_probe(kind));
        self.backlogs.all[index].probed = WriteKind::of(write).map(probed);
    }

    /// Follows a step of that command, which has made `requests`.
    #[inline]
    pub(crate) fn advance_probe(
        &mut self,
        index: usize,
        progress: &Progress,
        requests: &mut [Request],
    ) {
        let slot = &mut self.backlogs.all[index].probed;
        let Some(probed) = slot else { return };
        match progress {
            Progress::Running(Operation::Single(_) | Operation::Coordinated(_)) => {
                return probed.intercept(requests);
            }
            Progress::Running(_) => {}
            Progress::Done(_) => self.probe_policy.record(probed.kind, probed.had_no_effect()),
        }
        *slot = None;
    }

    /// Handles the answer to the probe of the write with this ticket. Returns it as the write's
    /// answer, or else sends the write.
    pub(crate) fn on_probe_answer(
        &mut self,
        ticket: u64,
        mut answer: Response,
        host: &dyn Host,
        requests: &mut Vec<Request>,
    ) -> Option<Response> {
        if let CommandState::Running(index, _) = self.queue.find_mut(ticket)?.state
            && self.has_stale_permit(index, host)
        {
            // No group has checked the probe's rights, but one will check the write's.
            answer = Response::Failed(Failure::StaleRights);
        }
        self.probed_write(ticket)?.on_answer(answer, requests)
    }

    /// Handles the hint that the write with this ticket has had no effect.
    pub(crate) fn on_no_effect(&mut self, ticket: u64) {
        self.probed_write(ticket).into_iter().for_each(ProbedWrite::on_hint);
    }

    fn probed_write(&mut self, ticket: u64) -> Option<&mut ProbedWrite> {
        let CommandState::Running(index, _) = self.queue.find_mut(ticket)?.state else {
            return None;
        };
        self.backlogs.all[index].probed.as_mut()
    }
}
