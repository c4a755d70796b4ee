//! The aggregation job for a [`Query`].
//!
//! The mapper builds a group key from each row's cells and a [`Tally`] from its number, and the
//! combiner and the reducer merge the tallies. A key starts with a tag byte: [`GROUP_TAG`], or
//! [`EVIDENCE_TAG`], which sorts first because the reducer needs it before any group.

use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::evidence::Evidence;
use super::groups::{CELL_END, EVIDENCE_TAG, GROUP_TAG, GroupMapper};
use super::mapper::Rows;
use super::tables::Tables;
use super::tally::Tally;
use super::{DecimalMark, Function, Query, TableOptions};
use crate::api::{Accumulator, Combiner, HashPartition, Job, Output, Partition, Reducer, Values};
use crate::error::TaskError;
use crate::input_plan::{InputError, InputFile, MapTask};
use crate::shuffle::Fetch;
use crate::task::{Attempt, Compiled, MapOutput, Monitor, Program, ReduceOutput, ReduceTask};

/// A planned aggregation job: the query and the layouts of its input files.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueryJob {
    question: Query,
    /// The number of reduce tasks.
    reduces: u32,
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
        let tables = Tables::detect(Some(&query.columns()), hints, files, tasks)?;
        Ok(QueryJob { question: query.clone(), reduces, tables })
    }
}

/// The `Job` implementation of an aggregation.
#[derive(Debug, Clone)]
struct AggregateJob {
    query: Query,
    reduces: u32,
    tables: Arc<Tables>,
}

impl Job for AggregateJob {
    type Mapper = Rows<GroupMapper>;
    type Combiner = TallyCombiner;
    type Reducer = ResultReducer;
    type Partition = GroupPartition;

    fn mapper(&self) -> Rows<GroupMapper> {
        let AggregateJob { query, reduces, tables } = self;
        let groups = GroupMapper::new(query.clone(), tables.hints.decimal, *reduces);
        Rows::new(Arc::clone(tables), groups)
    }

    fn combiner(&self) -> Option<TallyCombiner> {
        Some(TallyCombiner(self.query.function))
    }

    fn reducer(&self) -> ResultReducer {
        let (function, decimal) = (self.query.function, self.tables.hints.decimal);
        ResultReducer { function, decimal, evidence: Evidence::default(), row: Vec::new() }
    }

    fn partition(&self) -> GroupPartition {
        GroupPartition
    }
}

/// A partitioner that hashes group keys, and sends evidence to the reduce task that its key names.
pub(super) struct GroupPartition;

impl Partition for GroupPartition {
    fn reduce_of(&self, key: &[u8], reduces: u32) -> u32 {
        match key.split_first() {
            Some((&EVIDENCE_TAG, reduce)) => reduce
                .first_chunk()
                .map_or(0, |reduce| u32::from_be_bytes(*reduce) % reduces.max(1)),
            _ => HashPartition.reduce_of(key, reduces),
        }
    }
}

/// A combiner that merges tallies and evidence.
pub(super) struct TallyCombiner(Function);

impl Combiner for TallyCombiner {
    #[inline]
    fn fold(&mut self, key: &[u8], accumulator: &mut Accumulator<'_>, value: &[u8]) {
        if key.first() == Some(&EVIDENCE_TAG) {
            if let (Some(mut total), Some(other)) =
                (Evidence::decode(accumulator.bytes()), Evidence::decode(value))
            {
                total.merge(other);
                accumulator.replace(&total.encode());
            }
        } else if let (Some(mut total), Some(other)) =
            (Tally::decode(accumulator.bytes()), Tally::decode(value))
        {
            total.add(&other, self.0);
            accumulator.bytes_mut().copy_from_slice(&total.encode());
        }
    }
}

/// A reducer that writes one row per group.
pub(super) struct ResultReducer {
    function: Function,
    decimal: Option<DecimalMark>,
    evidence: Evidence,
    row: Vec<u8>,
}

impl Reducer for ResultReducer {
    fn reduce(
        &mut self,
        key: &[u8],
        values: &mut Values<'_>,
        out: &mut Output<'_>,
    ) -> Result<(), TaskError> {
        let corrupt = || TaskError::user("corrupt partial aggregate");
        let Some((&GROUP_TAG, cells)) = key.split_first() else {
            while let Some(value) = values.next()? {
                self.evidence.merge(Evidence::decode(value).ok_or_else(corrupt)?);
            }
            return Ok(());
        };
        let separator = match self.decimal {
            Some(separator) => separator,
            None => self.evidence.infer_separator().map_err(TaskError::user)?,
        };
        let mut tally = Tally::empty();
        while let Some(value) = values.next()? {
            tally.add(&Tally::decode(value).ok_or_else(corrupt)?, self.function);
        }
        self.row.clear();
        write_cells(cells, &mut self.row);
        let result = tally.result(self.function, separator).map_err(TaskError::user)?;
        self.row.extend_from_slice(result.as_bytes());
        out.line(&self.row)
    }
}

/// Writes a group key's cells as CSV, each followed by a comma.
fn write_cells(mut key: &[u8], out: &mut Vec<u8>) {
    let mut cell = Vec::new();
    while let Some(zero) = memchr::memchr(0, key) {
        let (text, rest) = key.split_at_checked(zero).unwrap_or((key, b""));
        cell.extend_from_slice(text);
        let is_end = rest.starts_with(&CELL_END);
        key = rest.get(2..).unwrap_or_default();
        if !is_end {
            cell.push(0);
            continue;
        }
        if cell.iter().any(|byte| matches!(byte, b',' | b'"' | b'\n' | b'\r')) {
            out.push(b'"');
            for byte in &cell {
                out.extend(std::iter::repeat_n(*byte, if *byte == b'"' { 2 } else { 1 }));
            }
            out.push(b'"');
        } else {
            out.extend_from_slice(&cell);
        }
        out.push(b',');
        cell.clear();
    }
}

/// Converts a user code error into an input error, since a malformed table is not user code's
/// fault.
fn as_input_error(error: TaskError, path: impl FnOnce() -> String) -> TaskError {
    match error {
        TaskError::User { message, place, .. } => {
            let path = place.map_or_else(path, |place| place.file);
            TaskError::Input { path, source: io::Error::other(message) }
        }
        error => error,
    }
}

impl QueryJob {
    fn program(&self) -> Compiled<AggregateJob> {
        let QueryJob { question: query, reduces, tables } = self.clone();
        Compiled(AggregateJob { query, reduces, tables: Arc::new(tables) })
    }

    fn column_label(&self) -> String {
        self.question.of.as_ref().map_or("the input".into(), |column| format!("column `{column}`"))
    }
}

fn last_file(task: &MapTask) -> String {
    let name = task.parts.last().map(|part| part.name.as_slice()).unwrap_or_default();
    String::from_utf8_lossy(name).into_owned()
}

impl Program for QueryJob {
    fn map(
        &self,
        task: &MapTask,
        attempt: &Attempt,
        monitor: &dyn Monitor,
    ) -> Result<MapOutput, TaskError> {
        let result = self.program().map(task, attempt, monitor);
        result.map_err(|error| as_input_error(error, || last_file(task)))
    }

    fn probe(
        &self,
        task: &MapTask,
        records: Range<u64>,
        attempt: &Attempt,
        monitor: &dyn Monitor,
    ) -> Result<(), TaskError> {
        self.program().probe(task, records, attempt, monitor)
    }

    fn reduce(
        &self,
        task: ReduceTask,
        fetch: &dyn Fetch,
        attempt: &Attempt,
        monitor: &dyn Monitor,
    ) -> Result<ReduceOutput, TaskError> {
        let result = self.program().reduce(task, fetch, attempt, monitor);
        result.map_err(|error| as_input_error(error, || self.column_label()))
    }

    fn sequential(&self, files: &[InputFile], output: &Path) -> Result<(), TaskError> {
        let result = self.program().sequential(files, output);
        result.map_err(|error| as_input_error(error, || self.column_label()))
    }

    fn sequential_maps(&self, files: &[InputFile], output: &Path) -> Result<(), TaskError> {
        self.program().sequential_maps(files, output)
    }
}
