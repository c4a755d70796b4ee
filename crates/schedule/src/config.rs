//! Scheduler configuration and job specifications.

use std::time::Duration;

/// The scheduler's configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// The lease duration: how long a silent worker counts as alive, and an unreported attempt as
    /// running. Workers send a heartbeat every tenth of it. Default 10 s.
    pub lease: Duration,
    /// How long a recovered coordinator waits for workers to report their running attempts before
    /// it assigns tasks. Default 1 s.
    pub reattach: Duration,
    /// The interval of [`Scheduler::tick`](crate::Scheduler::tick). Default 200 ms.
    pub tick: Duration,
    /// The straggler threshold, as a percentage of the phase's median duration. An attempt that
    /// runs this long gets a backup. 0 disables all backups. Default 300, since a job's tasks vary
    /// naturally.
    pub backup_percent: u32,
    /// The minimum age at which an attempt gets a backup. Default 300 ms.
    pub backup_age_min: Duration,
    /// The maximum fraction of a phase's tasks that get a backup as stragglers, in thousandths and
    /// rounded up. Default 100.
    pub backups_permille: u32,
    /// The number of consecutive failures on one worker after which a job avoids it, as long as
    /// another worker is usable. Default 3.
    pub worker_failures_max: u32,
    /// The number of attempts of one task that may be lost for any reason before the job fails. See
    /// also [`JobLimits::crashes_max`]. Default 100.
    pub losses_max: u32,
    /// How long an attempt may make no progress before it counts as failed. Default: no limit.
    pub stall: Option<Duration>,
    /// The number of jobs to retain after their end. The one that ended first is evicted. Default 100.
    pub ended_jobs_kept: usize,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            lease: Duration::from_secs(10),
            reattach: Duration::from_secs(1),
            tick: Duration::from_millis(200),
            backup_percent: 300,
            backup_age_min: Duration::from_millis(300),
            backups_permille: 100,
            worker_failures_max: 3,
            losses_max: 100,
            stall: None,
            ended_jobs_kept: 100,
        }
    }
}

/// Limits on a job's attempts. They are not journaled, so a driver sets them again after recovery.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct JobLimits {
    /// Whether map tasks get no backup attempts, because they have side effects.
    pub has_no_map_backups: bool,
    /// The same for reduce tasks.
    pub has_no_reduce_backups: bool,
    /// The maximum number of tasks that run at a time.
    pub running_max: Option<u32>,
    /// The job's pool. Jobs of one pool count as one for `running_max` and for fair sharing, and
    /// are served in submission order.
    pub pool: Option<u64>,
    /// Whether the workers are threads of one process, so that moving a failed task gains nothing.
    pub has_identical_workers: bool,
    /// Whether a task waits for its [`backoff`](crate::backoff) after user code has failed.
    pub has_backoff: bool,
    /// The number of workers that may die while running one task. After two, the task runs last and
    /// alone on its worker, so that its neighbors are not blamed. At the limit, an item is set
    /// aside, and any other task fails the job.
    pub crashes_max: Option<u8>,
    /// The retries per task, if the tasks are independent *items*. An item that fails with no
    /// [retries left](crate::Assignment::retries_left), or is assigned with its only record skipped,
    /// is *set aside*: it commits a report as its output, and counts `kontiki.items_failed`.
    pub item_retries: Option<u32>,
    /// Whether reducers run a [`CopyPhase`](crate::CopyPhase). They may then start while lost maps
    /// run again.
    pub has_copy_phase: bool,
    /// Whether a worker must mark the output as complete before the job ends. See
    /// [`Scheduler::awaits_job_commit`](crate::Scheduler::awaits_job_commit).
    pub has_job_commit: bool,
    /// Whether a later commit cannot replace a task's output, as with keys in a store. The reduce phase
    /// then cannot restart after its first grant.
    pub has_irrevocable_commits: bool,
    /// An id of the output, if no two live jobs may share it. See
    /// [`Scheduler::writer_of`](crate::Scheduler::writer_of).
    pub exclusive_output: Option<u64>,
}

/// The crashes after which an item is set aside.
const ITEM_CRASHES_MAX: u8 = 4;
/// The crashes of one task that fail a job. A wrong guess costs the whole job, so it takes more.
const TASK_CRASHES_MAX: u8 = 12;

impl JobLimits {
    /// Returns the limits for a job on worker processes, which fail independently.
    pub fn distributed(item_retries: Option<u32>) -> Self {
        let crashes = if item_retries.is_some() { ITEM_CRASHES_MAX } else { TASK_CRASHES_MAX };
        Self { has_backoff: true, crashes_max: Some(crashes), item_retries, ..Self::default() }
    }
}

/// The maximum number of tasks in one phase of a job.
pub const TASKS_MAX: u32 = 1_000_000;
/// The maximum number of slots per worker.
pub const SLOTS_MAX: u32 = 1024;

/// A job submission. The tasks themselves are described in `payload`, which is opaque to the
/// scheduler.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JobSpec {
    /// A human-readable job name.
    pub name: String,
    /// Number of map tasks, at most [`TASKS_MAX`].
    pub maps: u32,
    /// Number of reduce tasks, at most [`TASKS_MAX`]. With 0, the map tasks write the job's output.
    pub reduces: u32,
    /// The number of failures of one task that fails the job. At least 1, and usually 4.
    pub failures_max: u32,
    /// Whether to skip records on which user code fails repeatedly. See [`bisect`](crate::bisect).
    pub skip_bad_records: bool,
    /// A random idempotency token from the submitter, or 0 for none. Resubmitting with the same
    /// token, such as after a lost reply, returns the original job.
    pub token: u64,
    /// The opaque job description for the workers.
    pub payload: Vec<u8>,
}

impl JobSpec {
    /// Creates a spec with the given task counts, default settings and no payload.
    pub fn new(name: impl Into<String>, maps: u32, reduces: u32) -> Self {
        Self {
            name: name.into(),
            maps,
            reduces,
            failures_max: 4,
            skip_bad_records: false,
            token: 0,
            payload: Vec::new(),
        }
    }
}
