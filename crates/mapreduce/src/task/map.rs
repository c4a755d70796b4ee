//! Execution of a map attempt.

use std::any::Any;
use std::fs;
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};

use memchr::memchr_iter;

use super::buffer::{CombineBuffer, SortBuffer, SpillStats, Spiller};
use super::line_sink::LineSink;
use super::merge::{MergeContext, SortedRuns};
use super::output::OutputFile;
use super::{Attempt, Counters, Monitor, Selection, open_part};
use crate::api::{Batch, Emit, Job, Mapper, Output, Record, records};
use crate::error::{RecordLocation, TaskError, UserError};
use crate::input::MapTask;
use crate::shuffle::{FileIdentity, LocalFetch, ShuffleFile, ShuffleWriter};

/// The number of spills above which a map task merges its runs for the reducers.
const RUNS_MAX: u32 = 16;

/// The average run size below which a map task merges its runs, to avoid many small fetches.
const RANGE_BYTES_MIN: u64 = 32 * 1024;

/// The statistics of a map attempt.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct MapStats {
    /// Bytes of input, before decompression.
    pub input_bytes: u64,
    /// Lines of input.
    pub input_records: u64,
    /// Input records that were skipped because user code fails on them.
    pub skipped_records: u64,
    /// Pairs that the mapper emitted.
    pub emitted: u64,
    /// Bytes of their keys and values.
    pub emitted_bytes: u64,
    /// Pairs written for the reducers, after combining.
    pub records: u64,
    /// Number of times that the buffer filled up.
    pub spills: u64,
    /// Bytes written to intermediate files that were merged again.
    pub spilled_bytes: u64,
    /// Uncompressed bytes of the pairs in the shuffle file.
    pub decoded_bytes: u64,
    /// Bytes of the shuffle file.
    pub stored_bytes: u64,
    /// Lines of output, in a map-only job.
    pub output_records: u64,
    /// Bytes of output, in a map-only job.
    pub output_bytes: u64,
}

impl MapStats {
    /// Adds another task's statistics.
    pub fn add(&mut self, other: &MapStats) {
        self.input_bytes += other.input_bytes;
        self.input_records += other.input_records;
        self.skipped_records += other.skipped_records;
        self.emitted += other.emitted;
        self.emitted_bytes += other.emitted_bytes;
        self.records += other.records;
        self.spills += other.spills;
        self.spilled_bytes += other.spilled_bytes;
        self.decoded_bytes += other.decoded_bytes;
        self.stored_bytes += other.stored_bytes;
        self.output_records += other.output_records;
        self.output_bytes += other.output_bytes;
    }
}

/// The result of a map attempt.
#[derive(Debug, Clone)]
pub struct MapOutput {
    /// The shuffle file. In a map-only job, the synced output under a temporary name: see
    /// [`commit`](super::commit).
    pub file: PathBuf,
    /// The attempt's statistics.
    pub figures: MapStats,
    /// The user counters.
    pub counters: Counters,
    /// The file of skipped records, if there were any.
    pub skipped: Option<PathBuf>,
}

/// Runs the map task `task` of `job`.
pub(super) fn run<J: Job>(
    job: &J,
    task: &MapTask,
    attempt: &Attempt,
    monitor: &dyn Monitor,
) -> Result<MapOutput, TaskError> {
    let mut records = MapLoop::new(task, attempt, select_records(task, attempt), monitor);
    if attempt.reduces == 0 {
        return write_output(
            task,
            attempt,
            Box::new(|output| {
                let mut sink = LineSink::new(output);
                records.map(job, &mut sink, LineSink::take_error)?;
                let mut stats = records.stats;
                (stats.emitted, stats.emitted_bytes) = (sink.emitted, sink.emitted_bytes);
                Ok((stats, records.select_records.finish()?))
            }),
        );
    }
    let limit = usize::try_from(attempt.buffer_bytes()).unwrap_or(usize::MAX);
    let spiller = map_spiller(task, attempt)?;
    let spiller = match job.combiner() {
        Some(combiner) => {
            let mut buffer = CombineBuffer::new(combiner, job.partition(), spiller, limit);
            records.map(job, &mut buffer, |buffer| buffer.spiller.take_error())?;
            catch_panic(|| Ok(buffer.finish()))?
        }
        None => {
            let mut buffer = SortBuffer::new(job.partition(), spiller, limit);
            records.map(job, &mut buffer, |buffer| buffer.spiller.take_error())?;
            catch_panic(|| Ok(buffer.finish()))?
        }
    };
    let (writer, spill_stats, counters) = spiller.into_parts()?;
    let (stats, selection) = (records.stats, records.select_records);
    let mut output = finish_map(writer, spill_stats, counters, stats, task, attempt, monitor)?;
    output.skipped = selection.finish()?;
    Ok(output)
}

/// Produces a map-only task's output, and returns its statistics and its file of skipped records.
type Fill<'a> =
    Box<dyn FnOnce(&mut Output<'_>) -> Result<(MapStats, Option<PathBuf>), TaskError> + 'a>;

/// Writes a map-only task's output file with `fill`.
pub(crate) fn write_output(
    task: &MapTask,
    attempt: &Attempt,
    fill: Fill<'_>,
) -> Result<MapOutput, TaskError> {
    let mut file = OutputFile::create(output_path(task, attempt))?;
    let mut counters = Counters::default();
    let mut sink = |bytes: &[u8]| file.write(bytes);
    let mut output = Output::new(&mut sink, &mut counters);
    let (mut stats, skipped) = fill(&mut output)?;
    output.flush()?;
    stats.output_records = output.lines();
    stats.output_bytes = file.bytes;
    Ok(MapOutput { file: file.finish()?, figures: stats, counters, skipped })
}

/// Maps the records in `only` and discards the output.
pub(super) fn probe<J: Job>(
    job: &J,
    task: &MapTask,
    only: Range<u64>,
    attempt: &Attempt,
    monitor: &dyn Monitor,
) -> Result<(), TaskError> {
    let selection = Selection::range(only, &attempt.skip);
    MapLoop::new(task, attempt, selection, monitor).map(job, &mut DiscardSink, |_| None)
}

/// Selects all records except those that the attempt must skip.
pub(crate) fn select_records<'a>(task: &MapTask, attempt: &'a Attempt) -> Selection<'a> {
    let name = format!("skipped-{}-{:016x}", task.number, attempt.attempt);
    Selection::all_but(&attempt.skip, attempt.work_dir.join(name))
}

fn identity(task: &MapTask, attempt: &Attempt) -> FileIdentity {
    let buckets = attempt.reduces.max(1);
    FileIdentity { job: attempt.job, map: task.number, attempt: attempt.attempt, buckets }
}

/// Returns the path of the attempt's output file.
fn output_path(task: &MapTask, attempt: &Attempt) -> PathBuf {
    attempt.work_dir.join(format!("map-{}-{:016x}", task.number, attempt.attempt))
}

/// Creates the attempt's shuffle file.
pub(crate) fn map_spiller(task: &MapTask, attempt: &Attempt) -> Result<Spiller, TaskError> {
    Spiller::create(output_path(task, attempt), identity(task, attempt), attempt.record_bytes_max())
}

/// The loop that feeds a task's records to the mapper.
struct MapLoop<'a> {
    task: &'a MapTask,
    attempt: &'a Attempt,
    select_records: Selection<'a>,
    monitor: &'a dyn Monitor,
    stats: MapStats,
}

impl<'a> MapLoop<'a> {
    fn new(
        task: &'a MapTask,
        attempt: &'a Attempt,
        selection: Selection<'a>,
        monitor: &'a dyn Monitor,
    ) -> MapLoop<'a> {
        let stats = MapStats { input_bytes: task.bytes(), ..MapStats::default() };
        MapLoop { task, attempt, select_records: selection, monitor, stats }
    }

    /// Maps all selected records into `buffer`. `take_error` polls the buffer for a pending error.
    fn map<J: Job, E: Emit>(
        &mut self,
        job: &J,
        buffer: &mut E,
        mut take_error: impl FnMut(&mut E) -> Option<TaskError>,
    ) -> Result<(), TaskError> {
        let mut mapper = job.mapper();
        mapper.limit_records(self.attempt.record_bytes_max());
        self.for_each_batch(mapper.separates_members(), &mut |this, batch| {
            if mapper.needs_text() {
                batch.check_text()?;
            }
            this.map_batch(job, &mut mapper, batch, buffer)?;
            take_error(buffer).map_or(Ok(()), Err)
        })?;
        catch_panic(|| Ok(mapper.finish(buffer)?))?;
        take_error(buffer).map_or(Ok(()), Err)
    }

    /// Passes each batch of the task's input to `map`, reporting progress and checking for
    /// cancellation in between.
    fn for_each_batch(
        &mut self,
        separates_members: bool,
        map: &mut dyn FnMut(&mut Self, Batch<'_>) -> Result<(), TaskError>,
    ) -> Result<(), TaskError> {
        let task = self.task;
        for part in &task.parts {
            let reader = open_part(part, task.number, self.attempt, self.monitor)?;
            let mut reader = reader.separate_members(separates_members);
            let mut reported = 0;
            while let Some(batch) = reader.next_batch()? {
                if self.monitor.is_cancelled() {
                    return Err(TaskError::Cancelled);
                }
                map(self, batch)?;
                let read = reader.bytes_read();
                self.monitor.advanced(read - reported);
                reported = read;
            }
            self.monitor.advanced(part.bytes().saturating_sub(reported));
        }
        Ok(())
    }

    fn map_batch<J: Job, E: Emit>(
        &mut self,
        job: &J,
        mapper: &mut J::Mapper,
        batch: Batch<'_>,
        buffer: &mut E,
    ) -> Result<(), TaskError> {
        let first = self.stats.input_records;
        if self.select_records.selects_all() {
            self.stats.input_records += count_lines(&batch);
            let result = catch_panic(|| Ok(mapper.map_batch(batch, buffer)?));
            return result.map_err(|error| locate_failure(job, &batch, first, error));
        }
        for (number, record) in (first..).zip(records(mapper, &batch)) {
            self.stats.input_records += 1;
            if self.select_records.select(number, &record)? {
                let result = catch_panic(|| Ok(mapper.map(record, buffer)?));
                result.map_err(|error| blame_record(&record, Some(number..number + 1), error))?;
            }
        }
        self.stats.skipped_records = self.select_records.skipped;
        Ok(())
    }
}

pub(crate) fn count_lines(batch: &Batch<'_>) -> u64 {
    let newlines = memchr_iter(b'\n', batch.bytes).count() as u64;
    newlines + u64::from(!batch.bytes.ends_with(b"\n"))
}

/// Runs user code, converting a panic into a task error.
pub(super) fn catch_panic<T>(run: impl FnOnce() -> Result<T, TaskError>) -> Result<T, TaskError> {
    catch_unwind(AssertUnwindSafe(run)).unwrap_or_else(|panic| Err(panic_error(panic)))
}

#[cold]
fn panic_error(panic: Box<dyn Any + Send>) -> TaskError {
    let message = panic
        .downcast_ref::<String>()
        .map(String::as_str)
        .or_else(|| panic.downcast_ref::<&str>().copied())
        .unwrap_or("panic without a message");
    TaskError::user(message)
}

/// A sink that discards everything.
struct DiscardSink;

impl Emit for DiscardSink {
    fn emit(&mut self, _key: &[u8], _value: &[u8]) {}

    fn count(&mut self, _group: &str, _name: &str, _amount: i64) {}
}

/// Attributes a batch's failure to a record by re-running the records individually on a fresh
/// mapper. If none fails, the whole batch is suspect. `first` is the number of the batch's first
/// record.
fn locate_failure<J: Job>(job: &J, batch: &Batch<'_>, first: u64, error: TaskError) -> TaskError {
    let mut mapper = job.mapper();
    let failing = (first..).zip(records(&mapper, batch)).find(|(_, record)| {
        let result: Result<Result<(), UserError>, TaskError> =
            catch_panic(|| Ok(mapper.map(*record, &mut DiscardSink)));
        !matches!(result, Ok(Ok(())))
    });
    if let Some((number, record)) = failing {
        return blame_record(&record, Some(number..number + 1), error);
    }
    let batch_record = Record { bytes: batch.bytes, source: batch.source, offset: batch.offset };
    blame_record(&batch_record, Some(first..first + count_lines(batch)), error)
}

fn blame_record(record: &Record<'_>, suspects: Option<Range<u64>>, error: TaskError) -> TaskError {
    let TaskError::User { message, .. } = error else { return error };
    let file = String::from_utf8_lossy(record.source.name).into_owned();
    let place = Some(RecordLocation { file, offset: record.offset });
    TaskError::User { message, place, suspects }
}

/// Finishes the shuffle file, after merging its runs if there are many or they are small.
pub(crate) fn finish_map(
    writer: ShuffleWriter,
    spill_stats: SpillStats,
    counters: Counters,
    mut stats: MapStats,
    task: &MapTask,
    attempt: &Attempt,
    monitor: &dyn Monitor,
) -> Result<MapOutput, TaskError> {
    let file = output_path(task, attempt);
    let runs = writer.runs();
    let ranges = u64::from(runs) * u64::from(attempt.reduces.max(1));
    let has_small_runs = runs > 1 && writer.stored_bytes() / ranges.max(1) < RANGE_BYTES_MIN;
    let written = writer.finish();
    let mut totals = written.map_err(|source| TaskError::files("write", &file, source))?;
    if runs > RUNS_MAX || has_small_runs {
        stats.spilled_bytes = totals.stored_bytes;
        let merged = merge_runs(&file, task, attempt, monitor);
        totals = merged.inspect_err(|_| remove(&file))?;
    }
    monitor.digested(spill_stats.digest);
    stats.emitted = spill_stats.emitted;
    stats.emitted_bytes = spill_stats.emitted_bytes;
    stats.spills = spill_stats.buffer_fills;
    stats.records = totals.records;
    stats.decoded_bytes = totals.decoded_bytes;
    stats.stored_bytes = totals.stored_bytes;
    Ok(MapOutput { file, figures: stats, counters, skipped: None })
}

fn remove(file: &Path) {
    // Best effort: a leftover file is removed with the job's directory.
    let _ = fs::remove_file(file);
}

/// Merges the runs of each bucket of `file` into one.
fn merge_runs(
    file: &Path,
    task: &MapTask,
    attempt: &Attempt,
    monitor: &dyn Monitor,
) -> Result<crate::shuffle::ShuffleTotals, TaskError> {
    let failed = |source| TaskError::files("write", file, source);
    let source = ShuffleFile::open(file, task.number)?;
    let mut paths = vec![PathBuf::new(); task.number as usize];
    paths.push(file.to_owned());
    let fetch = LocalFetch::new(paths);
    // Finishing this writer atomically replaces the original file.
    let mut merged = ShuffleWriter::create(file, identity(task, attempt)).map_err(failed)?;
    let name = format!("map-{}-{:016x}", task.number, attempt.attempt);
    for bucket in 0..attempt.reduces.max(1) {
        let runs = source.bucket(bucket)?;
        let context = MergeContext {
            fetch: &fetch,
            dir: &attempt.work_dir,
            name: &name,
            memory_bytes: attempt.buffer_bytes(),
            monitor,
        };
        let sorted = SortedRuns::prepare(&[runs], context)?;
        let mut merge = sorted.merge()?;
        while let Some((key, value)) = merge.current() {
            merged.push(bucket, key, value).map_err(failed)?;
            merge.advance()?;
        }
    }
    merged.end_run().and_then(|()| merged.finish()).map_err(failed)
}
