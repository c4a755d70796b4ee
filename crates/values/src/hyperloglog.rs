//! HyperLogLog cardinality estimation, in Redis' string format.
//!
//! An element's hash selects one of 16,384 registers. Each register holds the longest run of zero
//! bits seen in its hashes, plus one. The cardinality is estimated from the histogram of the
//! registers (Otmar Ertl, "New cardinality estimation algorithms for HyperLogLog sketches",
//! arXiv:1702.01284).
//!
//! ```text
//! string  := "HYLL" · encoding (0 dense, 1 sparse) · 3 unused bytes · count (8 bytes, little-endian) · registers
//! dense   := 16384 registers of 6 bits, low bits first
//! sparse  := runs of registers with the same value
//! run     := 00nnnnnn            n+1 registers of 0
//!          | 01nnnnnn nnnnnnnn   n+1 registers of 0
//!          | 1vvvvvnn            n+1 registers of v+1
//! ```
//!
//! The count caches the last estimate. Its top bit is set if the cache is stale.

use std::borrow::Cow;
use std::hint::select_unpredictable;
use std::ops::Range;

use bytes::Bytes;

const REGISTERS: usize = 1 << INDEX_BITS;
const INDEX_BITS: u32 = 14;
/// The hash bits that remain after the register index. A register's value is at most one more than
/// this.
const RUN_BITS: u32 = 64 - INDEX_BITS;

const HEADER_BYTES: usize = 16;
const ENCODING_AT: usize = 4;
const DENSE_BYTES: usize = REGISTERS * 6 / 8;
/// The maximum size of the sparse encoding: the default of Redis' `hll-sparse-max-bytes`.
const SPARSE_MAX: usize = 3000;
/// The maximum value and length of a non-zero sparse run.
const VALUE_MAX: u8 = 32;
const VALUES_MAX: u16 = 4;
/// The longest run of zeros that fits in one byte.
const SHORT_ZEROS: u16 = 64;

/// The seed of Redis' hash.
const SEED: u64 = 0xadc8_3b19;

/// The reason that a string is not a valid HyperLogLog.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HllError {
    /// The header or the dense length is wrong.
    WrongType,
    /// The sparse runs do not add up to the number of registers.
    Corrupt,
}

/// A HyperLogLog sketch: its validated string, which is copied only if it changes.
#[derive(Clone, Debug, PartialEq)]
pub struct HyperLogLog<'a>(Cow<'a, [u8]>);

/// A run of adjacent registers with the same value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Run {
    value: u8,
    count: u16,
}

impl Run {
    /// Decodes the run at the start of `text`, and returns its size too.
    #[inline(always)]
    fn take(text: &[u8]) -> Option<(Self, usize)> {
        let first = *text.first()?;
        if first >> 6 == 1 {
            let count = u16::from_be_bytes([first & 0x3f, *text.get(1)?]) + 1;
            return Some((Self { value: 0, count }, 2));
        }
        // Both kinds alternate at random, so a branch would be mispredicted.
        let (value, mask) =
            select_unpredictable(first >= 0x80, ((first >> 2 & 0x1f) + 1, 3), (0, 0x3f));
        Some((Self { value, count: u16::from(first & mask) + 1 }, 1))
    }

    fn put(self, out: &mut Vec<u8>) {
        let last = self.count - 1;
        match self.value {
            0 if self.count > SHORT_ZEROS => out.extend((last | 0x4000).to_be_bytes()),
            0 => out.push(last as u8),
            value => out.push(0x80 | (value - 1) << 2 | last as u8),
        }
    }
}

/// Iterates over the runs of a sparse string, each with its position, up to a truncated one.
fn sparse_runs(text: &[u8]) -> impl Iterator<Item = (Run, Range<usize>)> {
    let mut end = HEADER_BYTES;
    std::iter::from_fn(move || {
        let (run, bytes) = Run::take(text.get(end..)?)?;
        end += bytes;
        Some((run, end - bytes..end))
    })
}

impl Default for HyperLogLog<'_> {
    fn default() -> Self {
        Self(Cow::Borrowed(b"HYLL\x01\0\0\0\0\0\0\0\0\0\0\0\x7f\xff"))
    }
}

impl<'a> HyperLogLog<'a> {
    /// Validates a string value.
    pub fn read(text: &'a [u8]) -> Result<Self, HllError> {
        match text.split_first_chunk::<HEADER_BYTES>() {
            Some(([b'H', b'Y', b'L', b'L', 0, ..], rest)) if rest.len() == DENSE_BYTES => {
                Ok(Self(text.into()))
            }
            Some(([b'H', b'Y', b'L', b'L', 1, ..], _)) => Self::read_sparse(text),
            _ => Err(HllError::WrongType),
        }
    }

    fn read_sparse(text: &'a [u8]) -> Result<Self, HllError> {
        let (mut registers, mut end, mut is_shortest) = (0, HEADER_BYTES, true);
        for (run, position) in sparse_runs(text).take(REGISTERS) {
            registers += usize::from(run.count);
            is_shortest &= position.len() == 1 || run.count > SHORT_ZEROS;
            end = position.end;
        }
        if registers != REGISTERS || end != text.len() {
            return Err(HllError::Corrupt);
        }
        if is_shortest {
            return Ok(Self(text.into()));
        }
        // Only a handmade string has a short run in two bytes. A write stores it in one.
        let mut shortest = text[..HEADER_BYTES].to_vec();
        sparse_runs(text).for_each(|(run, _)| run.put(&mut shortest));
        Ok(Self(shortest.into()))
    }

    /// Returns the sketch as a string value.
    pub fn into_bytes(self) -> Bytes {
        self.0.into_owned().into()
    }

    /// Returns whether the sketch uses the sparse encoding.
    pub fn is_sparse(&self) -> bool {
        self.0[ENCODING_AT] == 1
    }

    /// Adds an element. Returns whether a register changed.
    pub fn add(&mut self, element: &[u8]) -> bool {
        let hash = murmur(element);
        let run = (hash >> INDEX_BITS | 1 << RUN_BITS).trailing_zeros() + 1;
        self.raise(hash as usize % REGISTERS, run as u8)
    }

    /// Merges in the register values of another sketch.
    pub fn merge(&mut self, values: &[u8]) {
        for (at, value) in values.iter().enumerate().filter(|(_, value)| **value > 0) {
            self.raise(at, *value);
        }
        self.invalidate_cache();
    }

    /// Marks the cached estimate as stale.
    pub fn invalidate_cache(&mut self) {
        self.0.to_mut()[HEADER_BYTES - 1] |= 0x80;
    }

    /// Converts the sketch to the dense encoding.
    pub fn make_dense(&mut self) {
        if self.is_sparse() {
            let mut text = [&self.0[..HEADER_BYTES], &pack_dense(&self.values())].concat();
            text[ENCODING_AT] = 0;
            self.0 = text.into();
        }
    }

    /// Returns the value of each register.
    pub fn values(&self) -> Vec<u8> {
        let mut values = Vec::new();
        self.merge_into(&mut values);
        values
    }

    /// Merges this sketch into the register values in `values`, keeping the maximum of each.
    pub fn merge_into(&self, values: &mut Vec<u8>) {
        values.resize(REGISTERS, 0);
        let raise = |value: &mut u8, other: u8| *value = (*value).max(other);
        let Some(runs) = self.runs() else {
            for (four, others) in values.as_chunks_mut::<4>().0.iter_mut().zip(self.dense_values())
            {
                four.iter_mut().zip(others).for_each(|(value, other)| raise(value, other));
            }
            return;
        };
        let mut start = 0;
        for (value, count) in runs {
            let end = start + usize::from(count);
            if value > 0 {
                values[start..end].iter_mut().for_each(|it| raise(it, value));
            }
            start = end;
        }
    }

    /// Returns the runs of a sparse sketch as (value, length), or `None` if it is dense.
    pub fn runs(&self) -> Option<impl Iterator<Item = (u8, u16)>> {
        self.is_sparse().then(|| sparse_runs(&self.0).map(|(run, _)| (run.value, run.count)))
    }

    /// Returns the registers of a dense sketch, four at a time.
    fn dense_values(&self) -> impl Iterator<Item = [u8; 4]> {
        self.0[HEADER_BYTES..].as_chunks().0.iter().map(|&[low, middle, high]| {
            let bits = u32::from_le_bytes([low, middle, high, 0]);
            [0, 6, 12, 18].map(|shift| (bits >> shift & 0x3f) as u8)
        })
    }

    /// Returns the estimated cardinality, from the cache if it is valid.
    pub fn count(&self) -> u64 {
        let cached = u64::from_le_bytes(*self.0[..HEADER_BYTES].last_chunk().unwrap_or(&[0xff; 8]));
        match self.runs() {
            _ if cached >> 63 == 0 => cached,
            None => estimate_from(histogram(self.dense_values())),
            Some(runs) => {
                let mut histogram = [0; 64];
                runs.for_each(|(value, count)| histogram[usize::from(value)] += u32::from(count));
                estimate_from(histogram)
            }
        }
    }

    /// Raises a register to at least `value`. Returns whether it changed.
    fn raise(&mut self, at: usize, value: u8) -> bool {
        let in_sparse = self.is_sparse().then(|| raise_sparse(&mut self.0, at, value)).flatten();
        let has_changed = in_sparse.unwrap_or_else(|| {
            self.make_dense();
            raise_dense(&mut self.0, at, value)
        });
        if has_changed {
            self.invalidate_cache();
        }
        has_changed
    }
}

/// Raises a sparse register, and returns whether it changed, or `None` if that needs the dense
/// encoding. Splits and merges runs exactly as Redis does, so that the strings are identical.
fn raise_sparse(text: &mut Cow<'_, [u8]>, register: usize, value: u8) -> Option<bool> {
    if value > VALUE_MAX {
        return None;
    }
    let (mut first, mut previous) = (0, HEADER_BYTES);
    let (old, position) = sparse_runs(text).find(|(run, position)| {
        let next = first + usize::from(run.count);
        if next <= register {
            (first, previous) = (next, position.start);
        }
        next > register
    })?;
    if old.value >= value {
        return Some(false);
    }
    let before = (register - first) as u16;
    let parts = [
        Run { count: before, ..old },
        Run { value, count: 1 },
        Run { count: old.count - before - 1, ..old },
    ];
    let mut encoded = Vec::new();
    parts.into_iter().filter(|run| run.count > 0).for_each(|run| run.put(&mut encoded));
    let growth = encoded.len().saturating_sub(position.len());
    if growth > 0 && text.len() + growth > SPARSE_MAX {
        return None;
    }
    *text = [&text[..position.start], &encoded, &text[position.end..]].concat().into();
    merge_runs(text.to_mut(), previous);
    Some(true)
}

/// Merges adjacent runs with the same value, starting at the byte `at`. Five steps cover the runs that
/// one update can split.
fn merge_runs(text: &mut Vec<u8>, mut at: usize) {
    const STEPS: usize = 5;
    for _ in 0..STEPS {
        let Some((run, bytes)) = Run::take(&text[at..]) else { return };
        let Some((next, _)) = Run::take(&text[at + bytes..]) else { return };
        if run.value > 0 && run.value == next.value && run.count + next.count <= VALUES_MAX {
            // The length is in the low bits.
            text[at] += next.count as u8;
            text.remove(at + 1);
        } else {
            at += bytes;
        }
    }
}

/// Raises a dense register to at least `value`. Returns whether it changed.
fn raise_dense(text: &mut Cow<'_, [u8]>, register: usize, value: u8) -> bool {
    let (offset, shift) = (HEADER_BYTES + register / 4 * 3, register % 4 * 6);
    let bytes = &text[offset..offset + 3];
    let bits = u32::from_le_bytes([bytes[0], bytes[1], bytes[2], 0]);
    let is_lower = (bits >> shift & 0x3f) < u32::from(value);
    if is_lower {
        let bits = bits & !(0x3f << shift) | u32::from(value) << shift;
        text.to_mut()[offset..offset + 3].copy_from_slice(&bits.to_le_bytes()[..3]);
    }
    is_lower
}

fn pack_dense(values: &[u8]) -> Vec<u8> {
    let three = |registers: &[u8; 4]| {
        let bits = registers.iter().rev().fold(0, |bits, value| bits << 6 | u32::from(*value));
        bits.to_le_bytes().into_iter().take(3)
    };
    values.as_chunks::<4>().0.iter().flat_map(three).collect()
}

/// Counts the registers with each value. Neighbours are often equal, so each of four has its own
/// counters, and need not wait for the previous increment.
fn histogram(registers: impl Iterator<Item = [u8; 4]>) -> [u32; 64] {
    let mut counters = [[0; 64]; 4];
    for four in registers {
        counters.iter_mut().zip(four).for_each(|(it, value)| it[usize::from(value & 0x3f)] += 1);
    }
    std::array::from_fn(|value| counters.iter().map(|it| it[value]).sum())
}

/// Estimates the cardinality from the values of all registers. An empty slice yields 0.
pub fn estimate(values: &[u8]) -> u64 {
    let mut histogram = histogram(values.as_chunks().0.iter().copied());
    histogram[0] += (REGISTERS - values.len()) as u32;
    estimate_from(histogram)
}

fn estimate_from(histogram: [u32; 64]) -> u64 {
    const HALF_OVER_LN_2: f64 = 0.721_347_520_444_481_7;
    const M: f64 = REGISTERS as f64;
    let runs = RUN_BITS as usize;
    let mut sum = M * tau((M - f64::from(histogram[runs + 1])) / M);
    for histogram in histogram[1..=runs].iter().rev() {
        sum = (sum + f64::from(*histogram)) * 0.5;
    }
    sum += M * sigma(f64::from(histogram[0]) / M);
    (HALF_OVER_LN_2 * M * M / sum).round() as u64
}

/// Ertl's σ, the correction for registers that are 0.
fn sigma(mut x: f64) -> f64 {
    if x == 1.0 {
        return f64::INFINITY;
    }
    let (mut y, mut sum, mut previous) = (1.0, x, f64::NAN);
    while sum != previous {
        previous = sum;
        x *= x;
        sum += x * y;
        y += y;
    }
    sum
}

/// Ertl's τ, the correction for saturated registers.
fn tau(mut x: f64) -> f64 {
    if x == 0.0 || x == 1.0 {
        return 0.0;
    }
    let (mut y, mut sum, mut previous) = (1.0, 1.0 - x, f64::NAN);
    while sum != previous {
        previous = sum;
        x = x.sqrt();
        y *= 0.5;
        sum -= (1.0 - x) * (1.0 - x) * y;
    }
    sum / 3.0
}

/// MurmurHash64A.
fn murmur(text: &[u8]) -> u64 {
    const FACTOR: u64 = 0xc6a4_a793_5bd1_e995;
    const SHIFT: u32 = 47;
    let mut hash = SEED ^ (text.len() as u64).wrapping_mul(FACTOR);
    let (words, rest) = text.as_chunks::<8>();
    for word in words {
        let mut word = u64::from_le_bytes(*word).wrapping_mul(FACTOR);
        word ^= word >> SHIFT;
        hash = (hash ^ word.wrapping_mul(FACTOR)).wrapping_mul(FACTOR);
    }
    if !rest.is_empty() {
        let word = rest.iter().rev().fold(0, |word, byte| word << 8 | u64::from(*byte));
        hash = (hash ^ word).wrapping_mul(FACTOR);
    }
    hash ^= hash >> SHIFT;
    hash = hash.wrapping_mul(FACTOR);
    hash ^ hash >> SHIFT
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The standard error is 0.8%, and the sparse and dense encodings agree.
    #[test]
    fn estimate_is_accurate_in_both_encodings() {
        let mut sparse = HyperLogLog::default();
        let mut dense = HyperLogLog::default();
        dense.make_dense();
        for number in 1..=100_000_u32 {
            let element = number.to_le_bytes();
            assert_eq!(sparse.add(&element), dense.add(&element));
            if [1, 10, 100, 1000, 10_000, 100_000].contains(&number) {
                let error = sparse.count().abs_diff(u64::from(number));
                assert!(error * 25 <= u64::from(number), "{number}: {error}");
                assert_eq!(sparse.count(), dense.count());
                assert_eq!(sparse.is_sparse(), number <= 1000);
                for sketch in [&sparse, &dense] {
                    assert_eq!(sketch.count(), estimate(&sketch.values()));
                    assert_eq!(&HyperLogLog::read(&sketch.clone().into_bytes()).unwrap(), sketch);
                }
            }
        }
    }

    #[test]
    fn rejects_invalid_strings() {
        let text = HyperLogLog::default().into_bytes();
        assert_eq!(&text[HEADER_BYTES..], b"\x7f\xff");
        for end in 0..HEADER_BYTES {
            assert_eq!(HyperLogLog::read(&text[..end]), Err(HllError::WrongType));
        }
        let with = |registers: &[u8]| {
            HyperLogLog::read(&[&text[..HEADER_BYTES], registers].concat()).map(|it| it.values())
        };
        for registers in [&b""[..], b"\x7f", b"\x7f\xfe", b"\x7f\xff\0", b"\x7f\xff\x80"] {
            assert_eq!(with(registers), Err(HllError::Corrupt));
        }
        assert_eq!(with(b"\x7f\xfe\x80").unwrap().last(), Some(&1));
        let longer = [&text[..HEADER_BYTES], b"\x40\x00\x7f\xfe"].concat();
        assert_eq!(
            HyperLogLog::read(&longer).unwrap().into_bytes()[HEADER_BYTES..],
            *b"\0\x7f\xfe"
        );
    }
}
