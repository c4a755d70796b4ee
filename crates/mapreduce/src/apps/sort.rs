//! The `sort` job: outputs all lines in byte order across `mr-out-0`, `mr-out-1`, ...
//!
//! Keys are range-partitioned. The partition boundaries come from a sample of the input, so that
//! the ranges are about equally large.

use std::io;

use crate::api::{Emit, Job, Mapper, NoCombiner, Output, Partition, Record, Reducer, Values};
use crate::error::{TaskError, UserError};
use crate::input::{BatchReader, Codec, InputFile, InputSource, plan};
use crate::storage::store::sample_lines;

/// The `sort` job.
#[derive(Debug, Clone)]
pub struct Sort {
    boundaries: Vec<Vec<u8>>,
}

impl Sort {
    /// Creates a job with the given ascending partition boundaries: the first key of every range
    /// except the first.
    pub fn new(boundaries: Vec<Vec<u8>>) -> Sort {
        Sort { boundaries }
    }
}

/// A mapper that emits each line as a key.
#[derive(Debug, Clone, Copy)]
pub struct SortMapper;

impl Mapper for SortMapper {
    fn keeps_bytes(&self) -> bool {
        true
    }

    #[inline]
    fn map<E: Emit>(&mut self, record: Record<'_>, out: &mut E) -> Result<(), UserError> {
        out.emit(record.bytes, b"");
        Ok(())
    }
}

/// A range partitioner.
#[derive(Debug, Clone)]
pub struct RangePartition {
    boundaries: Vec<Vec<u8>>,
}

impl Partition for RangePartition {
    fn reduce_of(&self, key: &[u8], reduces: u32) -> u32 {
        let range = self.boundaries.partition_point(|boundary| boundary.as_slice() <= key);
        u32::try_from(range).unwrap_or(u32::MAX).min(reduces.saturating_sub(1))
    }
}

/// A reducer that writes each line once per occurrence.
#[derive(Debug, Clone, Copy)]
pub struct SortReducer;

impl Reducer for SortReducer {
    #[inline]
    fn reduce(
        &mut self,
        key: &[u8],
        values: &mut Values<'_>,
        out: &mut Output<'_>,
    ) -> Result<(), TaskError> {
        while values.next()?.is_some() {
            out.line(key)?;
        }
        Ok(())
    }
}

impl Job for Sort {
    type Mapper = SortMapper;
    type Combiner = NoCombiner;
    type Reducer = SortReducer;
    type Partition = RangePartition;

    fn mapper(&self) -> SortMapper {
        SortMapper
    }

    fn combiner(&self) -> Option<NoCombiner> {
        None
    }

    fn reducer(&self) -> SortReducer {
        SortReducer
    }

    fn partition(&self) -> RangePartition {
        RangePartition { boundaries: self.boundaries.clone() }
    }
}

/// The maximum number of lines in a sample.
pub const SAMPLES_MAX: usize = 10_000;

/// The number of input positions to sample.
const SAMPLE_POINTS: u64 = 256;

/// The number of bytes read at each sampled position.
const SAMPLE_BYTES: usize = 8 * 1024;

/// The length to which sampled lines are truncated. A prefix is enough for a boundary.
const BOUNDARY_BYTES_MAX: usize = 1024;

/// Computes partition boundaries for `reduces` ranges by sampling lines at evenly spaced input
/// positions. The result is deterministic.
///
/// # Errors
/// Fails if the input cannot be read.
pub fn sample(files: &[InputFile], reduces: u32) -> Result<Vec<Vec<u8>>, TaskError> {
    let mut lines = Vec::new();
    let total: u64 = files.iter().map(|file| file.bytes).sum();
    for file in files {
        if let Some(keys) = &file.keys {
            let per_point = SAMPLES_MAX / SAMPLE_POINTS as usize;
            let samples = sample_lines(&file.name, keys, SAMPLE_POINTS, per_point);
            let path = || String::from_utf8_lossy(&file.name).into_owned();
            let samples = samples.map_err(|source| TaskError::Input { path: path(), source })?;
            samples.iter().for_each(|line| add_sample(line, &mut lines));
        } else if file.codec == Codec::Plain {
            sample_plain(file, (total / SAMPLE_POINTS).max(SAMPLE_BYTES as u64), &mut lines)?;
        } else {
            sample_start(file, &mut lines)?;
        }
    }
    lines.sort_unstable();
    let ranges = reduces.max(1) as usize;
    let mut boundaries: Vec<Vec<u8>> =
        (1..ranges).filter_map(|range| lines.get(lines.len() * range / ranges).cloned()).collect();
    boundaries.dedup();
    Ok(boundaries)
}

fn add_sample(line: &[u8], lines: &mut Vec<Vec<u8>>) {
    if lines.len() < SAMPLES_MAX {
        lines.push(line.get(..BOUNDARY_BYTES_MAX).unwrap_or(line).to_vec());
    }
}

/// Samples lines from a plain file, every `step` bytes.
fn sample_plain(file: &InputFile, step: u64, lines: &mut Vec<Vec<u8>>) -> Result<(), TaskError> {
    let failed = |source: io::Error| TaskError::Input {
        path: String::from_utf8_lossy(&file.name).into_owned(),
        source,
    };
    let (input, _) =
        InputSource::open_with_chunk_size(&file.name, SAMPLE_BYTES as u64).map_err(failed)?;
    let mut buffer = vec![0; SAMPLE_BYTES];
    let mut offset = 0;
    while offset < file.bytes {
        let read = input.read_at(&mut buffer, offset).map_err(failed)?;
        let chunk = buffer.get(..read).unwrap_or_default();
        // Skip the partial lines at both ends of the buffer.
        let skip = usize::from(offset > 0);
        let whole_lines = chunk.split(|byte| *byte == b'\n').skip(skip);
        let count = chunk.iter().filter(|byte| **byte == b'\n').count();
        let per_point = SAMPLES_MAX / SAMPLE_POINTS as usize;
        whole_lines
            .take(count.saturating_sub(skip).min(per_point))
            .for_each(|line| add_sample(line, lines));
        offset += step;
    }
    Ok(())
}

/// Samples lines from the start of a compressed file, which is not seekable.
fn sample_start(file: &InputFile, lines: &mut Vec<Vec<u8>>) -> Result<(), TaskError> {
    for task in plan(std::slice::from_ref(file), u64::MAX / 2) {
        for part in &task.parts {
            let mut reader = BatchReader::open(part, 0, 1 << 24)?;
            if let Some(batch) = reader.next_batch()? {
                let step = (batch.raw_records().count() / 1000).max(1);
                batch
                    .raw_records()
                    .step_by(step)
                    .for_each(|record| add_sample(record.bytes, lines));
            }
        }
    }
    Ok(())
}
