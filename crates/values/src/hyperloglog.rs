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

use bytes::Bytes;

const REGISTERS: usize = 1 << INDEX_BITS;
const INDEX_BITS: u32 = 14;
/// The hash bits that remain after the register index. A register's value is at most one more than
/// this.
const RUN_BITS: u32 = 64 - INDEX_BITS;

const HEADER_BYTES: usize = 16;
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

/// A HyperLogLog sketch.
#[derive(Clone, Debug, PartialEq)]
pub struct HyperLogLog {
    header: [u8; HEADER_BYTES],
    registers: Registers,
}

#[derive(Clone, Debug, PartialEq)]
enum Registers {
    Sparse(Vec<Run>),
    /// The packed registers as in the string, so that adding an element costs only a copy.
    Dense(Vec<u8>),
}

/// A run of adjacent registers with the same value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Run {
    value: u8,
    count: u16,
}

impl Run {
    fn bytes(self) -> usize {
        if self.value == 0 && self.count > SHORT_ZEROS { 2 } else { 1 }
    }
}

impl Default for HyperLogLog {
    fn default() -> Self {
        let mut header = [0; HEADER_BYTES];
        header[..5].copy_from_slice(b"HYLL\x01");
        let all = Run { value: 0, count: REGISTERS as u16 };
        Self { header, registers: Registers::Sparse(vec![all]) }
    }
}

impl HyperLogLog {
    /// Decodes a sketch from a string value.
    pub fn read(text: &[u8]) -> Result<Self, HllError> {
        let (header, rest) = text.split_first_chunk::<HEADER_BYTES>().ok_or(HllError::WrongType)?;
        let registers = match header {
            [b'H', b'Y', b'L', b'L', 0, ..] if rest.len() == DENSE_BYTES => {
                Registers::Dense(rest.to_vec())
            }
            [b'H', b'Y', b'L', b'L', 1, ..] => {
                Registers::Sparse(decode_sparse(rest).ok_or(HllError::Corrupt)?)
            }
            _ => return Err(HllError::WrongType),
        };
        Ok(Self { header: *header, registers })
    }

    /// Encodes the sketch as a string value.
    pub fn to_bytes(&self) -> Bytes {
        let mut text = self.header.to_vec();
        match &self.registers {
            Registers::Dense(packed) => text.extend_from_slice(packed),
            Registers::Sparse(runs) => {
                for Run { value, count } in runs {
                    let last = count - 1;
                    match value {
                        0 if *count > SHORT_ZEROS => text.extend((last | 0x4000).to_be_bytes()),
                        0 => text.push(last as u8),
                        value => text.push(0x80 | (value - 1) << 2 | last as u8),
                    }
                }
            }
        }
        text.into()
    }

    /// Returns whether the sketch uses the sparse encoding.
    pub fn is_sparse(&self) -> bool {
        matches!(self.registers, Registers::Sparse(_))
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
        self.header[HEADER_BYTES - 1] |= 0x80;
    }

    /// Converts the sketch to the dense encoding.
    pub fn make_dense(&mut self) {
        if let Registers::Sparse(_) = &self.registers {
            self.registers = Registers::Dense(pack_dense(&self.values()));
            self.header[4] = 0;
        }
    }

    /// Returns the value of each register.
    pub fn values(&self) -> Vec<u8> {
        match &self.registers {
            Registers::Dense(packed) => unpack_dense(packed),
            Registers::Sparse(runs) => runs
                .iter()
                .flat_map(|run| std::iter::repeat_n(run.value, usize::from(run.count)))
                .collect(),
        }
    }

    /// Merges this sketch into the register values in `values`, keeping the maximum of each.
    pub fn merge_into(&self, values: &mut Vec<u8>) {
        values.resize(REGISTERS, 0);
        let raise = |value: &mut u8, other: u8| *value = (*value).max(other);
        match &self.registers {
            Registers::Dense(packed) => {
                for (registers, bytes) in
                    values.as_chunks_mut::<4>().0.iter_mut().zip(packed.as_chunks::<3>().0)
                {
                    let bits = u32::from_le_bytes([bytes[0], bytes[1], bytes[2], 0]);
                    for (nth, value) in registers.iter_mut().enumerate() {
                        raise(value, (bits >> (6 * nth) & 0x3f) as u8);
                    }
                }
            }
            Registers::Sparse(runs) => {
                let mut start = 0;
                for run in runs {
                    let count = usize::from(run.count);
                    if run.value > 0 {
                        let covered = values.iter_mut().skip(start).take(count);
                        covered.for_each(|value| raise(value, run.value));
                    }
                    start += count;
                }
            }
        }
    }

    /// Returns the runs of a sparse sketch as (value, length), or `None` if it is dense.
    pub fn runs(&self) -> Option<impl Iterator<Item = (u8, u16)>> {
        match &self.registers {
            Registers::Sparse(runs) => Some(runs.iter().map(|run| (run.value, run.count))),
            Registers::Dense(_) => None,
        }
    }

    /// Returns the estimated cardinality, from the cache if it is valid.
    pub fn count(&self) -> u64 {
        let cached = u64::from_le_bytes(*self.header.last_chunk().unwrap_or(&[0xff; 8]));
        if cached >> 63 == 0 { cached } else { estimate(&self.values()) }
    }

    /// Raises a register to at least `value`. Returns whether it changed.
    fn raise(&mut self, at: usize, value: u8) -> bool {
        let has_changed = match &mut self.registers {
            Registers::Dense(packed) => raise_dense(packed, at, value),
            Registers::Sparse(runs) => match raise_sparse(runs, at, value) {
                SparseUpdate::Unchanged => false,
                SparseUpdate::Updated => true,
                SparseUpdate::NeedsDense => {
                    self.make_dense();
                    return self.raise(at, value);
                }
            },
        };
        if has_changed {
            self.invalidate_cache();
        }
        has_changed
    }
}

enum SparseUpdate {
    Unchanged,
    Updated,
    NeedsDense,
}

/// Raises a sparse register. Splits and merges runs exactly as Redis does, so that the strings are
/// identical.
fn raise_sparse(runs: &mut Vec<Run>, register: usize, value: u8) -> SparseUpdate {
    if value > VALUE_MAX {
        return SparseUpdate::NeedsDense;
    }
    let (mut at, mut first) = (0, 0);
    while first + usize::from(runs[at].count) <= register {
        first += usize::from(runs[at].count);
        at += 1;
    }
    let old = runs[at];
    if old.value >= value {
        return SparseUpdate::Unchanged;
    }
    let before = (register - first) as u16;
    let parts = [
        Run { count: before, ..old },
        Run { value, count: 1 },
        Run { count: old.count - before - 1, ..old },
    ];
    let parts = parts.into_iter().filter(|run| run.count > 0);
    let growth = parts.clone().map(Run::bytes).sum::<usize>().saturating_sub(old.bytes());
    let bytes = HEADER_BYTES + runs.iter().map(|run| run.bytes()).sum::<usize>();
    if growth > 0 && bytes + growth > SPARSE_MAX {
        return SparseUpdate::NeedsDense;
    }
    runs.splice(at..=at, parts);
    merge_runs(runs, at.saturating_sub(1));
    SparseUpdate::Updated
}

/// Merges adjacent runs with the same value, starting at `at`. Five steps cover the runs that one
/// update can split.
fn merge_runs(runs: &mut Vec<Run>, mut at: usize) {
    const STEPS: usize = 5;
    for _ in 0..STEPS {
        let (Some(run), Some(next)) = (runs.get(at), runs.get(at + 1)) else { return };
        let count = run.count + next.count;
        if run.value > 0 && run.value == next.value && count <= VALUES_MAX {
            runs[at].count = count;
            runs.remove(at + 1);
        } else {
            at += 1;
        }
    }
}

/// Decodes the sparse encoding. Returns `None` unless the runs cover exactly all registers.
fn decode_sparse(mut text: &[u8]) -> Option<Vec<Run>> {
    let (mut runs, mut registers) = (Vec::new(), 0);
    while let Some((first, rest)) = text.split_first() {
        text = rest;
        let run = match first {
            0x80.. => Run { value: (first >> 2 & 0x1f) + 1, count: u16::from(first & 3) + 1 },
            0x40.. => {
                let (second, rest) = text.split_first()?;
                text = rest;
                Run { value: 0, count: u16::from_be_bytes([first & 0x3f, *second]) + 1 }
            }
            _ => Run { value: 0, count: u16::from(*first) + 1 },
        };
        registers += usize::from(run.count);
        if registers > REGISTERS {
            return None;
        }
        runs.push(run);
    }
    (registers == REGISTERS).then_some(runs)
}

/// Raises a dense register to at least `value`. Returns whether it changed.
fn raise_dense(packed: &mut [u8], register: usize, value: u8) -> bool {
    let (offset, shift) = (register / 4 * 3, register % 4 * 6);
    let bytes = &mut packed[offset..offset + 3];
    let bits = u32::from_le_bytes([bytes[0], bytes[1], bytes[2], 0]);
    let is_lower = (bits >> shift & 0x3f) < u32::from(value);
    if is_lower {
        let bits = bits & !(0x3f << shift) | u32::from(value) << shift;
        bytes.copy_from_slice(&bits.to_le_bytes()[..3]);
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

fn unpack_dense(dense: &[u8]) -> Vec<u8> {
    let four = |bytes: &[u8; 3]| {
        let bits = u32::from_le_bytes([bytes[0], bytes[1], bytes[2], 0]);
        [0, 6, 12, 18].map(|shift| (bits >> shift & 0x3f) as u8)
    };
    dense.as_chunks::<3>().0.iter().flat_map(four).collect()
}

/// Estimates the cardinality from register values. An empty slice yields 0.
pub fn estimate(values: &[u8]) -> u64 {
    const HALF_OVER_LN_2: f64 = 0.721_347_520_444_481_7;
    const M: f64 = REGISTERS as f64;
    let mut histogram = [0_u32; 64];
    histogram[0] = (REGISTERS - values.len()) as u32;
    values.iter().for_each(|value| histogram[usize::from(value & 0x3f)] += 1);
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
                    assert_eq!(&HyperLogLog::read(&sketch.to_bytes()).unwrap(), sketch);
                }
            }
        }
    }

    #[test]
    fn rejects_invalid_strings() {
        let text = HyperLogLog::default().to_bytes();
        assert_eq!(&text[HEADER_BYTES..], b"\x7f\xff");
        for end in 0..HEADER_BYTES {
            assert_eq!(HyperLogLog::read(&text[..end]), Err(HllError::WrongType));
        }
        let with =
            |registers: &[u8]| HyperLogLog::read(&[&text[..HEADER_BYTES], registers].concat());
        for registers in [&b""[..], b"\x7f", b"\x7f\xfe", b"\x7f\xff\0", b"\x7f\xff\x80"] {
            assert_eq!(with(registers), Err(HllError::Corrupt));
        }
        assert_eq!(with(b"\x7f\xfe\x80").unwrap().values().last(), Some(&1));
    }
}
