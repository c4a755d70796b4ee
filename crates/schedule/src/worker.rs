//! Worker messages, and per-worker and per-attempt scheduler state.

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use kontiki_types::Instant;

use crate::{AttemptId, AttemptRef, CopyStage, Counters, WorkerEpoch, WorkerId};

/// A worker's registration, sent at startup and whenever the coordinator does not know the worker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Registration {
    /// The worker's identity and running attempts. Its epoch must never decrease between
    /// registrations.
    pub heartbeat: Heartbeat,
    /// The address at which it serves map output.
    pub address: String,
    /// The number of attempts that it can run concurrently, from 1 to
    /// [`SLOTS_MAX`](crate::SLOTS_MAX).
    pub slots: u32,
    /// All map outputs that it holds, including those from earlier epochs.
    pub held: Vec<HeldOutput>,
}

/// A map output on a worker's disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HeldOutput {
    /// The attempt that produced it.
    pub attempt: AttemptRef,
    /// The attempt's counters.
    pub counters: Counters,
}

/// A heartbeat, which is also part of every registration and pull.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Heartbeat {
    /// The worker's id.
    pub worker: WorkerId,
    /// The worker's epoch, which increases with every restart.
    pub epoch: WorkerEpoch,
    /// An increasing sequence number, which identifies stale heartbeats.
    pub sequence: u64,
    /// All running attempts, including finished ones that have no verdict yet.
    pub running: Vec<RunningAttempt>,
}

/// A running attempt, as listed in a heartbeat.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RunningAttempt {
    /// The attempt.
    pub attempt: AttemptRef,
    /// A value in any unit that increases while the attempt makes progress.
    pub progress: u64,
    /// The progress in thousandths, or 0 if unknown.
    pub permille: u16,
    /// Whether it is a [`Work::Probe`](crate::Work::Probe).
    pub is_probe: bool,
    /// The last status message from user code, truncated to [`STATUS_BYTES_MAX`].
    pub status: String,
}

/// The byte length to which status messages are truncated.
pub const STATUS_BYTES_MAX: usize = 256;

/// Truncates `text` to at most `bytes_max` bytes, at a character boundary.
pub fn truncate(text: &str, bytes_max: usize) -> &str {
    let mut end = text.len().min(bytes_max);
    while !text.is_char_boundary(end) {
        end -= 1;
    }
    text.get(..end).unwrap_or_default()
}

/// The immediate reply to a heartbeat, registration or pull.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HeartbeatReply {
    /// The attempts that are no longer needed. The worker should cancel them or delete their
    /// output.
    pub cancel: Vec<AttemptRef>,
}

/// The error for a worker epoch that is not registered. The worker must register.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UnknownWorker;

impl std::fmt::Display for UnknownWorker {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("the worker is not registered")
    }
}

impl std::error::Error for UnknownWorker {}

/// A worker's report on an attempt: a result or a commit request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Report {
    /// The map output is complete on the worker's disk.
    MapDone(Counters),
    /// A commit request: the job output is on stable storage under a temporary name.
    Ready,
    /// The granted attempt has committed its output.
    Committed(Counters),
    /// The probe succeeded.
    ProbePassed,
    /// The attempt failed.
    Failed(Failure),
}

/// The failure of an attempt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// A human-readable message, including any from user code.
    pub error: String,
    /// The cause, which determines how the scheduler reacts.
    pub cause: Cause,
}

/// The start of the error of an attempt whose disk is full.
const NO_SPACE: &str = "out of disk space: ";

impl Failure {
    /// Creates the failure of an attempt whose disk is full.
    pub fn no_space(details: &str) -> Self {
        Self { error: format!("{NO_SPACE}{details}"), cause: Cause::Worker }
    }

    pub(crate) fn is_no_space(&self) -> bool {
        self.cause == Cause::Worker && self.error.starts_with(NO_SPACE)
    }
}

/// The cause of a failed attempt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Cause {
    /// User code or its input.
    User {
        /// The records that were being processed, if known, as numbers within the task's input.
        suspects: Option<Range<u64>>,
    },
    /// A map output could not be fetched.
    Fetch {
        /// The map task.
        map: u32,
        /// The map attempt that produced the output.
        from: AttemptId,
        /// Whether the output was corrupt. Otherwise, its worker was unreachable or no longer had
        /// it.
        corrupt: bool,
    },
    /// A problem of the worker rather than the task, such as a full disk, a lack of memory, or a
    /// failure to start a process.
    Worker,
}

/// A registered worker.
#[derive(Debug)]
pub(crate) struct Worker {
    pub(crate) epoch: WorkerEpoch,
    pub(crate) address: String,
    pub(crate) slots: u32,
    pub(crate) sequence: u64,
    pub(crate) lease_until: Instant,
    pub(crate) registered_at: Instant,
    pub(crate) running: BTreeSet<AttemptId>,
    /// The sequence number of its latest pull, whether answered or not.
    pub(crate) last_pull: u64,
    pub(crate) pull: Option<Pull>,
    pub(crate) done: u64,
    pub(crate) failed: u64,
}

/// A pending pull.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Pull {
    pub(crate) sequence: u64,
    pub(crate) free: u32,
}

/// A running attempt.
#[derive(Debug)]
pub(crate) struct Attempt {
    pub(crate) id: AttemptRef,
    pub(crate) worker: WorkerId,
    pub(crate) started_at: Instant,
    pub(crate) lease_until: Instant,
    pub(crate) progress: u64,
    pub(crate) permille: u16,
    pub(crate) status: String,
    /// The time at which `progress` last increased.
    pub(crate) progressed_at: Instant,
    /// The pull that this attempt was assigned to, until the worker lists it as running.
    pub(crate) unconfirmed: Option<u64>,
    pub(crate) is_probe: bool,
    pub(crate) is_backup: bool,
    /// Whether the attempt has requested a commit grant.
    pub(crate) ready: bool,
    /// The stage of its copy phase, or `None` if it runs user code.
    pub(crate) copy_stage: Option<CopyStage>,
    /// The start, or the end of the last wait for map output. Stragglers are judged from then on.
    pub(crate) active_since: Instant,
}

impl Attempt {
    /// Returns whether the attempt waits for map output, so that a lost map may use its slot.
    pub(crate) fn is_waiting(&self) -> bool {
        self.copy_stage == Some(CopyStage::Waiting)
    }

    pub(crate) fn is_stalled(&self, time: Duration, now: Instant) -> bool {
        !self.is_waiting() && now.since(self.progressed_at) >= time
    }

    /// Stores a status message from user code.
    pub(crate) fn set_status(&mut self, status: &str) {
        if self.status != status {
            self.status.clear();
            self.status.push_str(truncate(status, STATUS_BYTES_MAX));
        }
    }
}
