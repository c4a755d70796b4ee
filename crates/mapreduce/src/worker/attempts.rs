//! The lifecycle of an attempt on a worker, from assignment to verdict.

use std::io::ErrorKind;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use kontiki_schedule::{
    Assignment, AttemptRef, Cause, Counters, Failure, MapDigest, Phase, Report, Verdict, Work,
};
use kontiki_types::Instant;
use tokio::sync::oneshot;
use tokio::time::sleep;

use super::copy::{copy_partition, name_partition_size};
use super::job_commit;
use super::state::AttemptMonitor;
use super::{WorkerContext, WorkerJob};
use crate::error::{FenceLost, TaskError};
use crate::input::InputFiles;
use crate::rpc::proto::{VERDICT_COMMIT_JOB, verdict_from_proto};
use crate::runtime::clock::now;
use crate::runtime::{blocking_io, spawn_thread};
use crate::task::{self, Attempt, MapOutput, MapStats, Monitor, ReduceStats, ReduceTask};

/// The counter group of the built-in counters.
const COUNTER_GROUP: &str = "kontiki";
/// The delay between retries.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Runs an attempt, reports its result and frees its slot.
pub(super) async fn run(
    shared: Arc<WorkerContext>,
    assignment: Assignment,
    monitor: Arc<AttemptMonitor>,
) {
    let id = assignment.attempt;
    let result = run_attempt(&shared, &assignment, &monitor).await;
    match result {
        Ok(()) => {}
        // The coordinator no longer needs a report.
        Err(TaskError::Cancelled) => shared.drop_output(&id),
        Err(error) => {
            let report = Report::Failed(to_failure(&error));
            let (attempt, task, error) = (id.attempt, id.task, error_chain(&error));
            tracing::warn!(%attempt, %task, %error, "attempt failed");
            report_until_verdict(&shared, id, &report, &monitor).await;
        }
    }
    shared.tracker.end(&id);
    shared.slot_freed.notify_one();
}

async fn run_attempt(
    shared: &Arc<WorkerContext>,
    assignment: &Assignment,
    monitor: &Arc<AttemptMonitor>,
) -> Result<(), TaskError> {
    let id = assignment.attempt;
    let job = shared.job(id.job).await?;
    match (id.task.phase, &assignment.work) {
        (Phase::Map, Work::Run) => map_to_shuffle(shared, &job, assignment, monitor).await,
        (Phase::Map, Work::Probe(records)) => {
            run_probe(shared, &job, assignment, records.clone(), monitor).await
        }
        (Phase::Reduce, _) => match run_reduce(shared, &job, assignment, monitor).await {
            Err(error) if is_disk_full(&error) => {
                Err(name_partition_size(shared, id, job.maps, error).await)
            }
            result => result,
        },
    }
}

fn attempt_context(
    shared: &WorkerContext,
    job: &WorkerJob,
    assignment: &Assignment,
    dir: &Path,
) -> Attempt {
    Attempt {
        job: assignment.attempt.job.0,
        attempt: assignment.attempt.attempt.0,
        reduces: job.description.reduces,
        memory_bytes: shared.memory_bytes,
        work_dir: dir.to_path_buf(),
        skip: assignment.skip.clone(),
    }
}

/// A monitor that adds the job's input files and the assignment's context to an attempt's monitor.
struct InputMonitor<'a> {
    inner: &'a AttemptMonitor,
    files: &'a InputFiles,
    worker: &'a str,
    retries_left: Option<u32>,
    scratch_dir: Option<&'a Path>,
}

impl Monitor for InputMonitor<'_> {
    fn advanced(&self, amount: u64) {
        self.inner.advanced(amount);
    }

    fn expect(&self, remaining: u64) {
        self.inner.expect(remaining);
    }

    fn input_files(&self) -> Option<&InputFiles> {
        Some(self.files)
    }

    fn retries_left(&self) -> Option<u32> {
        self.retries_left
    }

    fn worker(&self) -> Option<String> {
        Some(self.worker.to_owned())
    }

    fn scratch_dir(&self) -> Option<&Path> {
        self.scratch_dir
    }

    fn set_status(&self, status: &str) {
        self.inner.set_status(status);
    }

    fn set_stderr(&self, stderr: &str) {
        self.inner.set_stderr(stderr);
    }

    fn digested(&self, digest: MapDigest) {
        self.inner.digested(digest);
    }

    fn is_cancelled(&self) -> bool {
        self.inner.is_cancelled()
    }
}

async fn run_probe(
    shared: &Arc<WorkerContext>,
    job: &Arc<WorkerJob>,
    assignment: &Assignment,
    records: Range<u64>,
    monitor: &Arc<AttemptMonitor>,
) -> Result<(), TaskError> {
    let id = assignment.attempt;
    let dir = shared.dir.job_dir(id.job);
    let attempt = attempt_context(shared, job, assignment, &dir);
    let task = shared.map_task(job, id).await?;
    let (thread_monitor, job) = (Arc::clone(monitor), Arc::clone(job));
    let worker = shared.name();
    let result = run_on_thread(id, move || {
        let failed = |source| TaskError::files("create", &dir, source);
        std::fs::create_dir_all(&dir).map_err(failed)?;
        let input_monitor = InputMonitor {
            inner: &thread_monitor,
            files: &job.files,
            scratch_dir: None,
            worker: &worker,
            retries_left: None,
        };
        job.program.probe(&task, records, &attempt, &input_monitor)
    });
    result.await?;
    report_until_verdict(shared, id, &Report::ProbePassed, monitor).await;
    Ok(())
}

async fn map_to_shuffle(
    shared: &Arc<WorkerContext>,
    job: &Arc<WorkerJob>,
    assignment: &Assignment,
    monitor: &Arc<AttemptMonitor>,
) -> Result<(), TaskError> {
    let id = assignment.attempt;
    if job.description.reduces == 0 {
        return map_to_output(shared, job, assignment, monitor).await;
    }
    let (output, counters) =
        run_map(shared, job, assignment, monitor, shared.dir.job_dir(id.job)).await?;
    let (worker, final_counters) = (Arc::clone(shared), counters.clone());
    let result = blocking_io(move || worker.dir.finish(&id, &final_counters)).await;
    result.map_err(|source| TaskError::files("write", &output.file, source))?;
    shared.tracker.add_output(id, counters.clone());
    match report_until_verdict(shared, id, &Report::MapDone(counters), monitor).await {
        Some(Verdict::Accepted) => Ok(()),
        _ => Err(TaskError::Cancelled),
    }
}

/// Runs a task of a map-only job, whose output is committed like a reduce task's.
async fn map_to_output(
    shared: &Arc<WorkerContext>,
    job: &Arc<WorkerJob>,
    assignment: &Assignment,
    monitor: &Arc<AttemptMonitor>,
) -> Result<(), TaskError> {
    let id = assignment.attempt;
    let dir = staging_directory(shared, job, &id);
    let (output, counters) = run_map(shared, job, assignment, monitor, dir).await?;
    let name = job.program.output_name(id.task.number, &output);
    commit_output(shared, job, id, &output.file, name, counters, monitor).await
}

/// Runs the map function with its files in `dir`. Returns its output, and its user and built-in
/// counters.
async fn run_map(
    shared: &Arc<WorkerContext>,
    job: &Arc<WorkerJob>,
    assignment: &Assignment,
    monitor: &Arc<AttemptMonitor>,
    dir: PathBuf,
) -> Result<(MapOutput, Counters), TaskError> {
    let id = assignment.attempt;
    let attempt = attempt_context(shared, job, assignment, &dir);
    let (thread_monitor, thread_job) = (Arc::clone(monitor), Arc::clone(job));
    let task = shared.map_task(job, id).await?;
    let (worker, retries_left) = (shared.name(), assignment.retries_left());
    let output = run_on_thread(id, move || {
        let failed = |source| TaskError::files("create", &dir, source);
        thread_job.description.create_work_dir(&dir).map_err(failed)?;
        thread_monitor.expect(task.bytes());
        let input_monitor = InputMonitor {
            inner: &thread_monitor,
            files: &thread_job.files,
            worker: &worker,
            retries_left,
            scratch_dir: None,
        };
        let output = thread_job.program.map(&task, &attempt, &input_monitor)?;
        if thread_job.description.maps.is_empty() {
            // A rerun fetches the task again, with its samples.
            thread_job.files.forget_unsplit(&task);
        }
        // Publish skipped records before the report, so that the job cannot end without them.
        if let Some(file) = output.skipped.as_ref().filter(|_| !thread_monitor.is_cancelled()) {
            let name = format!("skipped-{}", id.task.number);
            let added =
                thread_job.description.fenced_destination().and_then(|to| to.add(file, &name));
            added.map_err(|source| TaskError::files("publish", file, source))?;
        }
        Ok(output)
    });
    let output = output.await?;
    let digest = monitor.digest.get().copied();
    let counters = merge_counters(&output.counters, &map_counters(&output.figures), digest);
    Ok((output, counters))
}

/// Returns the staging directory for uncommitted output.
fn staging_directory(shared: &WorkerContext, job: &WorkerJob, id: &AttemptRef) -> PathBuf {
    match job.description.work() {
        Some(work) => work.join(shared.tracker.worker.to_string()),
        None => shared.dir.job_dir(id.job),
    }
}

async fn run_reduce(
    shared: &Arc<WorkerContext>,
    job: &Arc<WorkerJob>,
    assignment: &Assignment,
    monitor: &Arc<AttemptMonitor>,
) -> Result<(), TaskError> {
    let id = assignment.attempt;
    let dir = staging_directory(shared, job, &id);
    let (thread_job, thread_dir) = (Arc::clone(job), dir.clone());
    let created = blocking_io(move || thread_job.description.create_work_dir(&thread_dir));
    created.await.map_err(|source| TaskError::files("create", &dir, source))?;
    let (partition, calls) = copy_partition(shared, assignment, job.maps, monitor).await?;
    let task = ReduceTask { number: id.task.number, maps: job.maps };
    let attempt = attempt_context(shared, job, assignment, &dir);
    let (worker, scratch_dir) = (shared.name(), shared.dir.job_dir(id.job));
    let (thread_monitor, thread_job) = (Arc::clone(monitor), Arc::clone(job));
    let output = run_on_thread(id, move || {
        let monitor = InputMonitor {
            inner: &thread_monitor,
            files: &thread_job.files,
            worker: &worker,
            retries_left: None,
            scratch_dir: Some(&scratch_dir),
        };
        thread_job.program.reduce(task, &partition, &attempt, &monitor)
    });
    let output = output.await?;
    let counters = merge_counters(&output.counters, &reduce_counters(&output.figures, calls), None);
    commit_output(shared, job, id, &output.file, None, counters, monitor).await
}

/// Commits an output file under the given name or its default one, or removes it if the commit
/// fails.
async fn commit_output(
    shared: &Arc<WorkerContext>,
    job: &Arc<WorkerJob>,
    id: AttemptRef,
    file: &Path,
    name: Option<String>,
    counters: Counters,
    monitor: &Arc<AttemptMonitor>,
) -> Result<(), TaskError> {
    let name = name.unwrap_or_else(|| job.description.names().file_name(id.task.number));
    let result = commit_with_grant(shared, job, id, file, name, counters, monitor).await;
    if result.is_err() {
        let file = file.to_path_buf();
        // Best effort: a file with a temporary name is never mistaken for output.
        let _ = blocking_io(move || std::fs::remove_file(file)).await;
    }
    result
}

/// Runs the output commit protocol: prepares the output, requests the grant, commits, and reports
/// the commit.
async fn commit_with_grant(
    shared: &Arc<WorkerContext>,
    job: &Arc<WorkerJob>,
    id: AttemptRef,
    output: &Path,
    name: String,
    counters: Counters,
    monitor: &Arc<AttemptMonitor>,
) -> Result<(), TaskError> {
    let failed = |source| TaskError::commit(output, source);
    let (thread_job, file) = (Arc::clone(job), output.to_path_buf());
    let prepared = blocking_io(move || {
        thread_job.description.fenced_destination()?.prepare(&file, id.task.number, name)
    });
    let mut prepared = prepared.await.map_err(failed)?;
    loop {
        let lease_until = request_grant(shared, id, monitor).await.ok_or(TaskError::Cancelled)?;
        let thread_job = Arc::clone(job);
        blocking_io(move || thread_job.description.check_claim()).await.map_err(failed)?;
        let fence = job.description.directory_fence();
        let result = blocking_io(move || match fence {
            // The task was repeated because its worker died during the job commit.
            Some(fence) if fence.is_sealed() => Ok(None),
            // The grant is only valid during the lease, so check as late as possible.
            _ if now() < lease_until => prepared.commit(),
            _ => Ok(Some(prepared)),
        });
        match result.await.map_err(failed)? {
            None => break,
            Some(retry) => prepared = retry,
        }
        sleep(RETRY_DELAY).await;
    }
    report_commit(shared, job, id, &Report::Committed(counters), monitor).await;
    Ok(())
}

/// Waits for the commit grant. Returns the time until which it is valid, or `None` if it is refused.
async fn request_grant(
    shared: &Arc<WorkerContext>,
    id: AttemptRef,
    monitor: &Arc<AttemptMonitor>,
) -> Option<Instant> {
    loop {
        let registration = shared.registrations.load(SeqCst);
        let verdict = report_until_verdict(shared, id, &Report::Ready, monitor).await;
        verdict.filter(|verdict| *verdict == Verdict::Granted)?;
        let lease_until = shared.tracker.lease_until();
        // The worker may have been paused while the verdict was in flight. If it has re-registered
        // since, the grant may belong to an expired lease, so request it again.
        if shared.registrations.load(SeqCst) == registration {
            return Some(lease_until);
        }
    }
}

/// Reports a commit, and runs the job commit if that falls to this attempt. The verdict does not matter: if
/// it is `Superseded`, a later attempt will replace this output.
async fn report_commit(
    shared: &Arc<WorkerContext>,
    job: &Arc<WorkerJob>,
    id: AttemptRef,
    report: &Report,
    monitor: &Arc<AttemptMonitor>,
) {
    let mut has_committed_job = false;
    loop {
        match report_until_reply(shared, id, report, monitor).await {
            Some(VERDICT_COMMIT_JOB) => {}
            reply => {
                if has_committed_job {
                    let is_done = reply.and_then(verdict_from_proto) == Some(Verdict::Accepted);
                    job_commit::remove_fence(Arc::clone(job), is_done).await;
                }
                return;
            }
        }
        let Some(lease_until) = request_grant(shared, id, monitor).await else { return };
        match job_commit::run(shared, job, id, lease_until, monitor).await {
            Some(()) => has_committed_job = true,
            None if monitor.is_cancelled() || shared.is_stopping() => return,
            None => sleep(RETRY_DELAY).await,
        }
    }
}

/// Retries a report until it gets a verdict. Returns `None` if the attempt is cancelled or the
/// worker is stopping.
async fn report_until_verdict(
    shared: &Arc<WorkerContext>,
    id: AttemptRef,
    report: &Report,
    monitor: &Arc<AttemptMonitor>,
) -> Option<Verdict> {
    report_until_reply(shared, id, report, monitor).await.and_then(verdict_from_proto)
}

/// Like [`report_until_verdict`], but returns the verdict's number, which may ask for the job commit.
async fn report_until_reply(
    shared: &Arc<WorkerContext>,
    id: AttemptRef,
    report: &Report,
    monitor: &Arc<AttemptMonitor>,
) -> Option<u32> {
    loop {
        let number = shared.report(id, report).await;
        match number.and_then(verdict_from_proto) {
            Some(Verdict::Unknown) => shared.register().await,
            None if number != Some(VERDICT_COMMIT_JOB) => sleep(RETRY_DELAY).await,
            _ => return number,
        }
        if monitor.is_cancelled() || shared.is_stopping() {
            return None;
        }
    }
}

/// Runs a task's blocking work, including user code, on a dedicated thread.
async fn run_on_thread<T: Send + 'static>(
    id: AttemptRef,
    run: impl FnOnce() -> Result<T, TaskError> + Send + 'static,
) -> Result<T, TaskError> {
    let (sender, receiver) = oneshot::channel();
    let thread = spawn_thread(id.task.to_string(), move || {
        let _ = sender.send(run());
    });
    thread.map_err(|error| TaskError::user(format!("cannot spawn task thread: {error}")))?;
    receiver.await.map_err(|_| TaskError::user("the task thread panicked"))?
}

fn is_disk_full(error: &TaskError) -> bool {
    let TaskError::Files { source, .. } = error else { return false };
    matches!(source.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded)
}

fn to_failure(error: &TaskError) -> Failure {
    let cause = match error {
        _ if is_disk_full(error) => return Failure::no_space(&error_chain(error)),
        // No other worker will do better, unless this one does not share the output.
        TaskError::Files { source, .. } if FenceLost::is(source) => {
            let error =
                format!("{source}\nhint: the output directory must be shared by all machines");
            return Failure { error, cause: Cause::User { suspects: None } };
        }
        // A reducer reads only its own copy, which was intact when it arrived.
        TaskError::Shuffle(_) | TaskError::Files { .. } | TaskError::Unfit(_) => Cause::Worker,
        TaskError::User { suspects, .. } => Cause::User { suspects: suspects.clone() },
        _ => Cause::User { suspects: None },
    };
    Failure { error: error_chain(error), cause }
}

/// Formats an error with its chain of sources.
fn error_chain(error: &TaskError) -> String {
    let mut text = error.to_string();
    let mut cause = std::error::Error::source(error);
    while let Some(error) = cause {
        text.push_str(": ");
        text.push_str(&error.to_string());
        cause = error.source();
    }
    text
}

fn merge_counters(
    user: &task::Counters,
    stats: &[(&str, u64)],
    digest: Option<MapDigest>,
) -> Counters {
    // The user's come last, since there may be too many.
    let mut counters = Counters::new();
    digest.inspect(|digest| digest.add_to(&mut counters));
    for (name, value) in stats {
        counters.add(COUNTER_GROUP, name, i64::try_from(*value).unwrap_or(i64::MAX));
    }
    for (group, name, sum) in user.iter() {
        counters.add(group, name, sum);
    }
    counters
}

fn map_counters(stats: &MapStats) -> [(&'static str, u64); 11] {
    [
        ("map_input_bytes", stats.input_bytes),
        ("map_input_records", stats.input_records),
        ("map_emitted", stats.emitted),
        ("map_emitted_bytes", stats.emitted_bytes),
        ("map_records", stats.records),
        ("map_spills", stats.spills),
        ("map_spilled_bytes", stats.spilled_bytes),
        ("map_decoded_bytes", stats.decoded_bytes),
        ("map_stored_bytes", stats.stored_bytes),
        ("map_output_records", stats.output_records),
        ("map_output_bytes", stats.output_bytes),
    ]
}

fn reduce_counters(stats: &ReduceStats, calls: u64) -> [(&'static str, u64); 8] {
    [
        ("reduce_shuffle_calls", calls),
        ("reduce_runs", stats.runs),
        ("reduce_fetched_bytes", stats.fetched_bytes),
        ("reduce_records", stats.records),
        ("reduce_keys", stats.keys),
        ("reduce_spilled_bytes", stats.spilled_bytes),
        ("reduce_output_records", stats.output_records),
        ("reduce_output_bytes", stats.output_bytes),
    ]
}
