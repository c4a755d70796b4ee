//! The scheduler's outputs, which the driver executes.

use std::ops::Range;

use crate::{AttemptId, AttemptRef, JobId, Outcome, Phase, WorkerId, WriteBatch};

/// An action for the driver. Outputs must be executed in order.
#[derive(Debug)]
pub enum Output {
    /// A batch to make durable with [`persist`](crate::persist), and then to acknowledge with
    /// [`Scheduler::persisted`](crate::Scheduler::persisted).
    Write(WriteBatch),
    /// The job's submission is durable and may be acknowledged.
    Submitted {
        /// The job.
        job: JobId,
    },
    /// The reply to a pull.
    Assign {
        /// The worker that pulled.
        worker: WorkerId,
        /// The sequence number of the pull.
        pull: u64,
        /// The assignments, of which there is at least one.
        assignments: Vec<Assignment>,
    },
    /// The reply to a report or commit request. A worker that gets no reply retries.
    Verdict {
        /// The worker that sent the report.
        worker: WorkerId,
        /// The attempt that was reported.
        attempt: AttemptRef,
        /// The scheduler's decision.
        verdict: Verdict,
    },
    /// The attempt is no longer needed. Delivery is optional, since heartbeat replies also carry
    /// cancellations.
    Cancel {
        /// The worker that runs the attempt.
        worker: WorkerId,
        /// The attempt.
        attempt: AttemptRef,
    },
    /// The job has ended, and its outcome is durable.
    Ended {
        /// The job.
        job: JobId,
        /// The job's outcome.
        outcome: Outcome,
    },
}

/// An attempt for a worker to run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Assignment {
    /// The attempt, with its job and task.
    pub attempt: AttemptRef,
    /// The kind of attempt.
    pub work: Work,
    /// The records to skip, as ascending numbers within the task's input.
    pub skip: Vec<u64>,
    /// For a reduce task, the position up to which the worker must read
    /// [`Scheduler::map_outputs`](crate::Scheduler::map_outputs) to have an output for every map
    /// task, or 0 if it must not use what it has read for other attempts. For an item, the number of
    /// attempts left, including this one. Otherwise 0.
    pub outputs: u64,
}

impl Assignment {
    /// Returns the number of retries after this attempt, if the task is an
    /// [item](crate::JobLimits::item_retries). In a job from a journal of 0.3.0, the worker
    /// retries, and this is `None`.
    pub fn retries_left(&self) -> Option<u32> {
        let left = self.outputs.checked_sub(1).filter(|_| self.attempt.task.phase == Phase::Map)?;
        Some(u32::try_from(left).unwrap_or(u32::MAX))
    }
}

/// The kind of an attempt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Work {
    /// A normal run of the task.
    Run,
    /// A probe, which runs user code on only this range of the task's records and discards the
    /// output. See [`bisect`](crate::bisect).
    Probe(Range<u64>),
}

/// The scheduler's decision on a report.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The report is accepted and its effect is durable. Map output must be kept until the job
    /// ends.
    Accepted,
    /// The attempt must now commit its output and report
    /// [`Report::Committed`](crate::Report::Committed). The grant is valid only during the worker's
    /// lease.
    Granted,
    /// Another attempt won, or the job has ended. The output must be discarded.
    Superseded,
    /// The coordinator does not know this worker epoch. The worker must register and report again.
    Unknown,
}

/// The location of a map task's output.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MapOutput {
    /// The map task.
    pub map: u32,
    /// The accepted attempt.
    pub attempt: AttemptId,
    /// The worker that holds the output.
    pub worker: WorkerId,
}
