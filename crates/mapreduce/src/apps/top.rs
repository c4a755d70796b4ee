//! The `top` job: outputs the most frequent words as `word count`, in descending order of count. It
//! uses a single reduce task.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use super::word_count::{Sum, sum};
use super::word_table::CountingWordMapper;
use crate::api::{HashPartition, Job, Output, Reducer, Values};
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

/// A reducer that keeps the top words in a bounded heap, with the next one to evict at the root.
#[derive(Debug, Clone)]
pub struct TopReducer {
    limit: usize,
    heap: BinaryHeap<(Reverse<u64>, Vec<u8>)>,
}

impl Reducer for TopReducer {
    fn reduce(
        &mut self,
        key: &[u8],
        values: &mut Values<'_>,
        _out: &mut Output<'_>,
    ) -> Result<(), TaskError> {
        let total = sum(values)?;
        let is_better = self.heap.peek().is_none_or(|(Reverse(min_count), word)| {
            (Reverse(total), key) < (Reverse(*min_count), word)
        });
        if self.heap.len() < self.limit || is_better {
            self.heap.push((Reverse(total), key.to_vec()));
            if self.heap.len() > self.limit {
                self.heap.pop();
            }
        }
        Ok(())
    }

    fn finish(&mut self, out: &mut Output<'_>) -> Result<(), TaskError> {
        for (Reverse(count), word) in std::mem::take(&mut self.heap).into_sorted_vec() {
            out.emit_number(&word, count)?;
        }
        Ok(())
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
        TopReducer { limit: self.limit, heap: BinaryHeap::new() }
    }

    fn partition(&self) -> HashPartition {
        HashPartition
    }
}
