//! A circuit breaker for each pair of job and worker.
//!
//! A faulty worker fails fast, so it would consume a whole job before another worker finishes one
//! task. It is therefore *suspended* after a few consecutive failures. The tasks may be to blame,
//! so the first suspension is short. Once other workers have finished those tasks, the worker is
//! *excluded*, which lasts longer. Afterwards it gets trial tasks, and one success clears its record.

use std::collections::BTreeSet;
use std::time::Duration;

use kontiki_types::Instant;

use crate::{Phase, TaskId};

/// The length of the first suspension, and the interval between trial tasks.
const SUSPENSION_MIN: Duration = Duration::from_secs(1);
/// The length of an exclusion, and of the longest suspension.
const EXCLUSION: Duration = Duration::from_secs(300);
/// The number of failed tasks that are remembered.
const FAILED_MAX: usize = 64;

/// A worker's record in one job, since its last success.
#[derive(Debug, Default)]
pub(crate) struct WorkerHealth {
    /// Whether user code has ever succeeded on the worker.
    pub(crate) has_succeeded: bool,
    failures: u32,
    /// The failed tasks that no other worker has finished yet.
    failed: BTreeSet<TaskId>,
    /// The number of failed tasks that another worker has finished.
    finished_elsewhere: u32,
    suspension: Duration,
    suspended_until: Instant,
    excluded_until: Instant,
    next_trial_at: Instant,
    pub(crate) shuffle: ShuffleHealth,
}

/// A worker's faults in the shuffle, which successful tasks do not disprove.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ShuffleHealth {
    /// The number of its outputs that were missing or corrupt, since `discarded_at`.
    pub(crate) unreadable: u32,
    /// The last time at which all its outputs were given up.
    pub(crate) discarded_at: Option<Instant>,
    /// The last time at which one of its reducers reached no other worker.
    pub(crate) cut_off_at: Option<Instant>,
}

impl WorkerHealth {
    pub(crate) fn is_suspended(&self, now: Instant) -> bool {
        now < self.suspended_until.max(self.next_trial_at)
    }

    pub(crate) fn is_excluded(&self, now: Instant) -> bool {
        now < self.excluded_until
    }

    /// Returns whether the worker is excluded from the whole job, or from this side of the shuffle.
    pub(crate) fn is_excluded_from(&self, phase: Phase, now: Instant) -> bool {
        let fault = match phase {
            Phase::Map => self.shuffle.discarded_at,
            Phase::Reduce => self.shuffle.cut_off_at,
        };
        self.is_excluded(now) || fault.is_some_and(|at| now < at + EXCLUSION)
    }

    pub(crate) fn record_start(&mut self, now: Instant) {
        if !self.suspension.is_zero() {
            self.next_trial_at = now + SUSPENSION_MIN;
        }
    }

    pub(crate) fn record_success(&mut self) {
        *self = Self { has_succeeded: true, shuffle: self.shuffle, ..Self::default() };
    }

    pub(crate) fn record_failure(&mut self, task: TaskId, limit: u32, now: Instant) {
        self.failures = self.failures.saturating_add(1);
        if self.failed.len() == FAILED_MAX {
            self.failed.pop_first();
        }
        self.failed.insert(task);
        // A burst of failures, as from many slots, counts as one suspension.
        if self.failures >= limit && now >= self.suspended_until {
            self.suspension = (self.suspension * 2).clamp(SUSPENSION_MIN, EXCLUSION);
            self.suspended_until = now + self.suspension;
        }
    }

    pub(crate) fn record_success_elsewhere(&mut self, task: TaskId, limit: u32, now: Instant) {
        if self.failed.remove(&task) {
            self.finished_elsewhere = self.finished_elsewhere.saturating_add(1);
            if self.finished_elsewhere >= limit {
                self.excluded_until = now + EXCLUSION;
            }
        }
    }
}
