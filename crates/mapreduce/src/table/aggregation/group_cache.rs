//! A small table of the first groups that a mapper meets, in which it updates tallies in place.
//!
//! The map output buffer serves any key and combiner, and takes several times as long for a row. The
//! rows of groups that find no room here go to it directly.

use super::query::Function;
use super::tally::{GroupTally, Value};
use crate::api::{Emit, Pairs};
use crate::table::cells::number::{POWERS_OF_TEN, PlainNumber};
use crate::table::columns::{ROWS_MAX, each_row};

/// The limits on a key in a batch, and on one in the table.
const KEY_BYTES_MAX: usize = 200;
const CACHED_KEY_BYTES: usize = 32;

/// The number of tallies in the table, which must stay in a core's cache.
const TALLIES_MAX: usize = 4096;

/// The number of rows at which a group is emitted. A plain number is below 10^36 at any scale that one
/// can have, so these and a further batch cannot overflow 128 bits.
const GROUP_ROWS_MAX: u32 = 100;

/// The number of rows without room at which the table is emptied, since other groups may be frequent
/// by now. If fewer than half as many had room, it then stays empty for `BYPASSED_ROWS`.
const MISSES_MAX: usize = 1 << 15;
const BYPASSED_ROWS: usize = 16 * MISSES_MAX;

/// A row's key, followed by zeros.
#[derive(Clone, Copy)]
pub(super) struct PaddedKey {
    pub(super) bytes: [u8; KEY_BYTES_MAX + CACHED_KEY_BYTES],
    pub(super) length: usize,
}

impl PaddedKey {
    pub(super) fn new(tag: u8) -> Self {
        Self { bytes: std::array::from_fn(|index| if index == 0 { tag } else { 0 }), length: 1 }
    }

    /// Ends the key with `end` at `offset`. Fails if that is too long.
    #[inline(always)]
    pub(super) fn end_with(&mut self, offset: usize, end: [u8; 2]) -> Option<()> {
        let tail: &mut [u8; CACHED_KEY_BYTES] = self.bytes.get_mut(offset..)?.first_chunk_mut()?;
        *tail = std::array::from_fn(|index| end.get(index).copied().unwrap_or_default());
        self.length = offset + end.len();
        Some(())
    }

    /// Returns the key as words, if it is short enough. No key ends in a zero, so they identify it.
    #[inline(always)]
    fn words(&self) -> Option<[u64; 4]> {
        let (words, _) = self.bytes.as_chunks();
        let words = std::array::from_fn(|index| u64::from_le_bytes(words[index]));
        (self.length <= CACHED_KEY_BYTES).then_some(words)
    }
}

/// The contribution of a row to a tally.
#[derive(Clone, Copy)]
pub(super) struct Measurement {
    digits: i64,
    scale: u16,
    is_null: bool,
}

impl Measurement {
    /// The contribution of a counted row.
    pub(super) const ONE: Self = Self { digits: 0, scale: 0, is_null: false };
    pub(super) const NULL: Self = Self { is_null: true, ..Self::ONE };

    #[inline]
    pub(super) fn of(PlainNumber { digits, scale, .. }: PlainNumber) -> Self {
        Self { digits, scale, is_null: false }
    }
}

/// A [`GroupTally`] of plain numbers.
#[derive(Clone, Copy, Default)]
struct SmallTally {
    digits: i128,
    scale: u16,
    count: u32,
}

impl SmallTally {
    #[inline(always)]
    fn add(&mut self, Measurement { digits, scale, .. }: Measurement, function: Function) {
        let power = |places: u16| i128::from(POWERS_OF_TEN[usize::from(places)]);
        if scale > self.scale {
            (self.digits, self.scale) = (self.digits * power(scale - self.scale), scale);
        }
        let digits = i128::from(digits) * power(self.scale - scale);
        self.digits = match function {
            Function::Minimum if self.count > 0 => self.digits.min(digits),
            Function::Maximum if self.count > 0 => self.digits.max(digits),
            _ => self.digits + digits,
        };
        self.count += 1;
    }

    #[inline(always)]
    fn encode(self, function: Function, out: &mut Vec<u8>) {
        match function == Function::Count || self.count == 0 {
            true => GroupTally { count: self.count.into(), value: Value::None }.encode(out),
            false => GroupTally::encode_small(self.count.into(), self.digits, self.scale, out),
        }
    }
}

/// A group in the table. A free slot is all zeros.
#[derive(Clone, Copy, Default)]
struct CachedGroup {
    key: [u64; 4],
    key_length: u32,
    /// The number of rows in its tallies.
    rows: u32,
}

/// An open-addressing table of groups.
pub(super) struct GroupCache {
    functions: Vec<Function>,
    groups: Vec<CachedGroup>,
    /// The tallies by aggregate and slot.
    tallies: Vec<Vec<SmallTally>>,
    hits: usize,
    misses: usize,
    /// The number of further rows that are not looked up.
    bypassed: usize,
    value: Vec<u8>,
}

impl GroupCache {
    pub(super) fn new(functions: Vec<Function>) -> Self {
        let slots = (TALLIES_MAX / functions.len().next_power_of_two()).max(2);
        let tallies = vec![vec![SmallTally::default(); slots]; functions.len()];
        let groups = vec![CachedGroup::default(); slots];
        Self { functions, groups, tallies, hits: 0, misses: 0, bypassed: 0, value: Vec::new() }
    }

    /// Returns the slot of a group, and inserts it if there is room.
    #[inline(always)]
    fn find(&mut self, key: &PaddedKey) -> Option<usize> {
        let words @ [a, b, c, d] = key.words()?;
        let product = u128::from(a ^ c.rotate_left(23) ^ 0x243f_6a88_85a3_08d3)
            * u128::from(b ^ d.rotate_left(37) ^ 0x9e37_79b9_7f4a_7c15);
        let hash = (product as u64 ^ (product >> 64) as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let first = (hash >> 40) as usize & (self.groups.len() - 1);
        [first, first ^ 1].into_iter().find(|slot| {
            let group = &mut self.groups[*slot];
            if group.key_length == 0 {
                (group.key, group.key_length) = (words, key.length as u32);
            }
            group.key == words
        })
    }

    /// Adds the given rows to their groups, or else to `pairs`. Returns their number of nulls.
    #[inline(never)]
    pub(super) fn add(
        &mut self,
        rows: u64,
        keys: &[PaddedKey; ROWS_MAX],
        measurements: &[[Measurement; ROWS_MAX]],
        pairs: &mut Pairs,
        out: &mut dyn Emit,
    ) -> u32 {
        let (mut slots, mut full, mut nulls) = ([0; ROWS_MAX], 0, 0);
        let mut missed = if self.bypassed > 0 { rows } else { 0 };
        for row in each_row(rows ^ missed) {
            let Some(slot) = self.find(&keys[row]) else {
                missed |= 1 << row;
                continue;
            };
            slots[row] = slot;
            self.groups[slot].rows += 1;
            full |= u64::from(self.groups[slot].rows == GROUP_ROWS_MAX) << row;
        }
        let columns = || self.functions.iter().copied().zip(measurements);
        for ((function, measurements), tallies) in columns().zip(&mut self.tallies) {
            for row in each_row(rows ^ missed) {
                match measurements[row] {
                    Measurement { is_null: true, .. } => nulls += 1,
                    measurement => tallies[slots[row]].add(measurement, function),
                }
            }
        }
        for row in each_row(missed) {
            let (start, PaddedKey { bytes, length }) = (pairs.bytes.len(), &keys[row]);
            pairs.bytes.extend_from_slice(&bytes[..*length]);
            for (function, measurements) in columns() {
                let Measurement { digits, scale, is_null } = measurements[row];
                let tally = SmallTally { digits: digits.into(), scale, count: (!is_null).into() };
                tally.encode(function, &mut pairs.bytes);
                nulls += u32::from(is_null);
            }
            pairs.end_pair(start, start + length);
        }
        each_row(full).for_each(|row| self.emit(slots[row], out));
        self.count_lookups(
            (rows ^ missed).count_ones() as usize,
            missed.count_ones() as usize,
            out,
        );
        nulls
    }

    fn count_lookups(&mut self, hits: usize, misses: usize, out: &mut dyn Emit) {
        if self.bypassed > 0 {
            self.bypassed = self.bypassed.saturating_sub(misses);
            return;
        }
        (self.hits, self.misses) = (self.hits + hits, self.misses + misses);
        if self.misses >= MISSES_MAX {
            self.bypassed = if self.hits < self.misses / 2 { BYPASSED_ROWS } else { 0 };
            (self.hits, self.misses) = (0, 0);
            self.flush(out);
        }
    }

    /// Emits a group's tallies, and resets them.
    fn emit(&mut self, slot: usize, out: &mut dyn Emit) {
        let CachedGroup { key, key_length, rows } = &mut self.groups[slot];
        if *rows > 0 {
            self.value.clear();
            for (function, tallies) in self.functions.iter().zip(&mut self.tallies) {
                std::mem::take(&mut tallies[slot]).encode(*function, &mut self.value);
            }
            let key = key.map(u64::to_le_bytes);
            let key = &key.as_flattened()[..*key_length as usize];
            out.emit_combined(key, &self.value, std::mem::take(rows).into());
        }
    }

    /// Emits all groups, and empties the table.
    pub(super) fn flush(&mut self, out: &mut dyn Emit) {
        (0..self.groups.len()).for_each(|slot| self.emit(slot, out));
        self.groups.fill(CachedGroup::default());
    }
}
