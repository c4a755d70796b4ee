//! Execution of a single task attempt.
//!
//! An attempt reads its input, stays within its memory budget, and produces one file: a shuffle
//! file for a map attempt, or an output file, which [`commit`] renames into place, for a reduce
//! attempt. It can be cancelled through its [`Monitor`]. A cancelled or failed attempt leaves no
//! files behind.

pub(crate) mod buffer;
mod line_sink;
mod map;
pub(crate) mod merge;
mod monitor;
mod output;
mod program;
mod reduce;
mod selection;
mod sequential;

use std::path::PathBuf;

use crate::error::TaskError;
use crate::input::{BatchReader, Part};

pub use crate::api::counters::Counters;

pub use map::{MapOutput, MapStats};
pub(crate) use map::{count_lines, finish_map, map_spiller, select_records, write_output};
pub use monitor::{Monitor, NoMonitor};

pub use output::{commit, output_name};
pub use program::{Compiled, Program};
pub(crate) use reduce::reduce_with;
pub use reduce::{ReduceOutput, ReduceStats, ReduceTask};
pub(crate) use selection::Selection;

/// Opens a part of a map task's input.
pub(crate) fn open_part<'a>(
    part: &'a Part,
    task: u32,
    attempt: &Attempt,
    monitor: &dyn Monitor,
) -> Result<BatchReader<'a>, TaskError> {
    let limit = attempt.record_bytes_max();
    match monitor.input_files() {
        Some(files) => BatchReader::open_in(files, part, task, limit),
        None => BatchReader::open(part, task, limit),
    }
}

/// The minimum memory budget of a task.
pub const MEMORY_BYTES_MIN: u64 = 4 << 20;

/// The default memory budget of a task.
pub const MEMORY_BYTES: u64 = 256 << 20;

/// The identity and settings of one attempt.
#[derive(Debug, Clone)]
pub struct Attempt {
    /// The job.
    pub job: u64,
    /// The attempt's id, which is unique within the job.
    pub attempt: u64,
    /// The number of reduce tasks. With 0, map tasks write the job's output instead of shuffle
    /// files.
    pub reduces: u32,
    /// The memory budget for the attempt's buffers, at least [`MEMORY_BYTES_MIN`]. A record or a
    /// pair may take up to a quarter of it.
    pub memory_bytes: u64,
    /// An existing directory for the attempt's files.
    pub work_dir: PathBuf,
    /// The records that a map attempt skips, as ascending zero-based numbers within the task's
    /// input.
    pub skip: Vec<u64>,
}

impl Attempt {
    /// Returns the size limit of a record or pair.
    pub(crate) fn record_bytes_max(&self) -> usize {
        // Lengths are 32 bits in the shuffle file.
        usize::try_from(self.memory_bytes / 4).unwrap_or(usize::MAX).min(1 << 30)
    }

    /// Returns the memory for buffering or merging, which is half the budget. The rest is for one
    /// incoming record, one outgoing record and file buffers.
    fn buffer_bytes(&self) -> u64 {
        self.memory_bytes / 2
    }
}

#[cfg(test)]
mod digest_tests;
#[cfg(test)]
mod tests;
