//! A simulated MapReduce worker.

use std::collections::BTreeMap;
use std::time::Duration;

use kontiki_schedule::{
    Assignment, AttemptRef, Cause, CopyPhase, CopyStage, Counters, Failure, Heartbeat,
    HeartbeatReply, HeldOutput, MapOutput, Phase, Registration, Report, RunningAttempt, TaskId,
    Verdict, WorkerEpoch, WorkerId,
};
use kontiki_types::Instant;

use super::copier::Copier;
use super::message::{Fetch, Request, Response};
use super::toy::{Counts, Toy, Toys};
use crate::random::Random;

const HEARTBEAT: Duration = Duration::from_secs(1);
const RETRY: Duration = Duration::from_millis(500);
const PULL_TIMEOUT: Duration = Duration::from_secs(2);

/// The output of a task, or `None` for the report of a failed item.
pub(super) type TaskOutput = Option<Counts>;

/// A side effect requested by a worker.
#[derive(Debug)]
pub(super) enum WorkerAction {
    Send(Request),
    Fetch(WorkerId, Fetch),
    /// Commits a task's output by renaming it into place. The grant is valid until the given time.
    Rename(AttemptRef, TaskOutput, Instant),
    /// Marks the job's output as complete.
    CommitJob(AttemptRef),
    /// Records that a map ran to completion.
    Mapped(AttemptRef),
    /// Records that an attempt failed because the worker is broken.
    Botched,
    /// Kills the worker, which ran the poison task.
    Crash,
}

/// The worker's persistent state, which survives restarts.
#[derive(Debug, Default)]
pub(super) struct Disk {
    pub(super) start_count: u64,
    /// The map outputs: buckets, counters, and whether the output is corrupt.
    pub(super) outputs: BTreeMap<AttemptRef, (Vec<Counts>, Counters, bool)>,
}

/// The work for which an attempt needs its grant.
#[derive(Clone, Debug)]
enum Commit {
    Part(TaskOutput),
    /// The job commit, after which it repeats this report.
    Job(Report),
}

#[derive(Debug)]
enum AttemptState {
    /// User code makes no progress.
    Hung,
    Map {
        until: Instant,
        retries_left: Option<u32>,
    },
    Copy(Copier),
    Reduce {
        until: Instant,
        output: Counts,
    },
    /// The output is waiting for a commit grant.
    Ready {
        output: Commit,
        next_request: Instant,
        /// The registration under which the grant was last requested.
        registration: u64,
    },
    /// The grant was received, and the output is being committed.
    Committing {
        output: Commit,
        until: Instant,
        registration: u64,
    },
    /// The attempt has ended and is being reported.
    Ended {
        report: Report,
        next_request: Instant,
    },
}

/// A worker process.
#[derive(Debug)]
pub(super) struct Worker {
    pub(super) id: WorkerId,
    pub(super) epoch: WorkerEpoch,
    pub(super) disk: Disk,
    pub(super) is_up: bool,
    pub(super) paused_until: Instant,
    /// Whether user code fails occasionally.
    pub(super) user_fails: bool,
    /// Whether user code hangs occasionally.
    pub(super) may_hang: bool,
    /// Whether user code always fails, and does so at once.
    pub(super) is_broken: bool,
    /// Whether other workers' calls to it are dropped.
    pub(super) is_unreachable: bool,
    /// Whether its calls to other workers are dropped.
    pub(super) reaches_nobody: bool,
    /// The task that kills the worker.
    pub(super) poison: Option<TaskId>,
    /// The multiplier for task durations.
    pub(super) slowness: u32,
    sequence: u64,
    registered: bool,
    /// The number of successful registrations.
    registrations: u64,
    next_register: Instant,
    next_heartbeat: Instant,
    /// The start of the lease: the send time of the last acknowledged message.
    lease_start: Instant,
    pull: Option<(u64, Instant)>,
    running: BTreeMap<AttemptRef, (AttemptState, u64)>,
    random: Random,
}

pub(super) const SLOTS: u32 = 2;

impl Worker {
    pub(super) fn new(id: WorkerId, random: Random) -> Self {
        Self {
            id,
            epoch: WorkerEpoch(0),
            disk: Disk::default(),
            is_up: false,
            paused_until: Instant(0),
            user_fails: false,
            may_hang: false,
            is_broken: false,
            is_unreachable: false,
            reaches_nobody: false,
            poison: None,
            slowness: 1,
            sequence: 0,
            registered: false,
            registrations: 0,
            next_register: Instant(0),
            next_heartbeat: Instant(0),
            lease_start: Instant(0),
            pull: None,
            running: BTreeMap::new(),
            random,
        }
    }

    pub(super) fn start(&mut self, now: Instant) {
        self.disk.start_count += 1;
        self.epoch = WorkerEpoch(self.disk.start_count);
        self.is_up = true;
        self.sequence = 0;
        self.registered = false;
        self.next_register = now;
        self.pull = None;
        self.running.clear();
    }

    pub(super) fn kill(&mut self) {
        self.is_up = false;
    }

    fn heartbeat(&mut self) -> Heartbeat {
        self.sequence += 1;
        let running = self.running.iter().map(|(attempt, (_, progress))| RunningAttempt {
            attempt: *attempt,
            progress: *progress,
            permille: 0,
            status: String::new(),
            is_probe: false,
        });
        Heartbeat {
            worker: self.id,
            epoch: self.epoch,
            sequence: self.sequence,
            running: running.collect(),
        }
    }

    /// Sends the registrations, heartbeats and pulls that are due, and advances the running
    /// attempts.
    pub(super) fn step(&mut self, now: Instant, toys: &Toys, lease: Duration) -> Vec<WorkerAction> {
        let mut actions = Vec::new();
        if !self.registered {
            if now >= self.next_register {
                self.next_register = now + RETRY;
                let heartbeat = self.heartbeat();
                let held = self.disk.outputs.iter().map(|(attempt, (_, counters, _))| HeldOutput {
                    attempt: *attempt,
                    counters: counters.clone(),
                });
                let address = format!("{}", self.id);
                let held = held.filter(|held| !self.running.contains_key(&held.attempt)).collect();
                let registration = Registration { heartbeat, address, slots: SLOTS, held };
                actions.push(WorkerAction::Send(Request::Register(registration, now)));
            }
        } else {
            if now >= self.next_heartbeat {
                self.next_heartbeat = now + HEARTBEAT;
                let heartbeat = self.heartbeat();
                actions.push(WorkerAction::Send(Request::Heartbeat(heartbeat, now)));
            }
            let busy = self.running.values().filter(|(state, _)| {
                !matches!(state, AttemptState::Copy(copier) if copier.phase.stage() == CopyStage::Waiting)
            });
            let free = SLOTS.saturating_sub(busy.count() as u32);
            let has_pull = self.pull.is_some_and(|(_, since)| now.since(since) < PULL_TIMEOUT);
            if free > 0 && !has_pull {
                let heartbeat = self.heartbeat();
                self.pull = Some((heartbeat.sequence, now));
                actions.push(WorkerAction::Send(Request::Pull(heartbeat, free, now)));
            }
        }
        for attempt in self.running.keys().copied().collect::<Vec<_>>() {
            self.step_attempt(attempt, now, &toys[&attempt.job], lease, &mut actions);
        }
        actions
    }

    fn step_attempt(
        &mut self,
        attempt: AttemptRef,
        now: Instant,
        toy: &Toy,
        lease: Duration,
        actions: &mut Vec<WorkerAction>,
    ) {
        let (id, epoch) = (self.id, self.epoch);
        let Some((state, progress)) = self.running.get_mut(&attempt) else { return };
        *progress += u64::from(!matches!(state, AttemptState::Hung));
        let salt = attempt.attempt.0;
        match state {
            AttemptState::Map { until, .. } | AttemptState::Reduce { until, .. }
                if self.may_hang && now >= *until && self.random.chance(500) =>
            {
                *state = AttemptState::Hung;
            }
            AttemptState::Map { retries_left, .. } if self.is_broken => {
                actions.push(WorkerAction::Botched);
                *state = user_failure(*retries_left, now);
            }
            AttemptState::Copy(_) if self.is_broken => {
                actions.push(WorkerAction::Botched);
                *state = user_failure(None, now);
            }
            AttemptState::Map { until, .. } | AttemptState::Reduce { until, .. }
                if now >= *until && self.poison == Some(attempt.task) =>
            {
                actions.push(WorkerAction::Crash);
            }
            AttemptState::Map { until, retries_left } if now >= *until => {
                let report = if self.user_fails && self.random.chance(20) {
                    *state = user_failure(*retries_left, now);
                    return;
                } else if toy.reduces == 0 {
                    let output = Commit::Part(toy.map(attempt.task.number, salt).pop());
                    actions.push(WorkerAction::Mapped(attempt));
                    *state = AttemptState::Ready { output, next_request: now, registration: 0 };
                    return;
                } else {
                    let mut counters = Counters::new();
                    counters.add("toy", "records", toy.records(attempt.task.number));
                    let output = toy.map(attempt.task.number, salt);
                    toy.digest(&output, salt).add_to(&mut counters);
                    self.disk.outputs.insert(attempt, (output, counters.clone(), false));
                    actions.push(WorkerAction::Mapped(attempt));
                    Report::MapDone(counters)
                };
                *state = AttemptState::Ended { report, next_request: now };
            }
            AttemptState::Copy(copier) if copier.may_reduce => {
                let output = std::mem::take(&mut copier.sum);
                let time = self.random.time(Duration::from_millis(20), Duration::from_secs(2));
                *state = AttemptState::Reduce { until: now + time * self.slowness, output };
            }
            AttemptState::Copy(copier) => {
                while let Some((holder, outputs)) = copier.next_call(now) {
                    actions.push(WorkerAction::Fetch(holder, Fetch::Request(attempt, outputs)));
                }
                // The first report only asks for the map outputs, which a real worker has cached.
                if let Some(mut report) = copier.phase.next_report(now) {
                    if copier.position == 0 {
                        report.stage = CopyStage::Copying;
                    }
                    actions.push(WorkerAction::Send(Request::Copy(
                        id,
                        attempt,
                        report,
                        copier.position,
                    )));
                }
            }
            AttemptState::Reduce { until, output } if now >= *until => {
                let output = Commit::Part(Some(std::mem::take(output)));
                *state = AttemptState::Ready { output, next_request: now, registration: 0 };
            }
            AttemptState::Ready { next_request: ask, registration: asked_in, .. }
                if now >= *ask =>
            {
                (*ask, *asked_in) = (now + RETRY, self.registrations);
                actions.push(WorkerAction::Send(Request::Report(
                    id,
                    epoch,
                    attempt,
                    Report::Ready,
                )));
            }
            AttemptState::Committing { output, until, registration: asked_in } if now >= *until => {
                let is_same_registration = *asked_in == self.registrations;
                let valid_until = self.lease_start + lease;
                // Check the grant just before the rename. It expires with the lease, and a new
                // registration does not revive it.
                let report = match output.clone() {
                    output if now >= valid_until || !is_same_registration => {
                        *state = AttemptState::Ready { output, next_request: now, registration: 0 };
                        return;
                    }
                    Commit::Job(report) => {
                        actions.push(WorkerAction::CommitJob(attempt));
                        report
                    }
                    Commit::Part(output) => {
                        let mut counters = Counters::new();
                        match &output {
                            Some(counts) => counters.add("toy", "keys", counts.len() as i64),
                            None => counters.add("kontiki", "items_failed", 1),
                        };
                        if toy.reduces == 0 && output.is_some() {
                            counters.add("toy", "records", toy.records(attempt.task.number));
                        }
                        actions.push(WorkerAction::Rename(attempt, output, valid_until));
                        Report::Committed(counters)
                    }
                };
                *state = AttemptState::Ended { report, next_request: now };
            }
            AttemptState::Ended { report, next_request: ask } if now >= *ask => {
                *ask = now + RETRY;
                actions.push(WorkerAction::Send(Request::Report(
                    id,
                    epoch,
                    attempt,
                    report.clone(),
                )));
            }
            _ => {}
        }
    }

    pub(super) fn on_response(&mut self, answer: Response, toys: &Toys, now: Instant) {
        match answer {
            Response::Registered(ack, sent_at) => {
                self.registered = true;
                self.registrations += 1;
                self.lease_start = self.lease_start.max(sent_at);
                self.cancel(&ack);
            }
            Response::Ack(ack, sent_at) => {
                self.lease_start = self.lease_start.max(sent_at);
                self.cancel(&ack);
            }
            Response::Unknown => {
                if self.registered {
                    self.registered = false;
                    self.next_register = now;
                    self.pull = None;
                }
            }
            Response::Assigned(pull, assignments) => {
                if self.pull.is_some_and(|(latest, _)| latest == pull) {
                    self.pull = None;
                    for assignment in assignments {
                        self.start_attempt(&assignment, &toys[&assignment.attempt.job], now);
                    }
                }
            }
            Response::Verdict(attempt, verdict) => self.on_verdict(attempt, verdict, now),
            Response::Copy(attempt, reply) => {
                if let Some(copier) = self.copier(attempt) {
                    copier.on_reply(reply);
                }
            }
            Response::CommitJob(attempt) => {
                if let Some((state, _)) = self.running.get_mut(&attempt)
                    && let AttemptState::Ended { report: report @ Report::Committed(_), .. } = state
                {
                    let output = Commit::Job(report.clone());
                    *state = AttemptState::Ready { output, next_request: now, registration: 0 };
                }
            }
        }
    }

    /// Fails an attempt whose commit was rejected.
    pub(super) fn fail(&mut self, attempt: AttemptRef, error: &str, now: Instant) {
        if let Some((state, _)) = self.running.get_mut(&attempt) {
            let report = failed(error, Cause::User { suspects: None });
            *state = AttemptState::Ended { report, next_request: now };
        }
    }

    fn cancel(&mut self, ack: &HeartbeatReply) {
        for attempt in &ack.cancel {
            self.running.remove(attempt);
            self.disk.outputs.remove(attempt);
        }
    }

    fn start_attempt(&mut self, assignment: &Assignment, toy: &Toy, now: Instant) {
        let state = match assignment.attempt.task.phase {
            Phase::Map if !assignment.skip.is_empty() => user_failure(Some(0), now),
            Phase::Map => {
                let time = self.random.time(Duration::from_millis(50), Duration::from_secs(4));
                AttemptState::Map {
                    until: now + time * self.slowness,
                    retries_left: assignment.retries_left(),
                }
            }
            Phase::Reduce => {
                AttemptState::Copy(Copier::new(CopyPhase::new(self.id, toy.maps(), now)))
            }
        };
        self.running.entry(assignment.attempt).or_insert((state, 0));
    }

    fn copier(&mut self, attempt: AttemptRef) -> Option<&mut Copier> {
        let (AttemptState::Copy(copier), _) = self.running.get_mut(&attempt)? else { return None };
        Some(copier)
    }

    fn on_verdict(&mut self, attempt: AttemptRef, verdict: Verdict, now: Instant) {
        let Some((state, _)) = self.running.get_mut(&attempt) else { return };
        match (verdict, state) {
            (Verdict::Accepted, AttemptState::Ended { .. }) => {
                self.running.remove(&attempt);
            }
            (Verdict::Granted, state @ AttemptState::Ready { .. }) => {
                if let AttemptState::Ready { output, registration: asked_in, .. } = state {
                    let (output, asked_in) = (output.clone(), *asked_in);
                    let time = self.random.time(Duration::ZERO, Duration::from_secs(2));
                    *state = AttemptState::Committing {
                        output,
                        until: now + time,
                        registration: asked_in,
                    };
                }
            }
            (Verdict::Superseded, _) => {
                self.running.remove(&attempt);
                self.disk.outputs.remove(&attempt);
            }
            (Verdict::Unknown, _) => {
                self.registered = false;
            }
            _ => {}
        }
    }

    /// Handles a shuffle request or response from another worker.
    pub(super) fn on_fetch(
        &mut self,
        from: WorkerId,
        fetch: Fetch,
        now: Instant,
    ) -> Option<WorkerAction> {
        match fetch {
            Fetch::Request(reduce, outputs) => {
                let read = |output: MapOutput| {
                    let id = AttemptRef {
                        job: reduce.job,
                        task: TaskId::map(output.map),
                        attempt: output.attempt,
                    };
                    let (buckets, ..) =
                        self.disk.outputs.get(&id).filter(|(_, _, is_corrupt)| !is_corrupt)?;
                    buckets.get(reduce.task.number as usize).cloned()
                };
                let buckets = outputs.into_iter().map(|output| (output, read(output))).collect();
                Some(WorkerAction::Fetch(from, Fetch::Response(reduce, buckets)))
            }
            Fetch::Response(reduce, buckets) => {
                self.copier(reduce)?.on_buckets(from, buckets, now);
                None
            }
        }
    }

    /// Corrupts a random map output on disk.
    pub(super) fn corrupt_output(&mut self) {
        let attempts: Vec<_> = self.disk.outputs.keys().copied().collect();
        if let Some(attempt) = self.random.pick(&attempts)
            && let Some(output) = self.disk.outputs.get_mut(attempt)
        {
            output.2 = true;
        }
    }
}

/// Returns the state after user code has failed. An item without retries commits a report.
fn user_failure(retries_left: Option<u32>, now: Instant) -> AttemptState {
    if retries_left == Some(0) {
        return AttemptState::Ready {
            output: Commit::Part(None),
            next_request: now,
            registration: 0,
        };
    }
    let report = failed("user code failed", Cause::User { suspects: None });
    AttemptState::Ended { report, next_request: now }
}

fn failed(error: &str, cause: Cause) -> Report {
    Report::Failed(Failure { error: error.to_owned(), cause })
}
