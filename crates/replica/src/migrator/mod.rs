//! The slot migration driver for the groups that this node leads.
//!
//! [`source_step`] and [`target_step`] choose a migration's next step from replicated state and the
//! controller's answers, so the driver needs no durable state. It polls the controller for the
//! migrations of locally led groups, has the apply stage inspect a group's state ([`Inspection`]),
//! and executes the steps as exactly-once requests ([`RequestBody`]). A lost request is reissued after the
//! next inspection.
//!
//! - Chunks are pipelined. Each is assumed to have arrived until an answer indicates otherwise; the
//!   target's progress is then queried.
//! - Copying is rate-limited to protect the latency of client writes. The limit is lifted during
//!   cutover, when clients are waiting.
//! - Catch-up ends once few rows are dirty, or once further passes would be futile (`catch_up`).
//! - The slots are measured before they are copied. If they are too large for one cutover, the
//!   excess is split off into a separate migration. The rest continues as a new attempt, since an
//!   earlier leader of the source may have started copying all of it.
//! - The *source's* leader learns of the commit first, so it activates the target. The target's
//!   leader also does so when it reads the commit itself.
//! - Inspections are event-driven: they follow a change of the controller's state, a new leader, or
//!   an answer. The controller is also polled periodically if a change may have been missed.
//!
//! The module uses no I/O, clock or randomness. The caller sets the time, executes the requests and
//! inspections, and reports their results.

mod catch_up;
mod polling;
mod task;

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use kontiki_commands::command::Read;
use kontiki_commands::command::txn::staged_write::large_bytes;
use kontiki_kv::{Machine, MachineError, SizeEstimate, SizeEstimator};
use kontiki_routing::{RequestBody, Response, SessionWrite};
use kontiki_shard::{
    AfterAbort, Answer as ShardAnswer, Call, CallReply, CancelReason, GroupOp, ImportStatus,
    Limits, Move, MoveId, Op, Phase, Query, Side, SlotSet, Source, Stage, Step, Tag, Verdict,
    source_stage, source_step, target_stage, target_step,
};
use kontiki_types::injection::{InjectedBug, injected};
use kontiki_types::{ClientId, GroupId, Index, Instant, LogTime, Seq, Slot, Term};
use kontiki_values::Store;

use crate::ownership::{
    CONTROLLER, SourceRows, decode_command_reply, decode_query_reply, encode_command, encode_query,
    owned_slots_of,
};
use polling::Polling;
use task::{Task, TaskId};

/// Bytes of rows checksummed per chunk, as a multiple of the chunk size, so that checksumming
/// finishes before copying.
const CHECKSUMMED_PER_CHUNK: usize = 2;

/// Bytes of rows measured per inspection, before copying starts.
const MEASURED_PER_INSPECTION: usize = 256 << 10;

/// Flow control limits and timeouts for migrations.
#[derive(Clone, Copy, Debug)]
pub struct MigratorLimits {
    /// Chunk sizes, and the dirty data allowed at the freeze.
    pub step: Limits,
    /// Copy rate over all migrations whose source this node leads.
    pub copy_bytes_per_second: u64,
    /// Maximum chunks in flight per migration.
    pub chunks_in_flight: usize,
    /// Maximum chunks read per inspection during cutover. The next inspection reads the rest.
    pub chunks_at_a_look: usize,
    /// Size in bytes above which a migration of several slots is split.
    pub part_bytes: u64,
    /// Interval at which the dirty data allowed at the freeze doubles while catch-up fails to
    /// converge, up to `freeze_bytes_most`. After three intervals, writes are throttled too.
    pub patience: Duration,
    /// Upper bound on the dirty data allowed at the freeze, unless catch-up has stopped shrinking it.
    pub freeze_bytes_most: u64,
    /// How long before the freeze all nodes are asked to pause background I/O, so that their disk
    /// queues can drain.
    pub silence: Duration,
    /// Attempt timeout. The attempt is aborted, and another follows.
    pub attempt: Duration,
    /// Cutover timeout. The attempt is aborted if its slots stay frozen for longer. A cutover that
    /// catch-up has failed to shorten is aborted only if it makes no progress.
    pub freeze: Duration,
}

impl Default for MigratorLimits {
    /// Returns the default limits:
    ///
    /// - four 64 KiB chunks in flight, so that copying yields to clients, and eight read per
    ///   inspection during cutover;
    /// - a copy rate of 48 MiB/s, and at most 64 MiB per migration;
    /// - a freeze threshold that doubles every 500 ms, up to 1 MiB;
    /// - a background I/O pause starting 50 ms before the freeze;
    /// - timeouts of ten minutes per attempt, and two seconds per cutover, which is less than the
    ///   request timeout.
    fn default() -> Self {
        Self {
            step: Limits::default(),
            copy_bytes_per_second: 48 << 20,
            chunks_in_flight: 4,
            chunks_at_a_look: 8,
            part_bytes: 64 << 20,
            patience: Duration::from_millis(500),
            freeze_bytes_most: 1 << 20,
            silence: Duration::from_millis(50),
            attempt: Duration::from_secs(600),
            freeze: Duration::from_secs(2),
        }
    }
}

/// An action for the migrator's caller to execute. Results are reported by ticket.
#[derive(Debug)]
pub enum MigratorOutput {
    /// Send a request to a group, and pass the answer to [`Migrator::answer`].
    Request {
        /// The request's ticket.
        ticket: u64,
        /// The group.
        to: GroupId,
        /// The request.
        body: RequestBody,
    },
    /// Inspect a group in the apply stage, and pass the result to [`Migrator::inspected`].
    Inspect {
        /// The inspection's ticket.
        ticket: u64,
        /// The group.
        group: GroupId,
        /// The inspection to run.
        look: Box<Inspection>,
    },
    /// Throttle writes to these slots for one second ([`Core::throttle`](crate::Core::throttle)).
    Throttle {
        /// The source group, which is led here.
        group: GroupId,
        /// The migrating slots.
        slots: SlotSet,
        /// The bytes that a write is charged per key, at least.
        key_bytes_min: u64,
    },
    /// Publish the migrations that make no progress
    /// ([`Core::set_stalled_migrations`](crate::Core::set_stalled_migrations)).
    Stalled(Vec<StalledMigration>),
    /// Ask all nodes to pause background I/O
    /// ([`Core::pause_background_io`](crate::Core::pause_background_io)), because a cutover is
    /// imminent or has started.
    PauseIo,
    /// A progress report.
    Report(Report),
}

/// A migration that makes no progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StalledMigration {
    /// The source group.
    pub from: GroupId,
    /// The target group.
    pub to: GroupId,
    /// The reason.
    pub cause: StallCause,
}

/// The reason why a migration counts as stalled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StallCause {
    /// Its attempts keep being aborted.
    Aborts,
    /// Rows are dirtied as fast as they are copied, despite throttling.
    Writes,
    /// Its next step has not succeeded for a long time.
    Waiting,
}

/// A migration event, for logs and metrics.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Report {
    /// A locally led side of a migration has reached a stage. The outputs for its next step follow
    /// this report.
    Stage {
        /// The migration.
        id: MoveId,
        /// The attempt number, starting at 1.
        attempt: u32,
        /// The source or the target.
        side: Side,
        /// The stage.
        stage: Stage,
    },
    /// This node no longer drives a side of a migration, because it has finished or another node
    /// leads the group.
    Left {
        /// The migration.
        id: MoveId,
        /// The source or the target.
        side: Side,
    },
    /// A locally led source has started an attempt.
    Began {
        /// The migration.
        id: MoveId,
        /// The attempt number, starting at 1.
        attempt: u32,
    },
    /// A chunk was sent.
    Sent {
        /// The migration.
        id: MoveId,
        /// The chunk's size in bytes.
        bytes: u64,
    },
    /// The freeze was requested, which starts the cutover.
    Freezing {
        /// The migration.
        id: MoveId,
    },
    /// The controller has committed the migration, so the target owns the slots.
    Committed {
        /// The migration.
        id: MoveId,
    },
    /// The target is serving the slots.
    Done {
        /// The migration.
        id: MoveId,
        /// Chunk bytes sent, over all attempts led here.
        bytes: u64,
        /// The cutover time, from the freeze request until the target confirmed activation. `None`
        /// if an earlier leader requested the freeze.
        freeze: Option<Duration>,
    },
    /// The attempt is being aborted.
    GivenUp {
        /// The migration.
        id: MoveId,
        /// The reason.
        why: kontiki_shard::CancelReason,
    },
}

/// An inspection of a group's state, which determines the next steps for one side of a migration.
#[derive(Debug)]
pub struct Inspection {
    migration: Move,
    term: Term,
    side: InspectedSide,
    is_urgent: bool,
    is_cancelled: bool,
}

#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "an inspection is always boxed")]
enum InspectedSide {
    Source {
        target: Option<ImportStatus>,
        clock: LogTime,
        is_late: bool,
        limits: Limits,
        /// Progress of the size estimate, if the slots must still be measured before copying.
        estimator: Option<SizeEstimator>,
        part_bytes: u64,
        chunks_max: usize,
        /// The size above which a chunk takes several entries.
        large_bytes: usize,
    },
    Target,
}

/// The result of an inspection, for [`Migrator::inspected`].
#[derive(Debug)]
pub struct InspectionResult {
    /// The steps to execute, in order. If there are none, the group must be inspected again.
    steps: Vec<Step>,
    /// The encoded write of each step that sends a chunk. The event loop must not copy large rows.
    chunks: Vec<Vec<u8>>,
    stage: Option<Stage>,
    estimator: Option<SizeEstimator>,
    /// The applied index at which the source was inspected.
    applied: Index,
}

impl InspectionResult {
    fn new(steps: Vec<Step>, stage: Option<Stage>, estimator: Option<SizeEstimator>) -> Self {
        let chunks = steps.iter().filter_map(|step| match step {
            Step::Send(command) if matches!(command.op, GroupOp::Chunk { .. }) => {
                Some(encode_call(&Call::Carry { command: command.clone() }))
            }
            _ => None,
        });
        Self { chunks: chunks.collect(), steps, stage, estimator, applied: Index(0) }
    }
}

fn encode_call(call: &Call) -> Vec<u8> {
    let mut encoded = Vec::new();
    encode_command(call).encode(&mut encoded);
    encoded
}

impl Inspection {
    /// Returns whether the slots are frozen, so that clients are waiting for this inspection.
    pub fn is_urgent(&self) -> bool {
        self.is_urgent
    }

    /// Returns the group that receives the slots.
    #[doc(hidden)]
    pub fn target(&self) -> GroupId {
        self.migration.to.id
    }

    /// Makes the source cancel the migration, unless it has copied the slots. Returns whether it will.
    #[doc(hidden)]
    pub fn cancel(&mut self) -> bool {
        self.is_cancelled = matches!(self.side, InspectedSide::Source { .. })
            && self.migration.phase == Phase::Planned
            && !self.is_urgent;
        self.is_cancelled
    }

    /// Sets the timestamp that the group's leader would assign to an entry now. It must be the
    /// group's own estimate, unaffected by other groups' log times.
    pub fn set_clock(&mut self, timestamp: LogTime) {
        if let InspectedSide::Source { clock, .. } = &mut self.side {
            *clock = timestamp;
        }
    }

    /// Runs the inspection. Returns `None` if the machine has applied no entry of the leader's
    /// term, has no slot ownership state, or has not finished checksumming slots that are ready to
    /// freeze.
    ///
    /// # Errors
    /// Fails if the rows cannot be read.
    pub fn run<S: Store>(
        &self,
        machine: &mut Machine<S>,
    ) -> Result<Option<InspectionResult>, MachineError> {
        let Some(ownership) = machine.ownership() else { return Ok(None) };
        if machine.applied().term != self.term {
            return Ok(None);
        }
        let owned_slots = owned_slots_of(ownership)?;
        let migration = &self.migration;
        match &self.side {
            _ if self.is_cancelled => {
                let abort = Op::Abort {
                    tag: migration.tag,
                    then: AfterAbort::Cancel,
                    why: CancelReason::Asked,
                };
                let steps = vec![Step::Tell(abort)];
                Ok(Some(InspectionResult::new(steps, None, None)))
            }
            InspectedSide::Target => {
                let stage = target_stage(&owned_slots, migration);
                let steps = vec![target_step(&owned_slots, migration)];
                Ok(Some(InspectionResult::new(steps, stage, None)))
            }
            InspectedSide::Source {
                target,
                clock,
                is_late,
                limits,
                estimator,
                part_bytes,
                chunks_max,
                large_bytes,
            } => {
                // Checksum the slots while they are copied, so that little is left to do during
                // cutover.
                let is_checksummed = match owned_slots.export(migration.tag.id) {
                    Some(export) if migration.phase == Phase::Planned => {
                        let slots: Vec<Slot> = export.slots.iter().collect();
                        machine
                            .advance_checksums(&slots, CHECKSUMMED_PER_CHUNK * limits.chunk_bytes)?
                    }
                    _ => true,
                };
                let source = Source {
                    holdings: &owned_slots,
                    data: &SourceRows(machine),
                    term: self.term,
                    clock: *clock,
                    found: migration,
                    target: target.as_ref(),
                    is_late: *is_late,
                    limits: *limits,
                };
                let (step, stage) = (source_step(&source)?, source_stage(&source));
                let freezes = matches!(
                    &step,
                    Step::Propose(command) if command.op == GroupOp::Freeze
                );
                if freezes && !is_checksummed {
                    return Ok(None);
                }
                let mut steps = vec![step];
                if stage == Some(Stage::Frozen) {
                    append_cutover_steps(&source, *chunks_max, *large_bytes, &mut steps)?;
                }
                let mut inspection = InspectionResult::new(steps, stage, estimator.clone());
                inspection.applied = machine.applied().index;
                // Measure the slots before opening the export, and split the migration if they are
                // too large.
                let opens = matches!(
                    &inspection.steps[..],
                    [Step::Propose(command)] if matches!(command.op, GroupOp::ExportOpen { .. })
                );
                if let (true, Some(estimator)) = (opens, &mut inspection.estimator) {
                    let slots: Vec<Slot> = migration.slots.iter().collect();
                    match machine.estimate_size(
                        &slots,
                        estimator,
                        *part_bytes,
                        MEASURED_PER_INSPECTION,
                    )? {
                        SizeEstimate::GoesOn => inspection.steps.clear(),
                        SizeEstimate::Light => inspection.estimator = None,
                        SizeEstimate::Heavy { first } => {
                            let keep: SlotSet = slots.into_iter().take(first).collect();
                            inspection.steps =
                                vec![Step::Tell(Op::Split { tag: migration.tag, keep })];
                            inspection.estimator = None;
                        }
                    }
                }
                Ok(Some(inspection))
            }
        }
    }
}

/// Appends up to `steps_max` steps in total during cutover, each assuming that the earlier chunks
/// have arrived. Clients are waiting, so a small remainder is sent after a single inspection. No step
/// follows a chunk of several entries, since it would overtake that chunk.
fn append_cutover_steps<S: Store>(
    source: &Source<'_, SourceRows<'_, S>>,
    steps_max: usize,
    large_bytes: usize,
    steps: &mut Vec<Step>,
) -> Result<(), MachineError> {
    let Some(mut target) = source.target.cloned() else { return Ok(()) };
    // Half the limit leaves ample room for the command's other fields.
    let is_large = |op: &GroupOp| matches!(op, GroupOp::Chunk { payload, .. } if payload.len() > large_bytes / 2);
    while let Some(Step::Send(sent)) = steps.last()
        && !is_large(&sent.op)
        && target.expect(sent)
        && steps.len() < steps_max
    {
        steps.push(source_step(&Source { target: Some(&target), ..*source })?);
    }
    Ok(())
}

/// The purpose of an outstanding request.
#[derive(Clone, Copy, Debug)]
enum Purpose {
    Poll,
    /// A chunk sent to the target.
    Chunk(TaskId),
    /// A command to the task's own group. The task waits for it.
    Own(TaskId),
    /// A command or query to the target. The task waits for it.
    Target(TaskId),
    /// A command to the controller. The migration's state is queried next, unless the answer
    /// includes it.
    Controller(TaskId),
    /// A query of the migration's state at the controller.
    Status(TaskId),
    /// The target's activation.
    Activate(TaskId),
    Inspection(TaskId),
}

/// The migration driver for the groups that a node leads.
#[derive(Debug)]
pub struct Migrator {
    limits: MigratorLimits,
    /// See [`Migrator::set_chunk_bytes`].
    large_bytes: usize,
    client: ClientId,
    next_seq: u64,
    /// Sequence numbers of the unanswered writes.
    unanswered: BTreeSet<u64>,
    next_ticket: u64,
    /// Number of chunk sequences started.
    sequences: u32,
    /// Outstanding requests by ticket, each with its sequence number if it is a write.
    outstanding: BTreeMap<u64, (Purpose, Option<u64>)>,
    led: BTreeMap<GroupId, Term>,
    polling: Polling,
    /// The attempt that is in or about to enter cutover, and when that claim expires.
    cutover: Option<(TaskId, Tag, Instant)>,
    tasks: BTreeMap<TaskId, Task>,
    /// The stalled migrations, as last reported.
    stalled: Vec<StalledMigration>,
    /// Earliest time for the next chunk under the copy rate limit.
    copy_at: Instant,
    now: Instant,
    /// The highest known log time, from which write deadlines are computed.
    log_time: LogTime,
    outputs: Vec<MigratorOutput>,
}

impl Migrator {
    /// Creates a migrator that leads no groups. `client` must not be used by any other session.
    pub fn new(client: ClientId, limits: MigratorLimits) -> Self {
        Self {
            limits,
            large_bytes: large_bytes(1 << 20),
            client,
            next_seq: 1,
            unanswered: BTreeSet::new(),
            next_ticket: 0,
            sequences: 0,
            outstanding: BTreeMap::new(),
            led: BTreeMap::new(),
            polling: Polling::default(),
            cutover: None,
            tasks: BTreeMap::new(),
            stalled: Vec::new(),
            copy_at: Instant(0),
            now: Instant(0),
            log_time: LogTime(0),
            outputs: Vec::new(),
        }
    }

    /// Sets the value of [`CoreSettings::chunk_bytes`](crate::CoreSettings::chunk_bytes).
    #[doc(hidden)]
    pub fn set_chunk_bytes(&mut self, bytes: usize) {
        self.large_bytes = large_bytes(bytes);
    }

    /// Sets the monotonic time, and the log time that the node gives its clients, for subsequent
    /// calls.
    ///
    /// Do not pass a wall clock. One that had jumped ahead would produce deadlines that every group
    /// rejects, long after the clock is corrected.
    pub fn set_time(&mut self, now: Instant, log_time: LogTime) {
        self.now = now;
        self.log_time = log_time;
    }

    /// Reports that this node leads `group` in the given term, or no longer leads it.
    pub fn role(&mut self, group: GroupId, leads: Option<Term>) {
        let previous = match leads {
            Some(term) => self.led.insert(group, term),
            None => self.led.remove(&group),
        };
        if previous == leads || group == CONTROLLER {
            return;
        }
        self.drop_tasks(|id| id.group == group);
        self.polling.is_needed |= leads.is_some();
    }

    /// Reports that the controller's state has changed.
    pub fn controller_changed(&mut self) {
        self.polling.is_needed = true;
    }

    /// Sets whether this node has a controller replica, and so is notified of the controller's
    /// changes.
    pub fn set_has_controller_replica(&mut self, has_controller: bool) {
        self.polling.has_controller_replica = has_controller;
    }

    /// Returns the actions that are due.
    pub fn poll(&mut self) -> Vec<MigratorOutput> {
        self.poll_controller();
        self.inspect_due_tasks();
        self.report_stalls();
        core::mem::take(&mut self.outputs)
    }

    /// Returns the latest time at which [`Migrator::poll`] must be called.
    pub fn next_deadline(&self) -> Instant {
        let tasks = self.tasks.iter().filter(|(_, task)| task.is_idle(&self.limits));
        let tasks = tasks.map(|(id, task)| self.next_inspection_at(*id, task));
        tasks.fold(self.next_poll_at(), Instant::min)
    }

    /// Handles the answer to a request.
    pub fn answer(&mut self, ticket: u64, answer: Response) {
        let Some((purpose, seq)) = self.outstanding.remove(&ticket) else { return };
        if let Some(seq) = seq {
            self.unanswered.remove(&seq);
        }
        let reply = match answer {
            Response::Reply(reply) => Some(reply),
            Response::Failed(_) => None,
        };
        let reply = reply.as_ref();
        let step_result = || match decode_command_reply(reply?).ok()? {
            CallReply::Carried { verdict, status } => Some((verdict, status)),
            _ => None,
        };
        match purpose {
            Purpose::Inspection(_) => {}
            Purpose::Poll => {
                self.on_poll_answer(reply.and_then(|reply| decode_query_reply(reply).ok()))
            }
            Purpose::Chunk(id) => self.on_chunk_answer(id, step_result()),
            Purpose::Activate(id) => self.on_activation_answer(id, step_result()),
            Purpose::Controller(id) => match reply.map(decode_command_reply) {
                Some(Ok(CallReply::Decided { found: Some(migration), .. })) => {
                    self.on_status_answer(id, Some(migration));
                }
                _ if injected(InjectedBug::DeposedControllerBelieved)
                    && self.assume_committed(id) => {}
                // The outcome is unknown, so query the controller.
                _ => self.query_status(id),
            },
            Purpose::Status(id) => {
                let migration = reply.and_then(|reply| match decode_query_reply(reply).ok()? {
                    ShardAnswer::Move { found: migration } => Some(migration),
                    _ => None,
                });
                self.on_status_answer(id, migration);
            }
            Purpose::Own(id) => self.on_own_answer(id, step_result().map(|(verdict, _)| verdict)),
            Purpose::Target(id) => {
                let result = reply.and_then(|reply| match decode_query_reply(reply) {
                    Ok(ShardAnswer::Import { status }) => Some((Verdict::Done, status)),
                    _ => step_result(),
                });
                self.on_target_answer(id, result);
            }
        }
    }

    /// Handles the result of an inspection. `None` means that the group was not ready.
    pub fn inspected(&mut self, ticket: u64, result: Option<InspectionResult>) {
        if let Some((Purpose::Inspection(id), _)) = self.outstanding.remove(&ticket) {
            self.on_inspection(id, result);
        }
    }

    fn ticket(&mut self, purpose: Purpose, seq: Option<u64>) -> u64 {
        self.next_ticket += 1;
        self.outstanding.insert(self.next_ticket, (purpose, seq));
        self.next_ticket
    }

    /// Sends an exactly-once ownership command to a group.
    fn send_command(&mut self, to: GroupId, call: &Call, purpose: Purpose) {
        self.send_encoded(to, encode_call(call), purpose);
    }

    fn send_encoded(&mut self, to: GroupId, command: Vec<u8>, purpose: Purpose) {
        let seq = self.next_seq;
        self.next_seq += 1;
        self.unanswered.insert(seq);
        let low = self.unanswered.first().copied().unwrap_or(seq);
        let ticket = self.ticket(purpose, Some(seq));
        let (seq, low, slot) = (Seq(seq), Seq(low), Slot::default());
        let write = SessionWrite::from_encoded(command, self.client, seq, low, slot, self.log_time);
        self.outputs.push(MigratorOutput::Request { ticket, to, body: RequestBody::Write(write) });
    }

    /// Sends an ownership query to a group.
    fn send_query(&mut self, to: GroupId, query: &Query, purpose: Purpose) {
        let read: Read = encode_query(query);
        let ticket = self.ticket(purpose, None);
        self.outputs.push(MigratorOutput::Request { ticket, to, body: RequestBody::Read(read) });
    }
}

#[cfg(test)]
mod tests;
