//! External k-way merge of any number of sorted runs within a memory budget.
//!
//! Each run needs memory for its largest block and a read-ahead buffer, and the index gives both
//! sizes up front. If the total exceeds the budget, adjacent runs are first merged into scratch
//! files, but only as many as necessary. The merge is stable: equal keys come out in run order.

mod scratch;
mod tree;

use std::path::Path;

use super::Monitor;
use crate::error::TaskError;
use crate::shuffle::{Bucket, Fetch, FileIdentity, Run, RunReader};
use scratch::Scratch;
use tree::LoserTree;

/// The maximum read-ahead per run, used when memory is plentiful.
const READ_AHEAD_BYTES: usize = 256 * 1024;

/// The number of records between progress updates and cancellation checks.
const RECORDS_PER_CHECK: u32 = 4096;

/// The minimum fan-in. Two runs are merged even if they exceed the budget.
const FAN_IN_MIN: usize = 2;

/// A run and its location.
#[derive(Clone, Copy)]
struct RunLocation {
    origin: Origin,
    file: FileIdentity,
    bucket: u32,
    run: Run,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Origin {
    Fetched,
    Scratch,
}

impl RunLocation {
    fn memory(&self) -> u64 {
        RunReader::memory(&self.run, 0)
    }
}

/// The resources available to a merge.
pub(crate) struct MergeContext<'a> {
    pub fetch: &'a dyn Fetch,
    /// The directory for scratch files.
    pub dir: &'a Path,
    /// A unique prefix for scratch file names.
    pub name: &'a str,
    /// The memory budget for the runs' blocks and read-ahead buffers.
    pub memory_bytes: u64,
    pub monitor: &'a dyn Monitor,
}

/// A set of runs that can be merged in one pass, and the scratch files that hold some of them.
pub(crate) struct SortedRuns<'a> {
    context: MergeContext<'a>,
    scratch: Scratch,
    runs: Vec<RunLocation>,
    /// Bytes that were written to scratch files.
    pub(crate) scratch_bytes: u64,
}

impl<'a> SortedRuns<'a> {
    /// Runs intermediate merge passes over `buckets`, in order, until the remaining runs fit in
    /// memory.
    pub(crate) fn prepare(
        buckets: &[Bucket],
        context: MergeContext<'a>,
    ) -> Result<SortedRuns<'a>, TaskError> {
        let runs = buckets.iter().flat_map(|bucket| {
            let location = |run: &Run| RunLocation {
                origin: Origin::Fetched,
                file: bucket.file,
                bucket: bucket.bucket,
                run: *run,
            };
            bucket.runs.iter().map(location)
        });
        let mut runs: Vec<RunLocation> = runs.filter(|location| location.run.records > 0).collect();
        let mut scratch = Scratch::new(context.dir, context.name);
        let mut scratch_bytes = 0;
        while let Some(merged) = merge_pass(&runs, &context, &mut scratch, &mut scratch_bytes)? {
            runs = merged;
        }
        Ok(SortedRuns { context, scratch, runs, scratch_bytes })
    }

    /// Starts the final merge.
    pub(crate) fn merge(&self) -> Result<Merge<'_>, TaskError> {
        open_merge(&self.runs, &self.context, &self.scratch)
    }

    /// Returns the total number of records.
    pub(crate) fn records(&self) -> u64 {
        self.runs.iter().map(|location| location.run.records).sum()
    }
}

/// Runs one intermediate pass, which merges groups of runs from the front until the rest fits.
/// Returns `None` if no pass is needed.
fn merge_pass(
    runs: &[RunLocation],
    context: &MergeContext<'_>,
    scratch: &mut Scratch,
    scratch_bytes: &mut u64,
) -> Result<Option<Vec<RunLocation>>, TaskError> {
    let budget = context.memory_bytes;
    let mut remaining_bytes: u64 = runs.iter().map(RunLocation::memory).sum();
    if remaining_bytes <= budget || runs.len() <= FAN_IN_MIN {
        return Ok(None);
    }
    let mut merged: Vec<RunLocation> = Vec::new();
    let mut rest = runs;
    while !rest.is_empty() {
        let merged_bytes: u64 = merged.iter().map(RunLocation::memory).sum();
        if merged_bytes + remaining_bytes <= budget {
            break;
        }
        let length = group_length(rest, budget);
        let (group, after) = rest.split_at_checked(length).unwrap_or((rest, &[]));
        remaining_bytes -= group.iter().map(RunLocation::memory).sum::<u64>();
        rest = after;
        if let [single] = group {
            merged.push(*single);
            continue;
        }
        let location = merge_to_scratch(group, context, scratch)?;
        *scratch_bytes += location.run.stored_bytes;
        merged.push(location);
    }
    merged.extend_from_slice(rest);
    scratch.retain(|file| {
        merged
            .iter()
            .any(|location| location.origin == Origin::Scratch && location.file.map == file)
    });
    Ok(Some(merged))
}

/// Returns how many leading runs can be merged at once.
fn group_length(runs: &[RunLocation], budget: u64) -> usize {
    let mut sum = 0;
    let fitting = runs.iter().take_while(|location| {
        sum += location.memory();
        sum <= budget
    });
    fitting.count().max(FAN_IN_MIN).min(runs.len())
}

fn merge_to_scratch(
    group: &[RunLocation],
    context: &MergeContext<'_>,
    scratch: &mut Scratch,
) -> Result<RunLocation, TaskError> {
    let mut writer = scratch.create_file()?;
    let mut merge = open_merge(group, context, scratch)?;
    while let Some((key, value)) = merge.current() {
        writer.push(key, value)?;
        merge.advance()?;
    }
    drop(merge);
    let (file, run) = scratch.finish(writer)?;
    Ok(RunLocation { origin: Origin::Scratch, file, bucket: 0, run })
}

fn open_merge<'b>(
    runs: &[RunLocation],
    context: &MergeContext<'b>,
    scratch: &'b Scratch,
) -> Result<Merge<'b>, TaskError> {
    // Spend the rest of the budget on larger read-ahead buffers.
    let required: u64 = runs.iter().map(RunLocation::memory).sum();
    let spare = context.memory_bytes.saturating_sub(required) / runs.len().max(1) as u64;
    let read_ahead =
        (72 * 1024 + usize::try_from(spare).unwrap_or(usize::MAX / 2)).min(READ_AHEAD_BYTES);
    let readers = runs.iter().map(|location| {
        let fetch = match location.origin {
            Origin::Fetched => context.fetch,
            Origin::Scratch => scratch,
        };
        let reader =
            RunReader::new(fetch, &location.file, location.bucket, location.run, read_ahead);
        (reader, location.origin == Origin::Scratch)
    });
    let tree = LoserTree::new(readers.collect(), scratch)?;
    Ok(Merge { tree, monitor: context.monitor, until_check: RECORDS_PER_CHECK })
}

/// A cursor over the merged records, ordered by key and then by run.
pub(crate) struct Merge<'a> {
    tree: LoserTree<'a>,
    monitor: &'a dyn Monitor,
    until_check: u32,
}

impl Merge<'_> {
    /// Returns the current key and value, or `None` at the end.
    #[inline]
    pub(crate) fn current(&self) -> Option<(&[u8], &[u8])> {
        self.tree.current()
    }

    /// Advances to the next record.
    #[inline]
    pub(crate) fn advance(&mut self) -> Result<(), TaskError> {
        self.until_check -= 1;
        if self.until_check == 0 {
            self.until_check = RECORDS_PER_CHECK;
            if self.monitor.is_cancelled() {
                return Err(TaskError::Cancelled);
            }
            self.monitor.advanced(u64::from(RECORDS_PER_CHECK));
        }
        self.tree.advance()
    }
}

#[cfg(test)]
mod tests;
