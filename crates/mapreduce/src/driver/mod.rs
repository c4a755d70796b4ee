//! A complete `main` for a program with a custom job.
//!
//! The program runs its job on threads, on worker processes or on a coordinator, and is its own
//! worker:
//!
//! ```console
//! $ my_job OUTPUT INPUT...
//! $ my_job --processes 4 OUTPUT INPUT...
//! $ my_job worker http://HOST:7300 DIR
//! $ my_job --coordinator http://HOST:7300 OUTPUT INPUT...
//! ```

// The functions are `#[inline]`, so that only the programs that call them compile them.

mod arguments;
mod functions;
mod records;
mod version;

use std::error::Error;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitCode};
use std::time::Duration;
use std::{env, fs, thread};

use clap::Parser;
use kontiki_schedule::Config;
use tokio::runtime::Runtime;

use crate::api::{Emit, Job, Output, Record, Values};
use crate::client::{Client, ClientError, JOB_DONE, SubmitOptions};
use crate::coordinator::{Coordinator, CoordinatorConfig};
use crate::input::{SPLIT_BYTES, plan};
use crate::job::description::Description;
use crate::job::registry::Jobs;
use crate::job::spec::Application;
use crate::local::{self, LocalJob, Progress};
use crate::output::descriptor::{self, Content};
use crate::output::destination::Destination;
use crate::output::upstream;
use crate::rpc::access::Security;
use crate::rpc::address::default_listen_address;
use crate::task::{MEMORY_BYTES, create_dir_synced};
use crate::worker::{Worker, WorkerConfig};
use arguments::{Arguments, WorkerArguments, WorkerCommand};
use functions::Functions;
pub use functions::{MapFunction, ReduceFunction};
pub use records::JobResult;
use records::RecordFunctions;

type Fallible<T = ()> = Result<T, Box<dyn Error>>;

/// How long a spawned worker outlives its driver.
const ORPHAN_TIMEOUT: Duration = Duration::from_secs(10);

/// Runs the command line of a program whose job is `map` and `reduce`.
///
/// `map` receives each line with its file name and offset. A member of an archive is named
/// `ARCHIVE/MEMBER`. Both functions may return any error, which fails the attempt. `reduce` should
/// propagate the errors of `Values` and `Output` unchanged, so that lost map output is recomputed.
#[inline]
pub fn run(
    map: fn(Record<'_>, &mut dyn Emit) -> JobResult,
    reduce: fn(&[u8], &mut Values<'_>, &mut Output<'_>) -> JobResult,
) -> ExitCode {
    main_with_job(RecordFunctions { map, reduce })
}

/// Like [`run`], for a `map` that takes only the line, and functions that return this crate's errors.
#[inline]
pub fn main(map: MapFunction, reduce: ReduceFunction) -> ExitCode {
    main_with_job(Functions(map, reduce))
}

/// Runs the command line of a program whose job has its own combiner, partitioner or state.
pub fn main_with_job<J: Job + Clone + 'static>(job: J) -> ExitCode {
    let arguments = Arguments::parse();
    let has_workers = arguments.coordinator.is_some() || arguments.processes.is_some();
    let name = match has_workers || arguments.worker.is_some() {
        true => version::job_name(arguments.job_version.as_deref()),
        false => Ok(version::program_name()),
    };
    let result = name.and_then(|name| {
        let jobs = Jobs::new().with(&name, move |_| Ok(job.clone()));
        match &arguments.worker {
            Some(WorkerCommand::Worker(worker)) => run_worker(worker, jobs),
            None => run_job(&arguments, &name, &jobs),
        }
    });
    let Err(error) = result else { return ExitCode::SUCCESS };
    eprintln!("error: {}", records::error_chain(&*error));
    ExitCode::FAILURE
}

#[inline]
fn run_job(arguments: &Arguments, name: &str, jobs: &Jobs) -> Fallible {
    let output = arguments.output.as_deref().ok_or("the output is missing")?;
    let inputs: Vec<&[u8]> = arguments.input.iter().map(|input| input.as_bytes()).collect();
    let mut files = upstream::list(&inputs)?;
    let (warnings, inherited) = upstream::check(&inputs, output, &mut files, |file| &file.name)?;
    for warning in warnings {
        eprintln!("warning: {warning}");
    }
    let maps = plan(&files, SPLIT_BYTES);
    let destination = Destination::parse(output)?;
    if !destination.is_empty()? {
        return Err(format!("the output {} is not empty", output.display()).into());
    }
    if let Destination::Folder(dir) = &destination {
        create_dir_synced(dir)?;
    }
    let application = Application::Own { name: name.to_owned(), parameters: Vec::new() };
    let mut description = Description::new(application, maps, arguments.reduces, output);
    if arguments.coordinator.is_some() {
        description = description.with_job_commit(inherited.clone());
    }
    descriptor::begin(output, Content::Lines, &inherited)?;
    execute(arguments, &description, jobs).inspect_err(|error| {
        // The job may still be running, and its parts must not appear without the descriptor.
        if !matches!(error.downcast_ref(), Some(ClientError::Unreachable { .. })) {
            descriptor::discard(output);
        }
    })?;
    Ok(descriptor::finish(output, Content::Lines, &inherited)?)
}

/// Runs a job on a coordinator, on worker processes or on threads.
#[inline]
fn execute(arguments: &Arguments, description: &Description, jobs: &Jobs) -> Fallible {
    if let Some(url) = &arguments.coordinator {
        return Runtime::new()?.block_on(submit(url, &arguments.access.security()?, description));
    }
    let temporary = || env::temp_dir().join(format!("kontiki-mr-{}", std::process::id()));
    let work = description.work().unwrap_or_else(temporary);
    fs::DirBuilder::new().mode(0o700).create(&work)?;
    let result = match arguments.processes {
        Some(count) => {
            let version = arguments.job_version.as_deref();
            Runtime::new()?.block_on(run_in_processes(count, description, version, &work))
        }
        None => run_in_threads(description, jobs, &work),
    };
    local::clear(&work)?;
    if result.is_err() {
        description.destination()?.remove_outputs(description.outputs());
    }
    result
}

#[inline]
fn run_in_threads(description: &Description, jobs: &Jobs, work: &Path) -> Fallible {
    let job = LocalJob {
        program: &*jobs.program(&description.application)?,
        maps: &description.maps,
        reduces: description.reduces,
        workers: thread::available_parallelism().map_or(1, |cores| cores.get() as u32),
        memory_bytes: MEMORY_BYTES,
        skip_bad_records: false,
        output: description.output(),
        work,
    };
    let _views = crate::storage::store::keep_views_alive(&description.maps, true);
    let summary = local::run(&job, &Progress::default())?;
    summary.counters.iter().for_each(|(group, name, sum)| print_counter(group, name, sum));
    Ok(())
}

fn print_counter(group: &str, name: &str, sum: i64) {
    if group != crate::streaming::COUNTER_GROUP {
        eprintln!("counter {group} {name} {sum}");
    }
}

async fn submit(url: &str, security: &Security, description: &Description) -> Fallible {
    let client = Client::with_security(url, security)?.on_delay(|url| {
        eprintln!("warning: the coordinator at {url} is not answering; still trying");
    });
    let client = client.on_wait(|reason| eprintln!("warning: {reason}"));
    let options = SubmitOptions { name: version::program_name(), ..SubmitOptions::default() };
    let status = client.run(description, &options).await?;
    if status.state != JOB_DONE {
        return Err(format!("the job did not finish: {}", status.error).into());
    }
    status
        .counters
        .iter()
        .for_each(|counter| print_counter(&counter.group, &counter.name, counter.sum));
    Ok(())
}

/// A worker process, which is killed on drop.
struct WorkerProcess(Child);

impl Drop for WorkerProcess {
    fn drop(&mut self) {
        // It may already have exited.
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

async fn run_in_processes(
    count: u32,
    description: &Description,
    version: Option<&str>,
    work: &Path,
) -> Fallible {
    let coordinator = Coordinator::start(CoordinatorConfig {
        directory: None,
        listen: ([127, 0, 0, 1], 0).into(),
        http: None,
        schedule: Config::default(),
        security: Security::default(),
    })?;
    let url = format!("http://{}", coordinator.address());
    let spawn = |number| {
        let dir: PathBuf = work.join(format!("worker-{number}"));
        let mut command = Command::new(env::current_exe()?);
        command.args(["worker", "--give-up", &ORPHAN_TIMEOUT.as_secs().to_string(), &url]).arg(dir);
        command.args(version.map(|version| format!("--job-version={version}")));
        command.spawn().map(WorkerProcess)
    };
    let _workers = (1..=count).map(spawn).collect::<Result<Vec<_>, _>>()?;
    submit(&url, &Security::default(), description).await
}

#[inline]
fn run_worker(arguments: &WorkerArguments, jobs: Jobs) -> Fallible {
    let security = arguments.access.security()?;
    let listen = arguments
        .listen
        .unwrap_or_else(|| default_listen_address(&arguments.url, security.secret.is_some()));
    if !listen.ip().is_loopback() && security.secret.is_none() {
        return Err("a worker that listens on a non-loopback address needs --secret-file".into());
    }
    let config = WorkerConfig {
        coordinator: arguments.url.clone(),
        directory: arguments.dir.clone(),
        listen,
        advertise: arguments.advertise.clone(),
        slots: arguments.slots,
        memory_bytes: MEMORY_BYTES * u64::from(arguments.slots),
        patience: arguments.give_up.map(Duration::from_secs),
        security,
    };
    let run = async { Worker::open(config, jobs)?.run(std::future::pending()).await };
    Ok(Runtime::new()?.block_on(run)?)
}
