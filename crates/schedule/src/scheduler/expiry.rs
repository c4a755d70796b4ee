//! Expiry of worker leases, attempt leases, and grants from before a restart.

use std::collections::BTreeSet;
use std::time::Duration;

use kontiki_types::Instant;
use kontiki_types::injection::{InjectedBug, injected};

use crate::job::TaskError;
use crate::worker::{Attempt, Worker};
use crate::{AttemptId, Cause, Failure, Output, Phase, Scheduler, WorkerId};

impl Scheduler {
    /// Processes timeouts. Call it at [`Scheduler::next_deadline`]. Calling it earlier is harmless.
    pub fn tick(&mut self, now: Instant) {
        if now < self.next_tick {
            return;
        }
        // If the coordinator itself was paused, it could not receive heartbeats, so do not count
        // that time against the workers.
        let delay = now.since(self.next_tick);
        if delay >= self.config.lease / 2 {
            self.extend_leases(delay);
        }
        self.next_tick = now + self.config.tick;
        self.expire_workers(now);
        self.expire_absent(now);
        self.expire_attempts(now);
        self.cancel_stalled_backups(now);
        self.expire_old_grants(now);
        for job in self.jobs.values_mut().filter(|job| job.is_live()) {
            if job.maps.is_active() || job.reduces.is_active() {
                job.active_at = now;
            }
            job.maps.release_delayed(now);
            job.reduces.release_delayed(now);
        }
        // An attempt may have become a straggler, or a suspension may have ended.
        self.changed = true;
    }

    /// Extends all leases. This is safe, since a lease may always last longer here than its worker
    /// assumes.
    fn extend_leases(&mut self, by: Duration) {
        for worker in self.workers.values_mut() {
            worker.lease_until = worker.lease_until + by;
        }
        for attempt in self.attempts.values_mut() {
            attempt.lease_until = attempt.lease_until + by;
            attempt.progressed_at = attempt.progressed_at + by;
        }
        for until in self.absent.values_mut() {
            *until = *until + by;
        }
        for job in self.jobs.values_mut() {
            for (_, until) in job.old_grants.values_mut() {
                *until = *until + by;
            }
        }
    }

    fn expire_workers(&mut self, now: Instant) {
        let early = self.config.lease * 4 / 5;
        let until = if injected(InjectedBug::WorkerLeaseIgnored) { now + early } else { now };
        let expired: Vec<WorkerId> = self
            .workers
            .iter()
            .filter(|(_, worker)| worker.lease_until <= until)
            .map(|(id, _)| *id)
            .collect();
        for worker in expired {
            self.count_crash(worker, now);
            self.remove_worker(worker, now);
        }
    }

    fn expire_absent(&mut self, now: Instant) {
        let expired: Vec<WorkerId> =
            self.absent.iter().filter(|(_, until)| **until <= now).map(|(id, _)| *id).collect();
        for worker in expired {
            self.absent.remove(&worker);
            self.lose_outputs(worker, &BTreeSet::new());
        }
    }

    fn expire_attempts(&mut self, now: Instant) {
        let mut expired = Vec::new();
        for (id, attempt) in &self.attempts {
            let stalled =
                self.config.stall.is_some_and(|stall| now.since(attempt.progressed_at) >= stall);
            if attempt.lease_until <= now {
                // If the worker has fallen silent too, let its own lease decide whether it crashed.
                let is_alive =
                    |worker: &Worker| worker.lease_until.since(now) > self.config.lease / 2;
                if self.workers.get(&attempt.worker).is_none_or(is_alive) {
                    expired.push((*id, false));
                }
            } else if stalled && !attempt.ready {
                expired.push((*id, true));
            }
        }
        for (id, stalled) in expired {
            if stalled {
                self.fail_stalled(id, now);
            } else {
                self.lose_attempt(id, "its worker stopped reporting it", now);
            }
        }
    }

    /// Fails and cancels an attempt that is alive but makes no progress.
    fn fail_stalled(&mut self, id: AttemptId, now: Instant) {
        let Some(attempt) = self.attempts.get(&id) else { return };
        let (worker, attempt_ref) = (attempt.worker, attempt.id);
        let (error, cause) =
            ("it made no progress for too long".to_owned(), Cause::User { suspects: None });
        self.handle_failure(worker, attempt_ref, Failure { error, cause }, now);
        self.durability.release_when_durable(Output::Cancel { worker, attempt: attempt_ref });
    }

    /// Cancels the latest attempt of each task whose attempts have all stalled, so that a new backup
    /// can take its slot. The first attempt keeps running.
    fn cancel_stalled_backups(&mut self, now: Instant) {
        let is_replaced = |attempt: &&Attempt| {
            let Some(job) = self.jobs.get(&attempt.id.job) else { return false };
            let running = job.task(attempt.id.task).map_or(&[][..], |task| &task.running);
            let is_stalled = |id| {
                let time = self.stall_time(job, attempt.id.task);
                self.attempts.get(id).is_some_and(|it| !it.ready && it.is_stalled(time, now))
            };
            running.len() > 1
                && running.iter().max() == Some(&attempt.id.attempt)
                && running.iter().all(is_stalled)
        };
        let stalled = self.attempts.values().filter(is_replaced);
        let stalled: Vec<_> = stalled.map(|attempt| (attempt.worker, attempt.id)).collect();
        for (worker, attempt) in stalled {
            if let Some(job) = self.jobs.get_mut(&attempt.job) {
                job.failed_attempts.insert(attempt.attempt);
                if let Some(task) = job.task_mut(attempt.task) {
                    task.stalled_backups = task.stalled_backups.saturating_add(1);
                }
            }
            self.end_attempt(attempt.attempt);
            self.durability.release_when_durable(Output::Cancel { worker, attempt });
        }
    }

    fn expire_old_grants(&mut self, now: Instant) {
        let mut released = Vec::new();
        for job in self.live.iter().filter_map(|id| self.jobs.get(id)) {
            let expired = job.old_grants.iter().filter(|(_, (_, until))| *until <= now);
            released.extend(expired.map(|(task, _)| (job.id, *task)));
        }
        for (id, task) in released {
            if let Some(job) = self.jobs.get_mut(&id) {
                job.old_grants.remove(&task);
                if let Some(task) = job.task_mut(task) {
                    task.granted = None;
                }
            }
            self.grant_next(id, task);
        }
    }

    /// Ends an attempt whose lease expired or whose worker was lost.
    fn lose_attempt(&mut self, id: AttemptId, reason: &str, now: Instant) {
        let Some(attempt) = self.attempts.get(&id) else { return };
        let (attempt_ref, worker) = (attempt.id, attempt.worker);
        let reason = self.name_worker(reason, worker);
        if let Some(job) = self.jobs.get_mut(&attempt_ref.job) {
            job.tasks_mut(attempt_ref.task.phase).counts.lost += 1;
            job.record_error(TaskError {
                task: attempt_ref.task,
                attempt: id,
                worker,
                error: reason.clone(),
            });
        }
        self.end_attempt(id);
        self.count_loss(attempt_ref.job, attempt_ref.task, &reason, now);
    }

    /// Removes a dead worker. Its attempts will run elsewhere, and its outputs are lost.
    pub(crate) fn remove_worker(&mut self, worker: WorkerId, now: Instant) {
        self.unregister_worker(worker, now);
        self.lose_outputs(worker, &BTreeSet::new());
    }

    /// Removes a worker and loses its running attempts, but keeps its map outputs, which may still
    /// exist.
    pub(crate) fn unregister_worker(&mut self, id: WorkerId, now: Instant) {
        let Some(worker) = self.workers.get(&id) else { return };
        for attempt in worker.running.clone() {
            self.lose_attempt(attempt, "its worker was lost", now);
        }
        self.workers.remove(&id);
        // A worker that returns may have been repaired.
        for job in self.jobs.values_mut() {
            job.health.remove(&id);
        }
        self.pull_queue.retain(|waiting| *waiting != id);
        self.changed = true;
    }

    /// Marks the worker's map outputs as lost, except those of the attempts in `retained`.
    pub(crate) fn lose_outputs(&mut self, worker: WorkerId, retained: &BTreeSet<AttemptId>) {
        for job in self.jobs.values_mut() {
            if !job.is_live() || job.commits(Phase::Map) {
                continue;
            }
            let is_lost = |accepted: Option<(AttemptId, WorkerId)>| {
                accepted.is_some_and(|(attempt, holder)| {
                    holder == worker && !retained.contains(&attempt)
                })
            };
            let lost: Vec<u32> = job
                .maps
                .iter()
                .filter(|(_, task)| is_lost(task.accepted))
                .map(|(number, _)| number)
                .collect();
            for number in lost {
                job.maps.counts.lost += 1;
                job.maps.lose(number);
                self.changed = true;
            }
        }
    }
}
