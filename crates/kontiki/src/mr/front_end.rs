//! The interface for alternative front ends, such as `mr streaming`, whose jobs `mr run` executes.

use std::fmt::Debug;

use anyhow::Result;
use kontiki_mapreduce::input::InputFile;
use kontiki_mapreduce::local::Summary;
use kontiki_mapreduce::rpc::proto::JobStatus;
use kontiki_mapreduce::streaming::Commands;

/// The statistics of a finished job.
pub(super) enum JobStats<'a> {
    /// From a job that ran in this process.
    Local(&'a Summary),
    /// From a job that a coordinator ran.
    Cluster(&'a JobStatus),
}

/// A streaming job defined by another front end.
pub(super) trait FrontEndJob: Debug {
    fn commands(&self) -> &Commands;

    /// Returns the number of lines per map task, if the input is not split by size.
    fn lines_per_task(&self) -> Option<usize>;

    /// Returns whether map tasks and reduce tasks may get backup attempts.
    fn backups(&self) -> [bool; 2];

    /// Checks that the job may read these files.
    fn check(&self, files: &[InputFile]) -> Result<()>;

    /// Reports the job's statistics in the front end's format.
    fn report_stats(&self, stats: JobStats<'_>);
}
