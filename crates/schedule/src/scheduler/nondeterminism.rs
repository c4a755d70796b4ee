//! Non-deterministic maps: a rerun whose output differs from the one that reducers may have read.
//!
//! Reducers that mix the two outputs can lose some records and count others twice. So the reduce phase
//! restarts: finished tasks run again, and running attempts become stale. Where that is impossible, the
//! mix is tolerated only if both outputs have the same keys, each as often.
//!
//! Invariants
//! - A stale attempt gets no grant, and its commit is not accepted.
//! - A stale attempt keeps the grant that it has, since it may be renaming its output.
//! - The reduce phase does not restart while the job commit may be in progress.

use kontiki_types::Instant;
use kontiki_types::injection::{InjectedBug, injected};

use crate::job::Job;
use crate::{
    AttemptRef, Counters, JobId, MapDigest, Outcome, Output, Phase, Record, Report, Scheduler,
    TaskError, TaskId, WorkerId,
};

/// The number of restarts after which a job stops discarding work.
const RESTARTS_MAX: u8 = 10;

const HINT: &str = "hint: make the mapper deterministic, for example by seeding random numbers with \
                    the task's number";

impl Scheduler {
    /// Compares a map's new output with its previous one, and restarts or fails the job as necessary.
    /// Returns whether the output may be accepted.
    pub(super) fn reconcile_output(
        &mut self,
        worker: WorkerId,
        id: AttemptRef,
        counters: &Counters,
        now: Instant,
    ) -> bool {
        let Some(job) = self.jobs.get(&id.job) else { return false };
        let previous = job.task(id.task).and_then(|task| task.digest.known());
        let Some((old, new)) = previous.zip(MapDigest::of(counters)) else { return true };
        // No reducer starts before every map has finished once.
        if old == new || !job.maps.all_counted() || injected(InjectedBug::DigestIgnored) {
            return true;
        }
        if job.limits.has_copy_phase && (!self.needs_map_output(job) || is_committing(job)) {
            return false;
        }
        let has_progress = job.reduces.waiting() < job.reduces.count();
        let obstacle = if job.limits.has_irrevocable_commits && job.restarts.has_granted {
            "reduce tasks have already written to the store".to_owned()
        } else if has_progress && job.restarts.count >= RESTARTS_MAX {
            format!("the reduce tasks have already restarted {RESTARTS_MAX} times")
        } else {
            self.restart_reduces(worker, id, has_progress);
            return true;
        };
        if old.keys != new.keys {
            let error =
                format!("{} emitted other keys when it ran again, and {obstacle}\n{HINT}", id.task);
            self.end_job(id.job, Outcome::Failed(error), now);
        }
        old.keys == new.keys
    }

    /// Discards the work of all reduce tasks, because of the output of the map attempt `cause`.
    fn restart_reduces(&mut self, worker: WorkerId, cause: AttemptRef, has_progress: bool) {
        let valid_from = self.next_attempt();
        let Some(job) = self.jobs.get_mut(&cause.job) else { return };
        job.restarts.valid_from = valid_from;
        if has_progress {
            job.restarts.count += 1;
            let error = format!("its output has changed, so all reduce tasks run again\n{HINT}");
            job.record_error(TaskError { task: cause.task, attempt: cause.attempt, worker, error });
        }
        job.reset_reduces();
        let counters = job.restarts.to_counters();
        self.durability.record(Record::Counted { job: job.id, counters, lost: Vec::new() });
        for (worker, attempt) in self.reduces_without_grant(cause.job) {
            self.end_attempt(attempt.attempt);
            self.durability.release_when_durable(Output::Cancel { worker, attempt });
        }
        self.changed = true;
    }

    fn reduces_without_grant(&self, id: JobId) -> Vec<(WorkerId, AttemptRef)> {
        let Some(job) = self.jobs.get(&id) else { return Vec::new() };
        let attempts = self.attempts.values().filter(|it| {
            (it.id.job, it.id.task.phase) == (id, Phase::Reduce)
                && job.grant(it.id.task) != Some(it.id.attempt)
        });
        attempts.map(|it| (it.worker, it.id)).collect()
    }

    /// Handles the report of a stale attempt. Only its commit proves that it no longer needs its grant,
    /// since a request for one may be a delayed duplicate.
    pub(super) fn handle_stale_report(&mut self, id: AttemptRef, report: &Report) {
        if !matches!(report, Report::Committed(_)) {
            return;
        }
        if let Some(job) = self.jobs.get_mut(&id.job)
            && job.old_grants.get(&id.task).is_some_and(|(holder, _)| *holder == id.attempt)
        {
            job.old_grants.remove(&id.task);
        }
        self.end_attempt(id.attempt);
        self.grant_next(id.job, id.task);
    }
}

/// Returns whether every unfinished reduce task is committing a valid output.
fn is_committing(job: &Job) -> bool {
    job.reduces.iter().filter(|(_, task)| !task.is_done()).all(|(number, _)| {
        job.grant(TaskId::reduce(number)).is_some_and(|holder| holder >= job.restarts.valid_from)
    })
}
