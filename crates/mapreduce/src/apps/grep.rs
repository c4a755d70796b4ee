//! The `grep` job: outputs the lines that contain a literal pattern, in input order across
//! `mr-out-0`, `mr-out-1`, ...

use memchr::memmem::Finder;
use memchr::{memchr, memrchr};

use crate::api::{
    Batch, Emit, Job, Mapper, NoCombiner, Output, Partition, Record, Reducer, Values,
};
use crate::error::{TaskError, UserError};

/// The `grep` job.
#[derive(Debug, Clone)]
pub struct Grep {
    pattern: Vec<u8>,
    maps: u32,
}

impl Grep {
    /// Creates a job that searches the input of `maps` map tasks for the literal bytes `pattern`.
    pub fn new(pattern: &[u8], maps: u32) -> Grep {
        Grep { pattern: pattern.to_vec(), maps }
    }
}

/// A mapper that emits each matching line, keyed by its position in the input.
#[derive(Debug, Clone)]
pub struct GrepMapper {
    finder: Finder<'static>,
}

impl GrepMapper {
    fn emit<E: Emit>(record: Record<'_>, out: &mut E) {
        let mut key = [0; 16];
        // Big-endian, so that byte order equals numeric order.
        let position = (u128::from(record.source.task) << 96)
            | (u128::from(record.source.number) << 64)
            | u128::from(record.offset);
        key.copy_from_slice(&position.to_be_bytes());
        out.emit(&key, record.bytes);
    }
}

impl Mapper for GrepMapper {
    fn keeps_bytes(&self) -> bool {
        true
    }

    fn map<E: Emit>(&mut self, record: Record<'_>, out: &mut E) -> Result<(), UserError> {
        if self.finder.find(record.bytes).is_some() {
            GrepMapper::emit(record, out);
        }
        Ok(())
    }

    fn map_batch<E: Emit>(&mut self, batch: Batch<'_>, out: &mut E) -> Result<(), UserError> {
        if self.finder.needle().contains(&b'\n') {
            // No line can match, but a search over the whole batch could match across lines.
            return Ok(());
        }
        let mut search_start = 0;
        while let Some(rest) = batch.bytes.get(search_start..).filter(|rest| !rest.is_empty())
            && let Some(hit) = self.finder.find(rest)
        {
            let (before, after) = rest.split_at_checked(hit).unwrap_or_default();
            let start = search_start + memrchr(b'\n', before).map_or(0, |newline| newline + 1);
            let end = search_start + hit + memchr(b'\n', after).unwrap_or(after.len());
            // An empty pattern also matches after the last newline, where there is no line.
            let bytes = batch.bytes.get(start..end).unwrap_or_default();
            let offset = batch.offset + start as u64;
            GrepMapper::emit(Record { bytes, source: batch.source, offset }, out);
            search_start = end + 1;
        }
        Ok(())
    }
}

/// A partitioner that assigns contiguous ranges of map tasks to reduce tasks, so that the
/// concatenated output is in input order.
#[derive(Debug, Clone, Copy)]
pub struct InputOrderPartition {
    maps: u32,
}

impl Partition for InputOrderPartition {
    fn reduce_of(&self, key: &[u8], reduces: u32) -> u32 {
        let task = key.first_chunk().map_or(0, |bytes| u32::from_be_bytes(*bytes));
        let reduce = u64::from(task) * u64::from(reduces) / u64::from(self.maps.max(1));
        u32::try_from(reduce).unwrap_or(u32::MAX).min(reduces.saturating_sub(1))
    }
}

/// A reducer that writes the matching lines.
#[derive(Debug, Clone, Copy)]
pub struct GrepReducer;

impl Reducer for GrepReducer {
    fn reduce(
        &mut self,
        _key: &[u8],
        values: &mut Values<'_>,
        out: &mut Output<'_>,
    ) -> Result<(), TaskError> {
        while let Some(line) = values.next()? {
            out.line(line)?;
        }
        Ok(())
    }
}

impl Job for Grep {
    type Mapper = GrepMapper;
    type Combiner = NoCombiner;
    type Reducer = GrepReducer;
    type Partition = InputOrderPartition;

    fn mapper(&self) -> GrepMapper {
        GrepMapper { finder: Finder::new(&self.pattern).into_owned() }
    }

    fn combiner(&self) -> Option<NoCombiner> {
        None
    }

    fn reducer(&self) -> GrepReducer {
        GrepReducer
    }

    fn partition(&self) -> InputOrderPartition {
        InputOrderPartition { maps: self.maps }
    }
}
