//! Per-job scheduler state.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use kontiki_types::Instant;

use crate::health::WorkerHealth;
use crate::restarts::Restarts;
use crate::task::Tasks;
use crate::worker::truncate;
use crate::{
    AttemptId, AttemptRef, Counters, JobId, JobLimits, JobSpec, MapDigest, Outcome, Phase, Task,
    TaskId, WorkerId,
};

/// The number of most recent errors retained per job.
const ERRORS_MAX: usize = 20;
/// The byte length to which error messages are truncated.
pub const ERROR_BYTES_MAX: usize = 8 << 10;

#[derive(Debug)]
pub(crate) struct Job {
    pub(crate) id: JobId,
    pub(crate) spec: JobSpec,
    pub(crate) limits: JobLimits,
    pub(crate) maps: Tasks,
    pub(crate) reduces: Tasks,
    /// The map tasks in the order in which their outputs were accepted, each with the journal batch
    /// that records the acceptance.
    pub(crate) outputs: Vec<(u32, u64)>,
    pub(crate) map_counters: Counters,
    /// The counters of the reduce tasks, which a restart discards.
    pub(crate) reduce_counters: Counters,
    pub(crate) restarts: Restarts,
    /// The records of the registered workers that have run one of its tasks.
    pub(crate) health: BTreeMap<WorkerId, WorkerHealth>,
    /// The scheduler's count of attempts at this job's latest assignment.
    pub(crate) last_served: u64,
    /// The last time at which the job was seen to run or back off.
    pub(crate) active_at: Instant,
    pub(crate) errors: VecDeque<TaskError>,
    /// The failed attempts, which a delayed heartbeat must not revive.
    pub(crate) failed_attempts: BTreeSet<AttemptId>,
    /// The map attempts whose output was given up, which a delayed report must not revive.
    pub(crate) discarded: BTreeSet<AttemptId>,
    /// The attempt whose worker has run the job commit.
    pub(crate) committed_by: Option<AttemptId>,
    pub(crate) submitted_at: Instant,
    pub(crate) ended: Option<(Outcome, Instant)>,
    /// The grants issued before a coordinator restart, with the time until which they may be in
    /// use.
    pub(crate) old_grants: BTreeMap<TaskId, (AttemptId, Instant)>,
}

/// A failed attempt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TaskError {
    /// The task.
    pub task: TaskId,
    /// The attempt.
    pub attempt: AttemptId,
    /// The worker that ran it.
    pub worker: WorkerId,
    /// The error message, truncated to [`ERROR_BYTES_MAX`].
    pub error: String,
}

impl Job {
    pub(crate) fn new(id: JobId, spec: JobSpec, now: Instant) -> Self {
        let (maps, reduces) = (Tasks::new(spec.maps), Tasks::new(spec.reduces));
        Self {
            id,
            spec,
            limits: JobLimits::default(),
            maps,
            reduces,
            outputs: Vec::new(),
            map_counters: Counters::new(),
            reduce_counters: Counters::new(),
            restarts: Restarts::default(),
            health: BTreeMap::new(),
            last_served: 0,
            active_at: now,
            errors: VecDeque::new(),
            failed_attempts: BTreeSet::new(),
            discarded: BTreeSet::new(),
            committed_by: None,
            submitted_at: now,
            ended: None,
            old_grants: BTreeMap::new(),
        }
    }

    pub(crate) fn is_live(&self) -> bool {
        self.ended.is_none()
    }

    pub(crate) fn tasks(&self, phase: Phase) -> &Tasks {
        match phase {
            Phase::Map => &self.maps,
            Phase::Reduce => &self.reduces,
        }
    }

    pub(crate) fn tasks_mut(&mut self, phase: Phase) -> &mut Tasks {
        match phase {
            Phase::Map => &mut self.maps,
            Phase::Reduce => &mut self.reduces,
        }
    }

    pub(crate) fn task(&self, task: TaskId) -> Option<&Task> {
        self.tasks(task.phase).get(task.number)
    }

    pub(crate) fn task_mut(&mut self, task: TaskId) -> Option<&mut Task> {
        self.tasks_mut(task.phase).get_mut(task.number)
    }

    /// Returns whether this phase writes the job's output. If so, its attempts need a grant, and
    /// their output survives the loss of a worker.
    pub(crate) fn commits(&self, phase: Phase) -> bool {
        phase == Phase::Reduce || self.spec.reduces == 0
    }

    /// Returns whether all tasks that write the job's output are done.
    pub(crate) fn is_complete(&self) -> bool {
        self.reduces.all_done() && (self.spec.reduces > 0 || self.maps.all_done())
    }

    pub(crate) fn excludes(&self, worker: WorkerId, phase: Phase, now: Instant) -> bool {
        self.health.get(&worker).is_some_and(|health| health.is_excluded_from(phase, now))
    }

    pub(crate) fn record_error(&mut self, mut error: TaskError) {
        error.error.truncate(truncate(&error.error, ERROR_BYTES_MAX).len());
        if self.errors.len() == ERRORS_MAX {
            self.errors.pop_front();
        }
        self.errors.push_back(error);
    }

    /// Returns the attempt that holds the task's grant, perhaps from before a coordinator restart.
    pub(crate) fn grant(&self, task: TaskId) -> Option<AttemptId> {
        let old = || self.old_grants.get(&task).map(|(holder, _)| *holder);
        self.task(task)?.granted.or_else(old)
    }

    /// Returns whether a reduce attempt may have read map output that has changed since.
    pub(crate) fn is_stale(&self, id: AttemptRef) -> bool {
        id.task.phase == Phase::Reduce && id.attempt < self.restarts.valid_from
    }

    /// Discards a map's output that a reducer could not copy, so that the map runs again.
    pub(crate) fn discard_output(&mut self, map: u32) {
        let accepted = self.maps.get(map).and_then(|task| task.accepted);
        self.discarded.extend(accepted.map(|(attempt, _)| attempt));
        self.maps.counts.lost += 1;
        self.maps.lose(map);
    }

    pub(crate) fn is_discarded(&self, id: AttemptRef) -> bool {
        self.discarded.contains(&id.attempt)
    }

    /// Records the digest among an attempt's counters. Adds the others to the job's, unless the task
    /// was already counted.
    pub(crate) fn add_counters(&mut self, task: TaskId, counters: &Counters) {
        if let Some((state, digest)) = self.task_mut(task).zip(MapDigest::of(counters)) {
            state.digest = digest;
        }
        if !self.tasks_mut(task.phase).count_once(task.number) {
            return;
        }
        let sums = match task.phase {
            Phase::Map => &mut self.map_counters,
            Phase::Reduce => &mut self.reduce_counters,
        };
        for (group, name, amount) in counters.iter() {
            if !MapDigest::is_counter(group, name) {
                sums.add(group, name, amount);
            }
        }
    }

    /// Returns the counters of both phases.
    pub(crate) fn counters(&self) -> Counters {
        let mut counters = self.map_counters.clone();
        counters.merge(&self.reduce_counters);
        counters
    }

    /// Discards the results of the finished reduce tasks.
    pub(crate) fn reset_reduces(&mut self) {
        self.reduces.reset();
        self.reduce_counters = Counters::new();
    }

    /// Ends the job and frees the state that only a live job needs.
    pub(crate) fn end(&mut self, outcome: Outcome, now: Instant) {
        self.ended = Some((outcome, now));
        self.spec.payload = Vec::new();
        self.outputs = Vec::new();
        self.old_grants.clear();
        self.health.clear();
        self.failed_attempts.clear();
        self.discarded.clear();
    }
}
