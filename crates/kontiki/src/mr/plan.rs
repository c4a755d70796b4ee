//! The plan of a `kontiki mr run` job, shared by local and remote execution.

use std::os::unix::ffi::OsStrExt;

use anyhow::Result;
use kontiki_mapreduce::driver::ownership::{ClaimOptions, OwnedOutput};
use kontiki_mapreduce::input::InputFile;
use kontiki_mapreduce::job::description::Description;
use kontiki_mapreduce::storage::store::ViewKeepAlive;
use kontiki_objects::is_url;
use kontiki_platform::names::FileName;

use super::RunArgs;

/// A validated job, split into tasks.
pub(super) struct JobPlan {
    /// The input of a sequential run.
    pub(super) files: Vec<InputFile>,
    pub(super) description: Description,
    /// Keeps the input stores' views alive until the job ends.
    pub(super) views: ViewKeepAlive,
}

/// Claims the job's output.
pub(super) fn claim(args: &RunArgs, description: Description) -> Result<OwnedOutput> {
    let options = ClaimOptions {
        overwrites: args.overwrite,
        is_sequential: args.sequential,
        work: args.work.clone(),
        keeps_work: args.keep_work,
    };
    let output = OwnedOutput::claim(description, &args.output, options)?;
    // If this fails, so does the job.
    if args.keep_work
        && is_url(output.description().output().as_os_str().as_bytes())
        && let Ok(dir) = output.create_work_dir()
    {
        eprintln!("the temporary files are kept in {}", dir.escaped());
    }
    Ok(output)
}

/// Returns the number of local threads or worker processes.
pub(super) fn worker_count(args: &RunArgs) -> u32 {
    let cores = || std::thread::available_parallelism().map_or(1, |cores| cores.get() as u32);
    args.workers.unwrap_or_else(cores)
}
