//! A toy job with an easily computed result: counting the occurrences of numbers.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::rc::Rc;

use kontiki_schedule::{JobId, MapDigest};

use crate::random::Random;

/// The number of occurrences of each number.
pub(super) type Counts = BTreeMap<u64, u64>;

/// The submitted jobs.
pub(super) type Toys = BTreeMap<JobId, Rc<Toy>>;

/// The difference between two runs of a map.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Determinism {
    /// None.
    Exact,
    /// The values have a timestamp, which reducers ignore.
    Timestamps,
    /// The keys have a salt, so that a record may go to any reducer.
    RandomKeys,
}

/// The job's input splits and reduce count. In a map-only job, each map's counts are an output.
#[derive(Clone, Debug)]
pub(super) struct Toy {
    splits: Vec<Vec<u64>>,
    pub(super) reduces: u32,
    pub(super) determinism: Determinism,
}

impl Toy {
    pub(super) fn new(maps: u32, reduces: u32, random: &mut Random) -> Self {
        let split = |random: &mut Random| {
            let length = random.between(0, 30);
            (0..length).map(|_| random.below(reduces.max(20).into())).collect()
        };
        Self {
            splits: (0..maps).map(|_| split(random)).collect(),
            reduces,
            determinism: Determinism::Exact,
        }
    }

    pub(super) fn maps(&self) -> u32 {
        self.splits.len() as u32
    }

    /// Returns the number of job outputs.
    pub(super) fn outputs(&self) -> u32 {
        if self.reduces == 0 { self.maps() } else { self.reduces }
    }

    /// Runs a map with the random seed `salt`. Returns one bucket per reduce, or a single bucket in a
    /// map-only job.
    pub(super) fn map(&self, map: u32, salt: u64) -> Vec<Counts> {
        let mut buckets = vec![Counts::new(); self.reduces.max(1) as usize];
        let mut random = (self.determinism == Determinism::RandomKeys).then(|| Random::new(salt));
        for number in self.splits.get(map as usize).into_iter().flatten() {
            let key = random.as_mut().map_or(*number, Random::number);
            let bucket = (key % u64::from(self.reduces.max(1))) as usize;
            *buckets[bucket].entry(*number).or_default() += 1;
        }
        buckets
    }

    /// Returns the digest of a map's output.
    pub(super) fn digest(&self, buckets: &[Counts], salt: u64) -> MapDigest {
        let keys = BuildHasherDefault::<DefaultHasher>::new().hash_one(buckets);
        let timestamp = if self.determinism == Determinism::Timestamps { salt << 1 } else { 0 };
        MapDigest { pairs: keys ^ timestamp, keys }
    }

    /// Returns the number of input records of a map.
    pub(super) fn records(&self, map: u32) -> i64 {
        self.splits.get(map as usize).map_or(0, |split| split.len() as i64)
    }

    /// Returns an output as computed by a sequential run.
    pub(super) fn expected(&self, output: u32) -> Counts {
        if self.reduces == 0 {
            return self.map(output, 0).pop().unwrap_or_default();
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
