//! The `top` job: outputs the most frequent words as `word count`, in descending order of count. It
//! uses a single reduce task.

use super::word_count::{Sum, sum};
use super::word_table::CountingWordMapper;
use crate::api::{HashPartition, Job, Output, Ranking, Reducer, Values};
use crate::error::TaskError;

/// The top-N word count job.
#[derive(Debug, Clone, Copy)]
pub struct Top {
    limit: usize,
}

impl Top {
    /// Creates a job that finds the `limit` most frequent words. Ties are broken by byte order.
    pub fn new(limit: usize) -> Top {
        Top { limit }
    }
}

/// A reducer that ranks words by their counts.
#[derive(Debug)]
pub struct TopReducer(Ranking);

impl Reducer for TopReducer {
    fn reduce(
        &mut self,
        key: &[u8],
        values: &mut Values<'_>,
        out: &mut Output<'_>,
    ) -> Result<(), TaskError> {
        let total = sum(values)?;
        let rank = (!total).to_be_bytes();
        if !self.0.admits(&rank) {
            return Ok(());
        }
        self.0.add(&rank, &[key, format!(" {total}").as_bytes()].concat(), out)
    }

    fn finish(&mut self, out: &mut Output<'_>) -> Result<(), TaskError> {
        self.0.finish(out)
    }
}

impl Job for Top {
    type Mapper = CountingWordMapper;
    type Combiner = Sum;
    type Reducer = TopReducer;
    type Partition = HashPartition;

    fn mapper(&self) -> CountingWordMapper {
        CountingWordMapper::default()
    }

    fn combiner(&self) -> Option<Sum> {
        Some(Sum)
    }

    fn reducer(&self) -> TopReducer {
        TopReducer(Ranking::new(self.limit as u64))
    }

    fn partition(&self) -> HashPartition {
        HashPartition
    }
}
