//! Type-erased jobs, which let a worker run any job through one interface.

use std::ops::Range;
use std::path::Path;

use super::{Attempt, MapOutput, Monitor, ReduceOutput, ReduceTask, map, reduce, sequential};
use crate::api::Job;
use crate::error::TaskError;
use crate::input::{InputFile, MapTask};
use crate::shuffle::Fetch;

/// The object-safe interface for running a job's tasks.
pub trait Program: Send + Sync {
    /// Runs one attempt of a map task. Blocking: call it from a dedicated thread.
    ///
    /// # Errors
    /// See [`TaskError`]. A failed attempt leaves nothing in its directory.
    fn map(
        &self,
        task: &MapTask,
        attempt: &Attempt,
        monitor: &dyn Monitor,
    ) -> Result<MapOutput, TaskError>;

    /// Returns the file name under which a map-only task's output is committed, if it is not the
    /// job's name for output `task`.
    fn output_name(&self, _task: u32, _output: &MapOutput) -> Option<String> {
        None
    }

    /// Runs the mapper on only the given range of a task's records, minus those that the attempt
    /// skips, and discards the output. Used to find a bad record. Blocking.
    ///
    /// # Errors
    /// Same as [`Program::map`].
    fn probe(
        &self,
        task: &MapTask,
        records: Range<u64>,
        attempt: &Attempt,
        monitor: &dyn Monitor,
    ) -> Result<(), TaskError>;

    /// Runs one attempt of a reduce task over the output of all map tasks. Blocking.
    ///
    /// # Errors
    /// See [`TaskError`]. [`TaskError::lost_map`] identifies a map task that must be re-executed.
    fn reduce(
        &self,
        task: ReduceTask,
        fetch: &dyn Fetch,
        attempt: &Attempt,
        monitor: &dyn Monitor,
    ) -> Result<ReduceOutput, TaskError>;

    /// Runs the whole job in memory on one thread, and writes the file `output`. This reference
    /// implementation uses no splits, combiner, shuffle files or memory budget.
    ///
    /// # Errors
    /// See [`TaskError`].
    fn sequential(&self, files: &[InputFile], output: &Path) -> Result<(), TaskError>;

    /// Runs a map-only job sequentially, and writes the mapper's output in input order.
    ///
    /// # Errors
    /// See [`TaskError`].
    fn sequential_maps(&self, files: &[InputFile], output: &Path) -> Result<(), TaskError>;
}

/// The monomorphized program of a [`Job`].
#[derive(Debug, Clone, Copy)]
pub struct Compiled<J>(pub J);

impl<J: Job> Program for Compiled<J> {
    fn map(
        &self,
        task: &MapTask,
        attempt: &Attempt,
        monitor: &dyn Monitor,
    ) -> Result<MapOutput, TaskError> {
        map::run(&self.0, task, attempt, monitor)
    }

    fn probe(
        &self,
        task: &MapTask,
        records: Range<u64>,
        attempt: &Attempt,
        monitor: &dyn Monitor,
    ) -> Result<(), TaskError> {
        map::probe(&self.0, task, records, attempt, monitor)
    }

    fn reduce(
        &self,
        task: ReduceTask,
        fetch: &dyn Fetch,
        attempt: &Attempt,
        monitor: &dyn Monitor,
    ) -> Result<ReduceOutput, TaskError> {
        reduce::run(&self.0, task, fetch, attempt, monitor)
    }

    fn sequential(&self, files: &[InputFile], output: &Path) -> Result<(), TaskError> {
        sequential::run(&self.0, files, output)
    }

    fn sequential_maps(&self, files: &[InputFile], output: &Path) -> Result<(), TaskError> {
        sequential::run_maps(&self.0, files, output)
    }
}
