//! The `wc` job: counts word occurrences. Output lines are `word count`.

use crate::api::{
    Accumulator, Batch, Combiner, Emit, HashPartition, Job, Mapper, Output, Record, Reducer, Values,
};
use crate::error::{TaskError, UserError};
use crate::text::tokenizer::words;

/// The word count job.
#[derive(Debug, Clone, Copy, Default)]
pub struct WordCount;

/// A mapper that emits each word with a count of 1.
#[derive(Debug, Clone, Copy, Default)]
pub struct WordMapper;

/// A combiner and reducer that sums little-endian `u64` values.
#[derive(Debug, Clone, Copy, Default)]
pub struct Sum;

const ONE: [u8; 8] = 1_u64.to_le_bytes();

impl Mapper for WordMapper {
    fn map<E: Emit>(&mut self, record: Record<'_>, out: &mut E) -> Result<(), UserError> {
        words(record.bytes, |window, length| out.emit_within(window, length, &ONE));
        Ok(())
    }

    // Words never span lines, so the batch can be scanned as a whole.
    fn map_batch<E: Emit>(&mut self, batch: Batch<'_>, out: &mut E) -> Result<(), UserError> {
        words(batch.bytes, |window, length| out.emit_within(window, length, &ONE));
        Ok(())
    }
}

impl Combiner for Sum {
    #[inline(always)]
    fn fold(&mut self, _key: &[u8], accumulator: &mut Accumulator<'_>, value: &[u8]) {
        let (Some(sum), Some(addend)) =
            (accumulator.bytes_mut().first_chunk_mut::<8>(), value.first_chunk::<8>())
        else {
            return;
        };
        let total = u64::from_le_bytes(*sum).saturating_add(u64::from_le_bytes(*addend));
        *sum = total.to_le_bytes();
    }
}

/// Sums a key's values.
pub(super) fn sum(values: &mut Values<'_>) -> Result<u64, TaskError> {
    let mut total = 0_u64;
    while let Some(value) = values.next()? {
        let Some(bytes) = value.first_chunk::<8>() else {
            return Err(UserError::from("count value is shorter than eight bytes").into());
        };
        total = total.saturating_add(u64::from_le_bytes(*bytes));
    }
    Ok(total)
}

impl Reducer for Sum {
    fn reduce(
        &mut self,
        key: &[u8],
        values: &mut Values<'_>,
        out: &mut Output<'_>,
    ) -> Result<(), TaskError> {
        let total = sum(values)?;
        out.emit_number(key, total)
    }
}

impl Job for WordCount {
    type Mapper = WordMapper;
    type Combiner = Sum;
    type Reducer = Sum;
    type Partition = HashPartition;

    fn mapper(&self) -> WordMapper {
        WordMapper
    }

    fn combiner(&self) -> Option<Sum> {
        Some(Sum)
    }

    fn reducer(&self) -> Sum {
        Sum
    }

    fn partition(&self) -> HashPartition {
        HashPartition
    }
}
