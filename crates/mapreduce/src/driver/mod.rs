//! The driver, which claims a job's output, runs the job, and completes or removes the output. The command
//! line, [`Client::run`] and [`run`] all use it, and its decisions are in `kontiki-schedule`.
//!
//! [`run`] is a complete `main` for a program with a custom job. The program runs its job on threads, on
//! worker processes or on a coordinator, and is its own worker:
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
#[doc(hidden)]
pub mod interrupt;
#[doc(hidden)]
pub mod ownership;
mod records;
#[doc(hidden)]
pub mod remote;
#[doc(hidden)]
pub mod supervision;
#[doc(hidden)]
pub mod takeover;
#[doc(hidden)]
pub mod threads;
mod version;

use std::error::Error;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::process::{Command, ExitCode};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use std::{env, thread};

use clap::Parser;
use tokio::runtime::Runtime;

use crate::api::{Emit, Job, Output, Record, Values};
use crate::client::{Client, SubmitOptions};
use crate::input::{PinnedObjects, SPLIT_BYTES, plan};
use crate::job::description::Description;
use crate::job::registry::Jobs;
use crate::job::spec::Application;
use crate::local::{FAILURES_MAX, Progress};
use crate::output::upstream;
use crate::rpc::address::default_listen_address;
use crate::storage::store::keep_views_alive;
use crate::task::MEMORY_BYTES;
use crate::worker::{Worker, WorkerConfig};
use arguments::{Arguments, WorkerArguments, WorkerCommand};
use functions::Functions;
pub use functions::{MapFunction, ReduceFunction};
use interrupt::{GRACE_PERIOD, Interrupt, Interrupted};
use ownership::{ClaimOptions, OwnedOutput};
pub use records::JobResult;
use records::RecordFunctions;
use remote::{Finish, RemoteJob};
use threads::ThreadOptions;

type Fallible<T = ()> = Result<T, Box<dyn Error>>;

/// How long a spawned worker outlives its driver.
const ORPHAN_TIMEOUT: Duration = Duration::from_secs(10);

static CANCELS_ON_SIGNALS: AtomicBool = AtomicBool::new(false);

/// Makes a later [`run`] cancel its job and remove the output on Ctrl-C, `SIGTERM` and a hangup. The exit
/// status is then 128 plus the signal's number. The handlers stay for the life of the process.
///
/// Without this, a signal ends the program as usual, and the next run removes its leftovers.
pub fn cancel_on_signals() {
    CANCELS_ON_SIGNALS.store(true, Relaxed);
}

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
    error.downcast_ref().map_or(ExitCode::FAILURE, |it: &Interrupted| it.exit_code().into())
}

#[inline]
fn run_job(arguments: &Arguments, name: &str, jobs: &Jobs) -> Fallible {
    let output = arguments.output.as_deref().ok_or("the output is missing")?;
    let security = arguments.access.security()?;
    let replaced = takeover::check_output(output, arguments.overwrite, &security)?;
    let _pinned = PinnedObjects::begin();
    let inputs: Vec<&[u8]> = arguments.input.iter().map(|input| input.as_bytes()).collect();
    let listing = upstream::list(&inputs, None)?;
    let (warnings, inherited) = upstream::check(&listing, output, arguments.allow_partial)?;
    let files = crate::input::inspect(listing.files)?;
    for warning in warnings {
        eprintln!("warning: {warning}");
    }
    takeover::check_not_input(&replaced, &mut files.iter().map(|file| &*file.name))?;
    let maps = plan(&files, SPLIT_BYTES);
    let application = Application::Own { name: name.to_owned(), parameters: Vec::new() };
    let description = Description::new(application, maps, arguments.reduces, output);
    let description = match arguments.coordinator {
        Some(_) => description.with_job_commit(inherited),
        None => description.with_inherited(inherited),
    };
    let progress = Arc::new(Progress::default());
    let shared = Arc::clone(&progress);
    let listen = || Interrupt::listen(GRACE_PERIOD, move || shared.cancelled.store(true, Relaxed));
    let interrupt = CANCELS_ON_SIGNALS.load(Relaxed).then(listen).transpose()?;
    let result = match arguments.coordinator.is_some() || arguments.processes.is_some() {
        true => run_on_workers(arguments, description, output, interrupt.as_ref()),
        false => run_on_threads(arguments, description, output, jobs, &progress),
    };
    match (result, interrupt.and_then(|interrupt| interrupt.caught())) {
        (Err(error), Some(interrupted)) => {
            if matches!(error.downcast_ref(), Some(remote::RunError::Unknown { .. })) {
                eprintln!("warning: {error}");
            }
            Err(interrupted.into())
        }
        (result, _) => result,
    }
}

#[inline]
fn run_on_threads(
    arguments: &Arguments,
    description: Description,
    output: &Path,
    jobs: &Jobs,
    progress: &Progress,
) -> Fallible {
    let program = jobs.program(&description.application)?;
    let _views = keep_views_alive(&description.maps, true);
    let options = ThreadOptions {
        workers: thread::available_parallelism().map_or(1, |cores| cores.get() as u32),
        memory_bytes: MEMORY_BYTES,
        attempts: FAILURES_MAX,
        skip_bad_records: false,
    };
    let output = OwnedOutput::claim(description, output, claim_options(arguments))?;
    let summary = threads::run(&output, &*program, options, progress)?;
    summary.counters.iter().for_each(|(group, name, sum)| print_counter(group, name, sum));
    Ok(())
}

fn claim_options(arguments: &Arguments) -> ClaimOptions {
    ClaimOptions { overwrites: arguments.overwrite, ..ClaimOptions::default() }
}

fn print_counter(group: &str, name: &str, sum: i64) {
    if group != crate::streaming::COUNTER_GROUP {
        eprintln!("counter {group} {name} {sum}");
    }
}

/// Runs a job on a coordinator or on worker processes.
fn run_on_workers(
    arguments: &Arguments,
    description: Description,
    output: &Path,
    interrupt: Option<&Interrupt>,
) -> Fallible {
    let runtime = Runtime::new()?;
    let connect = |url| -> Fallible<Client> {
        let _context = runtime.enter();
        let client = Client::with_security(url, &arguments.access.security()?)?.on_delay(|url| {
            eprintln!("warning: the coordinator at {url} is not answering; still trying");
        });
        Ok(client.on_wait(|reason| eprintln!("warning: {reason}")))
    };
    let client = arguments.coordinator.as_deref().map(connect).transpose()?;
    let job = RemoteJob {
        views: keep_views_alive(&description.maps, true),
        output: Arc::new(OwnedOutput::claim(
            description.into_sampled(arguments.coordinator.is_some())?,
            output,
            claim_options(arguments),
        )?),
        options: SubmitOptions { name: version::program_name(), ..SubmitOptions::default() },
    };
    let cancel = async {
        match interrupt {
            Some(interrupt) => interrupt.arrived().await,
            None => std::future::pending().await,
        }
    };
    let finish = match &client {
        Some(client) => runtime.block_on(job.run(client, false, cancel, |_| {}))?,
        None => {
            let workers = arguments.processes.unwrap_or(1);
            let command = |url: &str, dir: &Path| worker_command(arguments, url, dir);
            runtime.block_on(job.run_in_processes(workers, command, cancel, |_| {}))?
        }
    };
    if let Finish::Complete(Some(status)) = finish {
        status.counters.iter().for_each(|it| print_counter(&it.group, &it.name, it.sum));
    }
    Ok(())
}

/// Returns the command that runs this program as a worker.
fn worker_command(arguments: &Arguments, url: &str, dir: &Path) -> std::io::Result<Command> {
    let mut command = Command::new(env::current_exe()?);
    command.args(["worker", "--give-up", &ORPHAN_TIMEOUT.as_secs().to_string(), url]).arg(dir);
    command.args(arguments.job_version.as_ref().map(|version| format!("--job-version={version}")));
    Ok(command)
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
