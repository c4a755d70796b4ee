//! The start of a connection's next run.

use kontiki_kv::command::Parsed;
use kontiki_types::Slot;

use super::RunKind;
use super::backlog::Waiting;
use super::plan::RunPlan;
use super::reads::Reads;
use super::waiters::WaiterCheck;
use crate::connection::pipeline::order::OrderScope;
use crate::connection::txn::coordinated::transaction;
use crate::connection::{CommandState, Connection, Step};
use crate::host::Host;
use crate::routing_table::RoutingTable;
use crate::types::{Ask, FIRST_GROUP, Request, Target};

impl Connection {
    /// Starts the commands whose predecessors have all been answered.
    pub(crate) fn advance_runs(&mut self, host: &dyn Host, requests: &mut Vec<Request>) {
        while self.runs.is_enabled && !self.runs.is_corked && self.runs.in_flight.is_none() {
            let before = requests.len();
            if matches!(self.queue.front().map(|item| &item.state), Some(CommandState::Waiting)) {
                self.start_run(host, requests);
                self.runs.started(&requests[before..]);
            } else if self.queue.is_empty() && self.queue.held().is_some() {
                self.submit_held(host, requests);
            } else if self.runs.barrier.is_some() && self.is_drained() {
                let args = self.runs.barrier.take().unwrap_or_default();
                self.dispatch(&args, host, requests);
            } else {
                return;
            }
            self.flush(Some(host));
        }
    }

    fn start_run(&mut self, host: &dyn Host, requests: &mut Vec<Request>) {
        let routing = host.routing_table();
        let planner = self.run_planner(&routing, host);
        match planner.plan(&self.runs.backlog, std::mem::take(&mut self.runs.read_path)) {
            RunPlan::Alone => self.start_alone(&routing, host, requests),
            RunPlan::Reads(length) => {
                match Reads::new(
                    self.runs.backlog.iter().take(length),
                    &routing,
                    planner.has_runs(),
                ) {
                    reads if reads.len() > 1 => self.runs.send_reads(reads, &routing, requests),
                    _ => self.start_alone(&routing, host, requests),
                }
            }
            RunPlan::Logged(length, slot) => {
                match WaiterCheck::new(self.runs.backlog.iter().take(length), &routing) {
                    Some((check, asks)) => {
                        self.runs.send((length, RunKind::WaiterCheck(check, slot)), asks, requests)
                    }
                    None => self.start_logged((length, slot), &routing, host, requests),
                }
            }
            RunPlan::Chain(length, slot) => {
                self.record_writes(length, &routing);
                self.start_chain(length, target(slot, &routing), host, requests);
            }
        }
    }

    pub(super) fn start_logged(
        &mut self,
        (length, slot): (usize, Slot),
        routing: &RoutingTable,
        host: &dyn Host,
        requests: &mut Vec<Request>,
    ) {
        self.record_writes(length, routing);
        let commands = self.runs.backlog.iter().take(length).map(|it| &it.command);
        match self.request_ids.assign_run(commands, slot, host) {
            Ok(write) => {
                let run = (length, RunKind::Logged(write.seq, slot));
                self.runs.send(run, [(target(slot, routing), Ask::Write(write))], requests);
            }
            // The encoding is much larger than the arguments.
            Err(_) => self.runs.backlog.limit_length(length / 2),
        }
    }

    fn start_alone(
        &mut self,
        routing: &RoutingTable,
        host: &dyn Host,
        requests: &mut Vec<Request>,
    ) {
        let Waiting { command, slot, ticket, .. } = self.pop_waiting();
        self.runs.backlog.adapt_length(1, 1);
        let commands = match &command {
            Parsed::Write(write) => transaction(write).map(<[Parsed]>::to_vec),
            Parsed::Read(_) => None,
        };
        let step = match commands {
            Some(commands) => {
                let (plan, slot) = self.planner(routing, host).exec(Vec::new(), commands);
                self.follow_exec(plan, slot, routing)
            }
            None => {
                let scope = OrderScope::in_slot(&command, slot);
                self.follow(self.planner(routing, host).command(command, slot), scope, routing)
            }
        };
        let state = match step {
            Step::Hold(held) => self.start(held, ticket, host, requests).0,
            Step::Reply(reply) => CommandState::Ready(reply),
            _ => unreachable!("a plan is a reply or a request"),
        };
        self.set_state(ticket, state);
    }

    fn start_chain(
        &mut self,
        length: usize,
        to: Target,
        host: &dyn Host,
        requests: &mut Vec<Request>,
    ) {
        let scope = match to {
            Target::Slot(slot) => OrderScope::Coordinated(slot),
            _ => OrderScope::Chain,
        };
        self.runs.backlog.adapt_length(length, length);
        self.runs.last_target = Some(to);
        for _ in 0..length {
            let Waiting { command: Parsed::Write(write), ticket, .. } = self.pop_waiting() else {
                unreachable!("a chain has only writes")
            };
            let state = match self.sequence_write(&write, scope, to, host) {
                Ok(write) => {
                    let seq = write.seq;
                    requests.push(Request { ticket, to, ask: Ask::Write(write) });
                    CommandState::Writing(scope, seq)
                }
                Err(refusal) => CommandState::Ready(refusal),
            };
            self.set_state(ticket, state);
        }
    }

    /// Records the groups that the first `length` commands write to, for `WAIT`.
    fn record_writes(&mut self, length: usize, routing: &RoutingTable) {
        let writes = self.runs.backlog.iter().take(length).filter(|waiting| !waiting.is_read());
        for waiting in writes.take_while(|_| routing.is_sharded()) {
            waiting.each_slot(|slot| self.cluster.record_write(routing, slot));
        }
    }

    pub(super) fn pop_waiting(&mut self) -> Waiting {
        self.runs.backlog.pop().expect("a run is no longer than the backlog")
    }

    pub(super) fn set_state(&mut self, ticket: u64, state: CommandState) {
        let (_, item) = self.queue.find_mut(ticket).expect("a waiting command has an item");
        item.state = state;
        item.record.end(self.accounting.now());
    }
}

fn target(slot: Slot, routing: &RoutingTable) -> Target {
    if routing.is_sharded() { Target::Slot(slot) } else { Target::Group(FIRST_GROUP) }
}
