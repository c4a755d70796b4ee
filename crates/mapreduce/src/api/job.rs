//! The `Job` trait and partitioners.

use super::{Accumulator, Combiner, Mapper, Reducer};

/// A partitioner, which assigns each key to a reduce task.
pub trait Partition: Send {
    /// Returns the reduce task for `key`. The result must be below `reduces`, or the attempt fails,
    /// and must be the same in every attempt. `reduces` is at least 1.
    fn reduce_of(&self, key: &[u8], reduces: u32) -> u32;
}

/// The hash partitioner of the course lab: the key's 32-bit FNV-1a hash with the sign bit cleared,
/// modulo the number of reduce tasks.
#[derive(Debug, Clone, Copy, Default)]
pub struct HashPartition;

impl Partition for HashPartition {
    fn reduce_of(&self, key: &[u8], reduces: u32) -> u32 {
        let mut hash = 0x811c_9dc5_u32;
        for byte in key {
            hash = (hash ^ u32::from(*byte)).wrapping_mul(0x0100_0193);
        }
        (hash & 0x7fff_ffff) % reduces.max(1)
    }
}

/// The combiner type of jobs that have no combiner.
#[derive(Debug, Clone, Copy)]
pub enum NoCombiner {}

impl Combiner for NoCombiner {
    fn fold(&mut self, _key: &[u8], _accumulator: &mut Accumulator<'_>, _value: &[u8]) {
        match *self {}
    }
}

/// A MapReduce job: a factory for the components of each task attempt.
pub trait Job: Send + Sync {
    /// The mapper, which processes the records of one map attempt.
    type Mapper: Mapper;
    /// The combiner, which folds the pairs of one map attempt. Use [`NoCombiner`] for none.
    type Combiner: Combiner;
    /// The reducer, which processes the keys of one reduce attempt.
    type Reducer: Reducer;
    /// The partitioner, which assigns keys to reduce tasks.
    type Partition: Partition;

    /// Creates a mapper for one attempt.
    fn mapper(&self) -> Self::Mapper;
    /// Creates a combiner for one attempt, if the job has one.
    fn combiner(&self) -> Option<Self::Combiner>;
    /// Creates a reducer for one attempt.
    fn reducer(&self) -> Self::Reducer;
    /// Creates the partitioner.
    fn partition(&self) -> Self::Partition;
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The expected hashes come from Go's `fnv.New32a`, which the lab's `ihash` uses.
    #[test]
    fn hash_partition_matches_lab() {
        for (key, hash) in [("", 0x811c_9dc5_u32), ("a", 0xe40c_292c), ("foobar", 0xbf9c_f968)] {
            let expected = (hash & 0x7fff_ffff) % 10;
            assert_eq!(HashPartition.reduce_of(key.as_bytes(), 10), expected, "{key}");
        }
    }
}
