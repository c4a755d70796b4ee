//! The plan of a `kontiki mr run` job, shared by local and remote execution.

use std::os::unix::ffi::OsStrExt;

use kontiki_mapreduce::driver::ownership::OwnedOutput;
use kontiki_mapreduce::driver::threads::WorkDir;
use kontiki_mapreduce::input::InputFile;
use kontiki_mapreduce::job::description::Description;
use kontiki_mapreduce::storage::objects::is_url;
use kontiki_mapreduce::storage::store::ViewKeepAlive;

use super::RunArgs;

/// A validated job, split into tasks.
pub(super) struct Plan {
    /// The input of a sequential run.
    pub(super) files: Vec<InputFile>,
    pub(super) description: Description,
    /// Keeps the input stores' views alive until the job ends.
    pub(super) views: ViewKeepAlive,
}

/// Returns the work directory. One that the user wants to keep has a predictable name: inside the output,
/// or, for a URL output, inside the system's temporary directory.
pub(super) fn work_dir(args: &RunArgs, output: &OwnedOutput) -> WorkDir {
    let path = match &args.work {
        Some(work) => work.clone(),
        None if !args.keep_work => output.work_dir(),
        None if is_url(args.output.as_os_str().as_bytes()) => {
            std::env::temp_dir().join(format!("kontiki-mr-{}", std::process::id()))
        }
        None => args.output.join("_work"),
    };
    WorkDir::new(path, args.keep_work)
}

/// Returns the number of local threads or worker processes.
pub(super) fn worker_count(args: &RunArgs) -> u32 {
    let cores = || std::thread::available_parallelism().map_or(1, |cores| cores.get() as u32);
    args.workers.unwrap_or_else(cores)
}
