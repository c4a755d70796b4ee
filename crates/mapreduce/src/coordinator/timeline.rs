//! Per-job attempt history: when and where each attempt ran, and its commands' stderr.
//!
//! This is for display only. Scheduling does not depend on it, and it is lost when the coordinator
//! restarts.

use std::collections::{BTreeMap, BTreeSet};

use kontiki_schedule::{Assignment, AttemptId, AttemptRef, JobId, Report, Work, WorkerId};
use kontiki_types::Instant;
use serde_json::{Value, json};

use crate::streaming::COUNTER_GROUP;
use crate::streaming::each::FAILED_COUNTER;

/// The maximum number of attempts recorded per job. The scheduler still counts further ones.
const ATTEMPTS_MAX: usize = 2000;
/// The maximum number of jobs recorded.
const JOBS_MAX: usize = 100;

const LOST: &str = "lost";

#[derive(Debug, Default)]
pub(super) struct Timeline {
    jobs: BTreeMap<JobId, BTreeMap<AttemptId, TimelineEntry>>,
    /// The recorded attempts that have not ended.
    running: BTreeSet<AttemptRef>,
}

#[derive(Debug)]
struct TimelineEntry {
    id: AttemptRef,
    worker: WorkerId,
    is_probe: bool,
    started_at: Instant,
    ended: Option<(Instant, &'static str)>,
    stderr: String,
}

impl Timeline {
    /// Records the start of the attempts assigned to a worker.
    pub(super) fn record_start(
        &mut self,
        worker: WorkerId,
        assignments: &[Assignment],
        now: Instant,
    ) {
        for assignment in assignments {
            let id = assignment.attempt;
            let job = self.jobs.entry(id.job).or_default();
            if job.len() < ATTEMPTS_MAX {
                self.running.insert(id);
                let is_probe = matches!(assignment.work, Work::Probe(_));
                let (ended, stderr) = (None, String::new());
                // An assignment is resent if the worker missed the reply, so keep the first entry.
                job.entry(id.attempt).or_insert(TimelineEntry {
                    id,
                    worker,
                    is_probe,
                    started_at: now,
                    ended,
                    stderr,
                });
            }
        }
        while self.jobs.len() > JOBS_MAX {
            self.jobs.pop_first();
        }
    }

    /// Records a worker's report on an attempt.
    pub(super) fn record_report(
        &mut self,
        id: AttemptRef,
        report: &Report,
        stderr: String,
        now: Instant,
    ) {
        let state = match report {
            Report::Committed(counters) if counters.get(COUNTER_GROUP, FAILED_COUNTER) > 0 => {
                "failed"
            }
            Report::MapDone(_) | Report::Committed(_) => "done",
            Report::ProbePassed => "passed",
            Report::Failed(_) => "failed",
            Report::Ready => return,
        };
        self.end(id, state, now);
        if let Some(entry) = self.entry(id) {
            entry.stderr = stderr;
        }
    }

    /// Records that an attempt was cancelled.
    pub(super) fn record_cancel(&mut self, id: AttemptRef, now: Instant) {
        self.end(id, "cancelled", now);
    }

    /// Marks the attempts that the scheduler has given up without a report as lost.
    pub(super) fn record_losses(&mut self, is_running: impl Fn(AttemptId) -> bool, now: Instant) {
        let ended: Vec<_> =
            self.running.iter().copied().filter(|id| !is_running(id.attempt)).collect();
        for id in ended {
            self.running.remove(&id);
            self.end(id, LOST, now);
        }
    }

    /// Marks the running attempts of an ended job as cancelled.
    pub(super) fn record_job_end(&mut self, job: JobId, now: Instant) {
        let entries = self.jobs.get_mut(&job).into_iter().flat_map(BTreeMap::values_mut);
        for entry in entries {
            entry.ended.get_or_insert((now, "cancelled"));
        }
    }

    fn entry(&mut self, id: AttemptRef) -> Option<&mut TimelineEntry> {
        self.jobs.get_mut(&id.job)?.get_mut(&id.attempt)
    }

    fn end(&mut self, id: AttemptRef, state: &'static str, now: Instant) {
        if let Some(entry) = self.entry(id) {
            // Reports may be duplicated, so keep the first. A lost attempt may still report.
            entry.ended.take_if(|(_, earlier)| *earlier == LOST && state != LOST);
            entry.ended.get_or_insert((now, state));
        }
    }

    /// Returns a job's attempts as JSON, in start order. Times are relative to the first attempt.
    pub(super) fn to_json(&self, job: JobId, now: Instant) -> Value {
        let entries = || self.jobs.get(&job).into_iter().flat_map(BTreeMap::values);
        let first = entries().map(|entry| entry.started_at).min().unwrap_or(now);
        let row = |entry: &TimelineEntry| {
            let (end, state) = entry.ended.unwrap_or((now, "running"));
            json!({
                "task": entry.id.task.to_string(),
                "attempt": entry.id.attempt.to_string(),
                "worker": entry.worker.to_string(),
                "state": state,
                "search": entry.is_probe,
                "from_seconds": entry.started_at.since(first).as_secs_f64(),
                "to_seconds": end.since(first).as_secs_f64(),
                "stderr": entry.stderr,
            })
        };
        entries().map(row).collect()
    }
}
