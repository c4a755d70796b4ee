//! The start of a backlog's next run.

use kontiki_commands::command::Parsed;
use kontiki_routing::{Request, RequestBody, RoutingTable};
use kontiki_types::Slot;

use super::{Backlog, RunKind};
use crate::connection::Connection;
use crate::connection::args::is_whole_keyspace;
use crate::connection::operation::Progress;
use crate::connection::operation::reads::Reads;
use crate::connection::operation::waiters::WaiterCheck;
use crate::connection::plan::RequestPlanner;
use crate::connection::plan::run::{ReadPath, RunPlan};
use crate::connection::queue::item::CommandState;
use crate::host::Host;

impl Connection {
    /// Starts the commands whose predecessors have all been answered.
    pub(crate) fn start_runs(&mut self, host: &dyn Host, requests: &mut Vec<Request>) {
        let is_due = |backlog: &Backlog| !backlog.has_requests() && !backlog.commands.is_empty();
        loop {
            for index in 0..self.backlogs.all.len() {
                while is_due(&self.backlogs.all[index]) {
                    self.start_run(index, host, requests);
                    if !self.backlogs.all[index].has_requests() {
                        self.flush(Some(host));
                    }
                }
            }
            let backlogs = &mut self.backlogs;
            match backlogs.next.take_if(|_| backlogs.all.iter().all(Backlog::is_idle)) {
                Some((command, scope)) => backlogs.push_to(command, scope),
                None => break,
            }
        }
        self.backlogs.is_full = self.backlogs.all.iter().any(|it| it.commands.is_full());
        self.backlogs.sent = self.backlogs.all.iter().map(Backlog::sent).sum();
    }

    #[inline(never)]
    fn start_run(&mut self, index: usize, host: &dyn Host, requests: &mut Vec<Request>) {
        self.backlogs.all[index].stamp = None;
        if self.client.user().is_some() && !self.renew_permits(index, host) {
            return;
        }
        self.use_stamp_of(index);
        let (routing, before) = (host.routing_table(), requests.len());
        let planner = self.planner(&routing, host);
        let Backlog { commands, read_path, reply_bytes, .. } = &mut self.backlogs.all[index];
        let path = std::mem::take(read_path);
        let is_run_of_one =
            || commands.first_candidate().is_some_and(|first| planner.is_run_of_one(first, path));
        let plan = match planner.run(commands.candidates(), path) {
            RunPlan::Alone if is_run_of_one() => RunPlan::Reads(1),
            plan => plan,
        };
        match plan {
            RunPlan::Alone => self.start_alone(index, &planner, host, requests),
            RunPlan::Reads(length) => {
                let reply_bytes = (path != ReadPath::Direct).then_some(*reply_bytes);
                let reads = Reads::new(commands.iter().take(length), &routing, reply_bytes);
                if reads.len() > 1 || reads.len() == 1 && is_run_of_one() {
                    return self.backlogs.send_reads(index, reads, routing.is_sharded(), requests);
                }
                self.start_alone(index, &planner, host, requests);
            }
            RunPlan::Logged(length, slot) => {
                let Some((check, bodies)) =
                    WaiterCheck::new(commands.iter().take(length), &routing)
                else {
                    return self.start_logged(index, length, slot, host, requests);
                };
                return self.backlogs.send(
                    index,
                    length,
                    RunKind::WaiterCheck(check, slot),
                    bodies,
                    requests,
                );
            }
        }
        self.backlogs.all[index].adapt_bytes(&requests[before..]);
    }

    pub(super) fn start_logged(
        &mut self,
        index: usize,
        length: usize,
        slot: Slot,
        host: &dyn Host,
        requests: &mut Vec<Request>,
    ) {
        let routing = host.routing_table();
        self.record_writes(index, length, &routing);
        let commands = &mut self.backlogs.all[index].commands;
        match self.request_ids.assign_run(
            commands.iter().take(length).map(|it| &it.command),
            slot,
            host,
        ) {
            Ok(write) => {
                self.backlogs.send(
                    index,
                    length,
                    RunKind::Logged(write.seq, slot),
                    [(routing.target(slot), RequestBody::Write(write))],
                    requests,
                );
            }
            // The encoding is much larger than the arguments.
            Err(_) => commands.limit_length(length / 2),
        }
    }

    fn start_alone(
        &mut self,
        index: usize,
        planner: &RequestPlanner<'_>,
        host: &dyn Host,
        requests: &mut Vec<Request>,
    ) {
        self.record_writes(index, 1, planner.routing);
        let backlog = &mut self.backlogs.all[index];
        let first = backlog.commands.pop();
        backlog.commands.adapt_length(1, 1);
        backlog.slot = first
            .slot
            .or_else(|| Some(first.owner(planner.routing)?.slot))
            .filter(|_| first.may_join_run);
        backlog.alone = first.permit.is_some().then(|| Box::new(first.clone()));
        self.plan_probe(index, &first.command);
        let (plan, before) = (planner.alone(first.command, first.slot), requests.len());
        let progress = plan.start(first.ticket, &mut self.context(host, requests));
        self.advance_probe(index, &progress, &mut requests[before..]);
        self.set_progress(index, first.ticket, progress);
    }

    /// Puts an operation, or its reply, into the reply queue.
    pub(super) fn set_progress(&mut self, index: usize, ticket: u64, progress: Progress) {
        let state = match progress {
            Progress::Running(operation) => {
                self.backlogs.all[index].has_operation = true;
                CommandState::Running(index, operation)
            }
            Progress::Done(reply) => {
                self.backlogs.all[index].alone.take_if(|alone| alone.ticket == ticket);
                CommandState::Ready(reply)
            }
        };
        self.queue.set_state(ticket, state, self.accounting.now());
    }

    /// Records the groups that a backlog's first `length` commands write to, for `WAIT`.
    fn record_writes(&mut self, index: usize, length: usize, routing: &RoutingTable) {
        let commands = self.backlogs.all[index].commands.iter().take(length);
        for write in commands.take_while(|_| routing.is_sharded()).filter(|it| !it.is_read()) {
            write.each_slot(|slot| self.cluster.record_write(routing, slot));
            if !write.may_join_run
                && (is_whole_keyspace(&write.command)
                    || matches!(&write.command, Parsed::Write(it) if it.covers_keyspace()))
            {
                self.cluster.record_writes(routing.owners());
            }
        }
    }
}
