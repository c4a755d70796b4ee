//! A job that consists of a map function and a reduce function.

use crate::api::{Emit, HashPartition, Job, Mapper, NoCombiner, Output, Record, Reducer, Values};
use crate::error::{TaskError, UserError};

/// A function that turns an input line into key/value pairs.
pub type MapFunction = fn(&[u8], &mut dyn Emit) -> Result<(), UserError>;

/// A function that turns a key and its values into output.
pub type ReduceFunction = fn(&[u8], &mut Values<'_>, &mut Output<'_>) -> Result<(), TaskError>;

#[derive(Clone, Copy)]
pub(super) struct Functions(pub(super) MapFunction, pub(super) ReduceFunction);

impl Mapper for Functions {
    fn map<E: Emit>(&mut self, record: Record<'_>, out: &mut E) -> Result<(), UserError> {
        self.0(record.bytes, out)
    }
}

impl Reducer for Functions {
    fn reduce(
        &mut self,
        key: &[u8],
        values: &mut Values<'_>,
        out: &mut Output<'_>,
    ) -> Result<(), TaskError> {
        self.1(key, values, out)
    }
}

impl Job for Functions {
    type Mapper = Self;
    type Combiner = NoCombiner;
    type Reducer = Self;
    type Partition = HashPartition;

    fn mapper(&self) -> Self {
        *self
    }

    fn combiner(&self) -> Option<NoCombiner> {
        None
    }

    fn reducer(&self) -> Self {
        *self
    }

    fn partition(&self) -> HashPartition {
        HashPartition
    }
}
