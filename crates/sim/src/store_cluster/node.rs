//! A running node: the event loop around the replica core, the log and apply stages, and client
//! connections. Steps scheduled by the cluster replace a real node's threads and sockets.

mod native;
mod threads;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use kontiki_apply::{Event, FetchedSnapshot, LogRequest, LostReplica, Task};
use kontiki_kv::{Execution, Fetch, decode_field, encode_field};
use kontiki_raft::{ElectionEvent, Role, SnapshotMeta};
use kontiki_replica::host::PipelineOrder;
use kontiki_replica::membership::MembershipEvent;
use kontiki_replica::ownership::{CONTROLLER, InitialOwnership};
use kontiki_replica::{
    Answer, Ask, Caller, ChangeFailure, ChangeKind, Connection, ConnectionLimits, Core, Effect,
    FrameError, MigratorOutput, NativeTxn, NodeInfo, Report, Request, RoutingTable, ScriptTrace,
    Target,
};
use kontiki_resp::{Reply, ReplyParse, ReplyParser};
use kontiki_storage::disk::SimDisk;
use kontiki_storage::engine::MemoryEngine;
use kontiki_types::{ClientId, GroupId, Instant, LogId, LogTime, Member, NodeId, Term};

use super::apply_stage::{ApplyStage, Background, Inspect, Work};
use super::execution::Job;
use super::host::SimHost;
use super::log_stage::LogStage;
use super::migration::MigrationTask;
use super::shadow_log::{Change, ShadowLog};
use crate::random::Random;
use threads::Threads;

/// An input to the event loop.
pub(super) enum Input {
    /// The controller's local replica, and its initial voters.
    BootstrapController(Member, Vec<Member>),
    /// A completion from the log or the apply stage.
    Event(Event),
    /// The result of executing the batch with this term and number.
    Executed {
        group: GroupId,
        id: (Term, u64),
        execution: Box<Execution>,
    },
    Request {
        to: Target,
        caller: Caller,
        ask: Ask,
    },
    Change {
        group: GroupId,
        caller: Caller,
        kind: ChangeKind,
    },
    Frame {
        from: NodeId,
        frame: Bytes,
        /// Whether the frame arrived uncorrupted.
        intact: bool,
    },
    /// A call by one of the management tasks.
    Call(Box<dyn FnOnce(&mut Core) + Send>),
    /// Bootstraps a joined group or the controller on this node.
    Bootstrap {
        group: GroupId,
        member: Member,
        beginning: InitialOwnership,
    },
    /// Removes the local replica of a departed group.
    Remove {
        group: GroupId,
        member: Member,
    },
}

/// A scheduled step of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// The event loop processes its inputs and due timers.
    Act,
    /// The event loop's timer fires. Holds its deadline on the node's clock.
    Timer(Instant),
    /// The in-flight log batch completes.
    LogDone,
    /// The apply thread runs a slice, or completes the one that it has run.
    Apply,
    /// The background work with this number runs.
    Background(u64),
    /// The group's state becomes durable.
    EnginePersisted(GroupId),
    /// The log is sealed, if it has been idle since this batch number.
    Seal(u64),
    /// Periodic maintenance runs.
    Housekeeping,
    /// A blocked command on this connection reaches this deadline.
    Waited(u64, Instant),
    /// The migrator is polled. Holds the deadline if a timer triggered the poll.
    Move(Option<Instant>),
}

impl Step {
    /// Returns the step's code for the trace hash.
    pub(super) fn number(self) -> u64 {
        match self {
            Self::Act => 1,
            Self::Timer(_) => 2,
            Self::LogDone => 3,
            Self::Apply => 4,
            Self::EnginePersisted(_) => 5,
            Self::Seal(_) => 6,
            Self::Housekeeping => 7,
            Self::Move(_) => 8,
            Self::Waited(..) => 9,
            Self::Background(_) => 10,
        }
    }
}

/// An output of a node's step, which the cluster executes or checks.
pub(super) enum NodeOutput {
    Schedule(Duration, Step),
    /// Sets a timer for this time on the node's own clock.
    Timer(Instant, Step),
    Membership(MembershipEvent),
    /// A report from the migrator.
    MigrationReport(Report),
    Frame {
        to: NodeId,
        frame: Bytes,
    },
    Reply {
        connection: u64,
        reply: Reply,
    },
    /// A response to a native client.
    Answer {
        ticket: u64,
        answer: Answer,
    },
    Changed {
        ticket: u64,
        result: Result<(), ChangeFailure>,
    },
    Role {
        group: GroupId,
        role: Role,
        term: Term,
        leader: Option<Member>,
    },
    /// The election events of an event loop iteration.
    Elections(Vec<(GroupId, ElectionEvent)>),
    /// A batch was submitted to the log.
    WriteSubmitted(GroupId, Change),
    /// The oldest in-flight batch of each of these groups is durable.
    WritesDurable(Vec<GroupId>),
    /// A replica is about to install a snapshot or be removed.
    Installing,
    /// The number of installed snapshots that contained a migration in progress.
    InstalledInMigration(u64),
    /// Local replicas have lost their state.
    StateLost,
    /// A replica was opened.
    Opened(GroupId, Box<ShadowLog>),
    /// The replica's slot ownership state was loaded or changed.
    OwnershipChanged(GroupId),
    Applied {
        group: GroupId,
        before: LogId,
        entry: (LogId, Option<Bytes>),
    },
    /// A frame was rejected.
    BadFrame {
        from: NodeId,
        error: FrameError,
        intact: bool,
    },
    /// A corrupted frame was accepted.
    CorruptFrameAccepted {
        from: NodeId,
    },
    Failed(String),
}

/// A client connection, and the commands that it has not accepted yet.
struct ClientConnection {
    connection: Connection,
    pipeline_order: PipelineOrder,
    queued_commands: VecDeque<Vec<Bytes>>,
    /// The deadline of a blocked command.
    blocked_until: Option<Instant>,
    parser: ReplyParser,
    output: BytesMut,
}

pub(super) struct Running {
    me: NodeInfo,
    pub(super) core: Core,
    pub(super) log: LogStage,
    pub(super) checks_health: bool,
    pub(super) stage: ApplyStage,
    random: Random,
    inbox: Vec<Input>,
    /// A spare buffer that is swapped with the inbox, to reuse both allocations.
    spare_inbox: Vec<Input>,
    is_loop_scheduled: bool,
    /// The deadline of the event loop's timer.
    timer: Instant,
    threads: Threads,
    /// The work that the event loop is about to submit to the apply stage.
    work: Vec<Work>,
    persisting: BTreeSet<GroupId>,
    connections: BTreeMap<u64, ClientConnection>,
    /// The cross-group transactions of native clients, by ticket.
    native_txns: BTreeMap<u64, NativeTxn>,
    /// The batches that wait for an answer from another node, by ticket.
    suspended: BTreeMap<u64, (Job, GroupId, Fetch)>,
    is_store_full: bool,
    next_connection: u64,
    clock: (Instant, LogTime),
    /// The time last passed to the core.
    core_time: Instant,
    /// The routing table that connections use.
    pub(super) routing_table: Arc<RoutingTable>,
    routing_table_version: u64,
    migration: MigrationTask,
    outputs: Vec<NodeOutput>,
    /// Replicas that are waiting for their state from a peer.
    pub(super) lost: Vec<LostReplica>,
}

impl Running {
    pub(super) fn new(
        me: NodeInfo,
        core: Core,
        log: LogStage,
        stage: ApplyStage,
        migration: MigrationTask,
        mut random: Random,
        clock: (Instant, LogTime),
    ) -> Self {
        let (routing_table, routing_table_version) =
            (Arc::new(core.routing_table()), core.routing_table_version());
        Self {
            me,
            core,
            log,
            checks_health: true,
            stage,
            threads: Threads::new(&mut random),
            random,
            inbox: Vec::new(),
            spare_inbox: Vec::new(),
            is_loop_scheduled: false,
            timer: Instant::MAX,
            work: Vec::new(),
            persisting: BTreeSet::new(),
            connections: BTreeMap::new(),
            native_txns: BTreeMap::new(),
            suspended: BTreeMap::new(),
            is_store_full: false,
            next_connection: 1,
            clock,
            core_time: clock.0,
            routing_table,
            routing_table_version,
            migration,
            outputs: Vec::new(),
            lost: Vec::new(),
        }
    }

    pub(super) fn set_clock(&mut self, now: Instant, wall: LogTime) {
        self.clock = (now, wall);
    }

    /// Reports a replica that was opened at startup.
    pub(super) fn report_opened(&mut self, group: GroupId, shadow: ShadowLog) {
        self.outputs.push(NodeOutput::Opened(group, Box::new(shadow)));
        self.outputs.push(NodeOutput::OwnershipChanged(group));
    }

    /// Schedules the node's first steps.
    pub(super) fn start(&mut self) {
        self.wake();
        self.schedule(HOUSEKEEPING, Step::Housekeeping);
        self.wake_migration();
    }

    /// Swaps the pending outputs with the empty list `into`.
    pub(super) fn take_outputs(&mut self, into: &mut Vec<NodeOutput>) {
        std::mem::swap(&mut self.outputs, into);
    }

    /// Accepts a client connection, and returns its id.
    pub(super) fn connect(&mut self) -> u64 {
        let id = self.next_connection;
        self.next_connection += 1;
        let client =
            ClientId { incarnation: self.me.incarnation, boot: self.me.boot, connection: id };
        let connection = Connection::new(id, client, true, ConnectionLimits::default());
        let client_connection = ClientConnection {
            connection,
            pipeline_order: PipelineOrder::default(),
            queued_commands: VecDeque::new(),
            blocked_until: None,
            parser: ReplyParser::default(),
            output: BytesMut::new(),
        };
        self.connections.insert(id, client_connection);
        id
    }

    /// Closes a client connection. Its outstanding requests continue.
    pub(super) fn disconnect(&mut self, connection: u64) {
        let Some(mut conn) = self.connections.remove(&connection) else { return };
        let mut requests = Vec::new();
        conn.connection.cancel_blocking(&mut requests);
        self.submit_requests(connection, requests);
    }

    /// Receives the commands of one TCP segment.
    pub(super) fn commands(
        &mut self,
        connection: u64,
        commands: Vec<Vec<Bytes>>,
        order: PipelineOrder,
    ) {
        if let Some(conn) = self.connections.get_mut(&connection) {
            conn.queued_commands.extend(commands);
            conn.pipeline_order = order;
        }
        self.serve(connection, None);
    }

    pub(super) fn input(&mut self, input: Input) {
        self.inbox.push(input);
        self.wake();
    }

    fn wake(&mut self) {
        if !self.is_loop_scheduled {
            self.is_loop_scheduled = true;
            let delay = self.random.time(LOOP_MIN, LOOP_MAX);
            self.schedule(delay, Step::Act);
        }
    }

    /// Reports a fatal error.
    pub(super) fn fail(&mut self, error: String) {
        self.outputs.push(NodeOutput::Failed(error));
    }

    fn schedule(&mut self, delay: Duration, step: Step) {
        self.outputs.push(NodeOutput::Schedule(delay, step));
    }

    /// Returns whether a step is obsolete: a superseded timer, or the seal of a batch that is no
    /// longer the last.
    pub(super) fn is_obsolete(&self, step: Step) -> bool {
        match step {
            Step::Timer(deadline) => deadline != self.timer,
            Step::Move(deadline) => self.migration.is_obsolete(deadline),
            Step::Seal(batch_number) => self.log.unsealed() != Some(batch_number),
            Step::Waited(connection, at) => {
                self.connections.get(&connection).is_none_or(|conn| conn.blocked_until != Some(at))
            }
            _ => false,
        }
    }

    /// Executes a scheduled step.
    ///
    /// # Errors
    /// The node hit a fatal error.
    pub(super) fn step(&mut self, step: Step) -> Result<(), String> {
        match step {
            Step::Act => self.run_event_loop(),
            Step::Timer(deadline) if self.clock.0 < deadline => {
                // The clock has slowed down since the timer was set.
                self.outputs.push(NodeOutput::Timer(deadline, step));
                Ok(())
            }
            Step::Timer(_) if self.has_nothing_due() => {
                self.timer = self.core.next_deadline();
                self.outputs.push(NodeOutput::Timer(self.timer, Step::Timer(self.timer)));
                Ok(())
            }
            Step::Timer(_) => self.run_event_loop(),
            Step::LogDone => {
                self.log.record_sync(self.clock.0);
                let receipts = self.log.finish()?;
                let groups = receipts.iter().map(|(group, _)| *group).collect();
                self.outputs.push(NodeOutput::WritesDurable(groups));
                for event in self.log.take_events() {
                    self.input(Input::Event(event));
                }
                self.input(Input::Event(Event::Persisted(receipts)));
                self.schedule_log_write();
                if let Some(batch_number) = self.log.unsealed() {
                    self.schedule(SEAL_AFTER, Step::Seal(batch_number));
                }
                Ok(())
            }
            Step::Seal(batch_number) => self.log.seal(batch_number),
            Step::Apply => self.on_apply_step().map_err(|error| error.to_string()),
            Step::Background(number) => {
                self.run_background(number).map_err(|error| error.to_string())
            }
            Step::EnginePersisted(group) => {
                self.persisting.remove(&group);
                if let Some(event) = self.stage.persist(group) {
                    self.input(Input::Event(event));
                }
                Ok(())
            }
            Step::Waited(_, at) if self.clock.0 < at => {
                self.outputs.push(NodeOutput::Timer(at, step));
                Ok(())
            }
            Step::Waited(connection, _) => {
                self.serve(connection, None);
                Ok(())
            }
            Step::Move(deadline) if deadline.is_some_and(|deadline| self.clock.0 < deadline) => {
                self.outputs.extend(deadline.map(|deadline| NodeOutput::Timer(deadline, step)));
                Ok(())
            }
            Step::Move(_) => {
                self.poll_migrator();
                Ok(())
            }
            Step::Housekeeping => {
                self.stage.commit_if_quiet();
                if self.migration.is_sharded() {
                    self.stage.collect_garbage()?;
                }
                if let Some(space) = self.log.refresh_space() {
                    self.input(Input::Event(Event::StorageSpace(space)));
                }
                for group in self.core.enforce_log_retention() {
                    if self.persisting.insert(group) {
                        let delay = self.random.time(ENGINE_MIN, ENGINE_MAX);
                        self.schedule(delay, Step::EnginePersisted(group));
                    }
                }
                if !self.lost.is_empty() {
                    self.outputs.push(NodeOutput::StateLost);
                }
                self.schedule(HOUSEKEEPING, Step::Housekeeping);
                Ok(())
            }
        }
    }

    /// Returns whether the core's deadline has moved into the future, and no input is queued.
    fn has_nothing_due(&self) -> bool {
        !self.is_loop_scheduled
            && !self.threads.has_results
            && self.core.next_deadline() > self.clock.0
    }

    /// Runs one event loop iteration: feeds the queued inputs to the core, ticks it, and dispatches
    /// its effects.
    fn run_event_loop(&mut self) -> Result<(), String> {
        let (now, wall) = self.clock;
        let due = self.timer <= now;
        if !self.is_loop_scheduled && !due {
            return Ok(());
        }
        self.is_loop_scheduled = false;
        if due {
            self.timer = Instant::MAX;
        }
        self.core.set_time(now, wall);
        self.core_time = now;
        let mut inputs = std::mem::replace(&mut self.inbox, std::mem::take(&mut self.spare_inbox));
        self.deliver_results()?;
        for input in inputs.drain(..) {
            self.handle_input(input)?;
        }
        self.spare_inbox = inputs;
        self.core.tick();
        if self.checks_health && self.core.is_health_check_due() {
            self.log.needs_probe |= self.core.check_health(self.log.totals(now));
        }
        self.dispatch_effects()?;
        // The results of inline work are processed in the same iteration.
        let mut rounds = 0;
        while self.deliver_results()? {
            rounds += 1;
            if rounds > INLINE_ROUNDS_MAX {
                return Err("inline work keeps the event loop from its inputs".to_owned());
            }
            self.dispatch_effects()?;
        }
        self.schedule_log_write();
        self.wake_migration();
        let deadline = self.core.next_deadline().max(now + Duration::from_micros(1));
        if deadline < self.timer {
            self.timer = deadline;
            self.outputs.push(NodeOutput::Timer(deadline, Step::Timer(deadline)));
        }
        self.outputs
            .extend(self.core.take_membership_events().into_iter().map(NodeOutput::Membership));
        Ok(())
    }

    fn dispatch_effects(&mut self) -> Result<(), String> {
        let mut effects = Vec::new();
        self.core.flush(&mut effects);
        if !self.core.election_events().is_empty() {
            self.outputs.push(NodeOutput::Elections(self.core.election_events().to_vec()));
        }
        if self.routing_table_version != self.core.routing_table_version() {
            self.routing_table_version = self.core.routing_table_version();
            self.routing_table = Arc::new(self.core.routing_table());
        }
        for (to, frame) in self.core.take_frames() {
            self.outputs.push(NodeOutput::Frame { to, frame });
        }
        for effect in effects {
            self.execute(effect)?;
        }
        self.submit_work().map_err(|error| error.to_string())
    }

    fn handle_input(&mut self, input: Input) -> Result<(), String> {
        let core = &mut self.core;
        match input {
            Input::Request { to, caller, ask } => core.request(to, caller, ask),
            Input::Executed { group, id, execution } => {
                core.batch_executed(group, id, *execution, ScriptTrace::default());
            }
            Input::Change { group, caller, kind } => core.change(group, caller, kind),
            Input::Frame { from, frame, intact } => match core.receive(from, frame) {
                Ok(()) if intact => {}
                Ok(()) => self.outputs.push(NodeOutput::CorruptFrameAccepted { from }),
                Err(error) => {
                    self.outputs.push(NodeOutput::BadFrame { from, error, intact });
                }
            },
            Input::Event(event) => {
                match &event {
                    Event::Stewarded { group, .. } => self.migration.ownership_changed(*group),
                    Event::Opened(opened) => {
                        let shadow = ShadowLog::from_recovered(opened.raft.me, &opened.recovered);
                        self.outputs.push(NodeOutput::Opened(opened.group, Box::new(shadow)));
                    }
                    Event::Closed { group, .. } => self.migration.on_closed(*group),
                    _ => {}
                }
                event.deliver(core).map_err(|error| error.to_string())?;
            }
            Input::Bootstrap { group, member, beginning } => {
                if core.replica(group).is_none() {
                    let task = Task::Begin { group, member, beginning };
                    self.work.push(Work::Task(task));
                }
            }
            Input::BootstrapController(member, voters) => {
                let (group, nodes) = (CONTROLLER, voters.iter().map(|it| it.node).collect());
                self.stage.stage.set_initial_voters(group, voters);
                let beginning = InitialOwnership::AdoptingController { group: super::GROUP, nodes };
                self.work.push(Work::Task(Task::Begin { group, member, beginning }));
            }
            Input::Call(call) => call(core),
            Input::Remove { group, member } => core.remove(group, member),
        }
        Ok(())
    }

    fn execute(&mut self, effect: Effect) -> Result<(), String> {
        let queue = &mut self.work;
        match effect {
            Effect::Persist { group, batch } => {
                self.outputs.push(NodeOutput::WriteSubmitted(group, Change::from_batch(&batch)));
                self.log.add(LogRequest::Write(group, batch));
            }
            Effect::ReadEntries { group, to, from, max } => {
                self.log.add(LogRequest::Read { group, to, from, max });
            }
            Effect::Apply { group, entries } => queue.push(Work::Apply { group, entries }),
            // The in-memory engine needs no prefetching.
            Effect::Expect { .. } => {}
            Effect::Query { group, log_time, reads } => {
                queue.push(Work::Query { group, log_time, reads });
            }
            // Scripts execute in zero virtual time.
            Effect::Rehearse { group, batch, term, log_time, writes, .. } => {
                self.spawn(Background::Scripts(Box::new(Job {
                    group,
                    id: (term, batch),
                    log_time,
                    writes,
                    node: self.me.id,
                    routing: Arc::new(self.core.routing_table()),
                    is_full: self.is_store_full,
                    answers: BTreeMap::new(),
                })));
            }
            Effect::Answer { caller, answer } => self.answer(caller, answer),
            Effect::Changed { caller, result } => {
                self.outputs.push(NodeOutput::Changed { ticket: caller.ticket, result });
            }
            Effect::Role { group, role, term, leader } => {
                self.migration.on_role(group, (role == Role::Leader).then_some(term));
                self.outputs.push(NodeOutput::Role { group, role, term, leader });
            }
            Effect::Full(is_full) => self.is_store_full = is_full,
            Effect::Limit(limit) => queue.push(Work::Task(Task::Limit(limit))),
            Effect::Quota { group, bytes } => {
                queue.push(Work::Task(Task::Quota { group, bytes }));
            }
            Effect::ChooseVictims { group } => {
                queue.push(Work::Task(Task::ChooseVictims { group }));
            }
            Effect::BuildSnapshot { group } => {
                queue.push(Work::Task(Task::BuildSnapshot { group }));
            }
            Effect::ReadChunk { group, to, meta, offset, max } => {
                queue.push(Work::Task(Task::ReadChunk { group, to, meta, offset, max }));
            }
            Effect::WriteChunk { group, meta, offset, data } => {
                queue.push(Work::Task(Task::WriteChunk { group, meta, offset, data }));
            }
            Effect::InstallSnapshot { group, meta } => {
                self.outputs.push(NodeOutput::Installing);
                queue.push(Work::Task(Task::InstallSnapshot { group, meta }));
            }
            Effect::Create { group, member } => {
                queue.push(Work::Task(Task::Create { group, member }));
            }
            Effect::Removed { group, member } => {
                self.outputs.push(NodeOutput::Installing);
                queue.push(Work::Task(Task::Remove { group, member }));
            }
            Effect::RaiseDirectory(cluster_version) => {
                queue.push(Work::Task(Task::RaiseDirectory(cluster_version)));
            }
            Effect::Faulted { group } => return Err(format!("{group}: the log has failed")),
            Effect::Mismatch { .. }
            | Effect::Info(_)
            | Effect::Asked(_)
            | Effect::Hush
            | Effect::Forget(_)
            | Effect::Publish(_)
            | Effect::Said(_)
            | Effect::Traced(_)
            | Effect::Missed
            | Effect::Events(_)
            | Effect::Skipped
            | Effect::Dismissed => {}
        }
        Ok(())
    }

    /// Schedules a poll of the migrator, if it has new input.
    fn wake_migration(&mut self) {
        if self.migration.needs_poll() {
            let delay = self.random.time(LOOP_MIN, LOOP_MAX);
            self.schedule(delay, Step::Move(None));
        }
    }

    /// Polls the migrator and executes its outputs.
    fn poll_migrator(&mut self) {
        let (now, log_time) = (self.clock.0, self.log_time());
        for output in self.migration.poll(now, log_time) {
            match output {
                MigratorOutput::Ask { ticket, to, ask } => {
                    let caller = Caller { connection: MIGRATOR, ticket };
                    self.input(Input::Request { to: Target::Group(to), caller, ask });
                }
                MigratorOutput::Look { ticket, group, mut look } => {
                    look.set_clock(self.core.next_timestamp(group));
                    self.work.push(Inspect { ticket, group, look }.into());
                    self.wake();
                }
                MigratorOutput::Slow { group, slots } => self.core.throttle(group, slots),
                MigratorOutput::Hush => self.core.pause_background_io(),
                MigratorOutput::Report(report) => {
                    self.outputs.push(NodeOutput::MigrationReport(report))
                }
            }
        }
        if let Some(at) = self.migration.timer(now) {
            self.outputs.push(NodeOutput::Timer(at, Step::Move(Some(at))));
        }
    }

    fn schedule_log_write(&mut self) {
        if let Some(delay) = self.log.begin(self.clock.0) {
            self.schedule(delay, Step::LogDone);
        }
    }

    /// Adopts a peer's snapshot in place of a lost state.
    pub(super) fn adopt(&mut self, group: GroupId, meta: SnapshotMeta) {
        let Some(at) = self.lost.iter().position(|lost| lost.group == group) else { return };
        let adopted = FetchedSnapshot { lost: self.lost.remove(at), meta };
        self.work.push(Work::Task(Task::Adopt(Box::new(adopted))));
        self.wake();
    }

    /// Builds a snapshot for a peer that has lost its state.
    pub(super) fn build_snapshot(&mut self, group: GroupId) {
        self.work.push(Work::Task(Task::BuildSnapshot { group }));
        self.wake();
    }

    fn answer(&mut self, caller: Caller, answer: Answer) {
        if caller.connection == MIGRATOR {
            self.migration.on_answer(caller.ticket, answer);
            return self.wake_migration();
        }
        if caller.connection == FETCHER {
            return self.resume_execution(caller.ticket, answer);
        }
        if caller.connection == NATIVE_TXN {
            return self.on_txn_answer(caller.ticket, answer);
        }
        if caller.connection == 0 {
            let answer = answer.with_logged_failure();
            self.outputs.push(NodeOutput::Answer { ticket: caller.ticket, answer });
            return;
        }
        self.serve(caller.connection, Some((caller.ticket, answer)));
    }

    /// Executes a batch again, with the answer that it was waiting for.
    fn resume_execution(&mut self, ticket: u64, answer: Answer) {
        let Some((mut job, group, fetch)) = self.suspended.remove(&ticket) else { return };
        let fetched = match answer {
            Answer::Reply(kontiki_kv::Reply::Bulk(bytes)) => decode_field(&bytes).ok(),
            _ => None,
        };
        job.answers.insert((group, encode_field(&fetch)), fetched);
        self.spawn(Background::Scripts(Box::new(job)));
    }

    /// Returns the log time that is reported to clients.
    fn log_time(&self) -> LogTime {
        let log_time = self.core.latest_log_time();
        // Like a real node, fall back to the wall clock until there is a log time.
        if log_time == LogTime(0) {
            return self.clock.1;
        }
        let since = self.clock.0.since(self.core_time).as_millis();
        LogTime(log_time.0.saturating_add(u64::try_from(since).unwrap_or(0)))
    }

    /// Drives a connection: delivers `answer`, if any, then feeds it the client's queued commands
    /// and sends the replies.
    fn serve(&mut self, id: u64, answer: Option<(u64, Answer)>) {
        let log_time = self.log_time();
        let Some(conn) = self.connections.get_mut(&id) else { return };
        let random = RefCell::new(&mut self.random);
        let mut host =
            SimHost::new(&self.core, (self.clock, log_time), random, &self.routing_table);
        host.pipeline_order = conn.pipeline_order;
        let mut requests = Vec::new();
        if let Some((ticket, answer)) = answer {
            conn.connection.answer(ticket, answer, &host, &mut requests);
        }
        conn.connection.tick(&host, &mut requests);
        while conn.connection.accepts()
            && let Some(args) = conn.queued_commands.pop_front()
        {
            if !conn.queued_commands.is_empty() {
                conn.connection.cork();
            }
            conn.connection.command(&args, &host, &mut requests);
            if conn.queued_commands.is_empty() || !conn.connection.accepts() {
                conn.connection.uncork(&host, &mut requests);
            }
        }
        let written = conn.connection.output().split();
        conn.output.extend_from_slice(&written);
        while let ReplyParse::Reply(reply) = conn.parser.parse(&mut conn.output) {
            self.outputs.push(NodeOutput::Reply { connection: id, reply });
        }
        let until = conn.connection.deadline();
        if std::mem::replace(&mut conn.blocked_until, until) != until
            && let Some(at) = until
        {
            self.outputs.push(NodeOutput::Timer(at, Step::Waited(id, at)));
        }
        self.submit_requests(id, requests);
    }

    fn submit_requests(&mut self, connection: u64, requests: Vec<Request>) {
        for Request { ticket, to, ask, .. } in requests {
            self.input(Input::Request { to, caller: Caller { connection, ticket }, ask });
        }
    }

    /// Simulates a power loss. In-flight work of the log or the apply stage takes partial effect,
    /// and a random prefix of the engine's unpersisted commits survives.
    pub(super) fn lose_power(mut self, disk: &SimDisk, random: &mut Random) -> MemoryEngine {
        if self.threads.has_tasks() && random.chance(700) {
            disk.cut_power_after(random.below(8));
            // The node is crashing, so its outputs and errors are irrelevant.
            let _ = self.drain_threads();
        } else {
            self.log.lose_power(disk);
        }
        let engine = self.stage.stage.engine();
        engine.crash(|_, commits| random.below(commits as u64 + 1) as usize)
    }

    /// Sets the duration of the next log sync.
    pub(super) fn stall(&mut self, time: Duration) {
        self.log.stall(time);
    }

    /// Returns whether a log write is queued or in flight.
    pub(super) fn is_log_busy(&self) -> bool {
        self.log.is_busy()
    }

    /// Returns whether the log has pending writes or an unsealed last batch.
    pub(super) fn is_writing(&self) -> bool {
        self.log.is_busy() || self.log.unsealed().is_some()
    }

    /// Returns the sizes that must stay bounded: log segment bytes, queued inputs and connections.
    pub(super) fn sizes(&self) -> (u64, usize, usize) {
        (self.log.segment_bytes(), self.inbox.len(), self.connections.len())
    }
}

/// The pseudo connection id of the migrator's requests.
const MIGRATOR: u64 = u64::MAX - 1;

/// The pseudo connection id of native clients' transactions.
const NATIVE_TXN: u64 = u64::MAX - 2;
/// The pseudo connection id of the reads of suspended batches.
const FETCHER: u64 = u64::MAX - 3;
/// The number of rounds of inline work in one iteration that counts as a livelock.
const INLINE_ROUNDS_MAX: u32 = 100;
const LOOP_MIN: Duration = Duration::from_micros(5);
const LOOP_MAX: Duration = Duration::from_micros(40);
const ENGINE_MIN: Duration = Duration::from_millis(1);
const ENGINE_MAX: Duration = Duration::from_millis(20);
const SEAL_AFTER: Duration = Duration::from_millis(20);
const HOUSEKEEPING: Duration = Duration::from_millis(500);
