//! The plan of a `kontiki mr run` job, shared by local and remote execution.

use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;

use anyhow::{Context, Result};
use kontiki_mapreduce::input::{InputFile, MapTask};
use kontiki_mapreduce::job::completion::{complete, content_of};
use kontiki_mapreduce::job::spec::Application;
use kontiki_mapreduce::output::descriptor::{self, Inherited};
use kontiki_mapreduce::output::names::Names;
use kontiki_mapreduce::storage::objects::is_url;
use kontiki_mapreduce::storage::store::ViewKeepAlive;
use kontiki_mapreduce::table::{BAD_ROWS_FILE, SCHEMA_FILE};

use super::RunArgs;
use super::output_lock::OutputLock;

/// A validated job, split into tasks.
pub(super) struct Plan {
    pub(super) files: Vec<InputFile>,
    pub(super) tasks: Vec<MapTask>,
    pub(super) reduces: u32,
    pub(super) application: Application,
    pub(super) inherited: Inherited,
    /// The lock on the output directory, once that exists.
    pub(super) lock: Option<OutputLock>,
    /// The naming scheme of the output files.
    pub(super) names: Names,
    pub(super) output: PathBuf,
    /// Keeps the input stores' views alive until the job ends.
    pub(super) views: ViewKeepAlive,
    pub(super) is_detached: bool,
}

impl Plan {
    /// Returns the number of output files.
    pub(super) fn output_count(&self) -> u32 {
        if self.reduces == 0 { self.tasks.len() as u32 } else { self.reduces }
    }

    /// Leaves the output and the input's views to a job that outlives this process.
    pub(super) fn detach(&mut self) {
        self.is_detached = true;
        self.views.detach();
        self.lock.take().into_iter().for_each(OutputLock::detach);
    }

    /// Marks the output as unfinished. Must be called before any task runs.
    pub(super) fn mark_unfinished(&self) -> Result<()> {
        descriptor::begin(&self.output, content_of(&self.application), &self.inherited)
            .with_context(|| format!("cannot write to the output {}", self.output.display()))?;
        // The lock records a remote job, whose result is kept even if this process is killed.
        if self.lock.is_some() { self.write_schema() } else { Ok(()) }
    }

    /// Removes the files that describe the output, after a failure. Best effort.
    pub(super) fn discard_description(&self) {
        if self.lock.is_some() {
            for name in [SCHEMA_FILE, BAD_ROWS_FILE] {
                let _ = fs::remove_file(self.output.join(name));
            }
        }
        descriptor::discard(&self.output);
    }

    fn write_schema(&self) -> Result<()> {
        let Application::Table(query) = &self.application else { return Ok(()) };
        query.schema().write(&self.output).context("cannot write the column names")
    }

    /// Marks the output as complete. Must be called before success is reported.
    pub(super) fn mark_complete(&self) -> Result<()> {
        complete(&self.output, &self.application, self.names, &self.inherited)
            .context("cannot mark the output as complete")?;
        // Without the marker, a run after a crash would treat the output as leftovers. That does
        // not justify failing a finished job.
        if let Some(Err(error)) = self.lock.as_ref().map(OutputLock::mark_complete) {
            eprintln!("warning: cannot mark the output directory as complete: {error}");
        }
        Ok(())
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
