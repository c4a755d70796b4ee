//! Execution of a job on this process's threads.

use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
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

/// Runs a job with its temporary files in `work`, and settles its output.
///
/// # Errors
/// Fails if the job does, or its output cannot be completed.
pub fn run(
    output: &OwnedOutput,
    program: &dyn Program,
    options: ThreadOptions,
    work: &WorkDir,
    progress: &Progress,
) -> io::Result<Summary> {
    let description = output.description();
    settled(output, || {
        work.create()?;
        let job = LocalJob {
            program,
            maps: &description.maps,
            reduces: description.reduces,
            workers: options.workers,
            memory_bytes: options.memory_bytes,
            skip_bad_records: options.skip_bad_records,
            output: description.output(),
            work: work.path(),
        };
        let destination = description.fenced_destination()?.for_sole_writer();
        let (names, attempts) = (description.names(), options.attempts);
        let summary = local::run_into(&job, destination.clone(), names, attempts, progress);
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
    let (description, file) = (output.description(), output.work_dir());
    settled(output, || {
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

/// A directory for temporary files. Dropping it removes them, unless they are to be kept.
#[derive(Debug)]
pub struct WorkDir {
    path: PathBuf,
    is_new: bool,
    is_kept: bool,
}

impl WorkDir {
    /// Chooses the directory, which may already have other files.
    pub fn new(path: PathBuf, is_kept: bool) -> Self {
        Self { is_new: !path.is_dir(), path, is_kept }
    }

    /// Returns the directory's path.
    pub fn path(&self) -> &Path {
        &self.path
    }

    pub(super) fn create(&self) -> io::Result<()> {
        // It may be in the shared temporary directory, so only the owner gets access.
        let created = self.path.parent().map_or(Ok(()), fs::create_dir_all);
        created
            .and_then(|()| fs::DirBuilder::new().recursive(true).mode(0o700).create(&self.path))
            .map_err(|error| {
                io::Error::other(format!("cannot create {}: {error}", self.path.escaped()))
            })
    }
}

impl Drop for WorkDir {
    /// Best effort: leftovers do not affect the output.
    fn drop(&mut self) {
        if self.is_kept {
            return;
        }
        if self.is_new {
            let _ = local::clear(&self.path);
        }
        for entry in fs::read_dir(&self.path).into_iter().flatten().flatten() {
            let name = entry.file_name();
            let name = name.to_string_lossy();
            if name.starts_with("work-") {
                let _ = fs::remove_dir_all(entry.path());
            } else if ["map-", "reduce-", "combine-", "skipped-"]
                .iter()
                .any(|it| name.starts_with(it))
            {
                let _ = fs::remove_file(entry.path());
            }
        }
    }
}
