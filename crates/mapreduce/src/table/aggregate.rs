//! The aggregation job for a [`Question`].
//!
//! The mapper builds a group key from each row's cells and a [`Tally`] from its number, and the
//! combiner and the reducer merge the tallies. A key starts with a tag byte: [`GROUP`], or
//! [`EVIDENCE`], which sorts first because the reducer needs it before any group.

use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::evidence::Evidence;
use super::groups::{CELL_END, EVIDENCE, GROUP, Groups};
use super::mapper::Rows;
use super::tables::Tables;
use super::tally::Tally;
use super::{Function, Hints, Mark, Question};
use crate::api::{Combiner, HashPartition, Held, Job, Output, Partition, Reducer, Values};
use crate::error::TaskError;
use crate::input_plan::{InputError, InputFile, MapTask};
use crate::shuffle::Fetch;
use crate::task::{Attempt, Compiled, MapOutput, Monitor, Program, ReduceOutput, ReduceTask};

/// A planned aggregation job: the query and the layouts of its input files.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Answer {
    question: Question,
    /// The number of reduce tasks.
    reduces: u32,
    tables: Tables,
}

impl Answer {
    /// Plans a job that runs `query` over `files` with `reduces` reduce tasks. Aligns the splits
    /// in `tasks` to row boundaries.
    ///
    /// # Errors
    /// Fails if a file cannot be read or lacks a requested column.
    pub fn plan(
        query: &Question,
        hints: &Hints,
        files: &[InputFile],
        tasks: &mut [MapTask],
        reduces: u32,
    ) -> Result<Answer, InputError> {
        let tables = Tables::of(Some(&query.columns()), hints, files, tasks)?;
        Ok(Answer { question: query.clone(), reduces, tables })
    }
}

/// The `Job` implementation of an aggregation.
#[derive(Debug, Clone)]
struct AggregateJob {
    question: Question,
    reduces: u32,
    tables: Arc<Tables>,
}

impl Job for AggregateJob {
    type Mapper = Rows<Groups>;
    type Combiner = TallyCombiner;
    type Reducer = ResultReducer;
    type Partition = ByGroup;

    fn mapper(&self) -> Rows<Groups> {
        let AggregateJob { question: query, reduces, tables } = self;
        let groups = Groups::new(query.clone(), tables.hints.decimal, *reduces);
        Rows::new(Arc::clone(tables), groups)
    }

    fn combiner(&self) -> Option<TallyCombiner> {
        Some(TallyCombiner(self.question.function))
    }

    fn reducer(&self) -> ResultReducer {
        let (function, decimal) = (self.question.function, self.tables.hints.decimal);
        ResultReducer { function, decimal, evidence: Evidence::default(), row: Vec::new() }
    }

    fn partition(&self) -> ByGroup {
        ByGroup
    }
}

/// A partitioner that hashes group keys, and sends evidence to the reduce task that its key names.
pub(super) struct ByGroup;

impl Partition for ByGroup {
    fn reduce_of(&self, key: &[u8], reduces: u32) -> u32 {
        match key.split_first() {
            Some((&EVIDENCE, reduce)) => reduce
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
    fn fold(&mut self, key: &[u8], accumulator: &mut Held<'_>, value: &[u8]) {
        if key.first() == Some(&EVIDENCE) {
            if let (Some(mut total), Some(other)) =
                (Evidence::load(accumulator.bytes()), Evidence::load(value))
            {
                total.merge(other);
                accumulator.replace(&total.store());
            }
        } else if let (Some(mut total), Some(other)) =
            (Tally::load(accumulator.bytes()), Tally::load(value))
        {
            total.add(&other, self.0);
            accumulator.bytes_mut().copy_from_slice(&total.store());
        }
    }
}

/// A reducer that writes one row per group.
pub(super) struct ResultReducer {
    function: Function,
    decimal: Option<Mark>,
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
        let Some((&GROUP, cells)) = key.split_first() else {
            while let Some(value) = values.next()? {
                self.evidence.merge(Evidence::load(value).ok_or_else(corrupt)?);
            }
            return Ok(());
        };
        let separator = match self.decimal {
            Some(separator) => separator,
            None => self.evidence.mark().map_err(TaskError::user)?,
        };
        let mut tally = Tally::nothing();
        while let Some(value) = values.next()? {
            tally.add(&Tally::load(value).ok_or_else(corrupt)?, self.function);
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

impl Answer {
    fn program(&self) -> Compiled<AggregateJob> {
        let Answer { question: query, reduces, tables } = self.clone();
        Compiled(AggregateJob { question: query, reduces, tables: Arc::new(tables) })
    }

    fn column(&self) -> String {
        self.question.of.as_ref().map_or("the input".into(), |column| format!("column `{column}`"))
    }
}

fn last_file(task: &MapTask) -> String {
    let name = task.parts.last().map(|part| part.name.as_slice()).unwrap_or_default();
    String::from_utf8_lossy(name).into_owned()
}

impl Program for Answer {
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
        result.map_err(|error| as_input_error(error, || self.column()))
    }

    fn sequential(&self, files: &[InputFile], output: &Path) -> Result<(), TaskError> {
        let result = self.program().sequential(files, output);
        result.map_err(|error| as_input_error(error, || self.column()))
    }

    fn sequential_maps(&self, files: &[InputFile], output: &Path) -> Result<(), TaskError> {
        self.program().sequential_maps(files, output)
    }
}
