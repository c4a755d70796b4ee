//! The job that runs an [`Aggregation`].
//!
//! The mapper builds a group key from each row's cells and a tally for each aggregate. The combiner
//! and the reducer merge the tallies.

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::groups::GroupMapper;
use super::keys::{GroupPartition, cells_before_suffix};
use super::query::{Aggregation, Function, Query};
use super::rescan::Rescanner;
use super::results::{ResultReducer, TallyCombiner};
use crate::api::Job;
use crate::error::TaskError;
use crate::input::{InputFiles, plan};
use crate::input_plan::{InputError, InputFile, MapTask, Part};
use crate::shuffle::Fetch;
use crate::table::bad_rows::BadRowFile;
use crate::table::cells::evidence::ColumnEvidence;
use crate::table::conventions;
use crate::table::layout::names_match;
use crate::table::mapper::Rows;
use crate::table::options::{DecimalMark, ReadOptions, TableOptions, ValueType};
use crate::table::parser::Projection;
use crate::table::schema::Schema;
use crate::table::tables::Tables;
use crate::table::unreadable;
use crate::task::{Attempt, Compiled, MapOutput, Monitor, Program, ReduceOutput, ReduceTask};

/// A planned aggregation job: the query and the layouts of its input files.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueryJob {
    #[serde(rename = "question")]
    aggregation: Aggregation,
    tables: Tables,
}

impl QueryJob {
    /// Plans a job that runs `query` over `files` with `reduces` reduce tasks. Aligns the splits
    /// in `tasks` to row boundaries.
    ///
    /// # Errors
    /// Fails if a file cannot be read or lacks a requested column.
    pub fn plan(
        query: &Query,
        hints: &TableOptions,
        files: &[InputFile],
        tasks: &mut [MapTask],
        reduces: u32,
    ) -> Result<QueryJob, InputError> {
        Self::plan_aggregation(&query.clone().into(), &hints.clone().into(), files, tasks, reduces)
    }

    /// Like [`QueryJob::plan`], for several aggregates and all options.
    ///
    /// # Errors
    /// Also fails if there is no aggregate, or a ranking has several reduce tasks.
    pub fn plan_aggregation(
        aggregation: &Aggregation,
        options: &ReadOptions,
        files: &[InputFile],
        tasks: &mut [MapTask],
        reduces: u32,
    ) -> Result<QueryJob, InputError> {
        if aggregation.aggregates.is_empty() || aggregation.top.is_some() && reduces > 1 {
            let message = "a query needs an aggregate, and a ranking needs a single reduce task";
            return Err(unreadable(b"the input", io::Error::other(message)));
        }
        let mut projection = Projection::new(Some(&aggregation.columns()), options.clone());
        projection.is_aggregated = true;
        for (aggregate, column) in aggregation.with_indexes() {
            match aggregate.function() {
                Function::Count => {}
                Function::Sum | Function::Average => projection.typed.push((column, false)),
                Function::Minimum | Function::Maximum => projection.typed.push((column, true)),
            }
        }
        let tables = Tables::plan(projection, files, tasks)?;
        Ok(QueryJob { aggregation: aggregation.clone(), tables })
    }

    /// Returns the number of leading columns that name a row's group.
    pub(crate) fn group_columns(&self) -> usize {
        self.aggregation.by.len()
    }

    /// Returns the layouts of the input.
    pub fn tables(&self) -> &Tables {
        &self.tables
    }

    /// Returns the schema of the output. The aggregates have names such as `sum_amount`.
    pub fn schema(&self) -> Schema {
        let Self { aggregation, tables } = self;
        let options = &tables.projection.options;
        let has_no_header = options.basic.has_no_header
            || tables
                .layouts
                .iter()
                .any(|layout| layout.cells().is_some_and(|cells| cells.is_bare));
        let name = |index: usize| {
            let in_header = tables.column_names().and_then(|names| names.get(index));
            let name = in_header.filter(|name| !name.is_empty());
            match (name, tables.projection.columns.get(index)) {
                (Some(name), _) => name.clone(),
                (None, Some(position)) if has_no_header => {
                    format!("column_{position}")
                }
                (None, requested) => requested.cloned().unwrap_or_default(),
            }
        };
        let results =
            aggregation.with_indexes().map(|(aggregate, index)| match aggregate.column() {
                Some(_) => format!("{}_{}", aggregate.label(), name(index)),
                None => aggregate.label().to_owned(),
            });
        let mut columns: Vec<String> = Vec::new();
        for mut column in (0..aggregation.by.len()).map(name).chain(results) {
            while columns.iter().any(|other| names_match(other, &column)) {
                column.push_str("_2");
            }
            columns.push(column);
        }
        let sort_columns = if aggregation.top.is_some() { 0 } else { aggregation.by.len() };
        Schema { columns, sort_columns, conventions: self.conventions() }
    }

    /// Returns the conventions of the output's columns. Groups and dates are copied from the
    /// input, while computed numbers always have a decimal point.
    fn conventions(&self) -> Vec<ColumnEvidence> {
        let options = &self.tables.projection.options;
        let copied = |column| conventions::common(&self.tables.layouts, column, options);
        let (point, value_type) = (Some(DecimalMark::Point), options.value_type);
        let results = self.aggregation.with_indexes().map(|(aggregate, column)| {
            let is_compared = matches!(aggregate.function(), Function::Minimum | Function::Maximum);
            let mut result = ColumnEvidence::default();
            if is_compared {
                result = ColumnEvidence { value_type, ..copied(column) };
            }
            if result.value_type != Some(ValueType::Text) {
                result.mark = point;
            }
            result
        });
        (0..self.aggregation.by.len()).map(copied).chain(results).collect()
    }

    /// Calls `run` with the program for an attempt that reads `parts`, and writes its bad rows to
    /// `bad_rows`.
    fn with_program<T>(
        &self,
        files: Option<&InputFiles>,
        parts: &[Part],
        bad_rows: &Arc<BadRowFile>,
        run: impl FnOnce(&Compiled<AggregateJob<'_>>) -> Result<T, TaskError>,
    ) -> Result<T, TaskError> {
        let default_files = InputFiles::default();
        let files = files.unwrap_or(&default_files);
        let job = AggregateJob { query: self, files, parts, bad_rows };
        run(&Compiled(job)).map_err(as_input_error)
    }

    fn run_sequentially(
        &self,
        files: &[InputFile],
        run: impl FnOnce(&Compiled<AggregateJob<'_>>) -> Result<(), TaskError>,
    ) -> Result<(), TaskError> {
        let parts: Vec<Part> =
            plan(files, u64::MAX / 2).into_iter().flat_map(|task| task.parts).collect();
        self.with_program(None, &parts, &no_bad_rows(), run)
    }
}

/// Converts a user code error into an input error, since a malformed table is not user code's
/// fault. Its message starts with the name of the table or column.
fn as_input_error(error: TaskError) -> TaskError {
    let TaskError::User { message, .. } = error else { return error };
    let (path, message) = message.split_once(": ").unwrap_or(("the input", &message));
    TaskError::Input { path: path.to_owned(), source: io::Error::other(message.to_owned()) }
}

fn no_bad_rows() -> Arc<BadRowFile> {
    Arc::new(BadRowFile::new(PathBuf::new(), 0))
}

/// The `Job` implementation of an aggregation.
struct AggregateJob<'a> {
    query: &'a QueryJob,
    files: &'a InputFiles,
    parts: &'a [Part],
    bad_rows: &'a Arc<BadRowFile>,
}

impl<'a> Job for AggregateJob<'a> {
    type Mapper = Rows<GroupMapper<'a>>;
    type Combiner = TallyCombiner;
    type Reducer = ResultReducer<'a>;
    type Partition = GroupPartition;

    fn mapper(&self) -> Self::Mapper {
        let QueryJob { aggregation, tables } = self.query;
        let rescanner = Rescanner::new(tables, self.files, self.parts);
        let groups = GroupMapper::new(aggregation, tables, rescanner, Arc::clone(self.bad_rows));
        Rows::new(Arc::new(tables.clone()), groups).with_bad_rows(Arc::clone(self.bad_rows))
    }

    fn combiner(&self) -> Option<TallyCombiner> {
        Some(TallyCombiner::new(&self.query.aggregation))
    }

    fn reducer(&self) -> ResultReducer<'a> {
        let QueryJob { aggregation, tables } = self.query;
        ResultReducer::new(aggregation, tables.projection.options.bad_rows_max)
    }

    fn partition(&self) -> GroupPartition {
        GroupPartition { cells: cells_before_suffix(&self.query.aggregation) }
    }
}

impl Program for QueryJob {
    fn map(
        &self,
        task: &MapTask,
        attempt: &Attempt,
        monitor: &dyn Monitor,
    ) -> Result<MapOutput, TaskError> {
        let path =
            attempt.work_dir.join(format!("skipped-{}-{:016x}", task.number, attempt.attempt));
        let bad_rows = Arc::new(BadRowFile::new(path, self.tables.projection.options.bad_rows_max));
        let result = self.with_program(monitor.input_files(), &task.parts, &bad_rows, |program| {
            program.map(task, attempt, monitor)
        });
        let skipped = bad_rows.finish(result.is_ok());
        result.map(|output| MapOutput { skipped: skipped.or(output.skipped), ..output })
    }

    fn probe(
        &self,
        task: &MapTask,
        records: Range<u64>,
        attempt: &Attempt,
        monitor: &dyn Monitor,
    ) -> Result<(), TaskError> {
        self.with_program(monitor.input_files(), &task.parts, &no_bad_rows(), |program| {
            program.probe(task, records, attempt, monitor)
        })
    }

    fn reduce(
        &self,
        task: ReduceTask,
        fetch: &dyn Fetch,
        attempt: &Attempt,
        monitor: &dyn Monitor,
    ) -> Result<ReduceOutput, TaskError> {
        self.with_program(None, &[], &no_bad_rows(), |program| {
            program.reduce(task, fetch, attempt, monitor)
        })
    }

    fn sequential(&self, files: &[InputFile], output: &Path) -> Result<(), TaskError> {
        self.run_sequentially(files, |program| program.sequential(files, output))
    }

    fn sequential_maps(&self, files: &[InputFile], output: &Path) -> Result<(), TaskError> {
        self.run_sequentially(files, |program| program.sequential_maps(files, output))
    }
}
