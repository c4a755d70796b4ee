//! `kontiki mr run` on worker processes: local ones (`--processes`) or a coordinator's
//! (`--coordinator`).

use std::fs;
use std::io::{IsTerminal, Write, stderr};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail};
use kontiki_mapreduce::client::{Client, ClientError, SubmitOptions};
use kontiki_mapreduce::coordinator::{Coordinator, CoordinatorConfig};
use kontiki_mapreduce::input::MapTask;
use kontiki_mapreduce::job::completion::remove_work_dir;
use kontiki_mapreduce::job::description::Description;
use kontiki_mapreduce::output::destination::Destination;
use kontiki_mapreduce::rpc::access::Security;
use kontiki_mapreduce::rpc::proto::{JobStatus, Phase};
use kontiki_mapreduce::storage::objects::is_url;
use kontiki_schedule::{Config, JobId};
use tokio::sync::Notify;
use tokio::time::timeout;

use super::RunArgs;
use super::access::AccessArgs;
use super::cluster::runtime;
use super::front_end::JobStats;
use super::interrupt::{GRACE_PERIOD, Interrupt};
use super::plan::{Plan, work_dir};
use super::report::print_counters;

/// How long to retry an unreachable coordinator, which may be restarting.
pub(super) const RECONNECT_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout for cancelling a job after an interrupt.
const CANCEL_TIMEOUT: Duration = Duration::from_secs(5);
const CANCEL_UNCONFIRMED: &str = "the coordinator is not responding: the job may still be running";
/// Runs the job on a coordinator, and reports the result.
pub(super) fn run(args: &RunArgs, plan: &mut Plan, start: Instant) -> Result<()> {
    let runtime = runtime()?;
    let is_url = is_url(args.output.as_os_str().as_bytes());
    let output = args.output.as_path();
    // A plan may have millions of files, so it is not copied.
    plan.files = Vec::new();
    let tasks = std::mem::take(&mut plan.tasks);
    let mut description = Description::new(plan.application.clone(), tasks, plan.reduces, output);
    if args.coordinator.is_some() {
        description = description.with_job_commit(plan.inherited.clone());
    }
    let context = || format!("the output {}", output.display());
    let description = description.with_names(plan.names).into_prepared().with_context(context)?;
    let cancel_requested = Arc::new(Notify::new());
    let notify = Arc::clone(&cancel_requested);
    let interrupt = Interrupt::listen(GRACE_PERIOD, move || notify.notify_one())?;
    let mut submitted = None;
    let result = runtime.block_on(async {
        match &args.coordinator {
            Some(url) => {
                let security = args.access.client()?;
                let on_submitted = |job| {
                    submitted = Some((url, JobId(job)));
                    plan.lock.as_ref().map_or(Ok(()), |lock| lock.record_job(url, job, args.detach))
                };
                submit_and_wait(args, &description, url, &security, &cancel_requested, on_submitted)
                    .await
            }
            None => run_in_processes(args, &description, &cancel_requested).await,
        }
    });
    let is_running = match &result {
        Ok(status) => status.state == 0,
        Err(error) => {
            interrupt.caught().is_none()
                && matches!(error.downcast_ref(), Some(ClientError::Unreachable { .. }))
        }
    };
    if let Some((url, job)) = submitted.filter(|_| is_running) {
        plan.detach();
        let hint = format!("`kontiki mr wait {job} --coordinator {url}` waits for the job");
        result.map_err(|error| anyhow!("{error}\nhint: once it is back, {hint}"))?;
        println!("{job}");
        if !args.quiet {
            eprintln!("{hint}");
        }
        return Ok(());
    }
    let result = match interrupt.caught() {
        Some(interrupted) => {
            let cause = anyhow::Error::from(interrupted);
            Err(match result {
                Ok(_) => cause,
                Err(error) => cause.context(error.to_string()),
            })
        }
        None => result,
    };
    let cleanup = description.destination()?.end(description.outputs()).with_context(context);
    // Abandoned reduce attempts may have left temporary files.
    if !is_url {
        let _ = remove_work_dir(&output.join("_work"));
    }
    let result = result.and_then(|status| {
        if status.state == 1 {
            description.check_parts()?;
        }
        Ok(status)
    });
    let status = match result {
        Ok(status) if status.state == 1 => {
            cleanup?;
            plan.mark_complete()?;
            status
        }
        other => {
            Destination::parse(output)?.remove_named(description.outputs(), plan.names);
            return Err(failure(&other?));
        }
    };
    if let Some(job) = &args.front_end {
        job.report_stats(JobStats::Cluster(&status));
    }
    let seconds = start.elapsed().as_secs_f64();
    print_summary(&status, output, seconds, args.quiet);
    if args.json {
        println!("{}", summary_json(&status, seconds));
    }
    Ok(())
}

/// Prints the statistics, counters and warnings of a job that has succeeded.
pub(super) fn print_summary(status: &JobStatus, output: &Path, seconds: f64, is_quiet: bool) {
    if !is_quiet {
        eprintln!("{}", format_summary(status, seconds));
    }
    let counters: Vec<_> =
        status.counters.iter().map(|it| (&*it.group, &*it.name, it.sum)).collect();
    print_counters(output, is_quiet, &counters, builtin_counter(status, "map_emitted"));
}

/// Returns the error for a job that has failed or was cancelled.
pub(super) fn failure(status: &JobStatus) -> anyhow::Error {
    if status.state == 3 {
        anyhow!("the job was cancelled")
    } else {
        anyhow!("the job failed: {}", status.error)
    }
}

/// A worker process. It is killed on drop, since its map output is no longer needed.
struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        // It may already have exited.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

async fn run_in_processes(
    args: &RunArgs,
    description: &Description,
    cancel_requested: &Notify,
) -> Result<JobStatus> {
    let work = work_dir(args);
    let created = !work.is_dir();
    let config = CoordinatorConfig {
        directory: None,
        listen: ([127, 0, 0, 1], 0).into(),
        http: None,
        schedule: Config::default(),
        security: Security::default(),
    };
    let coordinator = Coordinator::start(config)?;
    let url = format!("http://{}", coordinator.address());
    let cores = std::thread::available_parallelism().map_or(1, |cores| cores.get() as u32);
    let count = args.workers.unwrap_or(cores);
    let processes: Result<Vec<_>> = (1..=count)
        .map(|number| spawn_worker(&url, &work.join(format!("worker-{number}")), args))
        .collect();
    let processes = processes?;
    let security = Security::default();
    let result =
        submit_and_wait(args, description, &url, &security, cancel_requested, |_| Ok(())).await;
    drop(processes);
    if created && !args.keep_work {
        let _ = fs::remove_dir_all(&work);
    }
    result
}

fn spawn_worker(url: &str, dir: &PathBuf, args: &RunArgs) -> Result<Process> {
    let binary = std::env::current_exe().context("cannot locate the kontiki executable")?;
    let memory = args.memory.to_string();
    let config =
        args.store.config.iter().flat_map(|config| ["--config".as_ref(), config.as_os_str()]);
    let child = Command::new(binary)
        .args(["mr", "worker", "--coordinator", url, "--memory", &memory, "--dir"])
        .arg(dir)
        .args(config)
        .envs(args.access.to_env())
        .args(["--parent", &std::process::id().to_string()])
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .spawn()
        .context("cannot start a worker")?;
    Ok(Process(child))
}

/// Runs the job of `mr run` with [`supervise`], and prints its progress. With `--detach`, only
/// submits it, and returns the status of a running job.
async fn submit_and_wait(
    args: &RunArgs,
    description: &Description,
    url: &str,
    security: &Security,
    cancel_requested: &Notify,
    on_submitted: impl FnOnce(u64) -> std::io::Result<()>,
) -> Result<JobStatus> {
    let name = args.app.map_or_else(|| "streaming".to_owned(), |app| format!("{app:?}"));
    let options = SubmitOptions {
        name: name.to_lowercase(),
        failures_max: args.attempts,
        skip_bad_records: args.skip_bad_records,
        patience: RECONNECT_TIMEOUT,
    };
    let client = connect(url, security)?;
    if args.detach {
        let status: serde_json::Value = serde_json::from_str(&client.status().await?)?;
        if status["has_job_commit"] != true {
            bail!("--detach needs a coordinator of release 0.5.0");
        }
        let job = client.submit(description, &options).await?;
        on_submitted(job).context("cannot write to the output directory")?;
        return Ok(JobStatus::default());
    }
    let mut progress =
        ProgressLine::new(args.quiet, Some(description.maps.iter().map(MapTask::bytes).sum()));
    supervise(&client, description, &options, cancel_requested, on_submitted, |status| {
        progress.update(status)
    })
    .await
}

/// A job's progress on stderr. On a terminal, it is one line, which is erased on drop.
pub(super) struct ProgressLine {
    is_quiet: bool,
    input_bytes: Option<u64>,
    last: String,
}

impl ProgressLine {
    pub(super) fn new(is_quiet: bool, input_bytes: Option<u64>) -> Self {
        Self { is_quiet, input_bytes, last: String::new() }
    }

    pub(super) fn update(&mut self, status: &JobStatus) {
        let [maps, reduces] = phases(status);
        let size = self.input_bytes.map(|bytes| format!(" of {bytes} bytes")).unwrap_or_default();
        let line = format!(
            "map {}/{}{size}, reduce {}/{}",
            maps.done, maps.total, reduces.done, reduces.total
        );
        if !self.is_quiet && line != self.last {
            // Progress output is best effort.
            let _ = if stderr().is_terminal() {
                write!(stderr(), "\r\x1b[K{line}")
            } else {
                writeln!(stderr(), "{line}")
            };
            self.last = line;
        }
    }
}

impl Drop for ProgressLine {
    fn drop(&mut self) {
        if stderr().is_terminal() && !self.last.is_empty() {
            let _ = write!(stderr(), "\r\x1b[K");
        }
    }
}

/// Creates a client that warns when the coordinator does not answer, or a job waits for workers.
pub(super) fn connect(url: &str, security: &Security) -> Result<Client> {
    let client = Client::with_security(url, security)?.on_wait(|reason| {
        eprintln!("warning: {reason}\nhint: `kontiki mr worker` adds a worker");
    });
    Ok(client.on_delay(|url| {
        let seconds = RECONNECT_TIMEOUT.as_secs();
        eprintln!("warning: the coordinator at {url} is not answering; trying for {seconds} s");
    }))
}

/// Submits a job, passes its id to `on_submitted` and its progress to `on_status`, and returns its
/// final status. Cancels the job when `cancel_requested` is notified.
pub(super) async fn supervise(
    client: &Client,
    description: &Description,
    options: &SubmitOptions,
    cancel_requested: &Notify,
    on_submitted: impl FnOnce(u64) -> std::io::Result<()>,
    mut on_status: impl FnMut(&JobStatus),
) -> Result<JobStatus> {
    let mut submitted = std::pin::pin!(client.submit(description, options));
    let (job, keep_running) = tokio::select! {
        job = &mut submitted => (job?, true),
        // The submission may have arrived, and cancelling the job needs its id.
        () = cancel_requested.notified() => (timeout(CANCEL_TIMEOUT, submitted).await.context(CANCEL_UNCONFIRMED)??, false),
    };
    if keep_running {
        on_submitted(job).context("cannot write to the output directory")?;
        loop {
            let status = tokio::select! {
                status = client.poll(job, options.patience) => status?,
                () = cancel_requested.notified() => break,
            };
            if status.state != 0 {
                return Ok(status);
            }
            on_status(&status);
        }
    }
    match timeout(CANCEL_TIMEOUT, client.cancel(job)).await {
        Ok(cancelled) => cancelled.map_err(anyhow::Error::from),
        Err(_) => bail!("{CANCEL_UNCONFIRMED}"),
    }
}

/// Cancels the job of a killed run, so that a new run can reuse its output directory. Returns
/// whether that job had already succeeded.
pub(super) fn cancel_abandoned(
    access: &AccessArgs,
    output: &Path,
    url: &str,
    job: u64,
) -> Result<bool> {
    let cancelled = async {
        let client = connect(url, &access.client()?)?;
        match client.cancel(job).await {
            Ok(status) => Ok(status.state == 1),
            Err(ClientError::NoJob) => Ok(false),
            Err(error) => Err(anyhow!(error)),
        }
    };
    runtime()?.block_on(cancelled).with_context(|| {
        format!(
            "the job of a killed run may still be writing to {}\nhint: choose another output, or \
             empty this one",
            output.display()
        )
    })
}

fn phases(status: &JobStatus) -> [Phase; 2] {
    [status.maps.unwrap_or_default(), status.reduces.unwrap_or_default()]
}

pub(super) fn builtin_counter(status: &JobStatus, name: &str) -> i64 {
    let mut counters = status.counters.iter();
    let matching = counters.find(|counter| counter.group == "kontiki" && counter.name == name);
    matching.map_or(0, |counter| counter.sum)
}

fn format_summary(status: &JobStatus, seconds: f64) -> String {
    let [maps, reduces] = phases(status);
    format!(
        "{} maps in {} attempts, {} reduces in {} attempts, in {:.2} s: {} bytes in {} lines; {} \
         pairs emitted, {} shuffled in {} bytes; {} lines of output",
        maps.total,
        maps.started,
        reduces.total,
        reduces.started,
        seconds,
        builtin_counter(status, "map_input_bytes"),
        builtin_counter(status, "map_input_records"),
        builtin_counter(status, "map_emitted"),
        builtin_counter(status, "map_records"),
        builtin_counter(status, "map_stored_bytes"),
        builtin_counter(status, "map_output_records")
            + builtin_counter(status, "reduce_output_records"),
    )
}

pub(super) fn summary_json(status: &JobStatus, seconds: f64) -> serde_json::Value {
    let counters: Vec<serde_json::Value> = status
        .counters
        .iter()
        .map(|counter| {
            let (group, name) = (&counter.group, &counter.name);
            serde_json::json!({"group": group, "name": name, "sum": counter.sum})
        })
        .collect();
    let [maps, reduces] = phases(status);
    let phase = |phase: &Phase| {
        serde_json::json!({
            "total": phase.total,
            "attempts": phase.started,
            "backups": phase.backups,
            "reruns": phase.reruns,
            "failed": phase.failed,
            "lost": phase.lost,
        })
    };
    serde_json::json!({
        "seconds": seconds,
        "maps": phase(&maps),
        "reduces": phase(&reduces),
        "counters": counters,
    })
}
