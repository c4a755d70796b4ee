//! The lifecycle of an attempt on a worker, from assignment to verdict.

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use kontiki_schedule::{
    Assignment, AttemptRef, Cause, Counters, Failure, Phase, Report, Verdict, Work,
};
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::time::sleep;

use super::fetch::{OutputLocations, Outputs};
use super::state::AttemptMonitor;
use super::{Shared, WorkerJob};
use crate::error::TaskError;
use crate::input::InputFiles;
use crate::runtime::clock::now;
use crate::runtime::{run_blocking, spawn_thread};
use crate::shuffle::ShuffleError;
use crate::task::{self, Attempt, MapFigures, MapOutput, Monitor, ReduceFigures, ReduceTask};

/// The counter group of the built-in counters.
const GROUP: &str = "kontiki";
/// The delay between retries.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Runs an attempt, reports its result and frees its slot.
pub(super) async fn run(shared: Arc<Shared>, assignment: Assignment, watch: Arc<AttemptMonitor>) {
    let of = assignment.attempt;
    let ended = attempt(&shared, &assignment, &watch).await;
    match ended {
        Ok(()) => {}
        // The coordinator no longer needs a report.
        Err(TaskError::Cancelled) => shared.drop_output(&of),
        Err(error) => {
            let locations = shared.locations(of.job);
            let report = Report::Failed(failure(&error, &locations));
            tracing::warn!(attempt = %of.attempt, task = %of.task, error = %chain(&error), "attempt failed");
            verdict(&shared, of, &report, &watch).await;
        }
    }
    shared.tracker.end(&of);
    shared.slot_freed.notify_one();
}

async fn attempt(
    shared: &Arc<Shared>,
    assignment: &Assignment,
    watch: &Arc<AttemptMonitor>,
) -> Result<(), TaskError> {
    let of = assignment.attempt;
    let job = shared.job(of.job).await?;
    match (of.task.phase, &assignment.work) {
        (Phase::Map, Work::Run) => map(shared, &job, assignment, watch).await,
        (Phase::Map, Work::Probe(records)) => {
            probe(shared, &job, assignment, records.clone(), watch).await
        }
        (Phase::Reduce, _) => reduce(shared, &job, assignment, watch).await,
    }
}

fn attempt_of(shared: &Shared, job: &WorkerJob, assignment: &Assignment, folder: &Path) -> Attempt {
    Attempt {
        job: assignment.attempt.job.0,
        attempt: assignment.attempt.attempt.0,
        reduces: job.description.reduces,
        memory_bytes: shared.memory_bytes,
        folder: folder.to_path_buf(),
        skip: assignment.skip.clone(),
    }
}

/// A monitor that adds the job's input files to an attempt's monitor.
struct InputMonitor<'a> {
    watch: &'a AttemptMonitor,
    files: &'a InputFiles,
}

impl Monitor for InputMonitor<'_> {
    fn advanced(&self, amount: u64) {
        self.watch.advanced(amount);
    }

    fn expect(&self, more: u64) {
        self.watch.expect(more);
    }

    fn input_files(&self) -> Option<&InputFiles> {
        Some(self.files)
    }

    fn said(&self, status: &str) {
        self.watch.said(status);
    }

    fn wrote(&self, stderr: &str) {
        self.watch.wrote(stderr);
    }

    fn is_cancelled(&self) -> bool {
        self.watch.is_cancelled()
    }
}

async fn probe(
    shared: &Arc<Shared>,
    job: &Arc<WorkerJob>,
    assignment: &Assignment,
    records: Range<u64>,
    watch: &Arc<AttemptMonitor>,
) -> Result<(), TaskError> {
    let of = assignment.attempt;
    let folder = shared.folder.job(of.job);
    let attempt = attempt_of(shared, job, assignment, &folder);
    let (watched, job) = (Arc::clone(watch), Arc::clone(job));
    let probed = on_thread(of, move || {
        let failed = |source| TaskError::files("make", &folder, source);
        std::fs::create_dir_all(&folder).map_err(failed)?;
        let task = job.description.maps.get(of.task.number as usize);
        let task = task.ok_or(TaskError::Cancelled)?;
        let reading = InputMonitor { watch: &watched, files: &job.files };
        job.program.probe(task, records, &attempt, &reading)
    });
    probed.await?;
    verdict(shared, of, &Report::ProbePassed, watch).await;
    Ok(())
}

async fn map(
    shared: &Arc<Shared>,
    job: &Arc<WorkerJob>,
    assignment: &Assignment,
    watch: &Arc<AttemptMonitor>,
) -> Result<(), TaskError> {
    let of = assignment.attempt;
    if job.description.reduces == 0 {
        return map_to_output(shared, job, assignment, watch).await;
    }
    let (output, counters) =
        run_map(shared, job, assignment, watch, shared.folder.job(of.job)).await?;
    let (worker, finished) = (Arc::clone(shared), counters.clone());
    let marked = blocking(move || worker.folder.finish(&of, &finished)).await;
    marked.map_err(|source| TaskError::files("write", &output.file, source))?;
    shared.tracker.hold(of, counters.clone());
    match verdict(shared, of, &Report::MapDone(counters), watch).await {
        Some(Verdict::Accepted) => {
            if let Some(skipped) = output.skipped {
                publish_skipped(job, skipped, of.task.number).await;
            }
            Ok(())
        }
        _ => Err(TaskError::Cancelled),
    }
}

/// Runs a task of a map-only job, whose output is committed like a reduce task's.
async fn map_to_output(
    shared: &Arc<Shared>,
    job: &Arc<WorkerJob>,
    assignment: &Assignment,
    watch: &Arc<AttemptMonitor>,
) -> Result<(), TaskError> {
    let of = assignment.attempt;
    let folder = staging_directory(shared, job, &of);
    let (output, counters) = run_map(shared, job, assignment, watch, folder).await?;
    commit_output(shared, job, of, &output.file, counters, watch).await?;
    if let Some(skipped) = output.skipped {
        publish_skipped(job, skipped, of.task.number).await;
    }
    Ok(())
}

/// Runs the map function with its files in `folder`. Returns its output, and its user and built-in
/// counters.
async fn run_map(
    shared: &Arc<Shared>,
    job: &Arc<WorkerJob>,
    assignment: &Assignment,
    watch: &Arc<AttemptMonitor>,
    folder: PathBuf,
) -> Result<(MapOutput, Counters), TaskError> {
    let of = assignment.attempt;
    let attempt = attempt_of(shared, job, assignment, &folder);
    let (watched, running) = (Arc::clone(watch), Arc::clone(job));
    let output = on_thread(of, move || {
        let failed = |source| TaskError::files("make", &folder, source);
        running.description.make_work(&folder).map_err(failed)?;
        let task = running.description.maps.get(of.task.number as usize);
        let task = task.ok_or(TaskError::Cancelled)?;
        watched.expect(task.bytes());
        let reading = InputMonitor { watch: &watched, files: &running.files };
        running.program.map(task, &attempt, &reading)
    });
    let output = output.await?;
    let counters = counted(&output.counters, &map_figures(&output.figures));
    Ok((output, counters))
}

/// Copies the file of skipped records to the job's output destination.
async fn publish_skipped(job: &Arc<WorkerJob>, file: PathBuf, map: u32) {
    let job = Arc::clone(job);
    let shown =
        run_blocking(move || job.description.destination()?.add(&file, &format!("skipped-{map}")));
    if let Ok(Err(error)) = shown.await {
        tracing::warn!(%error, map, "cannot write skipped records to the output");
    }
}

/// Returns the staging directory for uncommitted output.
fn staging_directory(shared: &Shared, job: &WorkerJob, of: &AttemptRef) -> PathBuf {
    match job.description.work() {
        Some(work) => work.join(shared.tracker.worker.to_string()),
        None => shared.folder.job(of.job),
    }
}

async fn reduce(
    shared: &Arc<Shared>,
    job: &Arc<WorkerJob>,
    assignment: &Assignment,
    watch: &Arc<AttemptMonitor>,
) -> Result<(), TaskError> {
    let of = assignment.attempt;
    let locations = shared.fetch_locations(of.job, assignment.outputs, watch).await?;
    let maps = job.description.maps.len() as u32;
    let task = ReduceTask { number: of.task.number, maps };
    let folder = staging_directory(shared, job, &of);
    let attempt = attempt_of(shared, job, assignment, &folder);
    let fetch = Outputs::new(Arc::clone(shared), of.job, maps, locations, Handle::current());
    let (watched, running) = (Arc::clone(watch), Arc::clone(job));
    let output = on_thread(of, move || {
        let failed = |source| TaskError::files("make", &folder, source);
        running.description.make_work(&folder).map_err(failed)?;
        running.program.reduce(task, &fetch, &attempt, &*watched)
    });
    let output = output.await?;
    let counters = counted(&output.counters, &reduce_figures(&output.figures));
    commit_output(shared, job, of, &output.file, counters, watch).await
}

/// Commits an output file, or removes it if the commit fails.
async fn commit_output(
    shared: &Arc<Shared>,
    job: &Arc<WorkerJob>,
    of: AttemptRef,
    file: &Path,
    counters: Counters,
    watch: &AttemptMonitor,
) -> Result<(), TaskError> {
    let placed = commit_with_grant(shared, job, of, file, counters, watch).await;
    if placed.is_err() {
        let file = file.to_path_buf();
        // Best effort: a file with a temporary name is never mistaken for output.
        let _ = blocking(move || std::fs::remove_file(file)).await;
    }
    placed
}

/// Runs the output commit protocol: prepares the output, requests the grant, commits, and reports
/// the commit.
async fn commit_with_grant(
    shared: &Arc<Shared>,
    job: &Arc<WorkerJob>,
    of: AttemptRef,
    output: &Path,
    counters: Counters,
    watch: &AttemptMonitor,
) -> Result<(), TaskError> {
    let failed = |source| TaskError::Files { action: "commit", path: output.to_path_buf(), source };
    let (preparing, file) = (Arc::clone(job), output.to_path_buf());
    let prepared = blocking(move || {
        let description = &preparing.description;
        description.destination()?.prepare(&file, of.task.number, description.names())
    });
    let mut prepared = prepared.await.map_err(failed)?;
    loop {
        let registration = shared.registrations.load(SeqCst);
        match verdict(shared, of, &Report::Ready, watch).await {
            Some(Verdict::Granted) => {}
            _ => return Err(TaskError::Cancelled),
        }
        let lease_until = shared.tracker.lease_until();
        // The worker may have been paused while the verdict was in flight. If it has re-registered
        // since, the grant may belong to an expired lease, so request it again.
        if shared.registrations.load(SeqCst) != registration {
            continue;
        }
        let placed = blocking(move || {
            // The grant is only valid during the lease, so check as late as possible.
            if now() < lease_until { prepared.commit() } else { Ok(Some(prepared)) }
        });
        match placed.await.map_err(failed)? {
            None => break,
            Some(waiting) => prepared = waiting,
        }
        sleep(RETRY_DELAY).await;
    }
    // Ignore the verdict. If it is `Superseded`, a later attempt was granted and will replace this
    // output.
    verdict(shared, of, &Report::Committed(counters), watch).await;
    Ok(())
}

/// Retries a report until it gets a verdict. Returns `None` if the attempt is cancelled or the
/// worker is stopping.
async fn verdict(
    shared: &Arc<Shared>,
    of: AttemptRef,
    report: &Report,
    watch: &AttemptMonitor,
) -> Option<Verdict> {
    loop {
        match shared.report(of, report).await {
            Some(Verdict::Unknown) => shared.register_again().await,
            Some(verdict) => return Some(verdict),
            None => sleep(RETRY_DELAY).await,
        }
        if watch.is_cancelled() || shared.is_stopping() {
            return None;
        }
    }
}

/// Runs blocking disk or store I/O on tokio's blocking pool.
async fn blocking<T: Send + 'static>(
    run: impl FnOnce() -> std::io::Result<T> + Send + 'static,
) -> std::io::Result<T> {
    run_blocking(run).await.map_err(std::io::Error::other)?
}

/// Runs a task's blocking work, including user code, on a dedicated thread.
async fn on_thread<T: Send + 'static>(
    of: AttemptRef,
    run: impl FnOnce() -> Result<T, TaskError> + Send + 'static,
) -> Result<T, TaskError> {
    let (sender, done) = oneshot::channel();
    let thread = spawn_thread(of.task.to_string(), move || {
        let _ = sender.send(run());
    });
    thread.map_err(|error| TaskError::user(format!("cannot spawn task thread: {error}")))?;
    done.await.map_err(|_| TaskError::user("the task thread panicked"))?
}

fn failure(error: &TaskError, locations: &OutputLocations) -> Failure {
    let cause = match error {
        TaskError::Shuffle(shuffle) => Cause::Fetch {
            map: shuffle.map(),
            from: locations.attempt(shuffle.map()),
            corrupt: matches!(shuffle, ShuffleError::Damaged { .. }),
        },
        TaskError::Files { .. } | TaskError::Unfit(_) => Cause::Worker,
        TaskError::User { suspects, .. } => Cause::User { suspects: suspects.clone() },
        _ => Cause::User { suspects: None },
    };
    Failure { error: chain(error), cause }
}

/// Formats an error with its chain of sources.
fn chain(error: &TaskError) -> String {
    let mut text = error.to_string();
    let mut cause = std::error::Error::source(error);
    while let Some(error) = cause {
        text.push_str(": ");
        text.push_str(&error.to_string());
        cause = error.source();
    }
    text
}

fn counted(user: &task::Counters, figures: &[(&str, u64)]) -> Counters {
    let mut counters = Counters::new();
    for (name, figure) in figures {
        counters.add(GROUP, name, i64::try_from(*figure).unwrap_or(i64::MAX));
    }
    for (group, name, sum) in user.iter() {
        counters.add(group, name, sum);
    }
    counters
}

fn map_figures(figures: &MapFigures) -> [(&'static str, u64); 11] {
    [
        ("map_input_bytes", figures.input_bytes),
        ("map_input_records", figures.input_records),
        ("map_emitted", figures.emitted),
        ("map_emitted_bytes", figures.emitted_bytes),
        ("map_records", figures.records),
        ("map_spills", figures.spills),
        ("map_spilled_bytes", figures.spilled_bytes),
        ("map_decoded_bytes", figures.decoded_bytes),
        ("map_stored_bytes", figures.stored_bytes),
        ("map_output_records", figures.output_records),
        ("map_output_bytes", figures.output_bytes),
    ]
}

fn reduce_figures(figures: &ReduceFigures) -> [(&'static str, u64); 7] {
    [
        ("reduce_runs", figures.runs),
        ("reduce_fetched_bytes", figures.fetched_bytes),
        ("reduce_records", figures.records),
        ("reduce_keys", figures.keys),
        ("reduce_spilled_bytes", figures.spilled_bytes),
        ("reduce_output_records", figures.output_records),
        ("reduce_output_bytes", figures.output_bytes),
    ]
}
