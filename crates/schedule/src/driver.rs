//! The decisions of a job's driver: its calls to the coordinator, and what becomes of the output.
//!
//! Invariants
//! - Output is deleted only after the coordinator has reported a failure or a cancellation.
//! - A sealed output is never deleted, and a foreign one is never touched.

use kontiki_types::injection::{InjectedBug, injected};

use crate::JobId;

/// A call to the coordinator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Call {
    /// Submits the job. Retries carry the same token.
    Submit,
    /// Waits briefly for the job to end.
    Wait(JobId),
    /// Cancels the job.
    Cancel(JobId),
}

/// The result of a [`Call`], after any retries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reply {
    /// The submission is durable.
    Submitted(JobId),
    /// The job has not ended.
    Running,
    /// The job has succeeded.
    Done,
    /// The job has failed or was cancelled.
    Failed,
    /// The coordinator has evicted the job, or has lost its journal.
    UnknownJob,
    /// The coordinator is unreachable, or refuses the caller.
    Unavailable,
}

/// A job's outcome, as known to its driver when that stops.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ending {
    /// The job has succeeded.
    Done,
    /// The job has failed or was cancelled.
    Failed,
    /// No submission was acknowledged, although one may have arrived.
    Unacknowledged,
    /// The job is running.
    Running,
    /// The job may be running.
    Unknown,
    /// The job is not running, but may have succeeded.
    Forgotten,
}

/// The state of an output, as its job's fence shows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OutputState {
    /// The job owns the output, and parts may be missing.
    Open,
    /// The job owns the output, and all parts are final.
    Sealed,
    /// The fence is gone, so another job may own the output.
    Foreign,
}

/// The driver's last step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cleanup {
    /// Marks the output as complete.
    Complete,
    /// Deletes the output.
    Delete,
    /// Fences the job off, and releases the output unless it has parts.
    Withdraw,
    /// Changes nothing.
    Keep,
}

/// A new run's decision on the unfinished output of a driver that is gone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Takeover {
    /// Leaves it to its job.
    Refuse,
    /// Marks it as complete, and refuses to overwrite it.
    Complete,
    /// Deletes it.
    Clear,
}

/// The state machine of one job's driver.
#[derive(Clone, Copy, Debug)]
pub struct Driver {
    job: Option<JobId>,
    is_detached: bool,
    is_cancelling: bool,
}

impl Driver {
    /// Creates the driver of a new job. A detached one stops once the job is submitted.
    pub fn new(is_detached: bool) -> Self {
        Self { job: None, is_detached, is_cancelling: false }
    }

    /// Creates a driver that ends the job of one that is gone. A job that was detached on purpose is
    /// only queried.
    pub fn succeeding(job: JobId, is_detached: bool) -> Self {
        Self { job: Some(job), is_detached, is_cancelling: !is_detached }
    }

    /// Returns the job's id, once it is known.
    pub fn job(&self) -> Option<JobId> {
        self.job
    }

    /// Requests the job's cancellation. A pending submission still needs its reply, for the id.
    pub fn cancel(&mut self) {
        self.is_cancelling = true;
    }

    /// Returns whether cancellation was requested.
    pub fn is_cancelling(&self) -> bool {
        self.is_cancelling
    }

    /// Returns the next call.
    pub fn call(&self) -> Call {
        match self.job {
            None => Call::Submit,
            Some(job) if self.is_cancelling => Call::Cancel(job),
            Some(job) => Call::Wait(job),
        }
    }

    /// Handles the result of the latest call. Returns `None` if another must follow.
    pub fn on_reply(&mut self, reply: Reply) -> Option<Ending> {
        match reply {
            Reply::Submitted(_) | Reply::Running => {
                if let Reply::Submitted(job) = reply {
                    self.job = Some(job);
                }
                (self.is_detached && !self.is_cancelling).then_some(Ending::Running)
            }
            Reply::Done => Some(Ending::Done),
            Reply::Failed => Some(Ending::Failed),
            _ if self.job.is_none() => Some(Ending::Unacknowledged),
            Reply::UnknownJob => Some(Ending::Forgotten),
            Reply::Unavailable => Some(Ending::Unknown),
        }
    }
}

impl Ending {
    /// Returns the driver's last step. Any step but [`Cleanup::Keep`] must first fence off the job's
    /// workers, and then decide again, since one may have sealed the output meanwhile.
    pub fn cleanup(self, output: OutputState) -> Cleanup {
        match (self, output) {
            (Self::Forgotten, _) if injected(InjectedBug::ForgottenJobDeleted) => Cleanup::Delete,
            (Self::Running, _) | (_, OutputState::Foreign) => Cleanup::Keep,
            (Self::Done, _) | (_, OutputState::Sealed) => Cleanup::Complete,
            (Self::Failed, _) => Cleanup::Delete,
            (Self::Unacknowledged, _) => Cleanup::Withdraw,
            (Self::Unknown | Self::Forgotten, _) => Cleanup::Keep,
        }
    }

    /// Returns whether a new run may fence the job off, and then ask for its [`Ending::takeover`].
    pub fn has_ended(self) -> bool {
        !matches!(self, Self::Running | Self::Unknown)
    }

    /// Returns a new run's decision on the job's output.
    pub fn takeover(self, is_sealed: bool) -> Takeover {
        match self {
            _ if !self.has_ended() => Takeover::Refuse,
            _ if is_sealed || self == Self::Done => Takeover::Complete,
            _ => Takeover::Clear,
        }
    }
}
