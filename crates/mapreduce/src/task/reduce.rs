//! Execution of a reduce attempt.

use std::path::PathBuf;

use super::map::catch_panic;
use super::merge::{Merge, MergeContext, SortedRuns};
use super::output::OutputFile;
use super::{Attempt, Counters, Monitor};
use crate::api::{Job, Output, Reducer, ValueSource, Values};
use crate::error::TaskError;
use crate::shuffle::{Bucket, Fetch};

/// The input of one reduce task.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReduceTask {
    /// The zero-based task number: the Y in `mr-X-Y`.
    pub number: u32,
    /// Number of map tasks.
    pub maps: u32,
}

/// The statistics of a reduce attempt.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ReduceStats {
    /// Runs that were merged.
    pub runs: u64,
    /// Bytes fetched, before decompression.
    pub fetched_bytes: u64,
    /// Pairs read.
    pub records: u64,
    /// Distinct keys.
    pub keys: u64,
    /// Bytes written to scratch files because the runs did not all fit in memory.
    pub spilled_bytes: u64,
    /// Lines of output.
    pub output_records: u64,
    /// Bytes of output.
    pub output_bytes: u64,
}

impl ReduceStats {
    /// Adds another task's statistics.
    pub fn add(&mut self, other: &ReduceStats) {
        self.runs += other.runs;
        self.fetched_bytes += other.fetched_bytes;
        self.records += other.records;
        self.keys += other.keys;
        self.spilled_bytes += other.spilled_bytes;
        self.output_records += other.output_records;
        self.output_bytes += other.output_bytes;
    }
}

/// The result of a reduce attempt.
#[derive(Debug, Clone)]
pub struct ReduceOutput {
    /// The synced output, under a temporary name: see [`commit`](super::commit).
    pub file: PathBuf,
    /// The attempt's statistics.
    pub figures: ReduceStats,
    /// The user counters.
    pub counters: Counters,
}

/// The values of the current key in a merge.
struct KeyValues<'m, 'a> {
    merge: &'m mut Merge<'a>,
    key: &'m [u8],
    /// Whether the current record has yet to be returned.
    pending: bool,
}

impl ValueSource for KeyValues<'_, '_> {
    #[inline]
    fn next_value(&mut self) -> Result<Option<&[u8]>, TaskError> {
        if self.pending {
            self.pending = false;
        } else {
            self.merge.advance()?;
        }
        let current = self.merge.current();
        Ok(current.filter(|(key, _)| *key == self.key).map(|(_, value)| value))
    }
}

/// Merges this task's bucket from every map output, and lets `consume` write the output file.
/// `consume` returns the number of keys.
pub(crate) fn reduce_with(
    task: ReduceTask,
    fetch: &dyn Fetch,
    attempt: &Attempt,
    monitor: &dyn Monitor,
    consume: &mut dyn FnMut(&mut Merge<'_>, &mut Output<'_>) -> Result<u64, TaskError>,
) -> Result<ReduceOutput, TaskError> {
    let mut buckets: Vec<Bucket> = Vec::new();
    for map in 0..task.maps {
        if monitor.is_cancelled() {
            return Err(TaskError::Cancelled);
        }
        let bucket = fetch.bucket(map, task.number)?;
        if !bucket.runs.is_empty() {
            buckets.push(bucket);
        }
    }
    let mut stats = ReduceStats {
        runs: buckets.iter().map(|bucket| bucket.runs.len() as u64).sum(),
        fetched_bytes: buckets.iter().map(Bucket::stored_bytes).sum(),
        ..ReduceStats::default()
    };
    let name = format!("reduce-{}-{:016x}", task.number, attempt.attempt);
    let context = MergeContext {
        fetch,
        dir: monitor.scratch_dir().unwrap_or(&attempt.work_dir),
        name: &name,
        memory_bytes: attempt.buffer_bytes(),
        monitor,
    };
    let scratch = context.dir.join(format!("{name}-ranking"));
    let sorted = SortedRuns::prepare(&buckets, context)?;
    drop(buckets);
    stats.records = sorted.records();
    monitor.expect(stats.records);
    stats.spilled_bytes = sorted.scratch_bytes;
    let mut file = OutputFile::create(attempt.work_dir.join(&name))?;
    let mut counters = Counters::default();
    let mut sink = |bytes: &[u8]| file.write(bytes);
    let mut output = Output::new(&mut sink, &mut counters);
    output.scratch = Some((scratch, attempt.record_bytes_max()));
    let mut merge = sorted.merge()?;
    stats.keys = consume(&mut merge, &mut output)?;
    output.flush()?;
    stats.output_records = output.lines();
    stats.output_bytes = file.bytes;
    Ok(ReduceOutput { file: file.finish()?, figures: stats, counters })
}

/// Runs the reduce task `task` of `job`.
pub(super) fn run<J: Job>(
    job: &J,
    task: ReduceTask,
    fetch: &dyn Fetch,
    attempt: &Attempt,
    monitor: &dyn Monitor,
) -> Result<ReduceOutput, TaskError> {
    reduce_with(task, fetch, attempt, monitor, &mut |merge, output| {
        catch_panic(|| {
            let mut reducer = job.reducer();
            let mut keys = 0;
            let mut key = Vec::new();
            while let Some((first, _)) = merge.current() {
                key.clear();
                key.extend_from_slice(first);
                keys += 1;
                let mut source = KeyValues { merge, key: &key, pending: true };
                let mut values = Values::new(&mut source);
                reducer.reduce(&key, &mut values, output)?;
                values.drain()?;
            }
            reducer.finish(output)?;
            Ok(keys)
        })
    })
}
