//! A toy job with an easily computed result: counting the occurrences of numbers.

use std::collections::BTreeMap;

use crate::random::Random;

/// The number of occurrences of each number.
pub(super) type Counts = BTreeMap<u64, u64>;

/// The job's input splits and reduce count. In a map-only job, each map's counts are an output.
#[derive(Clone, Debug)]
pub(super) struct Toy {
    splits: Vec<Vec<u64>>,
    pub(super) reduces: u32,
}

impl Toy {
    pub(super) fn new(maps: u32, reduces: u32, random: &mut Random) -> Self {
        let split = |random: &mut Random| {
            let length = random.between(0, 30);
            (0..length).map(|_| random.below(reduces.max(20).into())).collect()
        };
        Self { splits: (0..maps).map(|_| split(random)).collect(), reduces }
    }

    pub(super) fn maps(&self) -> u32 {
        self.splits.len() as u32
    }

    /// Returns the number of job outputs.
    pub(super) fn outputs(&self) -> u32 {
        if self.reduces == 0 { self.maps() } else { self.reduces }
    }

    /// Runs a map. Returns one bucket per reduce, or a single bucket in a map-only job.
    pub(super) fn map(&self, map: u32) -> Vec<Counts> {
        let mut buckets = vec![Counts::new(); self.reduces.max(1) as usize];
        for number in self.splits.get(map as usize).into_iter().flatten() {
            let bucket = (number % u64::from(self.reduces.max(1))) as usize;
            *buckets[bucket].entry(*number).or_default() += 1;
        }
        buckets
    }

    /// Returns the number of input records of a map.
    pub(super) fn records(&self, map: u32) -> i64 {
        self.splits.get(map as usize).map_or(0, |split| split.len() as i64)
    }

    /// Returns an output as computed by a sequential run.
    pub(super) fn expected(&self, output: u32) -> Counts {
        if self.reduces == 0 {
            return self.map(output).pop().unwrap_or_default();
        }
        let mut sum = Counts::new();
        for number in self.splits.iter().flatten() {
            if number % u64::from(self.reduces) == u64::from(output) {
                *sum.entry(*number).or_default() += 1;
            }
        }
        sum
    }

    /// Returns the total number of input records.
    pub(super) fn total_records(&self) -> i64 {
        self.splits.iter().map(|split| split.len() as i64).sum()
    }
}
