//! The local runner, which executes a job in one process with the regular scheduler and threads as
//! workers.
//!
//! Each thread is a worker with one slot. The threads share the scheduler under one lock, which is
//! never held while user code runs. Workers cannot fail independently, so leases never expire and
//! there are no heartbeats. Everything else works as in a cluster: retries, commit grants,
//! re-execution of maps with corrupt output, and bisection to find bad records.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, OnceLock, PoisonError};
use std::thread;
use std::time::{self, Duration};

use kontiki_platform::names::FileName;
use kontiki_schedule::{
    Assignment, AttemptId, AttemptRef, Cause, Config, Failure, Heartbeat, JobId, JobLimits,
    JobSpec, MapDigest, NoJournal, Outcome, Output, Phase, PhaseCounts, Registration, Report,
    Scheduler, Verdict, Work, WorkerEpoch, WorkerId, persist,
};
use kontiki_types::{CollectBTree, Instant};

use crate::error::TaskError;
use crate::input::{InputFiles, MapTask};
use crate::output::destination::Destination;
use crate::output::names::Names;
use crate::runtime::descriptors::reserve_tasks;
use crate::shuffle::{LocalFetch, ShuffleError};
use crate::task::{
    Attempt, Counters, MapOutput, MapStats, Monitor, Program, ReduceOutput, ReduceStats, ReduceTask,
};

/// A job for the local runner.
pub struct LocalJob<'a> {
    /// The program to run.
    pub program: &'a dyn Program,
    /// The map tasks.
    pub maps: &'a [MapTask],
    /// The number of reduce tasks, or 0 for a map-only job.
    pub reduces: u32,
    /// Number of threads, at least 1.
    pub workers: u32,
    /// The memory budget of each thread.
    pub memory_bytes: u64,
    /// Whether to skip records on which user code fails repeatedly.
    pub skip_bad_records: bool,
    /// The output destination: an existing directory, or the URL of a prefix in a store.
    pub output: &'a Path,
    /// An existing directory for map output and other temporary files. If `output` is a directory,
    /// both must be on the same file system.
    pub work: &'a Path,
}

/// The live progress of a job.
#[derive(Debug, Default)]
pub struct Progress {
    /// Number of completed map tasks.
    pub maps_done: AtomicU64,
    /// Number of completed reduce tasks.
    pub reduces_done: AtomicU64,
    /// Bytes of input read, before decompression.
    pub input_bytes: AtomicU64,
    /// A flag that the caller sets to cancel the job.
    pub cancelled: AtomicBool,
}

/// The statistics of a completed job.
#[derive(Debug, Default)]
pub struct Summary {
    /// Totals over all map tasks.
    pub map: MapStats,
    /// Totals over all reduce tasks.
    pub reduce: ReduceStats,
    /// Attempt counts of the map phase.
    pub map_counts: PhaseCounts,
    /// Attempt counts of the reduce phase.
    pub reduce_counts: PhaseCounts,
    /// The user counters.
    pub counters: Counters,
    /// The files that contain skipped records.
    pub skipped: Vec<PathBuf>,
}

/// The reason that a job did not succeed.
#[derive(Debug, thiserror::Error)]
pub enum JobError {
    /// A task failed too often or cannot succeed. The message names the task.
    #[error("{0}")]
    Failed(String),
    /// The job was cancelled.
    #[error("cancelled")]
    Cancelled,
}

/// The default number of failures of one task that fails the job.
pub(crate) const FAILURES_MAX: u32 = 4;

/// The limit on machine-level failures, such as a full disk, per task.
const LOSSES_MAX: u32 = 4;

/// The epoch of every worker, since threads never restart.
const EPOCH: WorkerEpoch = WorkerEpoch(1);

/// The state shared by the worker threads.
struct LocalJobState {
    scheduler: Scheduler,
    job: JobId,
    assigned: BTreeMap<WorkerId, Assignment>,
    verdicts: BTreeMap<AttemptId, Verdict>,
    /// The cancellation flag of each attempt.
    cancel_flags: BTreeMap<AttemptId, Arc<AtomicBool>>,
    /// Map output by attempt.
    outputs: BTreeMap<AttemptId, MapOutput>,
    /// The most recently accepted attempt of each map task.
    accepted: BTreeMap<u32, AttemptId>,
    reduce_outputs: BTreeMap<u32, ReduceOutput>,
    outcome: Option<Outcome>,
}

/// A check, before each commit, that the output is still the job's.
type ClaimCheck<'a> = dyn Fn() -> io::Result<()> + Sync + 'a;

struct LocalRunner<'a> {
    job: &'a LocalJob<'a>,
    names: Names,
    destination: Destination,
    check_claim: &'a ClaimCheck<'a>,
    progress: &'a Progress,
    files: InputFiles,
    state: Mutex<LocalJobState>,
    changed: Condvar,
    start: time::Instant,
}

/// A monitor that updates the job's progress, and cancels the attempt if it or the job is
/// cancelled.
struct JobMonitor<'a> {
    progress: &'a Progress,
    files: &'a InputFiles,
    cancelled: Arc<AtomicBool>,
    counts_input: bool,
    digest: OnceLock<MapDigest>,
}

impl Monitor for JobMonitor<'_> {
    fn advanced(&self, amount: u64) {
        if self.counts_input {
            self.progress.input_bytes.fetch_add(amount, Relaxed);
        }
    }

    fn input_files(&self) -> Option<&InputFiles> {
        Some(self.files)
    }

    fn digested(&self, digest: MapDigest) {
        let _ = self.digest.set(digest);
    }

    fn is_cancelled(&self) -> bool {
        self.cancelled.load(Relaxed) || self.progress.cancelled.load(Relaxed)
    }
}

/// Runs a job and returns once its output is committed.
///
/// # Errors
/// See [`JobError`]. Output files that were already committed remain.
pub fn run(job: &LocalJob<'_>, progress: &Progress) -> Result<Summary, JobError> {
    run_named(job, Names::default(), progress)
}

/// Like [`run`], with the given naming scheme for output files.
///
/// # Errors
/// Same as [`run`].
pub fn run_named(
    job: &LocalJob<'_>,
    names: Names,
    progress: &Progress,
) -> Result<Summary, JobError> {
    run_with_attempts(job, names, FAILURES_MAX, progress)
}

/// Like [`run_named`], but fails the job after `attempts` failed attempts of one task.
///
/// # Errors
/// Same as [`run`].
pub fn run_with_attempts(
    job: &LocalJob<'_>,
    names: Names,
    attempts: u32,
    progress: &Progress,
) -> Result<Summary, JobError> {
    let failed = |error| JobError::Failed(format!("the output {}: {error}", job.output.escaped()));
    let fence = Destination::parse(job.output).and_then(|it| it.begin()).map_err(failed)?;
    let has_fence = fence.is_some();
    let destination = Destination::parse_fenced(job.output, fence).map_err(failed)?;
    let result = run_into(job, destination.clone(), &|| Ok(()), names, attempts, progress);
    if has_fence {
        let outputs = if job.reduces == 0 { job.maps.len() as u32 } else { job.reduces };
        destination.end(outputs).map_err(failed)?;
    }
    result
}

/// Like [`run_with_attempts`], but writes to the job's output through `destination`.
pub(crate) fn run_into(
    job: &LocalJob<'_>,
    destination: Destination,
    check_claim: &ClaimCheck<'_>,
    names: Names,
    attempts: u32,
    progress: &Progress,
) -> Result<Summary, JobError> {
    let config = Config {
        // Threads neither fail independently nor straggle, so disable leases and backups.
        lease: Duration::from_secs(1 << 32),
        backup_percent: 0,
        losses_max: LOSSES_MAX,
        ..Config::default()
    };
    let mut scheduler = Scheduler::new(config, 0, Instant(0));
    let maps = u32::try_from(job.maps.len()).unwrap_or(u32::MAX);
    let mut spec = JobSpec::new("local", maps, job.reduces);
    spec.failures_max = attempts;
    spec.skip_bad_records = job.skip_bad_records;
    let id =
        scheduler.submit(spec, Instant(0)).map_err(|error| JobError::Failed(error.to_string()))?;
    let mut limits = JobLimits::default();
    limits.has_identical_workers = true;
    limits.has_irrevocable_commits = matches!(destination, Destination::Keys(_));
    scheduler.set_limits(id, limits);
    let runner = LocalRunner {
        job,
        names,
        destination,
        check_claim,
        progress,
        files: InputFiles::from_maps(job.maps),
        state: Mutex::new(LocalJobState {
            scheduler,
            job: id,
            assigned: BTreeMap::new(),
            verdicts: BTreeMap::new(),
            cancel_flags: BTreeMap::new(),
            outputs: BTreeMap::new(),
            accepted: BTreeMap::new(),
            reduce_outputs: BTreeMap::new(),
            outcome: None,
        }),
        changed: Condvar::new(),
        start: time::Instant::now(),
    };
    // Do not start more threads than there are tasks, or file descriptors for them.
    let max_tasks = maps.max(job.reduces).max(1);
    let workers = u64::from(reserve_tasks(job.workers.clamp(1, max_tasks)));
    thread::scope(|scope| {
        let runner = &runner;
        for worker in 2..=workers {
            scope.spawn(move || runner.run_worker(WorkerId(worker)));
        }
        runner.run_worker(WorkerId(1));
    });
    runner.summary()
}

impl LocalRunner<'_> {
    fn lock(&self) -> MutexGuard<'_, LocalJobState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn now(&self) -> Instant {
        Instant(u64::try_from(self.start.elapsed().as_micros()).unwrap_or(u64::MAX))
    }

    /// Processes the scheduler's pending outputs and wakes the waiting threads.
    fn process_outputs(&self, state: &mut LocalJobState) {
        if self.progress.cancelled.load(Relaxed) && state.outcome.is_none() {
            state.scheduler.cancel(state.job, self.now());
        }
        while let Some(output) = state.scheduler.poll(self.now()) {
            match output {
                Output::Write(batch) => {
                    let Ok(receipt) = persist(&mut NoJournal, batch);
                    state.scheduler.persisted(receipt);
                }
                Output::Assign { worker, mut assignments, .. } => {
                    // A worker has one slot, so it gets at most one assignment.
                    if let Some(assignment) = assignments.pop() {
                        state.assigned.insert(worker, assignment);
                    }
                }
                Output::Verdict { attempt, verdict, .. } => {
                    state.verdicts.insert(attempt.attempt, verdict);
                }
                Output::Cancel { attempt, .. } => {
                    if let Some(stop) = state.cancel_flags.get(&attempt.attempt) {
                        stop.store(true, Relaxed);
                    }
                }
                Output::Submitted { .. } => {}
                Output::Ended { outcome, .. } => {
                    state.outcome = Some(outcome);
                    state.cancel_flags.values().for_each(|stop| stop.store(true, Relaxed));
                }
            }
        }
        self.changed.notify_all();
    }

    /// Runs attempts until the job has ended.
    fn run_worker(&self, worker: WorkerId) {
        let mut sequence = 0;
        let mut heartbeat = || {
            sequence += 1;
            Heartbeat { worker, epoch: EPOCH, sequence, running: Vec::new() }
        };
        let registration = Registration {
            heartbeat: heartbeat(),
            address: String::new(),
            slots: 1,
            held: Vec::new(),
        };
        // The worker stays registered for the whole job, since its lease never expires.
        let _ = self.lock().scheduler.register(registration, self.now());
        while let Some((assignment, stop)) = self.pull(&heartbeat()) {
            let id = assignment.attempt;
            match assignment.work {
                Work::Probe(ref records) => {
                    self.run_probe(worker, &assignment, records.clone(), stop);
                }
                Work::Run if id.task.phase == Phase::Map => self.run_map(worker, &assignment, stop),
                Work::Run => self.run_reduce(worker, &assignment, stop),
            }
        }
    }

    /// Blocks until there is an attempt to run. Returns `None` once the job has ended.
    fn pull(&self, heartbeat: &Heartbeat) -> Option<(Assignment, Arc<AtomicBool>)> {
        let mut state = self.lock();
        state.scheduler.pull(heartbeat, 1, self.now()).ok()?;
        self.process_outputs(&mut state);
        loop {
            if state.outcome.is_some() {
                return None;
            }
            if let Some(assignment) = state.assigned.remove(&heartbeat.worker) {
                let stop = Arc::new(AtomicBool::new(false));
                state.cancel_flags.insert(assignment.attempt.attempt, Arc::clone(&stop));
                return Some((assignment, stop));
            }
            state = self.changed.wait(state).unwrap_or_else(PoisonError::into_inner);
        }
    }

    /// Reports an attempt's result and blocks until the scheduler's verdict.
    fn report(&self, worker: WorkerId, id: AttemptRef, report: Report) -> Verdict {
        let mut state = self.lock();
        state.verdicts.remove(&id.attempt);
        state.scheduler.report(worker, EPOCH, id, report, self.now());
        self.process_outputs(&mut state);
        loop {
            if let Some(verdict) = state.verdicts.remove(&id.attempt) {
                return verdict;
            }
            if state.outcome.is_some() {
                return Verdict::Superseded;
            }
            state = self.changed.wait(state).unwrap_or_else(PoisonError::into_inner);
        }
    }

    fn report_failure(&self, worker: WorkerId, id: AttemptRef, error: &TaskError, cause: Cause) {
        let failure = Failure { error: error_chain(error), cause };
        self.report(worker, id, Report::Failed(failure));
    }

    fn attempt(&self, assignment: &Assignment) -> Attempt {
        Attempt {
            job: self.lock().job.0,
            attempt: assignment.attempt.attempt.0,
            reduces: self.job.reduces,
            memory_bytes: self.job.memory_bytes,
            work_dir: self.job.work.to_owned(),
            skip: assignment.skip.clone(),
        }
    }

    fn monitor(&self, stop: Arc<AtomicBool>, counts_input: bool) -> JobMonitor<'_> {
        let (progress, files) = (self.progress, &self.files);
        JobMonitor { progress, files, cancelled: stop, counts_input, digest: OnceLock::new() }
    }

    fn run_map(&self, worker: WorkerId, assignment: &Assignment, stop: Arc<AtomicBool>) {
        let id = assignment.attempt;
        let Some(task) = self.job.maps.get(id.task.number as usize) else { return };
        let monitor = self.monitor(stop, true);
        match self.job.program.map(task, &self.attempt(assignment), &monitor) {
            Ok(output) if self.job.reduces == 0 => {
                let file = output.file.clone();
                let name = self.job.program.output_name(id.task.number, &output);
                if self.commit_output(worker, id, &file, name, |state| {
                    state.outputs.insert(id.attempt, output);
                    state.accepted.insert(id.task.number, id.attempt);
                }) {
                    self.progress.maps_done.fetch_add(1, Relaxed);
                }
            }
            Ok(output) => {
                let file = output.file.clone();
                self.lock().outputs.insert(id.attempt, output);
                let mut counters = kontiki_schedule::Counters::new();
                monitor.digest.get().inspect(|digest| digest.add_to(&mut counters));
                match self.report(worker, id, Report::MapDone(counters)) {
                    Verdict::Accepted => {
                        let previous = self.lock().accepted.insert(id.task.number, id.attempt);
                        // Do not count a re-executed map task twice.
                        self.progress.maps_done.fetch_add(u64::from(previous.is_none()), Relaxed);
                    }
                    _ => remove(&file),
                }
            }
            Err(error) => self.report_failure(worker, id, &error, classify(&error)),
        }
    }

    fn run_probe(
        &self,
        worker: WorkerId,
        assignment: &Assignment,
        records: std::ops::Range<u64>,
        stop: Arc<AtomicBool>,
    ) {
        let id = assignment.attempt;
        let Some(task) = self.job.maps.get(id.task.number as usize) else { return };
        let monitor = self.monitor(stop, false);
        match self.job.program.probe(task, records, &self.attempt(assignment), &monitor) {
            Ok(()) => {
                self.report(worker, id, Report::ProbePassed);
            }
            Err(error) => self.report_failure(worker, id, &error, classify(&error)),
        }
    }

    fn run_reduce(&self, worker: WorkerId, assignment: &Assignment, stop: Arc<AtomicBool>) {
        let id = assignment.attempt;
        let Some(attempts) = self.map_attempts() else { return };
        let paths = self.paths(&attempts);
        let task = ReduceTask { number: id.task.number, maps: paths.len() as u32 };
        let monitor = self.monitor(stop, false);
        let attempt = self.attempt(assignment);
        let fetch = LocalFetch::new(paths);
        let result = self.job.program.reduce(task, &fetch, &attempt, &monitor);
        drop(fetch);
        match result {
            Ok(output) => {
                let file = output.file.clone();
                self.commit_output(worker, id, &file, None, |state| {
                    // A task commits again if a map's output has changed.
                    let is_new = state.reduce_outputs.insert(id.task.number, output).is_none();
                    self.progress.reduces_done.fetch_add(u64::from(is_new), Relaxed);
                });
            }
            Err(TaskError::Shuffle(error)) => {
                let map = error.map();
                let from = attempts.get(&map).copied().unwrap_or(id.attempt);
                let corrupt = matches!(error, ShuffleError::Damaged { .. });
                let cause = Cause::Fetch { map, from, corrupt };
                self.report_failure(worker, id, &TaskError::Shuffle(error), cause);
            }
            Err(error) => self.report_failure(worker, id, &error, classify(&error)),
        }
    }

    /// Returns the accepted attempt of each map task.
    fn map_attempts(&self) -> Option<BTreeMap<u32, AttemptId>> {
        let state = self.lock();
        let (outputs, _) = state.scheduler.map_outputs(state.job, 0)?;
        Some(outputs.into_iter().map(|output| (output.map, output.attempt)).collect_btree())
    }

    fn paths(&self, attempts: &BTreeMap<u32, AttemptId>) -> Vec<PathBuf> {
        let state = self.lock();
        let file = |map: u32| {
            let output = attempts.get(&map).and_then(|attempt| state.outputs.get(attempt));
            // An empty path makes the reduce task report the output as lost.
            output.map_or_else(PathBuf::new, |output| output.file.clone())
        };
        (0..self.job.maps.len() as u32).map(file).collect()
    }

    /// Commits an output file if the scheduler grants it, and calls `record` to record it. Returns
    /// whether it was accepted as the task's output.
    fn commit_output(
        &self,
        worker: WorkerId,
        id: AttemptRef,
        file: &Path,
        name: Option<String>,
        record: impl FnOnce(&mut LocalJobState),
    ) -> bool {
        let failed = |source| {
            remove(file);
            let error = TaskError::commit(file, source);
            self.report_failure(worker, id, &error, classify(&error));
            false
        };
        let name = name.unwrap_or_else(|| self.names.file_name(id.task.number));
        let prepared = match self.destination.prepare(file, id.task.number, name) {
            Ok(prepared) => prepared,
            Err(error) => return failed(error),
        };
        if self.report(worker, id, Report::Ready) != Verdict::Granted {
            remove(file);
            return false;
        }
        if let Err(error) = (self.check_claim)().and_then(|()| prepared.commit_unsynced()) {
            return failed(error);
        }
        record(&mut self.lock());
        self.report(worker, id, Report::Committed(Default::default())) == Verdict::Accepted
    }

    fn summary(self) -> Result<Summary, JobError> {
        let state = self.state.into_inner().unwrap_or_else(PoisonError::into_inner);
        match state.outcome {
            Some(Outcome::Done) => {}
            Some(Outcome::Failed(message)) => return Err(JobError::Failed(message)),
            Some(Outcome::Cancelled) | None => return Err(JobError::Cancelled),
        }
        // One directory sync covers all output files, each of which was synced before its rename.
        self.destination.sync().map_err(|error| {
            JobError::Failed(format!("cannot sync {}: {error}", self.job.output.escaped()))
        })?;
        let mut summary = Summary::default();
        if let Some(status) = state.scheduler.job(state.job, Instant::MAX) {
            summary.map_counts = status.maps.counts;
            summary.reduce_counts = status.reduces.counts;
        }
        for output in state.accepted.values().filter_map(|attempt| state.outputs.get(attempt)) {
            summary.map.add(&output.figures);
            summary.counters.add_all(&output.counters);
            summary.skipped.extend(output.skipped.clone());
        }
        for output in state.reduce_outputs.values() {
            summary.reduce.add(&output.figures);
            summary.counters.add_all(&output.counters);
        }
        Ok(summary)
    }
}

/// Classifies an error for the scheduler.
fn classify(error: &TaskError) -> Cause {
    match error {
        TaskError::Files { .. } | TaskError::Cancelled => Cause::Worker,
        TaskError::User { suspects, .. } => Cause::User { suspects: suspects.clone() },
        _ => Cause::User { suspects: None },
    }
}

/// Formats an error with its chain of sources.
fn error_chain(error: &TaskError) -> String {
    let mut text = error.to_string();
    let mut source = std::error::Error::source(error);
    while let Some(cause) = source {
        text = format!("{text}: {cause}");
        source = cause.source();
    }
    text
}

fn remove(file: &Path) {
    // Best effort: a leftover file is removed with its directory.
    let _ = fs::remove_file(file);
}

/// Removes a work directory and its contents, if it exists.
///
/// # Errors
/// Fails if the directory cannot be removed.
pub fn clear(work: &Path) -> io::Result<()> {
    match fs::remove_dir_all(work) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}
