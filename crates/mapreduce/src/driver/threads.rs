//! Execution of a job on this process's threads.

use std::path::Path;
use std::{fs, io};

use kontiki_platform::names::FileName;
use kontiki_schedule::driver::Ending;

use super::ownership::OwnedOutput;
use crate::error::FenceLost;
use crate::local::{self, LocalJob, Progress, Summary};
use crate::task::Program;

/// The settings of a job on threads.
#[derive(Clone, Copy, Debug)]
pub struct ThreadOptions {
    /// The number of threads.
    pub workers: u32,
    /// The memory budget of each thread.
    pub memory_bytes: u64,
    /// The number of failures of one task that fails the job.
    pub attempts: u32,
    /// Whether to skip records on which user code fails repeatedly.
    pub skip_bad_records: bool,
}

/// Runs a job, and settles its output.
///
/// # Errors
/// Fails if the job does, or its output cannot be completed.
pub fn run(
    output: &OwnedOutput,
    program: &dyn Program,
    options: ThreadOptions,
    progress: &Progress,
) -> io::Result<Summary> {
    let description = output.description();
    settled(output, || {
        let work = output.create_work_dir()?;
        let job = LocalJob {
            program,
            maps: &description.maps,
            reduces: description.reduces,
            workers: options.workers,
            memory_bytes: options.memory_bytes,
            skip_bad_records: options.skip_bad_records,
            output: description.output(),
            work: &work,
        };
        let destination = description.fenced_destination()?;
        let (names, attempts) = (description.names(), options.attempts);
        let check_claim = || description.check_claim();
        let summary =
            local::run_into(&job, destination.clone(), &check_claim, names, attempts, progress);
        let summary = summary.map_err(io::Error::other)?;
        for file in &summary.skipped {
            let name = file.file_name().unwrap_or_default().to_string_lossy();
            let failed =
                |error| io::Error::other(format!("cannot keep {}: {error}", file.escaped()));
            destination.add(file, &name).map_err(failed)?;
        }
        Ok(summary)
    })
}

/// Runs a job as one task, whose result `run` writes to the given file, and settles its output. That
/// must be a directory.
///
/// # Errors
/// Fails if the job does, or its output cannot be completed.
pub fn run_sequentially(
    output: &OwnedOutput,
    run: impl FnOnce(&Path) -> io::Result<()>,
) -> io::Result<()> {
    let description = output.description();
    settled(output, || {
        let file = output.create_work_dir()?.join("output");
        run(&file)?;
        fs::File::open(&file)?.sync_all()?;
        let name = description.names().file_name(0);
        description.fenced_destination()?.prepare(&file, 0, name)?.commit().map(drop)
    })
}

/// Runs a local job, and then completes or deletes its output.
fn settled<T>(output: &OwnedOutput, run: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    let result = run();
    match output.settle(if result.is_ok() { Ending::Done } else { Ending::Failed }) {
        Err(error) if result.is_ok() || FenceLost::is(&error) => Err(error),
        _ => result,
    }
}
