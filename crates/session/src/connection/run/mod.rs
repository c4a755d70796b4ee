//! Connection order: commands take effect in the order sent, in runs (docs/internals/pipelines.md).
//!
//! Invariants
//! - A request starts only when its first command is at the front of the reply queue.
//! - Each command in the backlog has a [`CommandState::Waiting`] item in that queue.
//! - A command of a run is sent again only after an answer which proves that it had no effect.

mod backlog;
mod plan;
mod reads;
mod waiters;

use bytes::Bytes;
use kontiki_kv::Reply;
use kontiki_kv::command::run::WriteRun;
use kontiki_kv::command::{Parsed, Write, scripts};
use kontiki_kv::table;
use kontiki_types::{GroupId, Seq, Slot};

use super::pipeline::order::OrderScope;
use super::txn::coordinated::TICKETS_PER_TXN;
use super::{CommandState, Connection, Step, error};
use crate::host::{CrossSlot, Host, PipelineOrder};
use crate::routing_table::RoutingTable;
use crate::types::{Answer, Ask, FIRST_GROUP, Failure, Request, Target};
use backlog::{Backlog, Waiting};
use plan::{ReadPath, RunPlan, RunPlanner, transaction};
use reads::{Reads, ReadsResult};
use waiters::WaiterCheck;

/// First ticket of the range reserved for runs.
pub(super) const FIRST_RUN_TICKET: u64 = 1 << 62;

/// The number of reads below which a run that ends in a conflict has made too little progress.
const PROGRESS_MIN: usize = 16;

/// The number of such runs in a row after which reads take locks.
const CONFLICTS_MAX: u32 = 2;

/// The state of connection order. Unused while commands are ordered per slot.
#[derive(Debug, Default)]
pub(crate) struct Runs {
    pub(crate) is_enabled: bool,
    /// Whether the driver has more commands, for which the next run should wait.
    pub(crate) is_corked: bool,
    backlog: Backlog,
    in_flight: Option<Run>,
    tickets_used: u64,
    /// A local command that waits for the earlier ones, and stalls the connection.
    barrier: Option<Vec<Bytes>>,
    read_path: ReadPath,
    conflicts: u32,
    /// The target of the last request outside a run, unless its command spans groups.
    last_target: Option<Target>,
}

/// A run in flight.
#[derive(Debug)]
struct Run {
    /// The number of commands, which stay in the backlog meanwhile.
    length: usize,
    /// The first ticket of the current round, and whether each of its requests is unanswered.
    first_ticket: u64,
    unanswered: Vec<bool>,
    kind: RunKind,
}

#[derive(Debug)]
enum RunKind {
    Reads(Reads),
    /// The round before a logged run whose completion record is in this slot.
    WaiterCheck(WaiterCheck, Slot),
    Logged(Seq, Slot),
}

impl Runs {
    pub(crate) fn can_accept(&self) -> bool {
        self.barrier.is_none() && !self.is_backlog_full()
    }

    pub(crate) fn is_backlog_full(&self) -> bool {
        self.backlog.is_full()
    }

    /// Returns the number of commands in the run in flight.
    pub(crate) fn sent(&self) -> usize {
        self.in_flight.as_ref().map_or(0, |run| run.length)
    }

    pub(crate) fn shrink_to_fit(&mut self) {
        self.backlog.shrink_to_fit();
    }

    /// Records the requests that have just started.
    pub(crate) fn started(&mut self, requests: &[Request]) {
        let bytes = |request: &Request| match &request.ask {
            Ask::Write(write) => write.proposal.len(),
            Ask::Read(_) => 0,
        };
        self.backlog.adapt_bytes(self.sent(), requests.iter().map(bytes).sum());
    }

    pub(crate) fn set_last_target(&mut self, to: Option<Target>) {
        self.last_target = to;
    }

    /// Starts a round of a run.
    fn send(
        &mut self,
        (length, kind): (usize, RunKind),
        asks: impl IntoIterator<Item = (Target, Ask)>,
        requests: &mut Vec<Request>,
    ) {
        let (first_ticket, before) = (FIRST_RUN_TICKET + self.tickets_used, requests.len());
        let asks = (first_ticket..).zip(asks);
        requests.extend(asks.map(|(ticket, (to, ask))| Request { ticket, to, ask }));
        let unanswered = vec![true; requests.len() - before];
        self.tickets_used += unanswered.len() as u64;
        self.in_flight = Some(Run { length, first_ticket, unanswered, kind });
    }

    fn send_reads(
        &mut self,
        mut reads: Reads,
        routing: &RoutingTable,
        requests: &mut Vec<Request>,
    ) {
        let asks = reads.requests(routing.is_sharded()).map(|(to, read)| (to, Ask::Read(read)));
        let asks: Vec<_> = asks.collect();
        self.send((reads.len(), RunKind::Reads(reads)), asks, requests);
    }
}

// Accepting commands.
impl Connection {
    /// Chooses the order of the next commands. It changes only while none is unanswered.
    pub(crate) fn choose_order(&mut self, host: &dyn Host) {
        if self.queue.is_empty() {
            self.runs.is_enabled = host.pipeline_order() == PipelineOrder::Connection
                && self.cluster.visible_node(host).is_none();
        }
    }

    /// Holds back a local command that could observe or affect unanswered ones. Returns whether it
    /// has done so.
    pub(crate) fn hold_as_barrier(&mut self, args: &[Bytes]) -> bool {
        let is_barrier = |entry: &table::Entry| match entry.name {
            "exec" => self.multi.local_commands().iter().any(|local| {
                !is_self_contained(local.name) && !matches!(local.name, "publish" | "spublish")
            }),
            name => !is_self_contained(name) && !self.multi.is_open(),
        };
        let must_wait = self.runs.is_enabled
            && self.accounting.command().is_some_and(|entry| entry.is_local() && is_barrier(entry))
            && !self.is_drained();
        if must_wait {
            self.runs.barrier = Some(args.to_vec());
        }
        must_wait
    }

    fn is_drained(&self) -> bool {
        self.runs.backlog.front().is_none() && self.in_flight.is_idle()
    }

    /// Returns whether the next command has others before or behind it, which it may join in a run.
    pub(crate) fn forms_runs(&self) -> bool {
        self.runs.is_enabled && (self.runs.is_corked || !self.queue.is_empty())
    }

    /// Returns whether a command may be part of a run. `slot` is its [`Parsed::slot`].
    pub(crate) fn may_join_run(
        &self,
        (command, slot): (&Parsed, Option<Slot>),
        routing: &RoutingTable,
        host: &dyn Host,
    ) -> bool {
        self.run_planner(routing, host).admits(command, slot)
    }

    /// Adds a command whose arguments take `bytes` to the backlog.
    pub(crate) fn add_to_backlog(
        &mut self,
        (command, slot): (Parsed, Option<Slot>),
        bytes: usize,
        silent: bool,
        host: &dyn Host,
    ) {
        // Reserve the tickets that the command needs if it is sent alone.
        let is_script = matches!(&command, Parsed::Write(write) if scripts::needs_leader(write));
        let tickets = if is_script || slot.is_none() { TICKETS_PER_TXN } else { 1 };
        let ticket = self.queue.next_ticket();
        self.tracking.track_keys(self.client.id(), ticket, host);
        self.runs.backlog.push(Waiting::new(command, slot, ticket, bytes));
        self.enqueue_weighted(CommandState::Waiting, (tickets, 1), silent);
    }

    fn run_planner<'a>(&self, routing: &'a RoutingTable, host: &dyn Host) -> RunPlanner<'a> {
        RunPlanner {
            routing,
            may_span: host.cross_slot() == CrossSlot::Allow,
            entry_bytes: self.limits.entry_bytes,
            reply_bytes: self.queue.reply_bytes_max(),
        }
    }
}

// Starting runs.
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

    fn start_logged(
        &mut self,
        (length, slot): (usize, Slot),
        routing: &RoutingTable,
        host: &dyn Host,
        requests: &mut Vec<Request>,
    ) {
        self.record_writes(length, routing);
        let commands = self.runs.backlog.iter().take(length).map(|it| it.command.clone());
        match self.request_ids.assign(&WriteRun::new(commands.collect()).into(), slot, host) {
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

    fn pop_waiting(&mut self) -> Waiting {
        self.runs.backlog.pop().expect("a run is no longer than the backlog")
    }

    fn set_state(&mut self, ticket: u64, state: CommandState) {
        let (_, item) = self.queue.find_mut(ticket).expect("a waiting command has an item");
        item.state = state;
        item.record.end(self.accounting.now());
    }
}

// Answers.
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
                return self.complete(replies);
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
        self.complete(replies);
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
        self.complete(replies);
        failures
            .into_iter()
            .for_each(|(group, failure)| self.fail_backlog(Some(group), failure, host));
    }

    /// Answers the first commands of the backlog.
    fn complete(&mut self, replies: Vec<Reply>) {
        let mut index = 0;
        for mut reply in replies {
            let waiting = self.pop_waiting();
            if waiting.is_read() && waiting.slot.is_none() {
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

/// Returns whether a local command is independent of the commands before it.
fn is_self_contained(name: &str) -> bool {
    matches!(
        name,
        "ping"
            | "echo"
            | "select"
            | "multi"
            | "discard"
            | "unwatch"
            | "quit"
            | "client|reply"
            | "client|caching"
    )
}

fn target(slot: Slot, routing: &RoutingTable) -> Target {
    if routing.is_sharded() { Target::Slot(slot) } else { Target::Group(FIRST_GROUP) }
}

fn is_read_only(command: &Parsed) -> bool {
    match command {
        Parsed::Read(_) => true,
        Parsed::Write(Write::Exec { commands, .. }) => commands.iter().all(is_read_only),
        Parsed::Write(_) => false,
    }
}
