//! A worker's state: its running attempts, its map outputs and its lease.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use kontiki_schedule::{
    AttemptRef, Counters, Heartbeat, HeldOutput, JobId, MapDigest, RunningAttempt,
    STATUS_BYTES_MAX, WorkerEpoch, WorkerId, truncate,
};
use kontiki_types::{CollectBTree, Instant};

use crate::task::Monitor;

/// The progress, status and cancellation flag of one attempt.
#[derive(Debug, Default)]
pub(super) struct AttemptMonitor {
    progress: AtomicU64,
    /// The number of reports of progress, including those that have no amount.
    activity: AtomicU64,
    pub(super) digest: OnceLock<MapDigest>,
    cancelled: AtomicBool,
    /// Whether a reducer waits for map output, and offers its slot meanwhile.
    waiting: AtomicBool,
    /// The progress value when the attempt announced its remaining work, `total`. Both are 0 until
    /// then.
    baseline: AtomicU64,
    total: AtomicU64,
    is_probe: bool,
    status: Mutex<String>,
    stderr: Mutex<String>,
}

/// The size of the retained tail of an attempt's stderr.
const STDERR_BYTES_MAX: usize = 4096;

impl AttemptMonitor {
    pub(super) fn new(is_probe: bool) -> Self {
        Self { is_probe, ..Self::default() }
    }

    pub(super) fn set_waiting(&self, is_waiting: bool) {
        self.waiting.store(is_waiting, Relaxed);
    }

    /// Returns the completed fraction of the work, in thousandths.
    fn permille(&self, progress: u64) -> u16 {
        let done = progress.saturating_sub(self.baseline.load(Relaxed)).saturating_mul(1000);
        let done = done.checked_div(self.total.load(Relaxed)).unwrap_or(0);
        done.min(1000) as u16
    }
}

impl Monitor for AttemptMonitor {
    fn expect(&self, remaining: u64) {
        self.baseline.store(self.progress.load(Relaxed), Relaxed);
        self.total.store(remaining, Relaxed);
    }

    fn advanced(&self, amount: u64) {
        self.progress.fetch_add(amount, Relaxed);
        self.activity.fetch_add(1, Relaxed);
    }

    fn digested(&self, digest: MapDigest) {
        let _ = self.digest.set(digest);
    }

    fn set_status(&self, status: &str) {
        let mut current = self.status.lock().unwrap_or_else(PoisonError::into_inner);
        current.clear();
        current.push_str(truncate(status, STATUS_BYTES_MAX));
    }

    fn set_stderr(&self, stderr: &str) {
        let mut tail = self.stderr.lock().unwrap_or_else(PoisonError::into_inner);
        if !tail.is_empty() && !stderr.is_empty() {
            tail.push('\n');
        }
        tail.push_str(stderr);
        let mut excess = tail.len().saturating_sub(STDERR_BYTES_MAX);
        while !tail.is_char_boundary(excess) {
            excess += 1;
        }
        tail.drain(..excess);
    }

    fn is_cancelled(&self) -> bool {
        self.cancelled.load(Relaxed)
    }
}

/// The worker state that is reported to the coordinator.
pub(super) struct AttemptTracker {
    pub(super) worker: WorkerId,
    pub(super) epoch: WorkerEpoch,
    inner: Mutex<TrackedAttempts>,
}

#[derive(Default)]
struct TrackedAttempts {
    sequence: u64,
    running: BTreeMap<AttemptRef, Arc<AttemptMonitor>>,
    held: BTreeMap<AttemptRef, Counters>,
    lease_until: Instant,
    last_ack_at: Instant,
}

impl AttemptTracker {
    pub(super) fn new(
        worker: WorkerId,
        epoch: WorkerEpoch,
        held: BTreeMap<AttemptRef, Counters>,
    ) -> Self {
        Self {
            worker,
            epoch,
            inner: Mutex::new(TrackedAttempts { held, ..TrackedAttempts::default() }),
        }
    }

    fn lock(&self) -> MutexGuard<'_, TrackedAttempts> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Builds a heartbeat with the running attempts and the next sequence number.
    pub(super) fn heartbeat(&self) -> Heartbeat {
        let mut inner = self.lock();
        inner.sequence += 1;
        let running = inner.running.iter().map(|(attempt, monitor)| {
            let progress = monitor.progress.load(Relaxed);
            RunningAttempt {
                attempt: *attempt,
                progress: monitor.activity.load(Relaxed),
                permille: monitor.permille(progress),
                is_probe: monitor.is_probe,
                status: monitor.status.lock().unwrap_or_else(PoisonError::into_inner).clone(),
            }
        });
        Heartbeat {
            worker: self.worker,
            epoch: self.epoch,
            running: running.collect(),
            sequence: inner.sequence,
        }
    }

    /// Returns the held map outputs whose attempts have received their verdict.
    pub(super) fn held_outputs(&self) -> Vec<HeldOutput> {
        let inner = self.lock();
        let accepted = inner.held.iter().filter(|(id, _)| !inner.running.contains_key(id));
        accepted
            .map(|(id, counters)| HeldOutput { attempt: *id, counters: counters.clone() })
            .collect()
    }

    pub(super) fn holds(&self, id: &AttemptRef) -> bool {
        self.lock().held.contains_key(id)
    }

    pub(super) fn add_output(&self, id: AttemptRef, counters: Counters) {
        self.lock().held.insert(id, counters);
    }

    /// Drops an output from the state. Returns whether it was held.
    pub(super) fn drop_output(&self, id: &AttemptRef) -> bool {
        self.lock().held.remove(id).is_some()
    }

    /// Returns the jobs that have no running attempt, among `known` and the jobs with outputs here.
    pub(super) fn idle_jobs(&self, known: impl IntoIterator<Item = JobId>) -> Vec<JobId> {
        let inner = self.lock();
        let is_running = |job| inner.running.keys().any(|id| id.job == job);
        let mut jobs: BTreeSet<_> = inner.held.keys().map(|id| id.job).collect_btree();
        jobs.extend(known);
        jobs.retain(|job| !is_running(*job));
        jobs.into_iter().collect()
    }

    /// Drops all outputs of a job from the state.
    pub(super) fn drop_job(&self, job: JobId) {
        self.lock().held.retain(|id, _| id.job != job);
    }

    /// Registers an attempt as running. Returns `None` if it is already running or complete.
    pub(super) fn begin(
        &self,
        id: AttemptRef,
        monitor: AttemptMonitor,
    ) -> Option<Arc<AttemptMonitor>> {
        let mut inner = self.lock();
        if inner.running.contains_key(&id) || inner.held.contains_key(&id) {
            return None;
        }
        let monitor = Arc::new(monitor);
        inner.running.insert(id, Arc::clone(&monitor));
        Some(monitor)
    }

    /// Returns the tail of a running attempt's stderr.
    pub(super) fn stderr(&self, id: &AttemptRef) -> String {
        let monitor = self.lock().running.get(id).cloned();
        let stderr = |monitor: Arc<AttemptMonitor>| {
            monitor.stderr.lock().unwrap_or_else(PoisonError::into_inner).clone()
        };
        monitor.map(stderr).unwrap_or_default()
    }

    pub(super) fn end(&self, id: &AttemptRef) {
        self.lock().running.remove(id);
    }

    pub(super) fn running(&self) -> usize {
        self.lock().running.len()
    }

    pub(super) fn used_slots(&self) -> usize {
        self.lock().running.values().filter(|monitor| !monitor.waiting.load(Relaxed)).count()
    }

    /// Cancels an attempt. Returns whether it is running.
    pub(super) fn cancel(&self, id: &AttemptRef) -> bool {
        let inner = self.lock();
        let monitor = inner.running.get(id);
        if let Some(monitor) = monitor {
            monitor.cancelled.store(true, Relaxed);
        }
        monitor.is_some()
    }

    /// Cancels all running attempts.
    pub(super) fn cancel_all(&self) {
        self.lock().running.values().for_each(|monitor| monitor.cancelled.store(true, Relaxed));
    }

    /// Extends the lease after the coordinator has acknowledged a message that was sent at
    /// `sent_at`.
    pub(super) fn renew_lease(&self, sent_at: Instant, lease: Duration) {
        let mut inner = self.lock();
        inner.lease_until = inner.lease_until.max(sent_at + lease);
        inner.last_ack_at = inner.last_ack_at.max(sent_at);
    }

    /// Returns the send time of the last acknowledged message.
    pub(super) fn last_ack_at(&self) -> Instant {
        self.lock().last_ack_at
    }

    /// Returns the worker's estimate of when its lease, and thus any grant, expires.
    pub(super) fn lease_until(&self) -> Instant {
        self.lock().lease_until
    }
}

#[cfg(test)]
mod tests {
    use kontiki_schedule::{AttemptId, TaskId};

    use super::*;

    fn attempt_id(attempt: u64) -> AttemptRef {
        AttemptRef { job: JobId(1), task: TaskId::map(0), attempt: AttemptId(attempt) }
    }

    #[test]
    fn tracks_attempt_lifecycle() {
        let tracker = AttemptTracker::new(WorkerId(1), WorkerEpoch(1), BTreeMap::new());
        let monitor =
            tracker.begin(attempt_id(1), AttemptMonitor::new(false)).expect("not yet running");
        assert!(tracker.begin(attempt_id(1), AttemptMonitor::new(false)).is_none());
        // The amount of work in intermediate merges is unknown, so they show no progress.
        monitor.advanced(1000);
        assert_eq!(tracker.heartbeat().running[0].permille, 0);
        monitor.expect(200);
        monitor.advanced(50);
        monitor.set_status(&"\u{e9}".repeat(200));
        let heartbeat = tracker.heartbeat();
        assert_eq!(
            (heartbeat.sequence, heartbeat.running.len(), heartbeat.running[0].permille),
            (2, 1, 250)
        );
        assert_eq!(heartbeat.running[0].status, "\u{e9}".repeat(128), "cut between characters");
        tracker.add_output(attempt_id(1), Counters::new());
        assert_eq!(tracker.held_outputs(), [], "the verdict is pending");
        tracker.end(&attempt_id(1));
        assert_eq!(tracker.held_outputs().len(), 1);
        assert_eq!(tracker.heartbeat().running, []);
        assert_eq!(tracker.idle_jobs([JobId(0), JobId(1)]), [JobId(0), JobId(1)]);
    }
}
