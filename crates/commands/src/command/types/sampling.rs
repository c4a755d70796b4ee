//! Random sampling for SRANDMEMBER, SPOP, HRANDFIELD and ZRANDMEMBER.
//!
//! The command carries the seed, so that all replicas pick the same elements.

use std::collections::BTreeSet;

use bytes::Bytes;
use kontiki_types::codec::fields;
use kontiki_values::Reply;
use kontiki_values::checksum::hash64;

use crate::Meter;
use crate::budget::ELEMENT_STEPS;
use crate::command::framework::args::{Args, is, parse_integer};
use crate::command::framework::error;
use crate::command::{FEW, LARGE};

/// The size and seed of a random sample.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Draw {
    /// The sample size. `None` picks one element. A negative count picks that many with
    /// replacement, and any other picks up to that many distinct elements.
    pub count: Option<i64>,
    /// The random seed.
    pub seed: u64,
}

fields!(Draw { count, seed });

/// Parses a sample size.
pub(crate) fn parse_sample_count(argument: &Bytes) -> Result<i64, Reply> {
    match parse_integer(argument)? {
        i64::MIN => Err(error::fixed(error::COUNT_RANGE)),
        count => Ok(count),
    }
}

impl Draw {
    /// Creates a sample, or fails if the count is out of range. `in_pairs` means that each element
    /// is returned with its value or score.
    pub(crate) fn new(count: Option<i64>, seed: u64, in_pairs: bool) -> Result<Self, Reply> {
        match count {
            Some(count) if count < -REPEATED_MAX || in_pairs && count > i64::MAX / 2 => {
                Err(error::fixed(error::OUT_OF_RANGE))
            }
            count => Ok(Self { count, seed }),
        }
    }

    /// Returns [`ReadCommand::long_from`](crate::command::ReadCommand::long_from) for a sampling
    /// read.
    pub(crate) fn long_from(&self) -> usize {
        match self.count {
            // With replacement, even a tiny collection yields a long reply.
            Some(count) if count < -(FEW as i64) => 0,
            Some(count) if count > FEW as i64 => LARGE,
            _ => usize::MAX,
        }
    }
}

/// Parses `key [count [word]]`. Returns the sample, and whether `word` (WITHVALUES or WITHSCORES)
/// was given.
pub(crate) fn parse_sample_options(args: &Args<'_>, word: &str) -> Result<(Draw, bool), Reply> {
    let count = args.get(2).map(parse_sample_count).transpose()?;
    let in_pairs = match args.get(3..).unwrap_or_default() {
        [] => false,
        [option] if is(option, word) => true,
        _ => return Err(error::fixed(error::SYNTAX)),
    };
    Ok((Draw::new(count, args.random(), in_pairs)?, in_pairs))
}

/// The maximum sample size with replacement. Without it, a tiny request could exhaust memory.
const REPEATED_MAX: i64 = 1 << 20;

/// Samples indexes into the `len` elements of `key`, and charges the lookups.
pub(crate) fn sample_metered(
    meter: Meter<'_>,
    key: &[u8],
    request: &Draw,
    len: usize,
) -> Result<Vec<usize>, Reply> {
    let drawn = match request.count {
        Some(count @ ..0) if len > 0 => count.unsigned_abs(),
        count => count.map_or(1, i64::unsigned_abs).min(len as u64),
    };
    meter.hold(drawn * size_of::<usize>() as u64)?;
    meter.scan(key, drawn * ELEMENT_STEPS)?;
    Ok(sample_indexes(request, len))
}

/// Returns the sampled indexes, each below `len`.
fn sample_indexes(draw: &Draw, len: usize) -> Vec<usize> {
    if len == 0 {
        return Vec::new();
    }
    let nth = |number: u64| (hash64(draw.seed, &number.to_be_bytes()) % len as u64) as usize;
    match draw.count {
        None => vec![nth(0)],
        Some(count @ ..0) => (0..count.unsigned_abs()).map(nth).collect(),
        Some(count) if count as u64 >= len as u64 => (0..len).collect(),
        Some(count) => sample_distinct(nth, count as usize, len),
    }
}

/// Returns `count` distinct, uniformly chosen indexes below `len`, which must exceed `count`.
fn sample_distinct(nth: impl Fn(u64) -> usize, count: usize, len: usize) -> Vec<usize> {
    // Rejection sampling slows down as the set fills, so sample the complement if that is smaller.
    let is_sparse = count <= len / 2;
    let target = if is_sparse { count } else { len - count };
    let (mut indexes, mut order) = (BTreeSet::new(), Vec::new());
    for at in (0..).map(nth) {
        if indexes.len() == target {
            break;
        }
        if indexes.insert(at) {
            order.push(at);
        }
    }
    if is_sparse { order } else { (0..len).filter(|at| !indexes.contains(at)).collect() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn positive_count_samples_without_replacement() {
        for len in [1, 2, 10, 500] {
            for count in [0, 1, 5, len as i64 - 1, len as i64, 1000] {
                for seed in 0..20 {
                    let drawn = sample_indexes(&Draw { count: Some(count), seed }, len);
                    assert_eq!(drawn.len() as i64, count.min(len as i64));
                    assert!(drawn.iter().all(|at| *at < len));
                    let distinct: BTreeSet<_> = drawn.iter().collect();
                    assert_eq!(distinct.len(), drawn.len());
                    let repeated = sample_indexes(&Draw { count: Some(-count), seed }, len);
                    assert_eq!(repeated.len() as i64, count);
                }
            }
        }
        assert!(sample_indexes(&Draw { count: None, seed: 1 }, 0).is_empty());
    }

    #[test]
    fn sampling_is_uniform() {
        let mut counts = [0; 10];
        for seed in 0..10_000 {
            for at in sample_indexes(&Draw { count: Some(3), seed }, 10) {
                counts[at] += 1;
            }
        }
        assert!(counts.iter().all(|counts| (2700..3300).contains(counts)), "{counts:?}");
    }
}
