//! The `wc` job: counts word occurrences. Output lines are `word count`.

use super::word_table::CountingWordMapper;
use crate::api::{Accumulator, Combiner, HashPartition, Job, Output, Reducer, Values};
use crate::error::{TaskError, UserError};

/// The word count job.
#[derive(Debug, Clone, Copy, Default)]
pub struct WordCount;

/// A combiner and reducer that sums little-endian `u64` values.
#[derive(Debug, Clone, Copy, Default)]
pub struct Sum;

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
    type Mapper = CountingWordMapper;
    type Combiner = Sum;
    type Reducer = Sum;
    type Partition = HashPartition;

    fn mapper(&self) -> CountingWordMapper {
        CountingWordMapper::default()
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
