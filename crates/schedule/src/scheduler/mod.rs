//! The scheduler's state, and its handling of submissions, registrations, heartbeats and pulls.

mod assign;
mod blame;
mod expiry;
mod nondeterminism;
mod placement;
mod recovery;
mod reports;
mod shuffle;
mod status;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use kontiki_types::injection::{InjectedBug, injected};
use kontiki_types::{CollectBTree, Instant, SplitMix64};

use crate::config::{SLOTS_MAX, TASKS_MAX};
use crate::ids::ATTEMPT_BITS;
use crate::job::Job;
use crate::worker::{Attempt, Pull, Worker};
use crate::{
    AttemptId, AttemptRef, Config, CopyStage, Heartbeat, HeartbeatReply, JobId, JobSpec, MapOutput,
    Outcome, Output, Phase, Receipt, Record, Registration, RunningAttempt, TaskId, UnknownWorker,
    Verdict, WorkerEpoch, WorkerId, WriteBatch,
};

pub use recovery::RecoverError;
pub use status::{AttemptStatus, JobStatus, PhaseStatus, WaitReason, WorkerStatus};

/// The scheduler. See the [crate's documentation](crate).
#[derive(Debug)]
pub struct Scheduler {
    pub(crate) config: Config,
    random: SplitMix64,
    pub(crate) epoch: u32,
    attempts_started: u64,
    jobs_submitted: u32,
    pub(crate) jobs: BTreeMap<JobId, Job>,
    /// The jobs that have not ended.
    pub(crate) live: BTreeSet<JobId>,
    /// The other retained jobs, in the order of their ends.
    pub(crate) ended: VecDeque<JobId>,
    /// The time without progress after which an attempt gets a backup.
    pub(crate) backup_after: Duration,
    pub(crate) workers: BTreeMap<WorkerId, Worker>,
    /// The workers with a pending pull, in FIFO order.
    pub(crate) pull_queue: VecDeque<WorkerId>,
    pub(crate) attempts: BTreeMap<AttemptId, Attempt>,
    /// The workers that held outputs before a restart, with their deadlines to reconnect.
    pub(crate) absent: BTreeMap<WorkerId, Instant>,
    /// The time before which no tasks are assigned.
    pub(crate) hold_until: Instant,
    /// Whether a state change may have made work available for pending pulls.
    pub(crate) changed: bool,
    pub(crate) next_tick: Instant,
    pub(crate) durability: JournalQueue,
}

/// The pending journal records, and the outputs that are withheld until they are durable.
#[derive(Debug)]
pub(crate) struct JournalQueue {
    owner: u64,
    pending: Vec<Record>,
    issued: u64,
    persisted: u64,
    /// The withheld outputs, each with the batch that must be durable first.
    withheld: VecDeque<(u64, Output)>,
}

impl JournalQueue {
    pub(crate) fn record(&mut self, record: Record) {
        self.pending.push(record);
    }

    /// Returns the batch whose receipt makes all records so far durable.
    pub(crate) fn latest(&self) -> u64 {
        self.issued + u64::from(!self.pending.is_empty())
    }

    pub(crate) fn is_durable(&self, batch: u64) -> bool {
        batch <= self.persisted
    }

    pub(crate) fn release_when_durable(&mut self, output: Output) {
        let batch = if injected(InjectedBug::ToldBeforeDurable) { 0 } else { self.latest() };
        self.withheld.push_back((batch, output));
    }

    fn next(&mut self) -> Option<Output> {
        if !self.pending.is_empty() {
            self.issued += 1;
            let records = std::mem::take(&mut self.pending);
            let receipt = Receipt { owner: self.owner, sequence: self.issued };
            return Some(Output::Write(WriteBatch { records, receipt }));
        }
        let (batch, _) = self.withheld.front()?;
        if !self.is_durable(*batch) {
            return None;
        }
        self.withheld.pop_front().map(|(_, output)| output)
    }
}

/// An invalid job submission.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SubmitError {
    /// A phase has more than [`TASKS_MAX`] tasks.
    TooManyTasks(u32),
    /// `failures_max` is 0, which does not allow even a first attempt.
    NoAttempts,
}

impl std::fmt::Display for SubmitError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::TooManyTasks(tasks) => {
                write!(f, "{tasks} tasks in one phase exceed the limit of {TASKS_MAX}")
            }
            Self::NoAttempts => f.write_str("a task needs at least one attempt"),
        }
    }
}

impl std::error::Error for SubmitError {}

impl Scheduler {
    /// The default of [`Scheduler::set_backup_after`].
    pub const BACKUP_AFTER: Duration = Duration::from_secs(10);

    /// Creates a scheduler with no history. `seed` is arbitrary, but should differ for each start.
    pub fn new(config: Config, seed: u64, now: Instant) -> Self {
        let mut scheduler = Self::empty(config, seed, now);
        scheduler.start();
        scheduler
    }

    pub(crate) fn empty(config: Config, seed: u64, now: Instant) -> Self {
        let mut scheduler = Self {
            random: SplitMix64::new(seed),
            epoch: 0,
            attempts_started: 0,
            jobs_submitted: 0,
            jobs: BTreeMap::new(),
            live: BTreeSet::new(),
            ended: VecDeque::new(),
            backup_after: Self::BACKUP_AFTER,
            workers: BTreeMap::new(),
            pull_queue: VecDeque::new(),
            attempts: BTreeMap::new(),
            absent: BTreeMap::new(),
            hold_until: now,
            changed: false,
            next_tick: now + config.tick,
            config,
            durability: JournalQueue {
                owner: 0,
                pending: Vec::new(),
                issued: 0,
                persisted: 0,
                withheld: VecDeque::new(),
            },
        };
        scheduler.durability.owner = scheduler.random.number();
        scheduler
    }

    /// Starts a new coordinator epoch.
    pub(crate) fn start(&mut self) {
        self.epoch += 1;
        self.durability.record(Record::Started { epoch: self.epoch });
    }

    /// Returns the next output, or `None` if there is none until the next event. Call it until it
    /// returns `None` after each event or batch of events.
    pub fn poll(&mut self, now: Instant) -> Option<Output> {
        if self.changed && now >= self.hold_until {
            self.changed = false;
            self.assign(now);
        }
        self.durability.next()
    }

    /// Acknowledges that a batch is durable.
    pub fn persisted(&mut self, receipt: Receipt) {
        let is_ours = receipt.owner == self.durability.owner;
        if is_ours && receipt.sequence == self.durability.persisted + 1 {
            self.durability.persisted = receipt.sequence;
        }
    }

    /// Returns the time by which [`Scheduler::tick`] must be called.
    pub fn next_deadline(&self) -> Instant {
        self.next_tick
    }

    /// Submits a job. The submission may be acknowledged once [`Output::Submitted`] is emitted. If
    /// the token is already known, this returns the existing job and ignores the rest of the spec.
    ///
    /// # Errors
    /// Fails if the spec is invalid.
    pub fn submit(&mut self, spec: JobSpec, now: Instant) -> Result<JobId, SubmitError> {
        if let Some(tasks) = [spec.maps, spec.reduces].into_iter().find(|tasks| *tasks > TASKS_MAX)
        {
            return Err(SubmitError::TooManyTasks(tasks));
        }
        if spec.failures_max == 0 {
            return Err(SubmitError::NoAttempts);
        }
        let existing =
            self.jobs.values().find(|job| spec.token != 0 && job.spec.token == spec.token);
        if let Some(job) = existing.map(|job| job.id) {
            self.durability.release_when_durable(Output::Submitted { job });
            return Ok(job);
        }
        self.jobs_submitted += 1;
        let job = JobId(u64::from(self.jobs_submitted) << 32 | self.random.number() & 0xffff_ffff);
        self.durability.record(Record::Submitted { job, spec: spec.clone() });
        self.insert(Job::new(job, spec, now));
        self.durability.release_when_durable(Output::Submitted { job });
        self.end_if_complete(job, now);
        self.changed = true;
        Ok(job)
    }

    pub(crate) fn insert(&mut self, job: Job) {
        self.jobs_submitted = self.jobs_submitted.max((job.id.0 >> 32) as u32);
        self.live.insert(job.id);
        self.jobs.insert(job.id, job);
    }

    /// Cancels a job unless it has already ended. Returns whether the job exists.
    pub fn cancel(&mut self, job: JobId, now: Instant) -> bool {
        self.end_job(job, Outcome::Cancelled, now);
        self.jobs.contains_key(&job)
    }

    /// Returns the payload of a live job.
    pub fn payload(&self, job: JobId) -> Option<&[u8]> {
        self.jobs.get(&job).filter(|job| job.is_live()).map(|job| job.spec.payload.as_slice())
    }

    /// Returns whether the job has not ended, so that its map outputs must be kept.
    pub fn is_live(&self, job: JobId) -> bool {
        self.live.contains(&job)
    }

    /// Returns the live job with this [`exclusive_output`](crate::JobLimits::exclusive_output), unless
    /// it was submitted with `token`. A submission for that output must be refused.
    pub fn writer_of(&self, output: u64, token: u64) -> Option<JobId> {
        let is_retry = token != 0 && self.jobs.values().any(|job| job.spec.token == token);
        let writer = self.live_jobs().find(|job| job.limits.exclusive_output == Some(output));
        writer.filter(|_| !is_retry).map(|job| job.id)
    }

    /// Returns the address at which a worker serves its map outputs.
    pub fn address(&self, worker: WorkerId) -> Option<&str> {
        self.workers.get(&worker).map(|worker| worker.address.as_str())
    }

    /// Returns the accepted map outputs from position `since` on (0 for all), in order of
    /// acceptance, and the next `since`. A later entry for the same map task replaces an earlier
    /// one, and lost outputs are omitted. Returns `None` if the job is not live.
    ///
    /// Positions are valid until the coordinator restarts and rebuilds the list. A position from an
    /// earlier epoch then returns the whole list. A position past the end returns nothing.
    pub fn map_outputs(&self, job: JobId, since: u64) -> Option<(Vec<MapOutput>, u64)> {
        let job = self.jobs.get(&job).filter(|job| job.is_live())?;
        let durable = job.outputs.partition_point(|(_, batch)| self.durability.is_durable(*batch));
        let from = since.saturating_sub(self.position(0));
        let from = usize::try_from(from).unwrap_or(usize::MAX).min(durable);
        let new = job.outputs.get(from..durable).unwrap_or(&[]);
        let outputs = new.iter().filter_map(|(map, _)| {
            let (attempt, worker) = job.maps.get(*map)?.accepted?;
            Some(MapOutput { map: *map, attempt, worker })
        });
        Some((outputs.collect(), self.position(durable)))
    }

    /// Returns the position of an entry in this epoch's list of map outputs.
    pub(crate) fn position(&self, entry: usize) -> u64 {
        u64::from(self.epoch) << 32 | entry as u64
    }

    /// Registers a worker. See [`Registration`].
    ///
    /// # Errors
    /// Fails if a later epoch of the worker is registered. The message is then stale and needs no
    /// reply.
    pub fn register(
        &mut self,
        registration: Registration,
        now: Instant,
    ) -> Result<HeartbeatReply, UnknownWorker> {
        let Registration { heartbeat, address, slots, held } = registration;
        let (id, lease_until) = (heartbeat.worker, now + self.config.lease);
        let slots = slots.clamp(1, SLOTS_MAX);
        let has_moved = self.workers.get(&id).is_none_or(|existing| existing.address != address);
        match self.workers.get_mut(&id) {
            Some(existing) if heartbeat.epoch < existing.epoch => return Err(UnknownWorker),
            Some(existing) if heartbeat.epoch == existing.epoch => {
                if heartbeat.sequence <= existing.sequence {
                    return Ok(HeartbeatReply::default());
                }
                (existing.address, existing.slots) = (address, slots);
            }
            existing => {
                if existing.is_some() {
                    self.count_crash(id, now);
                    self.unregister_worker(id, now);
                }
                let worker = Worker {
                    epoch: heartbeat.epoch,
                    address,
                    slots,
                    sequence: 0,
                    lease_until,
                    registered_at: now,
                    running: BTreeSet::new(),
                    last_pull: 0,
                    pull: None,
                    done: 0,
                    failed: 0,
                };
                self.workers.insert(id, worker);
            }
        }
        self.absent.remove(&id);
        // Keep the outputs of running attempts too: an output is listed as running until its
        // verdict arrives.
        let running = heartbeat.running.iter().map(|running| running.attempt.attempt);
        let retained: BTreeSet<_> =
            held.iter().map(|held| held.attempt.attempt).chain(running).collect_btree();
        self.lose_outputs(id, &retained);
        if has_moved {
            self.republish_outputs(id);
        }
        let mut reply = self.apply_heartbeat(&heartbeat, now)?;
        for held in held {
            if !self.claim_output(id, held.attempt, &held.counters, now) {
                reply.cancel.push(held.attempt);
            }
        }
        self.changed = true;
        Ok(reply)
    }

    /// Appends the worker's outputs to the output lists again, so that reducers learn its new
    /// address.
    fn republish_outputs(&mut self, worker: WorkerId) {
        let batch = self.durability.latest();
        for job in self.jobs.values_mut().filter(|job| job.is_live()) {
            let is_ours =
                |task: &crate::Task| task.accepted.is_some_and(|(_, holder)| holder == worker);
            let maps =
                job.maps.iter().filter(|(_, task)| is_ours(task)).map(|(map, _)| (map, batch));
            let maps: Vec<_> = maps.collect();
            if !job.commits(Phase::Map) {
                job.outputs.extend(maps);
            }
        }
    }

    /// Removes a worker that has left or is known to be dead. All its attempts and outputs are
    /// lost, but its tasks are not suspected of having killed it.
    pub fn leave(&mut self, worker: WorkerId, epoch: WorkerEpoch, now: Instant) {
        if self.workers.get(&worker).is_some_and(|state| state.epoch == epoch) {
            self.remove_worker(worker, now);
        }
    }

    /// Handles a heartbeat, which workers send every tenth of a lease.
    ///
    /// # Errors
    /// Fails if the worker must register first.
    pub fn heartbeat(
        &mut self,
        heartbeat: &Heartbeat,
        now: Instant,
    ) -> Result<HeartbeatReply, UnknownWorker> {
        self.apply_heartbeat(heartbeat, now)
    }

    /// Handles a pull from a worker with `free` slots. It stays pending until an
    /// [`Output::Assign`], the worker's next pull, or [`Scheduler::withdraw`]. The worker must
    /// ignore replies to all but its latest pull, since their assignments are resent.
    ///
    /// # Errors
    /// Fails if the worker must register first.
    pub fn pull(
        &mut self,
        heartbeat: &Heartbeat,
        free: u32,
        now: Instant,
    ) -> Result<HeartbeatReply, UnknownWorker> {
        let reply = self.apply_heartbeat(heartbeat, now)?;
        // Compare with the last pull only, so that a pull overtaken by a heartbeat is still
        // answered.
        if let Some(worker) = self.workers.get_mut(&heartbeat.worker)
            && heartbeat.sequence > worker.last_pull
        {
            worker.last_pull = heartbeat.sequence;
            let free = free.min(worker.slots);
            worker.pull = Some(Pull { sequence: heartbeat.sequence, free });
            self.pull_queue.retain(|waiting| *waiting != heartbeat.worker);
            self.pull_queue.push_back(heartbeat.worker);
            self.changed = true;
        }
        Ok(reply)
    }

    /// Withdraws a pending pull whose caller is gone.
    pub fn withdraw(&mut self, worker: WorkerId, pull: u64) {
        let Some(state) = self.workers.get_mut(&worker) else { return };
        if state.pull.is_some_and(|waiting| waiting.sequence == pull) {
            state.pull = None;
            self.pull_queue.retain(|waiting| *waiting != worker);
        }
    }

    /// Renews the leases of a worker and its attempts, and returns the attempts that it should
    /// cancel.
    fn apply_heartbeat(
        &mut self,
        heartbeat: &Heartbeat,
        now: Instant,
    ) -> Result<HeartbeatReply, UnknownWorker> {
        let lease_until = now + self.config.lease;
        let worker = self.workers.get_mut(&heartbeat.worker).ok_or(UnknownWorker)?;
        if worker.epoch != heartbeat.epoch {
            return Err(UnknownWorker);
        }
        let mut reply = HeartbeatReply::default();
        if heartbeat.sequence <= worker.sequence {
            // The message is delayed or duplicated, and a newer one was already applied.
            return Ok(reply);
        }
        worker.sequence = heartbeat.sequence;
        worker.lease_until = lease_until;
        for running in &heartbeat.running {
            if !self.renew_attempt(heartbeat.worker, running, now) {
                reply.cancel.push(running.attempt);
            }
        }
        Ok(reply)
    }

    /// Renews a running attempt's lease and records its progress. Returns whether it is still
    /// needed.
    fn renew_attempt(&mut self, worker: WorkerId, running: &RunningAttempt, now: Instant) -> bool {
        let lease_until = now + self.config.lease;
        let existing = self.attempts.get_mut(&running.attempt.attempt);
        let Some(attempt) = existing else { return self.adopt(worker, running, now) };
        if attempt.id != running.attempt || attempt.worker != worker {
            return false;
        }
        attempt.unconfirmed = None;
        attempt.lease_until = lease_until;
        attempt.permille = running.permille.min(1000);
        attempt.set_status(&running.status);
        if running.progress > attempt.progress {
            (attempt.progress, attempt.progressed_at) = (running.progress, now);
        }
        !self.end_if_unneeded(running.attempt)
    }

    /// Adopts an attempt that the scheduler does not know, because the coordinator restarted or the
    /// attempt's lease expired. Returns whether it is still needed.
    fn adopt(&mut self, worker: WorkerId, running: &RunningAttempt, now: Instant) -> bool {
        let attempt_ref = running.attempt;
        let Some(job) = self.jobs.get(&attempt_ref.job).filter(|job| job.is_live()) else {
            return false;
        };
        let Some(task) = job.task(attempt_ref.task) else { return false };
        if let Some((accepted, _)) = task.accepted {
            // If this is the accepted attempt, its verdict may still be in flight.
            return accepted == attempt_ref.attempt;
        }
        let is_useless =
            job.is_stale(attempt_ref) && job.grant(attempt_ref.task) != Some(attempt_ref.attempt);
        let has_failed =
            job.failed_attempts.contains(&attempt_ref.attempt) || job.is_discarded(attempt_ref);
        if running.is_probe || is_useless || has_failed {
            return false;
        }
        self.start_attempt(attempt_ref, worker, now, None, false);
        if let Some(attempt) = self.attempts.get_mut(&attempt_ref.attempt) {
            attempt.unconfirmed = None;
            (attempt.progress, attempt.permille) = (running.progress, running.permille.min(1000));
            attempt.set_status(&running.status);
        }
        if let Some(job) = self.jobs.get_mut(&attempt_ref.job) {
            if let Some(task) = job.task_mut(attempt_ref.task) {
                // The worker was only paused or cut off.
                task.crashes = task.crashes.saturating_sub(1);
            }
            let is_ours = |(granted, _): &(AttemptId, Instant)| *granted == attempt_ref.attempt;
            if job.old_grants.get(&attempt_ref.task).is_some_and(is_ours) {
                job.old_grants.remove(&attempt_ref.task);
                // The attempt may be about to commit, so it keeps its grant until it is lost.
                if let Some(task) = job.task_mut(attempt_ref.task) {
                    task.granted = Some(attempt_ref.attempt);
                }
            }
        }
        true
    }

    /// Adds a running attempt to the scheduler's state.
    pub(crate) fn start_attempt(
        &mut self,
        attempt_ref: AttemptRef,
        worker: WorkerId,
        now: Instant,
        pull: Option<u64>,
        is_probe: bool,
    ) {
        let Some(job) = self.jobs.get_mut(&attempt_ref.job) else { return };
        let Some(state) = self.workers.get_mut(&worker) else { return };
        let is_backup = job.task(attempt_ref.task).is_some_and(|task| !task.running.is_empty());
        job.tasks_mut(attempt_ref.task.phase).begin(attempt_ref.task.number, attempt_ref.attempt);
        state.running.insert(attempt_ref.attempt);
        let attempt = Attempt {
            id: attempt_ref,
            worker,
            started_at: now,
            lease_until: now + self.config.lease,
            progress: 0,
            permille: 0,
            status: String::new(),
            progressed_at: now,
            unconfirmed: pull,
            is_probe,
            is_backup,
            ready: false,
            copy_stage: (job.limits.has_copy_phase && attempt_ref.task.phase == Phase::Reduce)
                .then_some(CopyStage::Copying),
            active_since: now,
        };
        self.attempts.insert(attempt_ref.attempt, attempt);
    }

    pub(crate) fn next_attempt(&mut self) -> AttemptId {
        self.attempts_started += 1;
        AttemptId(u64::from(self.epoch) << ATTEMPT_BITS | self.attempts_started)
    }

    pub(crate) fn send_verdict(&mut self, worker: WorkerId, attempt: AttemptRef, verdict: Verdict) {
        self.durability.release_when_durable(Output::Verdict { worker, attempt, verdict });
    }

    /// Checks the internal invariants. This scans all state, so it is meant for tests.
    ///
    /// # Errors
    /// Returns a description of the first violation.
    pub fn check(&self) -> Result<(), String> {
        for job in self.live.iter().filter_map(|job| self.jobs.get(job)) {
            for phase in [Phase::Map, Phase::Reduce] {
                job.tasks(phase).check().map_err(|violation| format!("{phase:?} {violation}"))?;
                for (number, task) in job.tasks(phase).iter() {
                    let task_id = TaskId { phase, number };
                    let all_known = task.running.iter().all(|running| {
                        let attempt = self.attempts.get(running);
                        attempt.is_some_and(|attempt| {
                            (attempt.id.job, attempt.id.task) == (job.id, task_id)
                        })
                    });
                    if !all_known {
                        return Err(format!("{task_id}: not all of {:?} are known", task.running));
                    }
                }
            }
        }
        for (id, attempt) in &self.attempts {
            let job = self.jobs.get(&attempt.id.job).filter(|job| job.is_live());
            let task = job.and_then(|job| job.task(attempt.id.task));
            let worker = self.workers.get(&attempt.worker);
            let in_task = task.is_some_and(|task| task.running.contains(id));
            let in_worker = worker.is_some_and(|worker| worker.running.contains(id));
            if !(in_task && in_worker) {
                return Err(format!("{id} is in task: {in_task}, in worker: {in_worker}"));
            }
        }
        for (id, worker) in &self.workers {
            if let Some(lost) = worker.running.iter().find(|id| !self.attempts.contains_key(id)) {
                return Err(format!("{id} has {lost}, which is not known"));
            }
            if worker.pull.is_some() != self.pull_queue.contains(id) {
                return Err(format!("{id}: pending pull does not match the pull queue"));
            }
        }
        Ok(())
    }
}
