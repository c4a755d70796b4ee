//! The coordinator's event loop: a single thread that owns the scheduler, executes requests,
//! persists the journal and sends replies.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, TrySendError, sync_channel};
use std::time::Duration;

use kontiki_schedule::{
    Assignment, AttemptRef, JobId, Output, Scheduler, Verdict, WorkerEpoch, WorkerId, persist,
};
use kontiki_types::Instant;
use kontiki_wal::disk::{RealDisk, replace_file};
use serde_json::Value;
use tokio::sync::oneshot;

use super::journal::{AnyJournal, JournalError};
use super::status;
use super::timeline::Timeline;
use crate::job::profile::JobProfile;
use crate::runtime::clock::now;
use crate::runtime::spawn_thread;

/// The capacity of the call queue. When it is full, calls are rejected and the caller retries.
const QUEUE_CAPACITY: usize = 16 << 10;
/// The maximum number of queued calls to batch into one journal write.
const BATCH_CALLS_MAX: usize = 1024;

type CoreCall = Box<dyn FnOnce(&mut CoordinatorCore, Instant) + Send>;

/// The state owned by the scheduler thread.
pub(super) struct CoordinatorCore {
    pub(super) scheduler: Scheduler,
    journal: AnyJournal,
    history: Option<PathBuf>,
    pulls: BTreeMap<WorkerId, (WorkerEpoch, u64, oneshot::Sender<Vec<Assignment>>)>,
    verdicts: BTreeMap<(WorkerId, AttemptRef), Vec<oneshot::Sender<Verdict>>>,
    submits: BTreeMap<JobId, Vec<oneshot::Sender<JobId>>>,
    waits: BTreeMap<JobId, Vec<oneshot::Sender<()>>>,
    /// The callers that wait for all decisions so far to be durable.
    flushes: Vec<oneshot::Sender<()>>,
    stopped: bool,
    pub(super) timeline: Timeline,
    /// The profiles of the jobs that the scheduler retains.
    profiles: BTreeMap<JobId, JobProfile>,
}

/// A handle to the scheduler thread.
#[derive(Clone)]
pub(super) struct CoreHandle(SyncSender<CoreCall>);

/// A failed call: the scheduler thread is overloaded or has exited.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CallError {
    Busy,
    Stopped,
}

impl CoreHandle {
    /// Runs `call` on the scheduler thread and waits for its result.
    pub(super) async fn call<T: Send + 'static>(
        &self,
        call: impl FnOnce(&mut CoordinatorCore, Instant) -> T + Send + 'static,
    ) -> Result<T, CallError> {
        let (sender, receiver) = oneshot::channel();
        self.send(move |core, now| {
            // The caller may have been cancelled.
            let _ = sender.send(call(core, now));
        })?;
        receiver.await.map_err(|_| CallError::Stopped)
    }

    /// Returns once the decisions of all earlier calls are durable.
    pub(super) async fn flush(&self) -> Result<(), CallError> {
        let (sender, flushed) = oneshot::channel();
        self.send(move |core, _| core.flushes.push(sender))?;
        flushed.await.map_err(|_| CallError::Stopped)
    }

    /// Queues `call` on the scheduler thread without waiting.
    pub(super) fn send(
        &self,
        call: impl FnOnce(&mut CoordinatorCore, Instant) + Send + 'static,
    ) -> Result<(), CallError> {
        self.0.try_send(Box::new(call)).map_err(|error| match error {
            TrySendError::Full(_) => CallError::Busy,
            TrySendError::Disconnected(_) => CallError::Stopped,
        })
    }
}

/// Spawns the scheduler thread. It exits when it is stopped, when all handles are dropped, or on a
/// journal error, which is sent to the returned receiver.
pub(super) fn start(
    scheduler: Scheduler,
    journal: AnyJournal,
    history: Option<PathBuf>,
) -> std::io::Result<(CoreHandle, oneshot::Receiver<JournalError>)> {
    let (sender, calls) = sync_channel(QUEUE_CAPACITY);
    let (failure_sender, failure) = oneshot::channel();
    let mut core = CoordinatorCore {
        scheduler,
        journal,
        history,
        pulls: BTreeMap::new(),
        verdicts: BTreeMap::new(),
        submits: BTreeMap::new(),
        waits: BTreeMap::new(),
        flushes: Vec::new(),
        stopped: false,
        timeline: Timeline::default(),
        profiles: BTreeMap::new(),
    };
    let recovered: Vec<JobId> = core.scheduler.jobs(now()).map(|status| status.job).collect();
    for job in recovered {
        if let Some(profile) = core.scheduler.payload(job).map(JobProfile::from_payload) {
            core.adopt(job, profile);
        }
    }
    spawn_thread("coordinator".into(), move || {
        if let Err(error) = core.run(&calls) {
            let _ = failure_sender.send(error);
        }
    })?;
    Ok((CoreHandle(sender), failure))
}

impl CoordinatorCore {
    fn run(mut self, calls: &Receiver<CoreCall>) -> Result<(), JournalError> {
        loop {
            self.process_outputs(now())?;
            self.journal.compact(|| self.scheduler.checkpoint())?;
            if self.stopped {
                self.journal.release();
                return Ok(());
            }
            // Sleep until the next call, scheduler deadline or journal ownership check.
            let wait = self.scheduler.next_deadline().since(now());
            let wait = wait.min(self.journal.confirm_interval().unwrap_or(wait));
            match calls.recv_timeout(wait.max(Duration::from_micros(100))) {
                Ok(call) => self.execute(call)?,
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return Ok(()),
            }
            // Group commit: drain the queue, so that these calls share a journal write.
            for call in calls.try_iter().take(BATCH_CALLS_MAX) {
                self.execute(call)?;
            }
            self.journal.confirm(now())?;
            self.scheduler.tick(now());
        }
    }

    /// Executes a call. Calls send replies, so this first confirms that the coordinator still owns
    /// the journal.
    fn execute(&mut self, call: CoreCall) -> Result<(), JournalError> {
        self.journal.confirm(now())?;
        call(self, now());
        Ok(())
    }

    fn process_outputs(&mut self, at: Instant) -> Result<(), JournalError> {
        while let Some(output) = self.scheduler.poll(at) {
            // Confirm ownership again, since the previous write may have been slow.
            self.journal.confirm(now())?;
            match output {
                Output::Write(batch) => {
                    let receipt = persist(&mut self.journal, batch)?;
                    self.scheduler.persisted(receipt);
                }
                Output::Submitted { job } => {
                    for waiter in self.submits.remove(&job).unwrap_or_default() {
                        let _ = waiter.send(job);
                    }
                }
                Output::Assign { worker, pull, assignments } => {
                    self.timeline.record_start(worker, &assignments, at);
                    // If the pull has timed out, the worker gets the assignments with its next
                    // pull.
                    if self.pulls.get(&worker).is_some_and(|(_, latest, _)| *latest == pull)
                        && let Some((_, _, waiter)) = self.pulls.remove(&worker)
                    {
                        let _ = waiter.send(assignments);
                    }
                }
                Output::Verdict { worker, attempt, verdict } => {
                    for waiter in self.verdicts.remove(&(worker, attempt)).unwrap_or_default() {
                        let _ = waiter.send(verdict);
                    }
                }
                // The worker learns of the cancellation from its next heartbeat reply.
                Output::Cancel { attempt, .. } => self.timeline.record_cancel(attempt, at),
                Output::Ended { job, .. } => {
                    self.timeline.record_job_end(job, at);
                    self.write_history(job, at);
                    for waiter in self.waits.remove(&job).unwrap_or_default() {
                        let _ = waiter.send(());
                    }
                }
            }
        }
        for waiter in self.flushes.drain(..) {
            let _ = waiter.send(());
        }
        self.timeline.record_losses(|attempt| self.scheduler.is_running(attempt), at);
        Ok(())
    }

    /// Applies a job's profile. Must be called before its tasks are assigned.
    pub(super) fn adopt(&mut self, job: JobId, profile: JobProfile) {
        self.scheduler.set_limits(job, profile.limits());
        let is_retained =
            |job| self.scheduler.outcome(job).is_some() || self.scheduler.payload(job).is_some();
        self.profiles.retain(|job, _| is_retained(*job));
        self.profiles.insert(job, profile);
    }

    /// Returns the status of all jobs and workers.
    pub(super) fn cluster_status(&self, now: Instant) -> Value {
        status::cluster_json(&self.scheduler, &self.profiles, now)
    }

    /// Returns a job's status, including its attempts.
    pub(super) fn job_status(&self, job: JobId, now: Instant) -> Option<Value> {
        let status = self.scheduler.job(job, now)?;
        let mut status = status::job_json(&self.scheduler, &status, self.profiles.get(&job), now);
        status["attempts"] = self.timeline.to_json(job, now);
        if let Some(attempts) = status.get_mut("attempts") {
            status::number_items(attempts, self.profiles.get(&job));
        }
        Some(status)
    }

    /// Writes the final status of an ended job to the history directory.
    fn write_history(&self, job: JobId, now: Instant) {
        let Some((dir, status)) = self.history.as_ref().zip(self.job_status(job, now)) else {
            return;
        };
        let name = format!("{job}.json");
        if dir.join(&name).exists() {
            // The file was written before a restart and has more detail, so keep it.
            return;
        }
        let text = status.to_string();
        if let Err(error) = replace_file(&RealDisk, dir, &name, text.as_bytes()) {
            tracing::warn!(%error, %job, "cannot write job history");
        }
    }

    /// Stops the thread. Pending calls get no reply.
    pub(super) fn stop(&mut self) {
        self.stopped = true;
    }

    /// Registers `waiter` to receive the assignments for `pull`.
    pub(super) fn await_assignments(
        &mut self,
        worker: WorkerId,
        epoch: WorkerEpoch,
        pull: u64,
        waiter: oneshot::Sender<Vec<Assignment>>,
    ) {
        self.pulls.insert(worker, (epoch, pull, waiter));
    }

    /// Withdraws a pull whose caller is gone. The worker epoch must match too, because a pull from
    /// an earlier epoch may have the same sequence number as the pending one.
    pub(super) fn withdraw(&mut self, worker: WorkerId, epoch: WorkerEpoch, pull: u64) {
        let latest = self.pulls.get(&worker);
        if latest.is_some_and(|(pull_epoch, latest, _)| (*pull_epoch, *latest) == (epoch, pull)) {
            self.pulls.remove(&worker);
            self.scheduler.withdraw(worker, pull);
        }
    }

    pub(super) fn await_verdict(
        &mut self,
        worker: WorkerId,
        attempt: AttemptRef,
        waiter: oneshot::Sender<Verdict>,
    ) {
        let waiters = self.verdicts.entry((worker, attempt)).or_default();
        waiters.retain(|earlier| !earlier.is_closed());
        waiters.push(waiter);
    }

    pub(super) fn await_submitted(&mut self, job: JobId, waiter: oneshot::Sender<JobId>) {
        self.submits.entry(job).or_default().push(waiter);
    }

    pub(super) fn await_end(&mut self, job: JobId, waiter: oneshot::Sender<()>) {
        let waiters = self.waits.entry(job).or_default();
        waiters.retain(|earlier| !earlier.is_closed());
        waiters.push(waiter);
    }
}
