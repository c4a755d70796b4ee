//! The plan of a `kontiki mr run` job, shared by local and remote execution.

use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;

use anyhow::{Context, Result};
use kontiki_mapreduce::input::{InputFile, MapTask};
use kontiki_mapreduce::job::spec::Application;
use kontiki_mapreduce::output::names::Names;
use kontiki_mapreduce::storage::objects::{ObjectUrl, is_url};
use kontiki_mapreduce::storage::store::ViewKeepAlive;
use kontiki_mapreduce::table::collect_bad_rows;

use super::RunArgs;
use super::output_lock::{self, OutputLock};

/// A validated job, split into tasks.
pub(super) struct Plan {
    pub(super) files: Vec<InputFile>,
    pub(super) tasks: Vec<MapTask>,
    pub(super) reduces: u32,
    pub(super) application: Application,
    /// The lock on the output directory, once that exists.
    pub(super) lock: Option<OutputLock>,
    /// The naming scheme of the output files.
    pub(super) names: Names,
    pub(super) output: PathBuf,
    /// Keeps the input stores' views alive until the job ends.
    pub(super) _views: ViewKeepAlive,
}

impl Plan {
    /// Returns the number of output files.
    pub(super) fn output_count(&self) -> u32 {
        if self.reduces == 0 { self.tasks.len() as u32 } else { self.reduces }
    }

    /// Marks the output as complete. Must be called before success is reported.
    pub(super) fn mark_complete(&self) -> Result<()> {
        if let Application::Table(query) = &self.application {
            collect_bad_rows(&self.output).context("cannot write the bad rows")?;
            query.schema().write(&self.output).context("cannot write the column names")?;
        }
        if self.names == Names::Hadoop {
            self.write_success_marker()
                .with_context(|| format!("cannot write {}", output_lock::SUCCESS))?;
        }
        // Without the marker, a run after a crash would treat the output as leftovers. That does
        // not justify failing a finished job.
        if let Some(Err(error)) = self.lock.as_ref().map(OutputLock::mark_complete) {
            eprintln!("warning: cannot mark the output directory as complete: {error}");
        }
        Ok(())
    }

    /// Writes the empty `_SUCCESS` file that marks Hadoop-style output as complete.
    fn write_success_marker(&self) -> std::io::Result<()> {
        let path = self.output.join(output_lock::SUCCESS);
        if is_url(self.output.as_os_str().as_bytes()) {
            return ObjectUrl::parse(path.as_os_str().as_bytes())?.write("");
        }
        fs::write(path, "")
    }
}

/// Returns the work directory: `--work`, or a directory inside the output, or, for a URL output,
/// inside the system's temporary directory.
pub(super) fn work_dir(args: &RunArgs) -> PathBuf {
    if let Some(work) = &args.work {
        return work.clone();
    }
    if is_url(args.output.as_os_str().as_bytes()) {
        return std::env::temp_dir().join(format!("kontiki-mr-{}", std::process::id()));
    }
    args.output.join("_work")
}
