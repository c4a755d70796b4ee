//! Streaming jobs, whose user code is shell commands that follow Hadoop Streaming's conventions.
//!
//! - The mapper reads input lines and writes `key TAB value` lines. A line without a tab is a key.
//!   [`Fields`] configures other separators.
//! - Carriage returns before newlines and a byte-order mark are stripped from mapper input, unless
//!   the variable [`RAW_LINES`] is `true`.
//! - In a map-only job, the mapper's output is the job's output, byte for byte.
//! - The reducer reads the mapper's lines, sorted by key in byte order. Its output is the job's
//!   output, byte for byte.
//! - The combiner reads one map task's output in the reducer's input format, and writes the same
//!   format.
//! - A non-zero exit code fails the attempt, also that of any stage of a pipeline. The error
//!   includes the tail of stderr.
//! - On stderr, `reporter:counter:GROUP,NAME,AMOUNT` increments a counter, and
//!   `reporter:status:TEXT` sets the text that the coordinator shows while the attempt runs.
//! - Environment variables identify the task: `mapreduce_job_id`, `mapreduce_task_id`,
//!   `mapreduce_task_attempt_id`, `mapreduce_task_partition`, `mapreduce_task_ismap` and
//!   `mapreduce_job_reduces`. Mappers also get `mapreduce_map_input_file`, `.._start` and
//!   `.._length`. All are also set under their Hadoop 1 names.
//! - The job variables [`RAW_LINES`], [`HADOOP`] and [`ORDER`] modify these rules.
//!
//! Commands run in `/bin/sh`, in the worker's current directory. If the job ships files, they run
//! in a per-attempt directory that contains them and is searched first for commands. Each mapper
//! process reads one file or split, so a task with several small files runs the mapper once per
//! file. A cancelled command is killed with its whole process group.

mod activity;
mod aggregate;
mod command;
pub mod each;
mod fields;
mod files;
mod lines;
mod missing;
mod order;
mod partition;
mod pipeline;
mod process_tree;
mod settings;
mod stderr;
mod watchdog;

use std::fs;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::ops::Range;
use std::path::{Path, PathBuf};

use kontiki_types::IndirectSort;
use serde::{Deserialize, Serialize};

use crate::api::{Batch, Output, Record, Records};
use crate::error::{RecordLocation, TaskError};
use crate::input::{InputFile, MapTask, Part, plan};
use crate::shuffle::{Fetch, LocalFetch, ShuffleFile};
use crate::task::buffer::{SortBuffer, Spiller};
use crate::task::merge::{MergeContext, SortedRuns};
use crate::task::{
    Attempt, Counters, MapOutput, MapStats, Monitor, NoMonitor, Program, ReduceOutput, ReduceTask,
    Selection, count_lines, finish_map, map_spiller, reduce_with, select_records, write_output,
};
use activity::Stdin;
use command::{CommandRunner, TaskEnv};
pub use command::{LOGS, TIME_LIMIT, check_command};
pub use fields::Fields;
pub use files::{FILES_BYTES_MAX, ShippedFile};
pub use lines::{LINE_OFFSETS, ROWS};
pub use order::Order;
use partition::KeyPartition;
pub use partition::Partitioning;
use settings::Settings;
pub use settings::{AGGREGATE, HADOOP, ORDER};

/// The variable that makes mappers receive raw input lines.
pub const RAW_LINES: &str = "kontiki_raw_lines";

/// The counter group reserved for the framework.
pub const COUNTER_GROUP: &str = "kontiki";

/// The counter of mapper output lines that look like a key and a number but lack the separator.
pub const UNSPLIT_LINES_COUNTER: &str = "map_lines_uncut";

/// The commands and settings of a streaming job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Commands {
    /// The mapper command.
    pub mapper: String,
    /// The optional combiner command, which runs on each map task's output.
    pub combiner: Option<String>,
    /// The reducer command. Unused in a map-only job.
    pub reducer: String,
    /// The key/value separators.
    pub fields: Fields,
    /// Environment variables for all commands.
    pub environment: Vec<(String, String)>,
    /// The part of a key that determines its reduce task.
    #[serde(default)]
    pub partitioning: Partitioning,
    /// Files to place in each command's working directory.
    #[serde(default)]
    pub files: Vec<ShippedFile>,
}

impl Commands {
    /// Creates a job with no combiner and Hadoop Streaming's defaults.
    pub fn new(mapper: impl Into<String>, reducer: impl Into<String>) -> Self {
        Self {
            mapper: mapper.into(),
            combiner: None,
            reducer: reducer.into(),
            fields: Fields::default(),
            environment: Vec::new(),
            partitioning: Partitioning::default(),
            files: Vec::new(),
        }
    }
}

/// The program of a streaming job.
#[derive(Debug, Clone)]
pub struct Streaming {
    commands: Commands,
    settings: Result<Settings, String>,
}

/// Returns the memory for a sort buffer. With a combiner, it is halved, because the merge that
/// feeds the combiner runs while the buffer fills.
fn sort_buffer_bytes(attempt: &Attempt, combined: bool) -> usize {
    let half = usize::try_from(attempt.memory_bytes / 2).unwrap_or(usize::MAX);
    if combined { half / 2 } else { half }
}

impl Streaming {
    /// Creates the program for `commands`.
    pub fn new(commands: Commands) -> Streaming {
        Streaming { settings: Settings::parse(&commands), commands }
    }

    fn is_set(&self, variable: &str) -> bool {
        self.commands.environment.iter().any(|(name, value)| name == variable && value == "true")
    }

    fn keeps_bytes(&self) -> bool {
        self.is_set(RAW_LINES)
    }

    fn settings(&self) -> Result<&Settings, TaskError> {
        self.settings.as_ref().map_err(|error| TaskError::user(error.as_str()))
    }

    fn records<'a>(&self, batch: &Batch<'a>) -> Records<'a> {
        if self.keeps_bytes() { batch.raw_records() } else { batch.records() }
    }

    /// Runs the mapper over the selected records, once per part, so that each process reads a
    /// single file. `consume` consumes each process's output.
    fn run_mapper(
        &self,
        task: &MapTask,
        attempt: &Attempt,
        monitor: &dyn Monitor,
        selection: &mut Selection<'_>,
        stats: &mut MapStats,
        consume: &mut dyn FnMut(&mut dyn Read) -> Result<(), TaskError>,
    ) -> Result<Counters, TaskError> {
        let mut env = TaskEnv::for_map(task, attempt, &self.commands)?;
        let mut counters = Counters::default();
        let (mut first, mut has_run) = (0, false);
        for (index, part) in task.parts.iter().enumerate() {
            let is_last = index + 1 == task.parts.len();
            if selection.is_range() && (has_run || !is_last) {
                // A probe skips the parts that contain none of its records.
                let end = first + self.count_lines(part, task, attempt, monitor)?;
                if !selection.overlaps(first..end) {
                    first = end;
                    continue;
                }
            }
            has_run = true;
            env.start_part(part)?;
            let mut next_record = first;
            let mut selected = FedRecords::default();
            let mut feed = |stdin: Stdin<'_>| -> Result<(), TaskError> {
                let mut stdin = io::BufWriter::with_capacity(256 * 1024, stdin);
                let mut reader = self.open(part, task.number, attempt, monitor)?;
                let mut is_reading = true;
                while let Some(batch) = reader.next_batch()? {
                    if monitor.is_cancelled() {
                        return Err(TaskError::Cancelled);
                    }
                    monitor.advanced(batch.bytes.len() as u64);
                    let before = next_record;
                    next_record += count_lines(&batch);
                    if is_reading {
                        let written = if selection.selects_all() {
                            write_batch(&mut stdin, &batch, self.keeps_bytes())
                        } else {
                            let records = self.records(&batch);
                            write_selected(&mut stdin, records, before, selection, &mut selected)?
                        };
                        is_reading = is_stdin_open(written)?;
                    }
                    // Even if the mapper has stopped reading, keep counting records unless this is
                    // the last part, because the next part's record numbers depend on it.
                    if !is_reading && is_last {
                        return Ok(());
                    }
                }
                counters.add_all(&reader.counters());
                is_stdin_open(stdin.flush()).map(|_| ())
            };
            let result =
                CommandRunner::run(&self.commands.mapper, &env, monitor, &mut feed, consume);
            stats.input_records = next_record;
            stats.skipped_records = selection.skipped;
            let has_input = selection.selects_all() || selected.count > 0;
            counters.add_all(&result.map_err(|error| match error {
                // The suspects are the records written to the mapper, if there were any. An error
                // that already rules out all records is kept as it is.
                TaskError::User { suspects: Some(ref range), .. } if range.is_empty() => error,
                TaskError::User { message, .. } => {
                    let suspects = has_input.then_some(first..next_record);
                    TaskError::User { message, place: selected.single_location(), suspects }
                }
                error => error,
            })?);
            first = next_record;
        }
        Ok(counters)
    }

    /// Runs a task of a map-only job, whose output is the mapper's output.
    fn map_to_output(
        &self,
        task: &MapTask,
        attempt: &Attempt,
        monitor: &dyn Monitor,
    ) -> Result<MapOutput, TaskError> {
        write_output(
            task,
            attempt,
            Box::new(|output| {
                let mut stats = MapStats { input_bytes: task.bytes(), ..MapStats::default() };
                let mut selection = select_records(task, attempt);
                let fields = self.settings()?.output_fields(false);
                let mut consume = |stdout: &mut dyn Read| match fields {
                    Some(fields) => fields.copy(stdout, output, attempt.record_bytes_max()),
                    None => copy_lines(stdout, output),
                };
                let command_counters = self.run_mapper(
                    task,
                    attempt,
                    monitor,
                    &mut selection,
                    &mut stats,
                    &mut consume,
                )?;
                for (group, name, sum) in command_counters.iter() {
                    output.count(group, name, sum);
                }
                Ok((stats, selection.finish()?))
            }),
        )
    }

    /// Runs the mapper over each file, for a sequential run. `consume` consumes its output.
    fn map_files(
        &self,
        files: &[InputFile],
        consume: &mut dyn FnMut(&mut dyn Read) -> io::Result<()>,
    ) -> Result<(), TaskError> {
        let failed = |source| TaskError::files("read from", Path::new("a command"), source);
        let attempt = sequential_attempt();
        for (number, file) in files.iter().enumerate() {
            for mut task in plan(std::slice::from_ref(file), u64::MAX / 2) {
                task.number = number as u32;
                let mut feed = |stdin: Stdin<'_>| -> Result<(), TaskError> {
                    let mut stdin = io::BufWriter::new(stdin);
                    for part in &task.parts {
                        let mut reader = self.open(part, task.number, &attempt, &NoMonitor)?;
                        while let Some(batch) = reader.next_batch()? {
                            is_stdin_open(write_batch(&mut stdin, &batch, self.keeps_bytes()))?;
                        }
                    }
                    is_stdin_open(stdin.flush()).map(|_| ())
                };
                let env = TaskEnv::for_map(&task, &attempt, &self.commands)?;
                CommandRunner::run(
                    &self.commands.mapper,
                    &env,
                    &NoMonitor,
                    &mut feed,
                    &mut |stdout| consume(stdout).map_err(failed),
                )?;
            }
        }
        Ok(())
    }

    /// Counts the records in a part.
    fn count_lines(
        &self,
        part: &Part,
        task: &MapTask,
        attempt: &Attempt,
        monitor: &dyn Monitor,
    ) -> Result<u64, TaskError> {
        let mut reader = self.open(part, task.number, attempt, monitor)?;
        let mut count = 0;
        while let Some(batch) = reader.next_batch()? {
            if monitor.is_cancelled() {
                return Err(TaskError::Cancelled);
            }
            count += count_lines(&batch);
        }
        Ok(count)
    }

    /// Merges the runs of `file` through the combiner, and collects its output in `buffer`.
    fn run_combiner(
        &self,
        combiner: &str,
        file: &Path,
        task: &MapTask,
        attempt: &Attempt,
        monitor: &dyn Monitor,
        buffer: &mut SortBuffer<KeyPartition>,
    ) -> Result<Counters, TaskError> {
        let env = TaskEnv::for_map(task, attempt, &self.commands)?;
        let settings = self.settings()?;
        let source = ShuffleFile::open(file, task.number)?;
        let mut paths = vec![PathBuf::new(); task.number as usize];
        paths.push(file.to_owned());
        let fetch = LocalFetch::new(paths);
        let name = format!("combine-{}-{:016x}", task.number, attempt.attempt);
        let mut feed = |stdin: Stdin<'_>| -> Result<(), TaskError> {
            let mut stdin = io::BufWriter::with_capacity(256 * 1024, stdin);
            for bucket in 0..attempt.reduces.max(1) {
                let context = MergeContext {
                    fetch: &fetch,
                    dir: &attempt.work_dir,
                    name: &name,
                    memory_bytes: sort_buffer_bytes(attempt, true) as u64,
                    monitor,
                };
                let sorted = SortedRuns::prepare(&[source.bucket(bucket)?], context)?;
                let mut merge = sorted.merge()?;
                while let Some((key, value)) = merge.current() {
                    if !is_stdin_open(write_line(&mut stdin, settings.decode_key(key), value))? {
                        return Ok(());
                    }
                    merge.advance()?;
                }
            }
            is_stdin_open(stdin.flush()).map(|_| ())
        };
        let record_bytes_max = attempt.record_bytes_max();
        CommandRunner::run(combiner, &env, monitor, &mut feed, &mut |stdout| {
            let result = emit_lines(stdout, settings, buffer, record_bytes_max, |line, _| {
                self.commands.fields.split_combined(line)
            });
            result.map(drop)
        })
    }
}

/// The count and first location of the selected records that were fed to the mapper.
#[derive(Default)]
struct FedRecords {
    count: u64,
    first: Option<RecordLocation>,
}

impl FedRecords {
    fn add(&mut self, record: &Record<'_>) {
        self.count += 1;
        self.first.get_or_insert_with(|| RecordLocation {
            file: String::from_utf8_lossy(record.source.name).into_owned(),
            offset: record.offset,
        });
    }

    /// Returns the record's location if exactly one record was fed.
    fn single_location(self) -> Option<RecordLocation> {
        self.first.filter(|_| self.count == 1)
    }
}

/// Writes the lines of a batch, each with a newline.
fn write_batch(out: &mut impl Write, batch: &Batch<'_>, keeps_bytes: bool) -> io::Result<()> {
    if !keeps_bytes && !batch.is_plain() {
        return batch.records().try_for_each(|record| write_line(out, record.bytes, b""));
    }
    let newline: &[u8] = if batch.bytes.ends_with(b"\n") { b"" } else { b"\n" };
    out.write_all(batch.bytes).and_then(|()| out.write_all(newline))
}

/// Writes the selected records, each with a newline.
fn write_selected(
    out: &mut impl Write,
    records: Records<'_>,
    first: u64,
    selection: &mut Selection<'_>,
    selected: &mut FedRecords,
) -> Result<io::Result<()>, TaskError> {
    for (number, record) in (first..).zip(records) {
        if !selection.select(number, &record)? {
            continue;
        }
        selected.add(&record);
        if let Err(error) = write_line(out, record.bytes, b"") {
            return Ok(Err(error));
        }
    }
    Ok(Ok(()))
}

/// Writes a pair as a line. The separator is part of the value, so a line without one round-trips.
fn write_line(out: &mut impl Write, key: &[u8], value: &[u8]) -> io::Result<()> {
    out.write_all(key)?;
    out.write_all(value)?;
    out.write_all(b"\n")
}

/// Returns false if the command closed its stdin early, as `head` does. That is not an error: the
/// exit code decides.
fn is_stdin_open(written: io::Result<()>) -> Result<bool, TaskError> {
    match written {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(false),
        Err(source) => Err(TaskError::files("write to", Path::new("a command"), source)),
    }
}

/// Reads and discards a command's output.
fn discard_output(stdout: &mut dyn Read) -> Result<(), TaskError> {
    let failed = |source| TaskError::files("read from", Path::new("a command"), source);
    io::copy(stdout, &mut io::sink()).map(|_| ()).map_err(failed)
}

/// Copies a command's output unchanged.
fn copy_lines(stdout: &mut dyn Read, output: &mut Output<'_>) -> Result<(), TaskError> {
    let failed = |source| TaskError::files("read from", Path::new("a command"), source);
    let mut buffer = vec![0; 256 * 1024];
    loop {
        let read = stdout.read(&mut buffer).map_err(failed)?;
        let bytes = buffer.get(..read).unwrap_or_default();
        if bytes.is_empty() {
            return Ok(());
        }
        output.write_lines(bytes)?;
    }
}

/// Splits each line of `stdout` with `split` and emits the pair. Returns the number of lines that
/// have no separator but look like a key and a number.
fn emit_lines(
    stdout: &mut dyn Read,
    settings: &Settings,
    buffer: &mut SortBuffer<KeyPartition>,
    record_bytes_max: usize,
    split: impl for<'a> Fn(&'a [u8], &'a mut Vec<u8>) -> (&'a [u8], &'a [u8]),
) -> Result<i64, TaskError> {
    let failed = |source| TaskError::files("read from", Path::new("a command"), source);
    let mut reader = BufReader::with_capacity(256 * 1024, stdout);
    let (mut line, mut scratch, mut key_scratch) = (Vec::new(), Vec::new(), Vec::new());
    let mut unsplit = 0;
    loop {
        line.clear();
        // Read past the limit, so that an oversized line is detected.
        let limit = record_bytes_max as u64 + 2;
        let read = (&mut reader).take(limit).read_until(b'\n', &mut line).map_err(failed)?;
        if read == 0 {
            return Ok(unsplit);
        }
        let line = line.strip_suffix(b"\n").unwrap_or(&line);
        let (key, value) = split(line, &mut scratch);
        unsplit += i64::from(value.is_empty() && looks_like_pair(key));
        settings.emit(key, value, &mut key_scratch, buffer)?;
    }
}

/// Returns whether a line is some text, then a space or a comma, then a number.
fn looks_like_pair(line: &[u8]) -> bool {
    let digits = line.iter().rev().take_while(|byte| byte.is_ascii_digit()).count();
    let before = line.get(..line.len() - digits).unwrap_or_default();
    digits > 0 && before.len() > 1 && before.ends_with(b" ") | before.ends_with(b",")
}

/// Returns the buffer's pending error, if any.
fn check_buffer(buffer: &mut SortBuffer<KeyPartition>) -> Result<(), TaskError> {
    buffer.spiller.take_error().map_or(Ok(()), Err)
}

impl Program for Streaming {
    fn map(
        &self,
        task: &MapTask,
        attempt: &Attempt,
        monitor: &dyn Monitor,
    ) -> Result<MapOutput, TaskError> {
        if attempt.reduces == 0 {
            return self.map_to_output(task, attempt, monitor);
        }
        let combiner = self.commands.combiner.as_deref();
        let limit = sort_buffer_bytes(attempt, combiner.is_some());
        let settings = self.settings()?;
        let partition = settings.partition(&self.commands);
        let new_buffer = |spiller: Spiller| SortBuffer::new(partition.clone(), spiller, limit);
        let mut stats = MapStats { input_bytes: task.bytes(), ..MapStats::default() };
        let mut buffer = new_buffer(map_spiller(task, attempt)?);
        let mut selection = select_records(task, attempt);
        let mut unsplit = 0;
        let mut counters =
            self.run_mapper(task, attempt, monitor, &mut selection, &mut stats, &mut |stdout| {
                let record_bytes_max = attempt.record_bytes_max();
                unsplit += emit_lines(
                    stdout,
                    settings,
                    &mut buffer,
                    record_bytes_max,
                    |line, scratch| self.commands.fields.split(line, scratch),
                )?;
                Ok(())
            })?;
        if unsplit > 0 {
            counters.add(COUNTER_GROUP, UNSPLIT_LINES_COUNTER, unsplit);
        }
        let skipped = selection.finish()?;
        let Some(combiner) = combiner else {
            let (writer, spilled, _) = buffer.finish().into_parts()?;
            let result = finish_map(writer, spilled, counters, stats, task, attempt, monitor)?;
            return Ok(MapOutput { skipped, ..result });
        };
        let (writer, mut spilled, _) = buffer.finish().into_parts()?;
        // Finish the mapper's output as a temporary shuffle file, then sort the combiner's output
        // into the final one.
        let file = writer.path().with_extension("uncombined");
        let failed = |source| TaskError::files("write", &file, source);
        let totals = writer.finish_as(&file).map_err(failed)?;
        stats.spilled_bytes = totals.stored_bytes;
        let combined = map_spiller(task, attempt).and_then(|spiller| {
            let mut buffer = new_buffer(spiller);
            let command_counters =
                self.run_combiner(combiner, &file, task, attempt, monitor, &mut buffer)?;
            Ok((buffer, command_counters))
        });
        // The file is no longer needed, even on error. If removing it fails, it is removed with its
        // directory.
        let _ = fs::remove_file(&file);
        let (buffer, command_counters) = combined?;
        counters.add_all(&command_counters);
        let (writer, combined, _) = buffer.finish().into_parts()?;
        spilled.digest.pairs = combined.digest.pairs;
        let result = finish_map(writer, spilled, counters, stats, task, attempt, monitor)?;
        Ok(MapOutput { skipped, ..result })
    }

    fn probe(
        &self,
        task: &MapTask,
        records: Range<u64>,
        attempt: &Attempt,
        monitor: &dyn Monitor,
    ) -> Result<(), TaskError> {
        let mut selection = Selection::range(records, &attempt.skip);
        let mut stats = MapStats::default();
        self.run_mapper(task, attempt, monitor, &mut selection, &mut stats, &mut discard_output)
            .map(|_| ())
    }

    fn reduce(
        &self,
        task: ReduceTask,
        fetch: &dyn Fetch,
        attempt: &Attempt,
        monitor: &dyn Monitor,
    ) -> Result<ReduceOutput, TaskError> {
        let env = TaskEnv::for_reduce(task, attempt, &self.commands)?;
        let settings = self.settings()?;
        let mut command_counters = Counters::default();
        let mut output = reduce_with(task, fetch, attempt, monitor, &mut |merge, output| {
            if settings.is_hadoop && self.commands.reducer == AGGREGATE {
                return aggregate::reduce(
                    settings,
                    &self.commands.fields.reduce_input,
                    merge,
                    output,
                );
            }
            let mut keys = 0;
            let has_input = merge.current().is_some();
            let mut feed = |stdin: Stdin<'_>| -> Result<(), TaskError> {
                let mut stdin = io::BufWriter::with_capacity(256 * 1024, stdin);
                let mut last: Option<Vec<u8>> = None;
                while let Some((key, value)) = merge.current() {
                    if last.as_deref() != Some(key) {
                        keys += 1;
                        let last = last.get_or_insert_default();
                        last.clear();
                        last.extend_from_slice(key);
                    }
                    if !is_stdin_open(write_line(&mut stdin, settings.decode_key(key), value))? {
                        return Ok(());
                    }
                    merge.advance()?;
                }
                is_stdin_open(stdin.flush()).map(|_| ())
            };
            let mut consume = |stdout: &mut dyn Read| match settings.output_fields(true) {
                None => copy_lines(stdout, output),
                Some(fields) if has_input => {
                    fields.copy(stdout, output, attempt.record_bytes_max())
                }
                Some(_) => discard_output(stdout),
            };
            command_counters =
                CommandRunner::run(&self.commands.reducer, &env, monitor, &mut feed, &mut consume)?;
            Ok(keys)
        })?;
        output.counters.add_all(&command_counters);
        Ok(output)
    }

    fn sequential(&self, files: &[InputFile], output: &Path) -> Result<(), TaskError> {
        let failed = |source| TaskError::files("write", output, source);
        let settings = self.settings()?;
        let mut pairs: Vec<(Vec<u8>, Vec<u8>)> = Vec::new();
        self.map_files(files, &mut |stdout| {
            let (mut bytes, mut scratch, mut key_scratch) = (Vec::new(), Vec::new(), Vec::new());
            stdout.read_to_end(&mut bytes)?;
            for line in bytes.strip_suffix(b"\n").unwrap_or(&bytes).split(|byte| *byte == b'\n') {
                let (key, value) = self.commands.fields.split(line, &mut scratch);
                pairs.push((settings.encode_key(key, &mut key_scratch).to_vec(), value.to_vec()));
            }
            if bytes.is_empty() {
                pairs.pop();
            }
            Ok(())
        })?;
        pairs.sort_indirect_by(|a, b| a.0.cmp(&b.0));
        let task = ReduceTask { number: 0, maps: 1 };
        let env = TaskEnv::for_reduce(task, &sequential_attempt(), &self.commands)?;
        let mut feed = |stdin: Stdin<'_>| -> Result<(), TaskError> {
            let mut stdin = io::BufWriter::new(stdin);
            for (key, value) in &pairs {
                is_stdin_open(write_line(&mut stdin, settings.decode_key(key), value))?;
            }
            is_stdin_open(stdin.flush()).map(|_| ())
        };
        CommandRunner::run(&self.commands.reducer, &env, &NoMonitor, &mut feed, &mut |stdout| {
            let mut file = fs::File::create(output).map_err(failed)?;
            io::copy(stdout, &mut file).map(|_| ()).map_err(failed)
        })?;
        Ok(())
    }

    fn sequential_maps(&self, files: &[InputFile], output: &Path) -> Result<(), TaskError> {
        let mut file =
            fs::File::create(output).map_err(|source| TaskError::files("write", output, source))?;
        self.map_files(files, &mut |stdout| io::copy(stdout, &mut file).map(|_| ()))
    }
}

/// Returns the single attempt of a sequential run.
fn sequential_attempt() -> Attempt {
    Attempt {
        job: 0,
        attempt: 0,
        reduces: 1,
        memory_bytes: 4 << 30,
        work_dir: PathBuf::new(),
        skip: Vec::new(),
    }
}

#[cfg(test)]
mod tests;
