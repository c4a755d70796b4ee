//! The answers to a run: its next round, the replies of its prefix, or its failure.

use kontiki_routing::{FIRST_GROUP, Failure, Request, Response};
use kontiki_types::{GroupId, Slot};
use kontiki_values::Reply;

use super::{Run, RunKind};
use crate::connection::Connection;
use crate::connection::data_command::{DataCommand, is_read_only};
use crate::connection::operation::Progress;
use crate::connection::operation::reads::ReadsResult;
use crate::connection::plan::run::ReadPath;
use crate::connection::queue::item::CommandState;
use crate::connection::reply::errors::error;
use crate::connection::reply::size::{limit_size, reply_bytes};
use crate::host::Host;

/// The number of reads below which a run that ends in a conflict has made too little progress.
const PROGRESS_MIN: usize = 16;

/// The number of such runs in a row after which reads take locks.
const CONFLICTS_MAX: u32 = 2;

impl Connection {
    /// Handles the answer to a request of a run, unless it is a late one.
    pub(crate) fn on_run_answer(
        &mut self,
        ticket: u64,
        answer: Response,
        host: &dyn Host,
        requests: &mut Vec<Request>,
    ) {
        let part_in = |run: &Run| ticket.wrapping_sub(run.first_ticket) as usize;
        let is_awaited = |run: &mut Run| run.unanswered.get(part_in(run)) == Some(&true);
        let mut backlogs = self.backlogs.all.iter_mut().enumerate();
        let Some((index, mut run)) =
            backlogs.find_map(|(at, it)| Some((at, it.run.take_if(is_awaited)?)))
        else {
            return;
        };
        let (part, backlog) = (part_in(&run), &mut self.backlogs.all[index]);
        run.unanswered[part] = false;
        match run.kind {
            RunKind::Logged(seq, slot) => {
                self.request_ids.complete(seq);
                self.end_logged_run(index, run.length, slot, answer, host);
            }
            RunKind::WaiterCheck(mut check, slot) => {
                check.accept(part, &answer);
                if run.unanswered.contains(&true) {
                    backlog.run = Some(Run { kind: RunKind::WaiterCheck(check, slot), ..run });
                } else if let Some(end) = check.end() {
                    // The shorter run may need another coordinator, or none.
                    backlog.commands.limit_length(end);
                } else {
                    self.use_stamp_of(index);
                    self.start_logged(index, run.length, slot, host, requests);
                }
            }
            RunKind::Reads(mut reads) => {
                reads.accept(part, answer);
                if run.unanswered.contains(&true) {
                    backlog.run = Some(Run { kind: RunKind::Reads(reads), ..run });
                } else if reads.next_phase() {
                    self.backlogs.send_reads(
                        index,
                        reads,
                        host.routing_table().is_sharded(),
                        requests,
                    );
                } else if self.client.user().is_none() || !self.has_stale_permit(index, host) {
                    // Otherwise the commands are still in the backlog, and start over.
                    self.end_reads(index, run.length, reads.finish(), host);
                }
            }
        }
    }

    fn end_logged_run(
        &mut self,
        index: usize,
        length: usize,
        slot: Slot,
        answer: Response,
        host: &dyn Host,
    ) {
        let failure = match answer.with_logged_failure() {
            Response::Reply(Reply::Array(replies)) if replies.len() <= length => {
                self.backlogs.all[index].commands.adapt_length(replies.len(), length);
                if replies.len() < length {
                    self.backlogs.all[index].read_path = ReadPath::Direct;
                }
                return self.complete(index, replies, host);
            }
            // The commands are checked again before the next run.
            Response::Failed(Failure::StaleRights) => return,
            // No copy can take effect, and not every command need meet this limit.
            Response::Failed(
                Failure::OutOfMemory | Failure::StorageFull | Failure::TooLarge | Failure::NotHere,
            ) => return self.backlogs.all[index].commands.adapt_length(0, length),
            Response::Failed(failure) if failure.was_not_applied() => failure,
            Response::Failed(_) | Response::Reply(_) => Failure::Unknown,
        };
        // A read has no effect, whatever became of its entry.
        let reply = |waiting: &DataCommand| match failure {
            Failure::Unknown if is_read_only(&waiting.command) => {
                error(Failure::Unavailable.line())
            }
            failure => error(failure.line()),
        };
        let replies = self.backlogs.all[index].commands.iter().take(length).map(reply).collect();
        self.complete(index, replies, host);
        self.fail_backlog(index, host.routing_table().owner(slot), failure, host);
    }

    fn end_reads(&mut self, index: usize, length: usize, result: ReadsResult, host: &dyn Host) {
        let ReadsResult { replies, has_conflict, is_skipped, reply_bytes, unavailable } = result;
        let backlog = &mut self.backlogs.all[index];
        backlog.reply_bytes = reply_bytes.unwrap_or(backlog.reply_bytes);
        if is_skipped {
            // The conflicts still count, or skips between them could starve the reads.
            backlog.read_path = ReadPath::Direct;
        } else {
            let is_contended = has_conflict && replies.len() < PROGRESS_MIN.min(length);
            backlog.conflicts = if is_contended { backlog.conflicts + 1 } else { 0 };
            if backlog.conflicts >= CONFLICTS_MAX {
                backlog.read_path = ReadPath::Logged;
            }
            // Keep the length for the run that takes locks, unless it turns out that none can.
            if !is_contended || backlog.conflicts > CONFLICTS_MAX {
                backlog.commands.adapt_length(replies.len(), length);
            }
        }
        self.complete(index, replies, host);
        for group in unavailable {
            self.fail_backlog(index, Some(group), Failure::Unavailable, host);
        }
    }

    /// Answers the first commands of the backlog.
    fn complete(&mut self, index: usize, replies: Vec<Reply>, host: &dyn Host) {
        host.record_run(replies.len());
        let written = self.write_through(index, &replies, host);
        for mut reply in replies.into_iter().skip(written) {
            let waiting = self.backlogs.all[index].commands.pop();
            if waiting.may_be_split() {
                reply = limit_size(reply, self.queue.reply_bytes_max());
            }
            self.queue.set_state(waiting.ticket, CommandState::Ready(reply), self.accounting.now());
        }
    }

    /// Writes the first replies straight to the output, as far as their commands are at the front of
    /// the queue and need nothing else from [`Connection::flush`]. Returns their number.
    fn write_through(&mut self, index: usize, replies: &[Reply], host: &dyn Host) -> usize {
        if self.client.has_pending_select() {
            return 0;
        }
        let commands =
            self.backlogs.all[index].commands.iter().take_while(|waiting| !waiting.may_be_split());
        let answers = commands.map(|waiting| waiting.ticket).zip(replies);
        let written = self.queue.write_through(answers, self.accounting.now());
        if written == 0 {
            return 0;
        }
        let records = self.queue.iter().map(|item| &item.record);
        self.accounting.report_run(records.zip(&replies[..written]), &self.client, host);
        self.queue.discard(written);
        self.backlogs.all[index].commands.discard(written);
        self.trim_arguments();
        written
    }

    /// Handles a step of a command outside a run.
    pub(crate) fn on_progress(
        &mut self,
        index: usize,
        ticket: u64,
        progress: Progress,
        host: &dyn Host,
    ) {
        if let Progress::Done(reply) = &progress
            && self.backlogs.all[index].alone.is_some()
            && self.repeat_if_overtaken(index, reply, host)
        {
            self.backlogs.all[index].has_operation = false;
            return self.queue.set_state(ticket, CommandState::Waiting, self.accounting.now());
        }
        // A script can reply with any text, but cannot take this long.
        if let Progress::Done(Reply::Error(line)) = &progress
            && let Some(failure) = Failure::from_line(line)
            && let Some(item) = self.queue.find_mut(ticket)
            && item.record.elapsed(host.now()) >= host.request_timeout() / 2
        {
            let routing = host.routing_table();
            let group = match self.backlogs.all[index].slot {
                Some(slot) => routing.owner(slot),
                None => (!routing.is_sharded()).then_some(FIRST_GROUP),
            };
            self.fail_backlog(index, group, failure, host);
        }
        let backlog = &mut self.backlogs.all[index];
        backlog.has_operation = false;
        // A round may have skipped the command for its size, and should not be tried with the next.
        if let (Progress::Done(reply), None) = (&progress, backlog.slot) {
            backlog.reply_bytes = backlog.reply_bytes.max(reply_bytes(reply));
        }
        self.set_progress(index, ticket, progress);
    }

    /// After a timeout, fails the waiting commands of `group`, or those that span groups if it is
    /// `None`. They would otherwise time out one after the other.
    fn fail_backlog(
        &mut self,
        index: usize,
        group: Option<GroupId>,
        failure: Failure,
        host: &dyn Host,
    ) {
        if !matches!(failure, Failure::Unavailable | Failure::Unknown) {
            return;
        }
        let routing = host.routing_table();
        let is_affected = |waiting: &DataCommand| {
            let mut is_involved = false;
            waiting.each_slot(|slot| is_involved |= routing.owner(slot) == group);
            waiting.may_join_run && (is_involved || waiting.group(&routing) == group)
        };
        for ticket in self.backlogs.all[index].commands.remove(is_affected) {
            self.set_progress(index, ticket, Progress::Done(error(Failure::Unavailable.line())));
        }
    }
}
