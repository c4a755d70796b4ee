//! Placement: which job a free slot goes to, and which of its waiting tasks the worker may run.
//!
//! A worker may run a task unless another registered worker has a lower [`Penalty`] for it. Some
//! worker therefore qualifies for every task, and a job whose workers all fail still ends. A lost map
//! does not wait for a better worker whose slots all hang.

use std::time::Duration;

use kontiki_types::Instant;

use crate::job::Job;
use crate::worker::Attempt;
use crate::{Phase, Scheduler, TaskId, WorkerId};

/// The number of waiting tasks that are scanned for one that the worker may run.
const LOOK_AHEAD: usize = 64;

/// The reasons to keep a task off a worker, strongest first.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Penalty {
    is_excluded: bool,
    has_failed_task: bool,
    is_suspended: bool,
}

impl Penalty {
    pub(super) fn of(job: &Job, task: TaskId, worker: WorkerId, now: Instant) -> Self {
        if job.limits.has_identical_workers {
            return Self::default();
        }
        let health = job.health.get(&worker);
        Self {
            is_excluded: job.excludes(worker, task.phase, now),
            has_failed_task: job.tasks(task.phase).failed_workers(task.number).contains(&worker),
            is_suspended: health.is_some_and(|health| health.is_suspended(now)),
        }
    }
}

/// A job's use for a free slot.
pub(super) enum Claim {
    Run(TaskId),
    /// The slot stays free, so that the worker becomes idle for a task that must run alone.
    Drain,
}

impl Scheduler {
    /// Returns the job that gets the worker's free slot: the one with the fewest running tasks, and
    /// among those the one that has waited longest.
    pub(super) fn claim_slot(&self, worker: WorkerId, now: Instant) -> Option<(&Job, Claim)> {
        let claims = self.live_jobs().filter_map(|job| {
            let (running, last_served) = self.usage(job);
            if job.limits.running_max.is_some_and(|limit| running >= limit) {
                return None;
            }
            let claim = self
                .phases_on(job, worker)
                .find_map(|phase| self.claim(job, phase, worker, now))?;
            Some(((running, last_served), job, claim))
        });
        claims.min_by_key(|(usage, ..)| *usage).map(|(_, job, claim)| (job, claim))
    }

    pub(super) fn attempts_on(&self, worker: WorkerId) -> impl Iterator<Item = &Attempt> {
        let running = self.workers.get(&worker).into_iter().flat_map(|state| &state.running);
        running.filter_map(|id| self.attempts.get(id))
    }

    pub(super) fn live_jobs(&self) -> impl Iterator<Item = &Job> {
        self.live.iter().filter_map(|job| self.jobs.get(job))
    }

    /// Returns the number of running tasks and the latest assignment of the job, or of its pool.
    pub(super) fn usage(&self, job: &Job) -> (u32, u64) {
        let own = |job: &Job| (job.maps.running() + job.reduces.running(), job.last_served);
        if job.limits.pool.is_none() {
            return own(job);
        }
        let pool = self.live_jobs().filter(|other| other.limits.pool == job.limits.pool);
        pool.map(own).fold((0, 0), |total, usage| (total.0 + usage.0, total.1.max(usage.1)))
    }

    fn claim(&self, job: &Job, phase: Phase, worker: WorkerId, now: Instant) -> Option<Claim> {
        let tasks = job.tasks(phase);
        // Isolated tasks go last, since they may leave no workers for the others.
        let Some(last) = tasks.runnable().last() else {
            return self.claim_isolated(job, phase, worker, now);
        };
        // Retries that wait for a busy worker may fill the front of the queue, so try its end too.
        let numbers = tasks.runnable().iter().take(LOOK_AHEAD).chain([last]);
        let mut allowed = numbers
            .map(|number| TaskId { phase, number: *number })
            .filter(|task| self.may_run(job, *task, worker, now));
        let first = allowed.next()?;
        // A failed fetch is usually the holder's fault, so it only makes the worker try another task.
        let could_not_fetch =
            |task| job.task(task).is_some_and(|task| task.fetch_failed_on == Some(worker));
        let preferred = std::iter::once(first).chain(allowed).find(|task| !could_not_fetch(*task));
        Some(Claim::Run(preferred.unwrap_or(first)))
    }

    /// Gives an isolated task to an idle worker, or drains the least busy one.
    fn claim_isolated(
        &self,
        job: &Job,
        phase: Phase,
        worker: WorkerId,
        now: Instant,
    ) -> Option<Claim> {
        let task = TaskId { phase, number: *job.tasks(phase).isolated().first()? };
        let load = |worker| self.attempts_on(worker).filter(|it| !it.is_waiting()).count();
        if load(worker) == 0 {
            return self.may_run(job, task, worker, now).then_some(Claim::Run(task));
        }
        let best =
            self.workers.keys().min_by_key(|id| (Penalty::of(job, task, **id, now), load(**id)))?;
        (*best == worker).then_some(Claim::Drain)
    }

    /// Returns whether an isolated task has the worker to itself.
    pub(super) fn is_reserved(&self, worker: WorkerId) -> bool {
        let first_task = || {
            let attempt = self
                .attempts_on(worker)
                .find(|it| it.copy_stage.is_none())
                .or_else(|| self.attempts_on(worker).find(|it| !it.is_waiting()))?;
            self.jobs.get(&attempt.id.job)?.task(attempt.id.task)
        };
        first_task().is_some_and(crate::Task::is_isolated)
    }

    fn may_run(&self, job: &Job, task: TaskId, worker: WorkerId, now: Instant) -> bool {
        let penalty = Penalty::of(job, task, worker, now);
        let yields = |other: &WorkerId| {
            Penalty::of(job, task, *other, now) >= penalty
                || self.needs_rerun(job, task, worker)
                    && self.is_blocked(*other, self.stall_time(job, task), now)
        };
        penalty == Penalty::default() || self.workers.keys().all(yields)
    }

    /// Returns whether `task` is a lost map, and a reducer waits on a worker that is not broken. That
    /// reducer may be the backup of an attempt that occupies the map's preferred worker.
    fn needs_rerun(&self, job: &Job, task: TaskId, worker: WorkerId) -> bool {
        task.phase == Phase::Map
            && job.health.get(&worker).is_some_and(|health| health.has_succeeded)
            && self.attempts_on(worker).any(|it| it.id.job == job.id && it.is_waiting())
    }

    /// Returns whether all of a worker's slots have made no progress for `time`.
    fn is_blocked(&self, worker: WorkerId, time: Duration, now: Instant) -> bool {
        self.attempts_on(worker).filter(|it| it.is_stalled(time, now)).count() >= self.slots(worker)
    }
}
