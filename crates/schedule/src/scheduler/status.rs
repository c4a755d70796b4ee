//! Status snapshots of jobs, attempts and workers.

use std::time::Duration;

use kontiki_types::{IndirectSort, Instant};

use crate::counters::FAILED_ITEMS;
use crate::job::Job;
use crate::{
    AttemptId, Counters, JobId, Outcome, Phase, PhaseCounts, Scheduler, TaskError, TaskId,
    WorkerEpoch, WorkerId,
};

/// The time for which a job must be idle before its wait is reported.
const WAIT_REPORTED_AFTER: Duration = Duration::from_secs(3);

/// The status of a job.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JobStatus {
    /// The job's id.
    pub job: JobId,
    /// The job's name.
    pub name: String,
    /// The outcome, if the job has ended.
    pub outcome: Option<Outcome>,
    /// The job's running time within the current coordinator epoch.
    pub age: Duration,
    /// The map phase.
    pub maps: PhaseStatus,
    /// The reduce phase.
    pub reduces: PhaseStatus,
    /// The counters, summed over one attempt per task.
    pub counters: Counters,
    /// The most recent errors, oldest first.
    pub errors: Vec<TaskError>,
    /// The running attempts, oldest first.
    pub running: Vec<AttemptStatus>,
}

impl JobStatus {
    /// Returns the number of completed map tasks that are items which were set aside.
    pub fn failed_items(&self) -> u32 {
        let count = self.counters.get(FAILED_ITEMS.0, FAILED_ITEMS.1);
        u32::try_from(count).unwrap_or(0).min(self.maps.done)
    }
}

/// The reason that none of a job's tasks is running.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum WaitReason {
    /// No worker is registered.
    NoWorkers,
    /// Workers that hold map output have not reconnected since a restart.
    AbsentWorkers,
    /// No worker that may run its tasks has asked for one.
    NoSlot,
}

impl std::fmt::Display for WaitReason {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::NoWorkers => "the job is waiting: the coordinator has no workers",
            Self::AbsentWorkers => "the job is waiting for workers with map output to reconnect",
            Self::NoSlot => {
                "the job is waiting: the workers that can run it are busy or unresponsive"
            }
        })
    }
}

/// The status of one phase of a job.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PhaseStatus {
    /// The number of tasks.
    pub total: u32,
    /// The number of tasks that are neither done nor running.
    pub waiting: u32,
    /// The number of running tasks.
    pub running: u32,
    /// The number of completed tasks.
    pub done: u32,
    /// The attempt statistics.
    pub counts: PhaseCounts,
    /// The median duration of the tasks completed in this coordinator epoch, accurate to a ninth.
    pub median: Duration,
    /// The longest duration of those tasks.
    pub longest: Duration,
}

/// The status of a running attempt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AttemptStatus {
    /// The task.
    pub task: TaskId,
    /// The attempt.
    pub attempt: AttemptId,
    /// The worker that runs it.
    pub worker: WorkerId,
    /// The attempt's running time.
    pub age: Duration,
    /// The progress in thousandths, or 0 if unknown.
    pub permille: u16,
    /// The last status message from user code.
    pub status: String,
    /// Whether another attempt of the task was running when this one started.
    pub is_backup: bool,
}

/// The status of a registered worker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WorkerStatus {
    /// The worker's id.
    pub worker: WorkerId,
    /// The worker's epoch.
    pub epoch: WorkerEpoch,
    /// The address at which it serves map output.
    pub address: String,
    /// The number of attempts that it can run concurrently.
    pub slots: u32,
    /// The number of running attempts.
    pub running: u32,
    /// The number of tasks that it completed.
    pub done: u64,
    /// The number of attempts that failed on it.
    pub failed: u64,
    /// The time since it registered.
    pub age: Duration,
    /// The time until its lease expires.
    pub lease_left: Duration,
}

impl Scheduler {
    /// Returns the status of all retained jobs, in submission order.
    pub fn jobs(&self, now: Instant) -> impl Iterator<Item = JobStatus> {
        self.jobs.values().map(move |job| self.job_status(job, now))
    }

    /// Returns the status of one job.
    pub fn job(&self, job: JobId, now: Instant) -> Option<JobStatus> {
        self.jobs.get(&job).map(|job| self.job_status(job, now))
    }

    /// Returns a job's outcome, or `None` if it is running or unknown.
    pub fn outcome(&self, job: JobId) -> Option<&Outcome> {
        self.jobs.get(&job)?.ended.as_ref().map(|(outcome, _)| outcome)
    }

    /// Returns why a live job is waiting, once it has run nothing for three seconds.
    pub fn wait_reason(&self, job: JobId, now: Instant) -> Option<WaitReason> {
        let job = self.jobs.get(&job).filter(|job| job.is_live())?;
        let (running, _) = self.usage(job);
        if running > 0 || now.since(job.active_at) < WAIT_REPORTED_AFTER {
            return None;
        }
        Some(
            match [Phase::Map, Phase::Reduce].into_iter().any(|phase| self.is_runnable(job, phase))
            {
                _ if self.workers.is_empty() => WaitReason::NoWorkers,
                false => WaitReason::AbsentWorkers,
                true => WaitReason::NoSlot,
            },
        )
    }

    /// Returns the workers that a live job excludes, because they failed tasks that others finished,
    /// or their part in the shuffle.
    pub fn excluded_workers(&self, job: JobId, now: Instant) -> Vec<WorkerId> {
        let health = self.jobs.get(&job).into_iter().flat_map(|job| &job.health);
        health
            .filter(|(_, health)| {
                [Phase::Map, Phase::Reduce]
                    .into_iter()
                    .any(|phase| health.is_excluded_from(phase, now))
            })
            .map(|(worker, _)| *worker)
            .collect()
    }

    /// Returns whether an attempt is running, as far as the scheduler knows.
    pub fn is_running(&self, attempt: AttemptId) -> bool {
        self.attempts.contains_key(&attempt)
    }

    /// Returns the status of all registered workers.
    pub fn workers(&self, now: Instant) -> impl Iterator<Item = WorkerStatus> {
        self.workers.iter().map(move |(id, worker)| WorkerStatus {
            worker: *id,
            epoch: worker.epoch,
            address: worker.address.clone(),
            slots: worker.slots,
            running: worker.running.len() as u32,
            done: worker.done,
            failed: worker.failed,
            age: now.since(worker.registered_at),
            lease_left: worker.lease_until.since(now),
        })
    }

    fn job_status(&self, job: &Job, now: Instant) -> JobStatus {
        let attempts = self.attempts.iter().filter(|(_, attempt)| attempt.id.job == job.id);
        let mut running: Vec<_> = attempts
            .map(|(id, attempt)| AttemptStatus {
                task: attempt.id.task,
                attempt: *id,
                worker: attempt.worker,
                age: now.since(attempt.started_at),
                permille: attempt.permille,
                status: attempt.status.clone(),
                is_backup: attempt.is_backup,
            })
            .collect();
        running.sort_indirect_by_key(|attempt| (std::cmp::Reverse(attempt.age), attempt.attempt));
        let until = job.ended.as_ref().map_or(now, |(_, ended_at)| *ended_at);
        JobStatus {
            job: job.id,
            name: job.spec.name.clone(),
            outcome: job.ended.as_ref().map(|(outcome, _)| outcome.clone()),
            age: until.since(job.submitted_at),
            maps: phase_status(job, Phase::Map),
            reduces: phase_status(job, Phase::Reduce),
            counters: job.counters(),
            errors: job.errors.iter().cloned().collect(),
            running,
        }
    }
}

fn phase_status(job: &Job, phase: Phase) -> PhaseStatus {
    let tasks = job.tasks(phase);
    let total = tasks.count();
    // A map does not run again if all reducers had copied its lost output.
    let done = if matches!(job.ended, Some((Outcome::Done, _))) { total } else { tasks.done() };
    let remaining = total.saturating_sub(done);
    // An ended job has no running tasks.
    let waiting = if job.ended.is_some() { remaining } else { tasks.waiting() };
    PhaseStatus {
        total,
        waiting,
        running: remaining.saturating_sub(waiting),
        done,
        counts: tasks.counts,
        median: tasks.durations.median().unwrap_or_default(),
        longest: tasks.durations.longest(),
    }
}
