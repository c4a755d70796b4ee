//! The task that drives one side of a migration. Steps run sequentially, and chunks are pipelined.

use core::time::Duration;
use std::vec::IntoIter;

use kontiki_kv::SizeEstimator;
use kontiki_shard::{
    Call, GroupCommand, GroupOp, ImportStage, ImportStatus, Limits, Move, MoveAnswer, MoveId, Op,
    Phase, Query, Side, Stage, Step, Verdict, activation, complete_step,
};
use kontiki_types::{GroupId, Index, Instant, LogTime};

use super::catch_up::Convergence;
use super::{
    InspectedSide, Inspection, InspectionResult, Migrator, MigratorLimits, MigratorOutput, Purpose,
    Report, StallCause, StalledMigration,
};
use crate::ownership::CONTROLLER;

/// Delay before the next inspection after a failure, or when the group is not ready.
const RETRY_DELAY: Duration = Duration::from_millis(20);

/// Maximum time to wait for an external event before inspecting again.
const IDLE_TIMEOUT: Duration = Duration::from_millis(500);

/// Age at which a background I/O pause counts as expired, as a multiple of its lead time before the
/// freeze.
const IO_PAUSE_FACTOR: u32 = 3;

/// Backoff before the second attempt. It doubles with each further attempt, up to [`BACKOFF_MAX`].
const BACKOFF: Duration = Duration::from_millis(50);
const BACKOFF_MAX: Duration = Duration::from_secs(10);

/// The interval at which throttling is renewed.
const THROTTLE_INTERVAL: Duration = Duration::from_millis(250);

/// A migration counts as stalled after this long without progress, or this many aborted attempts.
const STALLED_AFTER: Duration = Duration::from_secs(30);
const STALLED_AFTER_ATTEMPTS: u32 = 4;

/// One side of a migration, at a locally led group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct TaskId {
    pub(super) id: MoveId,
    pub(super) group: GroupId,
    pub(super) is_source: bool,
}

impl TaskId {
    fn side(&self) -> Side {
        if self.is_source { Side::Source } else { Side::Target }
    }
}

#[derive(Debug)]
pub(super) struct Task {
    migration: Move,
    /// When this node learned of the current attempt.
    since: Instant,
    /// When the freeze was requested or first observed.
    frozen_at: Option<Instant>,
    /// Whether this node requested the freeze.
    requested_freeze: bool,
    /// When the background I/O pause was requested.
    io_paused_at: Option<Instant>,
    catch_up: Convergence,
    /// When the last inspection started, and the source's applied index in it.
    inspected_at: Instant,
    applied: Index,
    /// When the target last accepted a chunk, or the migration reached another stage.
    progressed_at: Instant,
    /// Time of the next renewal of throttling.
    throttle_at: Instant,
    /// The last stage reported for this attempt.
    stage: Option<Stage>,
    /// The target's assumed progress, or `None` if it must be queried.
    target: Option<ImportStatus>,
    /// Number of unanswered chunks.
    in_flight: usize,
    /// Whether a chunk failed. The target is queried once the other chunks are answered.
    has_failed_chunk: bool,
    /// Whether the last chunk takes several entries, so that the next one would overtake it.
    has_large_chunk: bool,
    /// Whether inspections are suspended until the chunks in flight are answered.
    is_draining: bool,
    is_inspecting: bool,
    /// Whether a step is in flight.
    is_waiting: bool,
    /// Earliest time for the next inspection.
    not_before: Instant,
    /// Whether the next chunk is subject to the copy rate limit.
    is_copying: bool,
    is_finished: bool,
    bytes: u64,
    /// Progress of the size estimate; `None` once the slots are measured, or if they cannot be
    /// split.
    estimator: Option<SizeEstimator>,
}

impl Task {
    pub(super) fn new(migration: Move, now: Instant) -> Self {
        let mut task = Self {
            since: now,
            frozen_at: None,
            requested_freeze: false,
            io_paused_at: None,
            catch_up: Convergence::default(),
            inspected_at: now,
            applied: Index(0),
            progressed_at: now,
            throttle_at: Instant(0),
            stage: None,
            target: None,
            in_flight: 0,
            has_failed_chunk: false,
            has_large_chunk: false,
            is_draining: false,
            is_inspecting: false,
            is_waiting: false,
            not_before: Instant(0),
            is_copying: false,
            is_finished: false,
            bytes: 0,
            estimator: Some(SizeEstimator::default()),
            migration,
        };
        task.back_off(now);
        task
    }

    fn back_off(&mut self, now: Instant) {
        let tries = self.migration.tag.attempt.0.saturating_sub(1);
        if tries > 0 && self.migration.phase == Phase::Planned {
            let factor = 1u32.checked_shl(tries - 1).unwrap_or(u32::MAX);
            self.not_before = now + BACKOFF.saturating_mul(factor).min(BACKOFF_MAX);
            // Exclude the backoff from the attempt timeout, or late attempts would expire before
            // they start.
            self.since = self.not_before;
        }
    }

    /// Updates the task with the controller's record of the migration, unless that is stale.
    pub(super) fn update(&mut self, migration: Move, now: Instant) {
        let is_decided = self.migration.phase != Phase::Planned;
        let is_older = migration.tag < self.migration.tag
            || migration.tag == self.migration.tag
                && is_decided
                && migration.phase == Phase::Planned;
        if migration == self.migration || is_older {
            return;
        }
        self.is_finished = false;
        if migration.tag != self.migration.tag {
            self.since = now;
            self.frozen_at = None;
            self.requested_freeze = false;
            self.catch_up = Convergence::default();
            self.stage = None;
            self.target = None;
            self.is_copying = false;
        }
        self.not_before = Instant(0);
        self.migration = migration;
        self.back_off(now);
    }

    /// Returns whether the attempt or its cutover has timed out.
    fn is_late(&self, limits: &MigratorLimits, now: Instant) -> bool {
        let cutover_end = self.frozen_at.map(|frozen_at| match self.catch_up.forced_by() {
            // A forced cutover has any amount to send, so only the lack of progress ends it.
            Some(pass) => frozen_at.max(self.progressed_at) + limits.freeze + pass,
            None => frozen_at + limits.freeze,
        });
        cutover_end.is_some_and(|end| end <= now) || self.since + limits.attempt <= now
    }

    /// Returns why the migration makes no progress, if it does not.
    fn stall_cause(&self, now: Instant) -> Option<StallCause> {
        let is_retried = self.migration.tag.attempt.0 > STALLED_AFTER_ATTEMPTS;
        match () {
            () if self.is_finished => None,
            () if is_retried && self.migration.phase == Phase::Planned => Some(StallCause::Aborts),
            () if self.catch_up.is_diverging() => Some(StallCause::Writes),
            () => (self.progressed_at + STALLED_AFTER <= now).then_some(StallCause::Waiting),
        }
    }

    /// Returns whether the task can be inspected once its time has come.
    pub(super) fn is_idle(&self, limits: &MigratorLimits) -> bool {
        let max = if self.is_draining || self.has_failed_chunk || self.has_large_chunk {
            1
        } else {
            limits.chunks_in_flight
        };
        !self.is_finished && !self.is_inspecting && !self.is_waiting && self.in_flight < max.max(1)
    }
}

impl Migrator {
    /// Returns the time of a free task's next inspection.
    ///
    /// Other migrations stop copying during a cutover, because the entries that clients wait for
    /// would queue behind their chunks. For the same reason, a freeze waits until their chunks have
    /// arrived.
    pub(super) fn next_inspection_at(&self, id: TaskId, task: &Task) -> Instant {
        let rate_limit_at =
            if task.is_copying && task.frozen_at.is_none() { self.copy_at } else { Instant(0) };
        let copies =
            id.is_source && task.migration.phase == Phase::Planned && task.frozen_at.is_none();
        let cutover_until = match self.cutover_task() {
            Some((cutover, until)) if copies && (cutover != id || self.others_are_copying(id)) => {
                until
            }
            _ => Instant(0),
        };
        task.not_before.max(rate_limit_at).max(cutover_until)
    }

    /// Returns the task that is in or about to enter cutover, and when that claim expires.
    fn cutover_task(&self) -> Option<(TaskId, Instant)> {
        let (id, tag, until) = self.cutover?;
        let task =
            self.tasks.get(&id).filter(|task| task.migration.tag == tag && !task.is_finished)?;
        let is_in_cutover = task.migration.phase == Phase::Planned || task.frozen_at.is_some();
        (is_in_cutover && until > self.now).then_some((id, until))
    }

    fn others_are_copying(&self, id: TaskId) -> bool {
        self.tasks.iter().any(|(other, task)| *other != id && task.in_flight > 0)
    }

    /// Reports the stalled migrations of locally led sources, if they have changed.
    pub(super) fn report_stalls(&mut self) {
        let sources = self.tasks.iter().filter(|(id, _)| id.is_source);
        let stalled = sources.filter_map(|(id, task)| {
            let (from, to) = (id.group, task.migration.to.id);
            Some(StalledMigration { from, to, cause: task.stall_cause(self.now)? })
        });
        let stalled: Vec<StalledMigration> = stalled.collect();
        if stalled != self.stalled {
            self.stalled.clone_from(&stalled);
            self.outputs.push(MigratorOutput::Stalled(stalled));
        }
    }

    pub(super) fn inspect_due_tasks(&mut self) {
        let ready: Vec<TaskId> = self
            .tasks
            .iter()
            .filter(|(id, task)| {
                task.is_idle(&self.limits) && self.next_inspection_at(**id, task) <= self.now
            })
            .map(|(id, _)| *id)
            .collect();
        for id in ready {
            self.inspect(id);
        }
    }

    fn inspect(&mut self, id: TaskId) {
        let (now, limits) = (self.now, self.limits);
        let Some(&term) = self.led.get(&id.group) else { return };
        let Some(task) = self.tasks.get_mut(&id) else { return };
        if task.has_failed_chunk {
            (task.has_failed_chunk, task.target) = (false, None);
            task.catch_up.discard_pass();
        }
        task.catch_up.end_pass(&limits, now);
        task.is_draining = false;
        (task.is_inspecting, task.inspected_at) = (true, now);
        let is_late = task.is_late(&limits, now);
        let side = if id.is_source {
            let target = task.target.clone();
            // Filled in by the caller, which knows the leader's timestamp.
            let clock = LogTime(0);
            let (part_bytes, estimator) = (limits.part_bytes, task.estimator.clone());
            let freeze_bytes = task.catch_up.freeze_bytes(&limits, now);
            let step = Limits { freeze_bytes, ..limits.step };
            InspectedSide::Source {
                target,
                clock,
                is_late,
                limits: step,
                estimator,
                part_bytes,
                chunks_max: limits.chunks_at_a_look,
                large_bytes: self.large_bytes,
            }
        } else {
            InspectedSide::Target
        };
        let (migration, is_urgent) = (task.migration.clone(), task.frozen_at.is_some());
        let inspection =
            Box::new(Inspection { migration, term, side, is_urgent, is_cancelled: false });
        let ticket = self.ticket(Purpose::Inspection(id), None);
        self.outputs.push(MigratorOutput::Inspect { ticket, group: id.group, look: inspection });
    }

    /// Executes the steps that an inspection has produced.
    pub(super) fn on_inspection(&mut self, id: TaskId, result: Option<InspectionResult>) {
        let now = self.now;
        let Some(task) = self.tasks.get_mut(&id) else { return };
        task.is_inspecting = false;
        let Some(InspectionResult { steps, chunks, stage, estimator, applied }) = result else {
            task.not_before = now + RETRY_DELAY;
            return;
        };
        if task.estimator != estimator {
            task.progressed_at = now;
        }
        (task.estimator, task.applied) = (estimator, applied);
        if let Some(Stage::Frozen | Stage::Complete) = stage {
            // An earlier leader may have requested the freeze.
            task.frozen_at.get_or_insert(now);
        }
        if stage == Some(Stage::Following) {
            self.track_catch_up(id);
        }
        if let Some(stage) = stage {
            self.report_stage(id, stage);
        }
        let mut chunks = chunks.into_iter();
        steps.into_iter().for_each(|step| self.execute_step(id, step, &mut chunks));
    }

    fn execute_step(&mut self, id: TaskId, step: Step, chunks: &mut IntoIter<Vec<u8>>) {
        let now = self.now;
        let Some(task) = self.tasks.get_mut(&id) else { return };
        match step {
            Step::Wait => task.not_before = now + IDLE_TIMEOUT,
            Step::Over => task.is_finished = true,
            Step::AskController(_) => self.query_status(id),
            Step::AskTarget(tag) => {
                let (to, slots) = (task.migration.to.id, task.migration.slots.clone());
                task.is_waiting = true;
                self.send_query(to, &Query::Import { tag, slots }, Purpose::Target(id));
            }
            Step::Tell(op) => self.send_to_controller(id, op),
            Step::Propose(command) => self.propose(id, command),
            Step::Send(command) => self.send(id, command, chunks),
        }
    }

    /// Tracks the catch-up phase, and throttles writers that keep it from converging.
    fn track_catch_up(&mut self, id: TaskId) {
        let now = self.now;
        let Some(task) = self.tasks.get_mut(&id) else { return };
        task.catch_up.begin(now);
        if let Some(key_bytes_min) = task.catch_up.throttling(&self.limits, now)
            && task.throttle_at <= now
        {
            task.throttle_at = now + THROTTLE_INTERVAL;
            let slots = task.migration.slots.clone();
            self.outputs.push(MigratorOutput::Throttle { group: id.group, slots, key_bytes_min });
        }
    }

    fn report_stage(&mut self, id: TaskId, stage: Stage) {
        let Some(task) = self.tasks.get_mut(&id) else { return };
        if task.stage.replace(stage) != Some(stage) {
            task.progressed_at = self.now;
            let attempt = task.migration.tag.attempt.0;
            let report = Report::Stage { id: id.id, attempt, side: id.side(), stage };
            self.outputs.push(MigratorOutput::Report(report));
        }
    }

    /// Drops the tasks that this node no longer drives.
    pub(super) fn drop_tasks(&mut self, predicate: impl Fn(&TaskId) -> bool) {
        let dropped: Vec<TaskId> = self.tasks.keys().copied().filter(|id| predicate(id)).collect();
        for id in dropped {
            self.tasks.remove(&id);
            let report = Report::Left { id: id.id, side: id.side() };
            self.outputs.push(MigratorOutput::Report(report));
        }
    }

    fn send_to_controller(&mut self, id: TaskId, op: Op) {
        if let Op::Abort { why, .. } = &op {
            self.outputs.push(MigratorOutput::Report(Report::GivenUp { id: id.id, why: *why }));
        }
        if let Some(task) = self.tasks.get_mut(&id) {
            task.is_waiting = true;
            self.send_command(CONTROLLER, &Call::Decide { op }, Purpose::Controller(id));
        }
    }

    fn propose(&mut self, id: TaskId, command: GroupCommand) {
        let (now, others_are_copying) = (self.now, self.others_are_copying(id));
        if command.op == GroupOp::Freeze {
            if self.cutover_task().is_some_and(|(cutover, _)| cutover != id) {
                // Another migration is in cutover. This task is inspected again when that ends.
                return;
            }
            self.cutover = Some((id, command.tag, now + self.limits.freeze));
        }
        let Some(task) = self.tasks.get_mut(&id) else { return };
        match command.op {
            // Drain first: a chunk in flight may fail, and would have to be resent during cutover.
            GroupOp::Freeze if task.in_flight > 0 || others_are_copying => {
                task.is_draining = true;
                return;
            }
            // The inspection itself does not count, since that of a large row can outlast any pause.
            GroupOp::Freeze
                if task.io_paused_at.is_none_or(|at| {
                    task.inspected_at.since(at) > IO_PAUSE_FACTOR * self.limits.silence
                }) =>
            {
                task.io_paused_at = Some(now);
                task.not_before = now + self.limits.silence;
                self.outputs.push(MigratorOutput::PauseIo);
                return;
            }
            GroupOp::Freeze => {
                self.outputs.push(MigratorOutput::PauseIo);
                task.frozen_at.get_or_insert(now);
                task.requested_freeze = true;
                self.outputs.push(MigratorOutput::Report(Report::Freezing { id: id.id }));
            }
            GroupOp::ExportOpen { .. } => {
                let attempt = command.tag.attempt.0;
                let began = Report::Began { id: id.id, attempt };
                self.outputs.push(MigratorOutput::Report(began));
            }
            _ => {}
        }
        task.is_waiting = true;
        self.send_command(id.group, &Call::Carry { command }, Purpose::Own(id));
    }

    fn send(&mut self, id: TaskId, command: GroupCommand, chunks: &mut IntoIter<Vec<u8>>) {
        let to = command.group.id;
        let Some(task) = self.tasks.get_mut(&id) else { return };
        let GroupOp::Chunk { payload, reached, .. } = &command.op else {
            // The command is queued behind the chunks in flight, and the task waits only for its
            // answer.
            task.is_waiting = true;
            self.send_command(to, &Call::Carry { command }, Purpose::Target(id));
            return;
        };
        let encoded = chunks.next().expect("the inspection has encoded each chunk");
        task.has_large_chunk = encoded.len() > self.large_bytes;
        if let Some(target) = &mut task.target {
            target.expect(&command);
        }
        let bytes = payload.len() as u64;
        task.in_flight += 1;
        task.is_copying = true;
        task.bytes += bytes;
        if task.frozen_at.is_none() {
            let indexes = (reached.changes, task.applied);
            task.catch_up.record_chunk(bytes, indexes, &self.limits, self.now);
            let rate = self.limits.copy_bytes_per_second.max(1);
            let cost = Duration::from_micros(bytes.saturating_mul(1_000_000) / rate);
            self.copy_at = self.copy_at.max(self.now) + cost;
        }
        self.outputs.push(MigratorOutput::Report(Report::Sent { id: id.id, bytes }));
        self.send_encoded(to, encoded, Purpose::Chunk(id));
    }

    pub(super) fn on_chunk_answer(&mut self, id: TaskId, result: Option<(Verdict, ImportStatus)>) {
        let Some(task) = self.tasks.get_mut(&id) else { return };
        task.in_flight = task.in_flight.saturating_sub(1);
        match result {
            Some((Verdict::Done, _)) => task.progressed_at = self.now,
            _ => task.has_failed_chunk = true,
        }
        if let Some((_, status)) = result {
            self.log_time = self.log_time.max(status.log_time);
        }
    }

    /// Handles the answer to a command sent to the task's own group.
    pub(super) fn on_own_answer(&mut self, id: TaskId, result: Option<Verdict>) {
        let now = self.now;
        let Some(task) = self.tasks.get_mut(&id) else { return };
        task.is_waiting = false;
        if result != Some(Verdict::Done) {
            task.not_before = now + RETRY_DELAY;
        }
    }

    /// Handles the target's progress report.
    pub(super) fn on_target_answer(&mut self, id: TaskId, result: Option<(Verdict, ImportStatus)>) {
        let now = self.now;
        let Some(task) = self.tasks.get_mut(&id) else { return };
        task.is_waiting = false;
        match result {
            Some((Verdict::Done, mut status)) => {
                self.log_time = self.log_time.max(status.log_time);
                self.sequences += 1;
                status.begin(self.sequences);
                let next = complete_step(&task.migration, &status);
                task.target = Some(status);
                if let Some(next) = next {
                    self.report_stage(id, Stage::Complete);
                    self.execute_step(id, next, &mut IntoIter::default());
                }
            }
            // Query the target again, or resend the command.
            _ => {
                task.target = None;
                task.not_before = now + RETRY_DELAY;
            }
        }
    }

    pub(super) fn query_status(&mut self, id: TaskId) {
        if let Some(task) = self.tasks.get_mut(&id) {
            task.is_waiting = true;
            self.send_query(CONTROLLER, &Query::Move { id: id.id }, Purpose::Status(id));
        }
    }

    pub(super) fn on_status_answer(&mut self, id: TaskId, migration: Option<MoveAnswer>) {
        let now = self.now;
        let Some(task) = self.tasks.get_mut(&id) else { return };
        task.is_waiting = false;
        match migration {
            None => task.not_before = now + RETRY_DELAY,
            Some(MoveAnswer::Unknown | MoveAnswer::Finished(_)) => task.is_finished = true,
            Some(MoveAnswer::UnderWay(migration)) => {
                if migration == task.migration {
                    task.not_before = now + RETRY_DELAY;
                }
                self.update_migration(id, migration);
            }
        }
    }

    /// Handles the controller's record of a migration, from a direct query or a poll.
    pub(super) fn update_migration(&mut self, id: TaskId, migration: Move) {
        let now = self.now;
        let Some(task) = self.tasks.get_mut(&id) else { return };
        let old_phase = task.migration.phase;
        task.update(migration, now);
        let new_phase = task.migration.phase;
        if id.is_source && old_phase == Phase::Planned && new_phase == Phase::Committed {
            self.activate(id);
        }
    }

    /// Treats an unconfirmed commit as successful, for an injected bug.
    pub(super) fn assume_committed(&mut self, id: TaskId) -> bool {
        let Some(task) = self.tasks.get_mut(&id) else { return false };
        let import = task.target.as_ref().and_then(|status| status.import.as_ref());
        let is_complete = import.is_some_and(|import| import.stage == ImportStage::Complete);
        let is_commit = is_complete && task.migration.phase == Phase::Planned;
        if is_commit {
            task.is_waiting = false;
            let migration = Move { phase: Phase::Committed, ..task.migration.clone() };
            self.update_migration(id, migration);
        }
        is_commit
    }

    /// Sends the activation from the source's leader to the target.
    fn activate(&mut self, id: TaskId) {
        let Some(command) = self.tasks.get(&id).and_then(|task| activation(&task.migration)) else {
            return;
        };
        if let Some(task) = self.tasks.get_mut(&id) {
            // Dropping the slots can wait. The target's entry goes first, because clients are
            // waiting for it.
            task.not_before = self.now + IDLE_TIMEOUT;
        }
        self.report_stage(id, Stage::Committed);
        self.outputs.push(MigratorOutput::Report(Report::Committed { id: id.id }));
        self.send_command(command.group.id, &Call::Carry { command }, Purpose::Activate(id));
    }

    pub(super) fn on_activation_answer(
        &mut self,
        id: TaskId,
        result: Option<(Verdict, ImportStatus)>,
    ) {
        let now = self.now;
        let Some(task) = self.tasks.get_mut(&id) else { return };
        // Without an answer, the target's leader activates the slots on its own. It may also have
        // done so already.
        let serves =
            result.is_some_and(|(verdict, status)| verdict == Verdict::Done || status.is_closed);
        task.not_before = Instant(0);
        if let Some(frozen) = task.frozen_at.take().filter(|_| serves) {
            let (bytes, freeze) = (task.bytes, task.requested_freeze.then(|| now.since(frozen)));
            self.outputs.push(MigratorOutput::Report(Report::Done { id: id.id, bytes, freeze }));
        }
    }
}
