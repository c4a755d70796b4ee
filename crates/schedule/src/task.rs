//! Per-task and per-phase scheduler state.
//!
//! Invariants
//! - A task is waiting if and only if it is not done and has no running attempt.
//! - A done task has an accepted attempt and no running ones.
//! - At most one attempt per task holds a grant.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::bisect::Bisect;
use crate::durations::Durations;
use crate::{AttemptId, WorkerId};

/// The state of one task. It is kept small, since a job may have a million.
#[derive(Debug, Default)]
pub(crate) struct Task {
    /// The accepted attempt, and the worker that ran it.
    pub(crate) accepted: Option<(AttemptId, WorkerId)>,
    /// The attempt that holds the commit grant.
    pub(crate) granted: Option<AttemptId>,
    /// The running attempts.
    pub(crate) running: Vec<AttemptId>,
    /// The worker on which the task last failed.
    pub(crate) failed_on: Option<WorkerId>,
    /// The number of attempts that failed because of user code or input.
    pub(crate) failures: u16,
    /// The number of attempts that were lost through no known fault of the task.
    pub(crate) losses: u16,
    /// The number of failed fetches of the accepted output.
    pub(crate) fetch_failures: u8,
    /// Whether the job's counters include an attempt of this task.
    pub(crate) counted: bool,
}

impl Task {
    pub(crate) fn is_done(&self) -> bool {
        self.accepted.is_some()
    }
}

/// All tasks of a phase.
#[derive(Debug)]
pub(crate) struct Tasks {
    list: Box<[Task]>,
    waiting: BTreeSet<u32>,
    done: u32,
    pub(crate) searches: BTreeMap<u32, Bisect>,
    pub(crate) skipped: BTreeMap<u32, Vec<u64>>,
    pub(crate) counts: Counts,
    pub(crate) durations: Durations,
}

/// The attempt statistics of a phase.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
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
            waiting: (0..count).collect(),
            done: 0,
            searches: BTreeMap::new(),
            skipped: BTreeMap::new(),
            counts: Counts::default(),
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

    pub(crate) fn waiting(&self) -> &BTreeSet<u32> {
        &self.waiting
    }

    pub(crate) fn done(&self) -> u32 {
        self.done
    }

    pub(crate) fn all_done(&self) -> bool {
        self.done == self.count()
    }

    /// Adds a running attempt to the task.
    pub(crate) fn begin(&mut self, number: u32, attempt: AttemptId) {
        self.waiting.remove(&number);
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
            self.waiting.insert(number);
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
        task.fetch_failures = 0;
        self.waiting.remove(&number);
        self.searches.remove(&number);
        std::mem::take(&mut task.running)
    }

    /// Marks the task's output as lost, so that the task is re-executed.
    pub(crate) fn lose(&mut self, number: u32) {
        let Some(task) = self.list.get_mut(number as usize) else { return };
        if task.accepted.take().is_some() {
            self.done -= 1;
            task.granted = None;
            if task.running.is_empty() {
                self.waiting.insert(number);
            }
        }
    }

    /// Marks the task as counted. Returns false if it already was.
    pub(crate) fn count_once(&mut self, number: u32) -> bool {
        self.get_mut(number).is_some_and(|task| !std::mem::replace(&mut task.counted, true))
    }

    /// Checks the invariants, for tests.
    pub(crate) fn check(&self) -> Result<(), String> {
        let mut done = 0;
        for (number, task) in self.iter() {
            let is_waiting = self.waiting.contains(&number);
            if is_waiting != (!task.is_done() && task.running.is_empty()) {
                return Err(format!("task {number}: waiting {is_waiting}, {task:?}"));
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
