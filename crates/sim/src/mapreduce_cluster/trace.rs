//! The trace of a job: its faults, and the scheduler's decisions.

use std::collections::BTreeMap;
use std::fmt::Arguments;
use std::time::Duration;

use kontiki_schedule::{AttemptRef, CopyStage, JobStatus, Output, TaskError, Verdict, WorkerId};
use kontiki_types::Instant;

use crate::observe::{self, START};

/// The lines so far, if a trace is requested.
pub(super) struct Trace {
    lines: Option<Vec<String>>,
    stages: BTreeMap<AttemptRef, CopyStage>,
    errors: Vec<TaskError>,
    maps_done: u32,
}

impl Trace {
    pub(super) fn new() -> Self {
        Self {
            lines: observe::requested_trace(),
            stages: BTreeMap::new(),
            errors: Vec::new(),
            maps_done: 0,
        }
    }

    pub(super) fn is_enabled(&self) -> bool {
        self.lines.is_some()
    }

    pub(super) fn add(&mut self, now: Instant, text: Arguments<'_>) {
        if let Some(lines) = &mut self.lines {
            lines.push(observe::trace::line(
                START + Duration::from_micros(now.0),
                &text.to_string(),
            ));
        }
    }

    pub(super) fn add_worker(&mut self, now: Instant, worker: WorkerId, event: &str) {
        self.add(now, format_args!("w{} {event}", worker.0));
    }

    pub(super) fn add_attempt(
        &mut self,
        now: Instant,
        worker: WorkerId,
        id: AttemptRef,
        event: &str,
    ) {
        self.add(now, format_args!("w{} {} (attempt {}) {event}", worker.0, id.task, id.attempt));
    }

    pub(super) fn add_output(&mut self, now: Instant, output: &Output) {
        match output {
            Output::Assign { worker, assignments, .. } => {
                assignments
                    .iter()
                    .for_each(|it| self.add_attempt(now, *worker, it.attempt, "is assigned"));
            }
            Output::Verdict { worker, attempt, verdict } => {
                let event = match verdict {
                    Verdict::Accepted
                        if self.errors.iter().any(|it| it.attempt == attempt.attempt) =>
                    {
                        "has ended"
                    }
                    Verdict::Accepted => "is done",
                    Verdict::Granted => "may commit",
                    Verdict::Superseded => "is superseded",
                    Verdict::Unknown => "is refused until its worker registers",
                };
                self.add_attempt(now, *worker, *attempt, event);
            }
            Output::Cancel { worker, attempt } => {
                self.add_attempt(now, *worker, *attempt, "is cancelled")
            }
            Output::Submitted { job } => self.add(now, format_args!("job {job} is submitted")),
            Output::Ended { job, outcome } => {
                self.add(now, format_args!("job {job} has ended: {outcome:?}"))
            }
            Output::Write(_) => {}
        }
    }

    pub(super) fn add_stage(
        &mut self,
        now: Instant,
        worker: WorkerId,
        id: AttemptRef,
        stage: CopyStage,
    ) {
        let event = match stage {
            CopyStage::Waiting => "waits for map output",
            CopyStage::Copied => "has copied its partition",
            _ => return,
        };
        if self.stages.insert(id, stage) != Some(stage) {
            self.add_attempt(now, worker, id, event);
        }
    }

    /// Adds the errors and the lost outputs since the last status.
    pub(super) fn add_status(&mut self, now: Instant, status: JobStatus) {
        let known = std::mem::take(&mut self.errors);
        for TaskError { task, attempt, worker, error } in
            status.errors.iter().filter(|it| !known.contains(it))
        {
            let id = AttemptRef { job: status.job, task: *task, attempt: *attempt };
            self.add_attempt(
                now,
                *worker,
                id,
                &format!("error: {}", error.lines().next().unwrap_or_default()),
            );
        }
        if let Some(lost @ 1..) = self.maps_done.checked_sub(status.maps.done) {
            self.add(now, format_args!("map outputs lost: {lost}"));
        }
        (self.errors, self.maps_done) = (status.errors, status.maps.done);
    }
}

impl Drop for Trace {
    fn drop(&mut self) {
        observe::submit(self.lines.take(), None);
    }
}
