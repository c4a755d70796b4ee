//! Per-task and per-phase scheduler state.
//!
//! Invariants
//! - A task is waiting if and only if it is not done and has no running attempt. It is then in
//!   exactly one queue: runnable, delayed or isolated.
//! - A done task has an accepted attempt and no running ones.
//! - At most one attempt per task holds a grant.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kontiki_types::{CollectBTree, Instant};

use crate::bisect::{Bisect, Step};
use crate::durations::Durations;
use crate::retry::{FAILED_WORKERS_MAX, Retry};
use crate::{AttemptId, MapDigest, WorkerId};

/// The number of crashes after which a task runs alone. One crash is usually a coincidence.
const CRASHES_BEFORE_ISOLATION: u8 = 2;

/// The state of one task. It is kept small, since a job may have a million.
#[derive(Debug, Default)]
pub(crate) struct Task {
    /// The accepted attempt, and the worker that ran it.
    pub(crate) accepted: Option<(AttemptId, WorkerId)>,
    /// The digest of a map's latest accepted output, even if that is lost.
    pub(crate) digest: MapDigest,
    /// The attempt that holds the commit grant.
    pub(crate) granted: Option<AttemptId>,
    /// The running attempts.
    pub(crate) running: Vec<AttemptId>,
    /// The worker on which the task last failed to fetch its input.
    pub(crate) fetch_failed_on: Option<WorkerId>,
    /// The number of attempts that failed because of user code or input.
    pub(crate) failures: u16,
    /// The number of attempts that were lost through no known fault of the task.
    pub(crate) losses: u16,
    /// The number of workers that died while running the task.
    pub(crate) crashes: u8,
    /// The number of backup attempts that were cancelled because they stalled too.
    pub(crate) stalled_backups: u8,
    /// Whether the task is an item that has killed too many workers to run again.
    pub(crate) is_abandoned: bool,
    /// Whether the task has run out of disk space on every worker.
    pub(crate) lacks_space: bool,
    /// The number of failed fetches of the accepted output.
    pub(crate) fetch_failures: u8,
    /// The number of its outputs that a live worker could not deliver.
    pub(crate) undelivered: u8,
    /// Whether the job's counters include an attempt of this task.
    pub(crate) counted: bool,
}

impl Task {
    pub(crate) fn is_isolated(&self) -> bool {
        (self.crashes >= CRASHES_BEFORE_ISOLATION || self.lacks_space) && !self.is_abandoned
    }

    pub(crate) fn is_done(&self) -> bool {
        self.accepted.is_some()
    }
}

/// All tasks of a phase.
#[derive(Debug)]
pub(crate) struct Tasks {
    list: Box<[Task]>,
    runnable: BTreeSet<u32>,
    /// The waiting tasks that are backing off, by the end of their backoff.
    delayed: BTreeSet<(Instant, u32)>,
    /// The waiting tasks that must run alone.
    isolated: BTreeSet<u32>,
    retries: BTreeMap<u32, Retry>,
    done: u32,
    counted: u32,
    pub(crate) searches: BTreeMap<u32, Bisect>,
    pub(crate) skipped: BTreeMap<u32, Vec<u64>>,
    pub(crate) counts: PhaseCounts,
    pub(crate) durations: Durations,
}

/// The attempt statistics of a phase.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PhaseCounts {
    /// Attempts assigned to workers.
    pub started: u64,
    /// Started attempts that were backups of a running attempt.
    pub backups: u64,
    /// Started attempts that re-executed a previously completed task.
    pub reruns: u64,
    /// Started attempts that were probes for a bad record.
    pub probes: u64,
    /// Attempts that failed.
    pub failed: u64,
    /// Attempts that were lost or could not fetch their input, plus map outputs that were lost.
    pub lost: u64,
    /// Records skipped.
    pub skipped: u64,
}

impl Tasks {
    pub(crate) fn new(count: u32) -> Self {
        Self {
            list: (0..count).map(|_| Task::default()).collect(),
            runnable: (0..count).collect_btree(),
            delayed: BTreeSet::new(),
            isolated: BTreeSet::new(),
            retries: BTreeMap::new(),
            done: 0,
            counted: 0,
            searches: BTreeMap::new(),
            skipped: BTreeMap::new(),
            counts: PhaseCounts::default(),
            durations: Durations::default(),
        }
    }

    pub(crate) fn count(&self) -> u32 {
        self.list.len() as u32
    }

    pub(crate) fn get(&self, number: u32) -> Option<&Task> {
        self.list.get(number as usize)
    }

    pub(crate) fn get_mut(&mut self, number: u32) -> Option<&mut Task> {
        self.list.get_mut(number as usize)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (u32, &Task)> {
        (0..).zip(self.list.iter())
    }

    pub(crate) fn runnable(&self) -> &BTreeSet<u32> {
        &self.runnable
    }

    pub(crate) fn isolated(&self) -> &BTreeSet<u32> {
        &self.isolated
    }

    pub(crate) fn waiting(&self) -> u32 {
        (self.runnable.len() + self.delayed.len() + self.isolated.len()) as u32
    }

    pub(crate) fn running(&self) -> u32 {
        (self.count() - self.done).saturating_sub(self.waiting())
    }

    /// Returns whether a task is running or backing off.
    pub(crate) fn is_active(&self) -> bool {
        self.running() > 0 || !self.delayed.is_empty()
    }

    pub(crate) fn done(&self) -> u32 {
        self.done
    }

    pub(crate) fn all_done(&self) -> bool {
        self.done == self.count()
    }

    fn enqueue(&mut self, number: u32) {
        let is_isolated = self.get(number).is_some_and(Task::is_isolated);
        let queue = if is_isolated { &mut self.isolated } else { &mut self.runnable };
        queue.insert(number);
    }

    /// Removes a task from its queue. Returns whether it was waiting.
    fn dequeue(&mut self, number: u32) -> bool {
        self.runnable.remove(&number)
            || self.isolated.remove(&number)
            || self.delay_key(number).is_some_and(|key| self.delayed.remove(&key))
    }

    fn delay_key(&self, number: u32) -> Option<(Instant, u32)> {
        self.retries.get(&number).map(|retry| (retry.not_before, number))
    }

    /// Holds a waiting task back until the given time.
    pub(crate) fn delay(&mut self, number: u32, until: Instant) {
        if self.dequeue(number) {
            self.retries.entry(number).or_default().not_before = until;
            self.delayed.insert((until, number));
        }
    }

    /// Releases the tasks whose backoff has ended.
    pub(crate) fn release_delayed(&mut self, now: Instant) {
        while let Some(&(until, number)) = self.delayed.first()
            && until <= now
        {
            self.delayed.pop_first();
            self.enqueue(number);
        }
    }

    /// Returns the workers on which the task has failed or, during a search, its current probe.
    pub(crate) fn failed_workers(&self, number: u32) -> &[WorkerId] {
        match self.retries.get(&number) {
            None => &[],
            Some(retry) if self.searches.contains_key(&number) => &retry.probe_failed_on,
            Some(retry) => &retry.failed_on,
        }
    }

    /// Adds a worker to [`Tasks::failed_workers`].
    pub(crate) fn add_failed_worker(&mut self, number: u32, worker: WorkerId) {
        let retry = self.retries.entry(number).or_default();
        let is_probe = self.searches.contains_key(&number);
        let workers = if is_probe { &mut retry.probe_failed_on } else { &mut retry.failed_on };
        workers.retain(|earlier| *earlier != worker);
        if workers.len() == FAILED_WORKERS_MAX {
            workers.remove(0);
        }
        workers.push(worker);
    }

    /// Clears [`Tasks::failed_workers`], so that the task tries each worker again.
    pub(crate) fn clear_failed_workers(&mut self, number: u32) {
        self.retries.entry(number).or_default().failed_on.clear();
    }

    /// Advances the task's search by the result of its current probe.
    pub(crate) fn record_probe(&mut self, number: u32, failed: bool) -> Option<Step> {
        if let Some(retry) = self.retries.get_mut(&number) {
            retry.probe_failed_on.clear();
        }
        Some(self.searches.get_mut(&number)?.record_result(failed))
    }

    /// Adds a running attempt to the task.
    pub(crate) fn begin(&mut self, number: u32, attempt: AttemptId) {
        self.dequeue(number);
        if let Some(task) = self.get_mut(number) {
            task.running.push(attempt);
        }
    }

    /// Removes a running attempt. An unfinished task returns to waiting if it was the last one.
    pub(crate) fn end(&mut self, number: u32, attempt: AttemptId) {
        let Some(task) = self.list.get_mut(number as usize) else { return };
        task.running.retain(|running| *running != attempt);
        if task.granted == Some(attempt) && !task.is_done() {
            task.granted = None;
        }
        if task.running.is_empty() && !task.is_done() {
            self.enqueue(number);
        }
    }

    /// Accepts an attempt as the task's result. Returns the attempts that were running, which are
    /// no longer needed.
    pub(crate) fn accept(
        &mut self,
        number: u32,
        attempt: AttemptId,
        worker: WorkerId,
    ) -> Vec<AttemptId> {
        let Some(task) = self.list.get_mut(number as usize) else { return Vec::new() };
        if task.accepted.replace((attempt, worker)).is_none() {
            self.done += 1;
        }
        (task.fetch_failures, task.crashes, task.lacks_space) = (0, 0, false);
        let running = std::mem::take(&mut task.running);
        self.dequeue(number);
        self.retries.remove(&number);
        self.searches.remove(&number);
        running
    }

    /// Marks the task's output as lost, so that the task is re-executed.
    pub(crate) fn lose(&mut self, number: u32) {
        let Some(task) = self.list.get_mut(number as usize) else { return };
        if task.accepted.take().is_some() {
            self.done -= 1;
            task.granted = None;
            if task.running.is_empty() {
                self.enqueue(number);
            }
        }
    }

    /// Discards the results and counters of all finished tasks.
    pub(crate) fn reset(&mut self) {
        for number in 0..self.count() {
            self.counts.lost += u64::from(self.get(number).is_some_and(Task::is_done));
            self.lose(number);
        }
        self.list.iter_mut().for_each(|task| task.counted = false);
        self.counted = 0;
    }

    /// Marks the task as counted. Returns false if it already was.
    pub(crate) fn count_once(&mut self, number: u32) -> bool {
        let is_new =
            self.get_mut(number).is_some_and(|task| !std::mem::replace(&mut task.counted, true));
        self.counted += u32::from(is_new);
        is_new
    }

    /// Returns whether every task has completed, even if its output was lost since.
    pub(crate) fn all_counted(&self) -> bool {
        self.counted == self.count()
    }

    /// Checks the invariants, for tests.
    pub(crate) fn check(&self) -> Result<(), String> {
        let mut done = 0;
        for (number, task) in self.iter() {
            let is_delayed = self.delay_key(number).is_some_and(|key| self.delayed.contains(&key));
            let queues = u8::from(self.runnable.contains(&number))
                + u8::from(self.isolated.contains(&number))
                + u8::from(is_delayed);
            if queues != u8::from(!task.is_done() && task.running.is_empty()) {
                return Err(format!("task {number} is in {queues} queues: {task:?}"));
            }
            if task.is_done() && !task.running.is_empty() {
                return Err(format!("task {number} is done and runs: {task:?}"));
            }
            done += u32::from(task.is_done());
        }
        if done != self.done {
            Err(format!("{done} tasks are done, not {}", self.done))
        } else {
            Ok(())
        }
    }
}

/// Returns the maximum number of backup attempts in a phase.
pub(crate) fn backups_allowed(tasks: u32, permille: u32) -> u64 {
    (u64::from(tasks) * u64::from(permille)).div_ceil(1000)
}

/// Returns the age at which an attempt becomes a straggler, or `None` if backups are disabled or no
/// task of the phase has completed.
pub(crate) fn straggler_age(
    durations: &Durations,
    percent: u32,
    min_age: Duration,
) -> Option<Duration> {
    if percent == 0 {
        return None;
    }
    let median = durations.median()?;
    let hundredth = median.as_micros() as u64 / 100;
    Some(Duration::from_micros(hundredth.saturating_mul(u64::from(percent))).max(min_age))
}
