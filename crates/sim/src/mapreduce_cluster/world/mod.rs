//! The MapReduce simulation's event loop and fault injection.

mod drivers;
mod outputs;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use kontiki_schedule::driver::{Call, Reply};
use kontiki_schedule::{
    AttemptRef, Config, JobId, JobLimits, Journal, Output, Phase, Record, Report, Scheduler,
    TaskId, Verdict, WorkerId, WriteBatch, persist,
};
use kontiki_types::{CollectBTree, Instant, NodeId};

use super::JOB_TIMEOUT;
use super::directory::Directory;
use super::faults::Faults;
use super::message::{CopyReply, Fetch, Request, Response};
use super::toy::{Determinism, Toy, Toys};
use super::trace::Trace;
use super::worker::{Worker, WorkerAction};
use crate::invariants::{Checked, Violation};
use crate::network::{Kind, Network, Quality};
use crate::random::Random;
use crate::schedule::Schedule;
use drivers::Run;

/// Statistics of a run.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct RunStats {
    pub(super) maps: u32,
    pub(super) reduces: u32,
    pub(super) is_complete: bool,
    /// The number of map attempts that ran to completion.
    pub(super) mapped: u32,
    /// The number of attempts assigned for maps that were already accepted.
    pub(super) reruns: u32,
    pub(super) backups: u64,
    /// The number of coordinator starts.
    pub(super) starts: u32,
    /// The number of attempts that failed on broken workers.
    pub(super) botched: u32,
    /// The number of workers that the poison task killed.
    pub(super) killed: u32,
    /// The number of items that were set aside.
    pub(super) set_aside: u32,
    pub(super) shuffle: ShuffleStats,
}

/// The work of a shuffle, and the damage that may justify it.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ShuffleStats {
    pub(super) calls: u32,
    pub(super) reduce_attempts: u32,
    /// The number of completed maps on workers that were replaced, lost files or are unreachable.
    pub(super) affected_maps: u32,
    /// The number of workers that were replaced or reach nobody.
    pub(super) affected_workers: u32,
}

enum Event {
    Request(Request),
    Response(WorkerId, Response),
    Fetch(WorkerId, WorkerId, Fetch),
    /// A worker's periodic step.
    Step(WorkerId),
    Tick,
    /// A journal batch became durable. Holds the coordinator's start count when it was written.
    Synced(u32),
    Fault,
    Churn,
    WorkerUp(WorkerId),
    CoordinatorUp,
    /// A driver's next call.
    Drive(usize),
    Reply(usize, Call, Reply),
    /// A user's next run.
    NextRun,
}

#[derive(Default)]
struct Disk(Vec<Record>);

impl Journal for Disk {
    type Error = std::convert::Infallible;

    fn append(&mut self, records: &[Record]) -> Result<(), Self::Error> {
        // Round-trip each record through its encoding, as a real disk does.
        for record in records {
            self.0.push(Record::decode(&record.encode()).unwrap_or_else(|_| record.clone()));
        }
        Ok(())
    }
}

/// A simulated coordinator, its workers and their network.
pub(super) struct World {
    now: Instant,
    events: Schedule<Event>,
    network: Network,
    random: Random,
    faults: Faults,
    faults_until: Instant,
    config: Config,
    /// The first run's job, until it starts.
    first_toy: Option<Toy>,
    runs: Vec<Run>,
    /// The number of runs that have yet to start.
    runs_left: u32,
    run_of_job: BTreeMap<JobId, usize>,
    toys: Toys,
    directories: BTreeMap<usize, Directory>,
    scheduler: Option<Scheduler>,
    starts: u32,
    journal: Disk,
    writing: VecDeque<WriteBatch>,
    disk_free_at: Instant,
    last_sync_start: Instant,
    workers: BTreeMap<WorkerId, Worker>,
    /// The number of map attempts that each worker has completed.
    mapped: BTreeMap<WorkerId, u32>,
    /// The maps whose acceptance was sent to their workers.
    accepted: BTreeSet<u32>,
    reruns: u32,
    poison: Option<TaskId>,
    botched: u32,
    killed: u32,
    shuffle: ShuffleStats,
    /// The workers that have lost their map outputs while running.
    wiped: BTreeSet<WorkerId>,
    reduce_attempts: BTreeSet<AttemptRef>,
    trace: Trace,
}

/// The number of workers of a large job.
pub(super) const LARGE_WORKERS: u32 = 50;

const STEP: Duration = Duration::from_millis(20);
const COORDINATOR: NodeId = NodeId(1000);

/// The number of ended jobs that a coordinator retains, if there are many.
const ENDED_JOBS_KEPT: usize = 12;

fn node(worker: WorkerId) -> NodeId {
    NodeId(worker.0)
}

impl World {
    pub(super) fn new(seed: u64, faults: Faults) -> Self {
        let mut random = Random::new(seed);
        let (maps, reduces) = match faults.straggler || faults.poison || faults.broken_workers > 0 {
            _ if faults.large => (1000, 150),
            _ if faults.short_jobs => (40, 2),
            _ if faults.determinism != Determinism::Exact => {
                (random.between(2, 12), random.between(5, 16))
            }
            true => (random.between(10, 30), random.between(1, 6)),
            false => (random.between(0, 12), random.between(1, 6)),
        };
        let mut toy = Toy::new(maps as u32, reduces as u32, &mut random);
        toy.determinism = faults.determinism;
        if faults.maps_only || faults.item_retries.is_some() {
            toy.reduces = 0;
        }
        let mut config = Config { backup_age_min: Duration::from_secs(2), ..Config::default() };
        if !faults.failures && !faults.straggler {
            // These scenarios count task executions, so disable backup tasks.
            config.backup_percent = 0;
        }
        if faults.short_jobs {
            config.ended_jobs_kept = ENDED_JOBS_KEPT;
        }
        if faults.critical_points {
            // Start backup tasks aggressively, so that attempts race for the grant.
            config.backup_age_min = Duration::from_millis(100);
            (config.backup_percent, config.backups_permille) = (100, 1000);
        }
        let quality = if faults.network { Quality::long_reordering() } else { Quality::good() };
        let network = Network::new(quality, random.fork());
        let poison = faults.poison.then(|| match random.below(maps + u64::from(toy.reduces)) {
            number if number < maps => TaskId::map(number as u32),
            number => TaskId::reduce((number - maps) as u32),
        });
        let sound_workers = if faults.large { LARGE_WORKERS.into() } else { random.between(2, 4) };
        let mut workers: BTreeMap<_, _> = (1..=sound_workers + u64::from(faults.broken_workers))
            .map(|number| (WorkerId(number), Worker::new(WorkerId(number), random.fork())))
            .collect_btree();
        for worker in workers.values_mut() {
            (worker.user_fails, worker.may_hang) =
                (faults.failures, faults.hangs && worker.id.0 == 1);
            if faults.firewalled > 0 {
                worker.is_unreachable = random.chance(faults.firewalled);
                worker.reaches_nobody = random.chance(faults.firewalled);
            }
            (worker.is_broken, worker.poison) = (worker.id.0 > sound_workers, poison);
        }
        if faults.straggler
            && let Some(worker) = workers.get_mut(&WorkerId(1))
        {
            worker.slowness = 10;
        }
        Self {
            now: Instant(0),
            events: Schedule::default(),
            network,
            faults,
            faults_until: Instant(0) + Duration::from_secs(random.between(5, 60)),
            config,
            first_toy: Some(toy),
            runs: Vec::new(),
            runs_left: 60 * u32::from(faults.short_jobs) + 10 * u32::from(faults.overlap),
            run_of_job: BTreeMap::new(),
            toys: Toys::new(),
            directories: BTreeMap::new(),
            scheduler: None,
            starts: 0,
            journal: Disk::default(),
            writing: VecDeque::new(),
            disk_free_at: Instant(0),
            last_sync_start: Instant(0),
            workers,
            mapped: BTreeMap::new(),
            accepted: BTreeSet::new(),
            reruns: 0,
            poison,
            botched: 0,
            killed: 0,
            shuffle: ShuffleStats::default(),
            wiped: BTreeSet::new(),
            reduce_attempts: BTreeSet::new(),
            trace: Trace::new(),
            random,
        }
    }

    pub(super) fn run(mut self) -> Result<RunStats, Violation> {
        if let Some(toy) = self.first_toy.take() {
            self.start_run(toy, 0, false)?;
        }
        if self.faults.churn {
            self.events.add(self.now + Duration::from_secs(1), Event::Churn);
        }
        self.events.add(self.now, Event::CoordinatorUp);
        for id in self.workers.keys().copied().collect::<Vec<_>>() {
            self.events.add(self.now, Event::WorkerUp(id));
        }
        self.events.add(self.now + Duration::from_secs(1), Event::NextRun);
        self.events.add(self.now + Duration::from_millis(100), Event::Fault);
        let end = self.faults_until + JOB_TIMEOUT;
        while !self.is_done() {
            let Some((at, event)) = self.events.pop(end) else {
                let message =
                    format!("the job is still running {JOB_TIMEOUT:?} after the last fault");
                return Err(Violation::new("A job finishes after faults stop", message));
            };
            self.now = at;
            self.handle_event(event)?;
        }
        // Keep running: messages still in flight must not change the output.
        let end = self.now + 3 * self.config.lease;
        while let Some((at, event)) = self.events.pop(end) {
            self.now = at;
            self.handle_event(event)?;
        }
        self.stats()
    }

    fn is_done(&self) -> bool {
        self.runs_left == 0 && self.runs.iter().all(Run::has_ended)
    }

    /// Returns the statistics of the first run.
    fn stats(&self) -> Result<RunStats, Violation> {
        let (run, directory) = (&self.runs[0], &self.directories[&0]);
        let status = match (&self.scheduler, run.job) {
            (Some(scheduler), Some(job)) => scheduler.job(job, self.now),
            _ => None,
        };
        let backups = status.map_or(0, |job| job.maps.counts.backups + job.reduces.counts.backups);
        let mut shuffle =
            ShuffleStats { reduce_attempts: self.reduce_attempts.len() as u32, ..self.shuffle };
        for worker in self.workers.values() {
            let is_affected =
                !worker.is_up || worker.is_unreachable || self.wiped.contains(&worker.id);
            shuffle.affected_maps +=
                u32::from(is_affected) * self.mapped.get(&worker.id).unwrap_or(&0);
            shuffle.affected_workers += u32::from(!worker.is_up || worker.reaches_nobody);
        }
        Ok(RunStats {
            shuffle,
            maps: run.toy.maps(),
            reduces: run.toy.reduces,
            is_complete: directory.sealed_by == Some(0),
            mapped: self.mapped.values().sum(),
            reruns: self.reruns,
            backups,
            starts: self.starts,
            botched: self.botched,
            killed: self.killed,
            set_aside: directory.set_aside(),
        })
    }

    fn limits(&self) -> JobLimits {
        let mut limits = JobLimits::distributed(self.faults.item_retries);
        (limits.has_copy_phase, limits.has_job_commit) = (true, self.faults.item_retries.is_none());
        limits.has_irrevocable_commits = self.faults.store;
        limits
    }

    fn handle_event(&mut self, event: Event) -> Checked {
        // The check scans all tasks, which is too slow for each event of a large job.
        let is_checked = !self.faults.large || matches!(event, Event::Tick);
        let is_traced = self.trace.is_enabled() && matches!(event, Event::Tick | Event::Request(_));
        match event {
            Event::Request(request) => self.on_request(request),
            Event::Response(to, answer) => self.on_response(to, answer),
            Event::Fetch(from, to, fetch) => self.on_fetch(from, to, fetch)?,
            Event::Step(id) => self.step(id)?,
            Event::Tick => {
                if let Some(scheduler) = &mut self.scheduler {
                    scheduler.tick(self.now);
                    self.events.add(scheduler.next_deadline(), Event::Tick);
                }
            }
            Event::Synced(start) => {
                if start == self.starts
                    && let Some(scheduler) = &mut self.scheduler
                    && let Some(batch) = self.writing.pop_front()
                {
                    let Ok(receipt) = persist(&mut self.journal, batch);
                    scheduler.persisted(receipt);
                }
            }
            Event::Fault => self.inject_fault(),
            Event::Churn => self.replace_worker(),
            Event::WorkerUp(id) => {
                if let Some(worker) = self.workers.get_mut(&id) {
                    worker.start(self.now);
                    let event = match (worker.is_unreachable, worker.reaches_nobody) {
                        (false, false) => "starts",
                        (true, false) => "starts, with inbound shuffle calls blocked",
                        (false, true) => "starts, with outbound shuffle calls blocked",
                        (true, true) => "starts, with all shuffle calls blocked",
                    };
                    self.trace.add_worker(self.now, id, event);
                    self.events.add(self.now, Event::Step(id));
                }
            }
            Event::CoordinatorUp => self.coordinator_up()?,
            Event::Drive(run) => self.drive(run),
            Event::Reply(run, call, reply) => self.on_reply(run, call, reply)?,
            Event::NextRun if self.runs_left > 0 => {
                self.runs_left -= 1;
                let pause_max = Duration::from_secs(if self.faults.overlap { 8 } else { 3 });
                self.events.add(self.now + self.random.time(STEP, pause_max), Event::NextRun);
                if self.faults.overlap { self.meddle() } else { self.start_short_run() }?;
            }
            Event::NextRun => {}
        }
        let traced = self.scheduler.as_ref().zip(self.runs[0].job).filter(|_| is_traced);
        if let Some(status) = traced.and_then(|(scheduler, job)| scheduler.job(job, self.now)) {
            self.trace.add_status(self.now, status);
        }
        self.drain()?;
        let result =
            self.scheduler.as_ref().filter(|_| is_checked).map_or(Ok(()), Scheduler::check);
        result.map_err(|error| Violation::new("The scheduler's state is consistent", error))
    }

    fn coordinator_up(&mut self) -> Checked {
        self.starts += 1;
        self.trace.add(self.now, format_args!("the coordinator starts"));
        let seed = self.random.number();
        let records = self.journal.0.clone();
        let mut scheduler = Scheduler::recover(self.config.clone(), seed, records, self.now)
            .map_err(|error| Violation::new("The journal is recoverable", error.to_string()))?;
        for status in scheduler.jobs(self.now).collect::<Vec<_>>() {
            scheduler.set_limits(status.job, self.limits());
        }
        // A restart of the reduce phase revokes commits.
        let is_checked =
            |run: &&Run| run.outcome.is_none() && run.toy.determinism == Determinism::Exact;
        for run in self.runs.iter().filter(is_checked) {
            let Some(job) = run.job else { continue };
            let commits = |job: kontiki_schedule::JobStatus| {
                if run.toy.reduces == 0 { job.maps.done } else { job.reduces.done }
            };
            let done = scheduler.job(job, self.now).map(|job| commits(job) as usize);
            if done.is_none_or(|done| done < run.acknowledged.len()) {
                let message = format!(
                    "{} commits were acknowledged, but {done:?} were recovered",
                    run.acknowledged.len()
                );
                return Err(Violation::new("Acknowledged commits are durable", message));
            }
        }
        self.events.add(scheduler.next_deadline(), Event::Tick);
        self.scheduler = Some(scheduler);
        (self.disk_free_at, self.last_sync_start) = (self.now, self.now);
        Ok(())
    }

    fn coordinator_down(&mut self) {
        let scheduler = self.scheduler.take();
        self.trace.add(self.now, format_args!("the coordinator crashes"));
        if let Some(scheduler) = scheduler.filter(|_| self.random.chance(300)) {
            // It has just compacted its journal.
            (self.journal.0, self.writing) = Default::default();
            let Ok(()) = self.journal.append(&scheduler.checkpoint());
        }
        // A prefix of the in-flight batches may have reached the disk.
        let arrived = self.random.between(0, self.writing.len() as u64) as usize;
        for batch in self.writing.drain(..).take(arrived) {
            let _ = persist(&mut self.journal, batch);
        }
        let restart_at =
            self.now + self.random.time(Duration::from_millis(50), Duration::from_secs(5));
        self.events.add(restart_at, Event::CoordinatorUp);
    }

    /// Executes the scheduler's pending outputs.
    fn drain(&mut self) -> Checked {
        while let Some(output) = self.scheduler.as_mut().and_then(|it| it.poll(self.now)) {
            self.trace.add_output(self.now, &output);
            match output {
                Output::Write(batch) => {
                    self.writing.push_back(batch);
                    let min = Duration::from_micros(200);
                    // Stall the disk occasionally, so that writes queue up.
                    let max_ms = if self.random.chance(200) { 600 } else { 8 };
                    let time = self.random.time(min, Duration::from_millis(max_ms));
                    // As in the coordinator, the batches that queue up behind a sync share the next one.
                    if self.last_sync_start <= self.now {
                        self.last_sync_start = self.disk_free_at.max(self.now);
                        self.disk_free_at = self.last_sync_start + time;
                    }
                    self.events.add(self.disk_free_at, Event::Synced(self.starts));
                }
                Output::Submitted { job } => self.on_submitted(job)?,
                Output::Assign { worker, pull, assignments } => {
                    let done = assignments.iter().map(|assignment| assignment.attempt.task).filter(
                        |task| task.phase == Phase::Map && self.accepted.contains(&task.number),
                    );
                    self.reruns += done.count() as u32;
                    let reduces =
                        assignments.iter().filter(|it| it.attempt.task.phase == Phase::Reduce);
                    self.reduce_attempts.extend(reduces.map(|it| it.attempt));
                    self.send_response(worker, Response::Assigned(pull, assignments));
                }
                Output::Verdict { worker, attempt, verdict } => {
                    if verdict == Verdict::Accepted && attempt.task.phase == Phase::Map {
                        self.accepted.insert(attempt.task.number);
                    }
                    let run = &mut self.runs[self.run_of_job[&attempt.job]];
                    let placed = self.directories[&run.directory].parts.get(&attempt.task.number);
                    if verdict == Verdict::Accepted
                        && placed.is_some_and(|committed| committed.by == attempt)
                    {
                        run.acknowledged.insert(attempt.task.number);
                    }
                    self.send_response(worker, Response::Verdict(attempt, verdict));
                    self.fault_after_verdict(worker, verdict);
                }
                Output::Cancel { .. } => {}
                Output::Ended { job, outcome } => self.on_job_ended(job, outcome)?,
            }
        }
        Ok(())
    }

    /// Injects a fault right after a verdict was sent, when the coordinator may still have unsynced
    /// state to lose.
    fn fault_after_verdict(&mut self, to: WorkerId, verdict: Verdict) {
        if !self.faults.critical_points || self.now >= self.faults_until {
            return;
        }
        let is_critical = matches!(verdict, Verdict::Granted | Verdict::Accepted);
        if is_critical && self.random.chance(100) {
            self.coordinator_down();
        }
        if verdict == Verdict::Granted && self.random.chance(200) {
            let pause = self.random.time(Duration::from_secs(1), self.config.lease);
            if let Some(worker) = self.workers.get_mut(&to) {
                worker.paused_until = self.now + pause;
                self.trace.add_worker(self.now, to, &format!("pauses for {pause:.1?}"));
            }
        }
    }

    fn send_request(&mut self, from: NodeId, request: Request) {
        for at in self.network.send(self.now, from, COORDINATOR, Kind::Request, 100) {
            self.events.add(at, Event::Request(request.clone()));
        }
    }

    fn send_response(&mut self, to: WorkerId, answer: Response) {
        for at in self.network.send(self.now, COORDINATOR, node(to), Kind::Answer, 100) {
            self.events.add(at, Event::Response(to, answer.clone()));
        }
    }

    fn on_request(&mut self, request: Request) {
        let now = self.now;
        let Some(scheduler) = &mut self.scheduler else { return };
        let (worker, answer) = match request {
            Request::Call(run, call) => return self.on_call(run, call),
            Request::Register(registration, sent_at) => {
                let worker = registration.heartbeat.worker;
                // A stale registration gets no response.
                let Ok(ack) = scheduler.register(registration, now) else { return };
                (worker, Response::Registered(ack, sent_at))
            }
            Request::Heartbeat(heartbeat, sent_at) => {
                let ack = scheduler.heartbeat(&heartbeat, now);
                let ack = ack.map(|ack| Response::Ack(ack, sent_at));
                (heartbeat.worker, ack.unwrap_or(Response::Unknown))
            }
            Request::Pull(heartbeat, free, sent_at) => {
                let ack = scheduler.pull(&heartbeat, free, now);
                let ack = ack.map(|ack| Response::Ack(ack, sent_at));
                (heartbeat.worker, ack.unwrap_or(Response::Unknown))
            }
            Request::Report(worker, _, attempt, Report::Committed(_))
                if scheduler.awaits_job_commit(attempt) =>
            {
                (worker, Response::CommitJob(attempt))
            }
            Request::JobCommitted(worker, attempt) => {
                return scheduler.record_job_commit(worker, attempt, Ok(()));
            }
            Request::Report(worker, epoch, attempt, report) => {
                return scheduler.report(worker, epoch, attempt, report, now);
            }
            Request::Copy(worker, attempt, report, since) => {
                self.trace.add_stage(now, worker, attempt, report.stage);
                let may_reduce = scheduler.report_copy(worker, attempt, &report, now);
                let Some((outputs, next)) = scheduler.map_outputs(attempt.job, since) else {
                    return;
                };
                (worker, Response::Copy(attempt, CopyReply { outputs, since, next, may_reduce }))
            }
        };
        self.send_response(worker, answer);
    }

    fn on_response(&mut self, to: WorkerId, answer: Response) {
        let now = self.now;
        let Some(worker) = self.workers.get_mut(&to).filter(|worker| worker.is_up) else { return };
        if worker.paused_until > now {
            self.events.add(worker.paused_until, Event::Response(to, answer));
            return;
        }
        worker.on_response(answer, &self.toys, now);
    }

    fn on_fetch(&mut self, from: WorkerId, to: WorkerId, fetch: Fetch) -> Checked {
        let now = self.now;
        let Some(worker) = self.workers.get_mut(&to).filter(|worker| worker.is_up) else {
            return Ok(());
        };
        if worker.paused_until > now {
            self.events.add(worker.paused_until, Event::Fetch(from, to, fetch));
            return Ok(());
        }
        let actions = worker.on_fetch(from, fetch, now).into_iter().collect();
        self.perform(to, actions)
    }

    fn step(&mut self, id: WorkerId) -> Checked {
        let now = self.now;
        let Some(worker) = self.workers.get_mut(&id).filter(|worker| worker.is_up) else {
            return Ok(());
        };
        if worker.paused_until > now {
            self.events.add(worker.paused_until, Event::Step(id));
            return Ok(());
        }
        let actions = worker.step(now, &self.toys, self.config.lease);
        self.events.add(now + STEP, Event::Step(id));
        self.perform(id, actions)
    }

    fn perform(&mut self, by: WorkerId, actions: Vec<WorkerAction>) -> Checked {
        for action in actions {
            match action {
                WorkerAction::Send(request) => self.send_request(node(by), request),
                WorkerAction::CommitJob(attempt) => {
                    self.commit_job(attempt)?;
                    self.trace.add_attempt(self.now, by, attempt, "marks the output as complete");
                    self.send_request(node(by), Request::JobCommitted(by, attempt));
                }
                WorkerAction::Fetch(to, fetch) if to == by => {
                    self.events.add(self.now, Event::Fetch(by, to, fetch))
                }
                WorkerAction::Fetch(to, fetch) => {
                    let is_call = matches!(fetch, Fetch::Request(..));
                    self.shuffle.calls += u32::from(is_call);
                    if is_call
                        && (self.workers[&by].reaches_nobody || self.workers[&to].is_unreachable)
                    {
                        continue;
                    }
                    for at in self.network.send(self.now, node(by), node(to), Kind::Request, 100) {
                        self.events.add(at, Event::Fetch(by, to, fetch.clone()));
                    }
                }
                WorkerAction::Mapped(attempt) => {
                    debug_assert_eq!(attempt.task.phase, Phase::Map);
                    *self.mapped.entry(by).or_default() += 1;
                }
                WorkerAction::Botched => self.botched += 1,
                WorkerAction::Crash => {
                    self.killed += 1;
                    self.trace.add_worker(self.now, by, "is killed by its task");
                    self.workers.entry(by).and_modify(Worker::kill);
                    let delay = self.random.time(2 * STEP, Duration::from_secs(15));
                    self.events.add(self.now + delay, Event::WorkerUp(by));
                    break;
                }
                WorkerAction::Rename(attempt, counts, valid_until) => {
                    self.rename(by, attempt, counts, valid_until)?;
                }
            }
        }
        Ok(())
    }

    /// Replaces a worker by a new one. The old one crashes, or leaves as after SIGTERM.
    fn replace_worker(&mut self) {
        let is_done = self.is_done();
        let running: Vec<_> = self
            .workers
            .values()
            .filter(|it| it.is_up && !is_done)
            .map(|it| (it.id, it.epoch))
            .collect();
        let Some(&(old, epoch)) = self.random.pick(&running) else { return };
        self.workers.entry(old).and_modify(Worker::kill);
        let is_graceful = self.random.chance(500);
        self.trace.add_worker(
            self.now,
            old,
            if is_graceful { "leaves" } else { "crashes for good" },
        );
        if let Some(scheduler) = self.scheduler.as_mut().filter(|_| is_graceful) {
            scheduler.leave(old, epoch, self.now);
        }
        let new = WorkerId(self.workers.len() as u64 + 1);
        self.workers.insert(new, Worker::new(new, self.random.fork()));
        self.events.add(self.now, Event::WorkerUp(new));
        let interval = self.random.time(Duration::from_secs(1), Duration::from_secs(5));
        self.events.add(self.now + interval, Event::Churn);
    }

    fn inject_fault(&mut self) {
        if self.now >= self.faults_until {
            self.network.set_quality(Quality::good());
            return;
        }
        let next = self.random.time(Duration::from_millis(200), Duration::from_secs(8));
        self.events.add(self.now + next, Event::Fault);
        let kind = self.random.below(if self.faults.scratch { 8 } else { 6 });
        let ids: Vec<_> = self.workers.keys().copied().collect();
        let Some(&id) = self.random.pick(&ids) else { return };
        let delay = self.random.time(Duration::from_millis(10), Duration::from_secs(15));
        let lost_disk = self.random.chance(300);
        let Some(worker) = self.workers.get_mut(&id) else { return };
        match kind {
            0 | 1 if self.faults.workers && worker.is_up => {
                self.trace.add_worker(
                    self.now,
                    id,
                    if lost_disk { "crashes, and loses its disk" } else { "crashes" },
                );
                worker.kill();
                if lost_disk {
                    worker.disk.outputs.clear();
                }
                self.events.add(self.now + delay, Event::WorkerUp(id));
            }
            2 if self.faults.workers && worker.is_up => {
                worker.paused_until = self.now + delay;
                self.trace.add_worker(self.now, id, &format!("pauses for {delay:.1?}"));
            }
            3 | 4 if self.faults.coordinator && self.scheduler.is_some() => self.coordinator_down(),
            5 if self.faults.rot => {
                worker.corrupt_output();
                self.trace.add_worker(self.now, id, "has a map output corrupted");
            }
            6 | 7 => {
                worker.disk.outputs.clear();
                self.wiped.insert(id);
                self.trace.add_worker(self.now, id, "loses its scratch space");
            }
            _ => {}
        }
    }
}
