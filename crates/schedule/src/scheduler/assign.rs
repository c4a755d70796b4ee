//! Task assignment: waiting tasks first, then backup attempts for stragglers and stalled tasks.

use std::ops::Range;
use std::time::Duration;

use kontiki_types::Instant;

use super::placement::{Claim, Penalty};
use crate::job::Job;
use crate::task::{backups_allowed, straggler_age};
use crate::worker::{Attempt, Pull};
use crate::{
    Assignment, AttemptId, AttemptRef, JobId, JobLimits, Output, Phase, Scheduler, Task, TaskId,
    Work, WorkerId,
};

impl Scheduler {
    /// Sets a job's limits, which apply to later assignments.
    pub fn set_limits(&mut self, job: JobId, limits: JobLimits) {
        if let Some(job) = self.jobs.get_mut(&job) {
            job.limits = limits;
        }
    }

    /// Sets the time without progress after which an attempt gets a backup. Progress arrives with
    /// heartbeats, so at least a fifth of a lease applies.
    pub fn set_backup_after(&mut self, time: Duration) {
        self.backup_after = time;
    }

    /// Answers the pending pulls for which there is work.
    pub(crate) fn assign(&mut self, now: Instant) {
        for _ in 0..self.pull_queue.len() {
            let Some(worker) = self.pull_queue.pop_front() else { return };
            let pull = self.workers.get(&worker).and_then(|worker| worker.pull);
            let Some(pull) = pull else { continue };
            let assignments = self.build_assignments(worker, pull, now);
            if assignments.is_empty() {
                self.pull_queue.push_back(worker);
                continue;
            }
            if let Some(state) = self.workers.get_mut(&worker) {
                state.pull = None;
            }
            self.durability.release_when_durable(Output::Assign {
                worker,
                pull: pull.sequence,
                assignments,
            });
        }
    }

    fn build_assignments(&mut self, worker: WorkerId, pull: Pull, now: Instant) -> Vec<Assignment> {
        let mut assignments = self.unconfirmed_assignments(worker, pull);
        let share = pull.free.min(self.fair_share());
        while (assignments.len() as u64) < u64::from(share) {
            let Some((job, task)) = self.pick(worker, now) else { break };
            let attempt = AttemptRef { job, task, attempt: self.next_attempt() };
            let Some(assignment) = self.assignment(attempt) else { break };
            let is_probe = assignment.work != Work::Run;
            self.start_attempt(attempt, worker, now, Some(pull.sequence), is_probe);
            self.count_start(attempt, worker, now);
            assignments.push(assignment);
        }
        assignments
    }

    /// Returns the maximum number of tasks per reply, so that the first worker with many slots
    /// leaves some for the others.
    fn fair_share(&self) -> u32 {
        let waiting: usize =
            self.live_jobs().map(|job| (job.maps.waiting() + job.reduces.waiting()) as usize).sum();
        let share = waiting / (2 * self.workers.len().max(1));
        u32::try_from(share).unwrap_or(u32::MAX).max(1)
    }

    /// Returns the assignments from an earlier pull that the worker has not confirmed, because the
    /// reply was lost. They are resent even if the worker has no free slot.
    fn unconfirmed_assignments(&mut self, worker: WorkerId, pull: Pull) -> Vec<Assignment> {
        let Some(state) = self.workers.get(&worker) else { return Vec::new() };
        let mut resend = Vec::new();
        for id in &state.running {
            let Some(attempt) = self.attempts.get_mut(id) else { continue };
            if attempt.unconfirmed.is_some_and(|earlier| earlier < pull.sequence) {
                attempt.unconfirmed = Some(pull.sequence);
                resend.push((attempt.id, attempt.is_probe));
            }
        }
        let mut assignments = Vec::new();
        for (attempt, was_probe) in resend {
            match self.assignment(attempt) {
                Some(assignment) if was_probe == (assignment.work != Work::Run) => {
                    assignments.push(assignment);
                }
                // The task has switched between probing and running since it was assigned.
                _ => self.end_attempt(attempt.attempt),
            }
        }
        assignments
    }

    fn pick(&self, worker: WorkerId, now: Instant) -> Option<(JobId, TaskId)> {
        if self.is_reserved(worker) {
            return None;
        }
        match self.claim_slot(worker, now) {
            Some((job, Claim::Run(task))) => Some((job.id, task)),
            Some((_, Claim::Drain)) => None,
            None => self.live_jobs().find_map(|job| {
                let straggler = |phase| self.pick_straggler(job, phase, worker, now);
                Some((job.id, self.phases_on(job, worker).find_map(straggler)?))
            }),
        }
    }

    /// Returns whether a phase's tasks may start.
    pub(super) fn is_runnable(&self, job: &Job, phase: Phase) -> bool {
        let is_shuffling = job.limits.has_copy_phase && job.maps.all_counted();
        match phase {
            Phase::Map => !job.maps.all_done() && (!is_shuffling || self.needs_map_output(job)),
            // Hold back reduces while workers are absent after a restart, since their outputs may
            // be lost.
            Phase::Reduce => {
                // In a non-deterministic job, each lost map would restart the reducers.
                let may_overlap = is_shuffling && !job.restarts.is_nondeterministic();
                job.spec.reduces > 0
                    && self.absent.is_empty()
                    && (may_overlap || job.maps.all_done())
            }
        }
    }

    /// Returns the phases whose tasks may start on a worker, in order of priority.
    pub(super) fn phases_on(&self, job: &Job, worker: WorkerId) -> impl Iterator<Item = Phase> {
        let phases = [Phase::Map, Phase::Reduce].into_iter();
        phases.filter(move |phase| {
            self.is_runnable(job, *phase) && self.has_slot(worker, job, *phase)
        })
    }

    /// Picks the oldest slow or stalled task that can get a backup attempt on this worker.
    fn pick_straggler(
        &self,
        job: &Job,
        phase: Phase,
        worker: WorkerId,
        now: Instant,
    ) -> Option<TaskId> {
        let tasks = job.tasks(phase);
        let allowed = backups_allowed(tasks.count(), self.config.backups_permille);
        let has_no_backups = match phase {
            Phase::Map => job.limits.has_no_map_backups,
            Phase::Reduce => job.limits.has_no_reduce_backups,
        };
        if has_no_backups || self.config.backup_percent == 0 {
            return None;
        }
        let (percent, min_age) = (self.config.backup_percent, self.config.backup_age_min);
        let threshold = straggler_age(&tasks.durations, percent, min_age)
            .filter(|_| tasks.counts.backups < allowed);
        let mut worst = None;
        for attempt in self.attempts.values() {
            let is_candidate = attempt.id.job == job.id && attempt.id.task.phase == phase;
            if !is_candidate || attempt.is_probe || attempt.ready {
                continue;
            }
            let age = now.since(attempt.active_since);
            let is_slow =
                !attempt.is_waiting() && threshold.is_some_and(|threshold| age >= threshold);
            let is_straggler = (is_slow || self.is_presumed_dead(job, attempt.worker, now))
                && tasks.waiting() == 0
                && attempt.worker != worker
                && Penalty::of(job, attempt.id.task, worker, now) == Penalty::default();
            if !is_straggler && !self.may_relieve(job, attempt, worker, now) {
                continue;
            }
            let may_back_up = tasks
                .get(attempt.id.task.number)
                .is_some_and(|task| task.running.len() == 1 && !task.is_isolated());
            if may_back_up && worst.is_none_or(|(oldest, _)| age > oldest) {
                worst = Some((age, attempt.id.task));
            }
        }
        worst.map(|(_, task)| task)
    }

    /// Returns whether an attempt makes no progress, and `worker` is the place for its backup. It may hang
    /// forever, so some worker qualifies: at worst one on which the task has failed, or its own. Waiting
    /// tasks are no obstacle, since they may be waiting for its slot.
    fn may_relieve(&self, job: &Job, attempt: &Attempt, worker: WorkerId, now: Instant) -> bool {
        let rank =
            |id: WorkerId| (id == attempt.worker, Penalty::of(job, attempt.id.task, id, now));
        attempt.is_stalled(self.stall_time(job, attempt.id.task), now)
            && self.workers.keys().all(|other| rank(*other) >= rank(worker))
    }

    /// Returns the time after which a task no longer waits for an attempt without progress. It doubles
    /// with each failure, since backups may fail merely because the first attempt runs, and with each
    /// stalled backup, since the task may be silent by nature.
    pub(super) fn stall_time(&self, job: &Job, task: TaskId) -> Duration {
        let doublings = |task: &Task| u32::from(task.failures) + u32::from(task.stalled_backups);
        let stall = self.backup_after.max(self.config.lease / 5);
        stall.saturating_mul(2_u32.saturating_pow(job.task(task).map_or(0, doublings)))
    }

    /// Builds the assignment for an attempt from its task's current state.
    fn assignment(&self, attempt: AttemptRef) -> Option<Assignment> {
        let AttemptRef { job, task, .. } = attempt;
        let job = self.jobs.get(&job)?;
        let state = job.task(task)?;
        let outputs = match (task.phase, job.limits.item_retries) {
            // A worker's cached list may name an output that has changed, and whose successor is lost.
            (Phase::Reduce, _) if job.restarts.is_nondeterministic() => 0,
            (Phase::Reduce, _) => self.position(job.outputs.len()),
            (Phase::Map, Some(retries)) => {
                u64::from(retries.saturating_sub(state.failures.into())) + 1
            }
            (Phase::Map, None) => 0,
        };
        let tasks = job.tasks(task.phase);
        let search = tasks.searches.get(&task.number);
        let work = search.map_or(Work::Run, |search| Work::Probe(search.next()));
        let skip = if state.is_abandoned {
            vec![0]
        } else {
            tasks.skipped.get(&task.number).cloned().unwrap_or_default()
        };
        Some(Assignment { attempt, work, skip, outputs })
    }

    fn count_start(&mut self, id: AttemptRef, worker: WorkerId, now: Instant) {
        let Some(attempt) = self.attempts.get(&id.attempt) else { return };
        let (is_probe, is_backup) = (attempt.is_probe, attempt.is_backup);
        let Some(job) = self.jobs.get_mut(&id.job) else { return };
        (job.last_served, job.active_at) = (self.attempts_started, now);
        job.health.entry(worker).or_default().record_start(now);
        let rerun = job.task(id.task).is_some_and(|task| task.counted);
        let counts = &mut job.tasks_mut(id.task.phase).counts;
        counts.started += 1;
        counts.probes += u64::from(is_probe);
        counts.backups += u64::from(is_backup);
        counts.reruns += u64::from(rerun);
    }

    /// Removes an attempt. Its task returns to waiting if it has no other running attempt.
    pub(crate) fn end_attempt(&mut self, id: AttemptId) {
        let Some(attempt) = self.attempts.remove(&id) else { return };
        if let Some(worker) = self.workers.get_mut(&attempt.worker) {
            worker.running.remove(&id);
        }
        let AttemptRef { job, task, .. } = attempt.id;
        if let Some(job) = self.jobs.get_mut(&job) {
            job.tasks_mut(task.phase).end(task.number, id);
        }
        self.grant_next(job, task);
        self.changed = true;
    }

    /// Returns the record range of the task's current probe, if it is being bisected.
    pub(crate) fn probed_records(&self, id: AttemptRef) -> Option<Range<u64>> {
        let tasks = self.jobs.get(&id.job)?.tasks(id.task.phase);
        tasks.searches.get(&id.task.number).map(|search| search.next())
    }
}
