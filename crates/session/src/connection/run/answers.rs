//! The answers to a run: its next round, the replies of its prefix, or its failure.

use kontiki_kv::Reply;
use kontiki_kv::command::{Parsed, Write};
use kontiki_types::{GroupId, Slot};

use super::backlog::Waiting;
use super::plan::ReadPath;
use super::reads::ReadsResult;
use super::{Run, RunKind};
use crate::connection::{CommandState, Connection, error};
use crate::host::Host;
use crate::types::{Answer, Failure, Request, Target};

/// The number of reads below which a run that ends in a conflict has made too little progress.
const PROGRESS_MIN: usize = 16;

/// The number of such runs in a row after which reads take locks.
const CONFLICTS_MAX: u32 = 2;

impl Connection {
    /// Handles the answer to a request of a run, unless it is a late one.
    pub(crate) fn on_run_answer(
        &mut self,
        ticket: u64,
        answer: Answer,
        host: &dyn Host,
        requests: &mut Vec<Request>,
    ) {
        let index_in = |run: &Run| ticket.wrapping_sub(run.first_ticket) as usize;
        let is_awaited = |run: &mut Run| run.unanswered.get(index_in(run)) == Some(&true);
        let Some(mut run) = self.runs.in_flight.take_if(is_awaited) else { return };
        let index = index_in(&run);
        run.unanswered[index] = false;
        match run.kind {
            RunKind::Logged(seq, slot) => {
                self.request_ids.complete(seq);
                self.end_logged_run((run.length, slot), answer, host);
            }
            RunKind::WaiterCheck(mut check, slot) => {
                check.accept(index, &answer);
                if run.unanswered.contains(&true) {
                    self.runs.in_flight =
                        Some(Run { kind: RunKind::WaiterCheck(check, slot), ..run });
                } else if let Some(end) = check.end() {
                    // The shorter run may need another coordinator, or none.
                    self.runs.backlog.limit_length(end);
                } else {
                    let before = requests.len();
                    self.start_logged((run.length, slot), &host.routing_table(), host, requests);
                    self.runs.started(&requests[before..]);
                }
            }
            RunKind::Reads(mut reads) => {
                reads.accept(index, answer);
                if run.unanswered.contains(&true) {
                    self.runs.in_flight = Some(Run { kind: RunKind::Reads(reads), ..run });
                } else if reads.next_round() {
                    self.runs.send_reads(reads, &host.routing_table(), requests);
                } else {
                    self.end_reads(run.length, reads.finish(), host);
                }
            }
        }
        self.flush(Some(host));
    }

    fn end_logged_run(&mut self, (length, slot): (usize, Slot), answer: Answer, host: &dyn Host) {
        let failure = match answer.with_logged_failure() {
            Answer::Reply(Reply::Array(replies)) if replies.len() <= length => {
                self.runs.backlog.adapt_length(replies.len(), length);
                if replies.len() < length {
                    self.runs.read_path = ReadPath::Unlogged;
                }
                return self.complete(replies, host);
            }
            // No copy can take effect, and not every command need meet this limit.
            Answer::Failed(
                Failure::OutOfMemory | Failure::StorageFull | Failure::TooLarge | Failure::NotHere,
            ) => return self.runs.backlog.adapt_length(0, length),
            Answer::Failed(failure) if failure.was_not_applied() => failure,
            Answer::Failed(_) | Answer::Reply(_) => Failure::Unknown,
        };
        // A read has no effect, whatever became of its entry.
        let reply = |waiting: &Waiting| match failure {
            Failure::Unknown if is_read_only(&waiting.command) => {
                error(Failure::Unavailable.line())
            }
            failure => error(failure.line()),
        };
        let replies = self.runs.backlog.iter().take(length).map(reply).collect();
        self.complete(replies, host);
        self.fail_backlog(host.routing_table().owner(slot), failure, host);
    }

    fn end_reads(&mut self, length: usize, result: ReadsResult, host: &dyn Host) {
        let ReadsResult { replies, has_conflict, failures } = result;
        let runs = &mut self.runs;
        let is_contended = has_conflict && replies.len() < PROGRESS_MIN.min(length);
        runs.conflicts = if is_contended { runs.conflicts + 1 } else { 0 };
        if runs.conflicts >= CONFLICTS_MAX {
            runs.read_path = ReadPath::Logged;
        }
        // Keep the length for the run that takes locks, unless it turns out that none can.
        if !is_contended || runs.conflicts > CONFLICTS_MAX {
            runs.backlog.adapt_length(replies.len(), length);
        }
        self.complete(replies, host);
        failures
            .into_iter()
            .for_each(|(group, failure)| self.fail_backlog(Some(group), failure, host));
    }

    /// Answers the first commands of the backlog.
    fn complete(&mut self, replies: Vec<Reply>, host: &dyn Host) {
        host.record_run(replies.len());
        let written = self.write_through(&replies, host);
        let mut index = 0;
        for mut reply in replies.into_iter().skip(written) {
            let waiting = self.pop_waiting();
            if waiting.may_be_split() {
                reply = self.queue.limit_size(reply);
            }
            // Skip the local commands in between.
            while let Some(item) = self.queue.get_mut(index) {
                index += 1;
                if item.ticket == waiting.ticket {
                    item.state = CommandState::Ready(reply);
                    item.record.end(self.accounting.now());
                    break;
                }
            }
        }
    }

    /// Writes the first replies straight to the output, as far as their commands are at the front of
    /// the queue and need nothing else from [`Connection::flush`]. Returns their number.
    fn write_through(&mut self, replies: &[Reply], host: &dyn Host) -> usize {
        if self.client.has_pending_select() {
            return 0;
        }
        let commands = self.runs.backlog.iter().take_while(|waiting| !waiting.may_be_split());
        let answers = commands.map(|waiting| waiting.ticket).zip(replies);
        let written = self.queue.write_through(answers, self.accounting.now());
        if written == 0 {
            return 0;
        }
        let records = self.queue.iter().map(|item| &item.record);
        self.accounting.report_run(records.zip(&replies[..written]), &self.client, host);
        self.queue.discard(written);
        self.runs.backlog.discard(written);
        self.trim_arguments();
        written
    }

    /// Handles the final reply to a command outside a run, if others wait for it.
    pub(crate) fn on_lone_reply(&mut self, reply: &Reply, host: &dyn Host) {
        let (Reply::Error(line), Some(_)) = (reply, self.runs.backlog.front()) else { return };
        // A script can reply with any text, but cannot take this long.
        let waited = self.queue.front().map(|item| item.record.elapsed(host.now()));
        if let Some(failure) = Failure::from_line(line)
            && waited >= Some(host.request_timeout() / 2)
        {
            let group = match self.runs.last_target {
                Some(Target::Slot(slot)) => host.routing_table().owner(slot),
                Some(Target::Group(group) | Target::Replica(group)) => Some(group),
                None => None,
            };
            self.fail_backlog(group, failure, host);
        }
    }

    /// After a timeout, fails the waiting commands of `group`, or those that span groups if it is
    /// `None`. They would otherwise time out one after the other.
    fn fail_backlog(&mut self, group: Option<GroupId>, failure: Failure, host: &dyn Host) {
        if !matches!(failure, Failure::Unavailable | Failure::Unknown) {
            return;
        }
        let routing = host.routing_table();
        let is_affected = |waiting: &Waiting| {
            let mut is_involved = false;
            waiting.each_slot(|slot| is_involved |= routing.owner(slot) == group);
            is_involved || waiting.group(&routing) == group
        };
        for ticket in self.runs.backlog.remove(is_affected) {
            self.set_state(ticket, CommandState::Ready(error(Failure::Unavailable.line())));
        }
    }
}

fn is_read_only(command: &Parsed) -> bool {
    match command {
        Parsed::Read(_) => true,
        Parsed::Write(Write::Exec { commands, .. }) => commands.iter().all(is_read_only),
        Parsed::Write(_) => false,
    }
}
