//! The `sort` job: outputs all lines in byte order across `mr-out-0`, `mr-out-1`, ...
//!
//! Keys are range-partitioned. The partition boundaries come from a sample of the input, so that
//! the ranges are about equally large.

use crate::api::{Emit, Job, Mapper, NoCombiner, Output, Partition, Record, Reducer, Values};
use crate::error::{TaskError, UserError};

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
