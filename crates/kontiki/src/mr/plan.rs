//! The plan of a `kontiki mr run` job, shared by local and remote execution.

use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;

use anyhow::{Context, Result};
use kontiki_mapreduce::input::{InputFile, MapTask};
use kontiki_mapreduce::job::spec::Application;
use kontiki_mapreduce::output::descriptor::{self, Content, Inherited};
use kontiki_mapreduce::output::names::Names;
use kontiki_mapreduce::storage::objects::{ObjectUrl, is_url};
use kontiki_mapreduce::storage::store::ViewKeepAlive;
use kontiki_mapreduce::table::{SCHEMA_FILE, collect_bad_rows};

use super::RunArgs;
use super::output_lock::{self, OutputLock};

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
    pub(super) _views: ViewKeepAlive,
}

impl Plan {
    /// Returns the number of output files.
    pub(super) fn output_count(&self) -> u32 {
        if self.reduces == 0 { self.tasks.len() as u32 } else { self.reduces }
    }

    fn content(&self) -> Content {
        match self.application {
            Application::WordCount | Application::Top { .. } => Content::WordCounts,
            Application::Indexer => Content::Index,
            Application::Table(_) => Content::Table,
            _ => Content::Lines,
        }
    }

    /// Marks the output as unfinished. Must be called before any task runs.
    pub(super) fn mark_unfinished(&self) -> Result<()> {
        descriptor::begin(&self.output, self.content(), &self.inherited)
            .with_context(|| format!("cannot write to the output {}", self.output.display()))?;
        // The lock records a remote job, whose result is kept even if this process is killed.
        if self.lock.is_some() { self.write_schema() } else { Ok(()) }
    }

    /// Removes the files of [`Plan::mark_unfinished`] after a failure. Best effort.
    pub(super) fn discard_description(&self) {
        if self.lock.is_some() {
            let _ = fs::remove_file(self.output.join(SCHEMA_FILE));
        }
        descriptor::discard(&self.output);
    }

    fn write_schema(&self) -> Result<()> {
        let Application::Table(query) = &self.application else { return Ok(()) };
        query.schema().write(&self.output).context("cannot write the column names")
    }

    /// Marks the output as complete. Must be called before success is reported.
    pub(super) fn mark_complete(&self) -> Result<()> {
        if let Application::Table(_) = &self.application {
            collect_bad_rows(&self.output).context("cannot write the bad rows")?;
        }
        if self.lock.is_none() {
            self.write_schema()?;
        }
        descriptor::finish(&self.output, self.content(), &self.inherited)
            .context("cannot mark the output as complete")?;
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
