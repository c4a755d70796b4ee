//! Bitmap commands. Bit 0 is the most significant bit of byte 0.

use bytes::Bytes;
use kontiki_types::codec::{fields, tagged};
use kontiki_values::{PatchedString, Reply};

use super::strings::{clamp, padded, value_and_expiry};
use crate::command::framework::args::{Args, fail, is, parse_integer};
use crate::command::framework::declare::{Cost, ReadCommand, WriteCommand, command};
use crate::command::framework::entry::{Category, Entry, Flag, Group, KeySpec};
use crate::command::framework::error;
use crate::command::framework::reply::length;
use crate::command::framework::typed::{look_up_string, partial_string, require_version_7};
use crate::command::numeric::text;
use crate::command::{GROWN_BYTES_MAX, Parsed};
use crate::{Access, AccessMut, EventClass, Lookup};

pub(crate) const COMMANDS: &[&Entry] = &[&BITCOUNT, &BITOP, &BITPOS, &GETBIT, &SETBIT];

const GETBIT: Entry = Entry::new("getbit", 3, Group::Bitmap, "2.2.0")
    .flags(&[Flag::Readonly, Flag::Fast])
    .categories(&[Category::Bitmap])
    .keys(&[KeySpec::new("RO access", 1, 0, 1)])
    .syntax("key offset")
    .parses_to::<GetBit>(|args| {
        Ok(GetBit { key: args.at(1), offset: parse_bit_offset(&args[2])? }.into())
    })
    .doc("O(1)", "Returns the bit at an offset.");

command! {
    /// GETBIT.
    read 8: GetBit [key] { key: Bytes, offset: u64 }
}

impl ReadCommand for GetBit {
    fn execute(&self, state: &dyn Access) -> Result<Reply, Reply> {
        let (string, _) = partial_string(state, &self.key, Lookup::READ)?;
        Ok(Reply::Integer(i64::from(bit_at(&string, self.offset))))
    }

    fn cost(&self) -> Cost {
        Cost::Lookup
    }
}

/// Returns the bit at `offset`. Bits past the end are zero.
pub(crate) fn bit_at(string: &PatchedString, offset: u64) -> bool {
    usize::try_from(offset / 8).is_ok_and(|at| string.byte(at) & mask(offset) != 0)
}

/// Sets or clears the bit at `offset`, which the parser bounds by the maximum value size.
pub(crate) fn set_bit(string: &mut PatchedString, offset: u64, bit: bool) {
    let at = (offset / 8) as usize;
    let byte = string.byte(at);
    string.write(at, &[if bit { byte | mask(offset) } else { byte & !mask(offset) }]);
}

/// Returns the mask of a bit within its byte.
fn mask(offset: u64) -> u8 {
    0x80 >> (offset % 8)
}

/// Parses a bit offset and multiplies it by `scale`. Returns `None` if it is invalid, or beyond the
/// maximum value size.
pub(crate) fn parse_scaled_offset(argument: &[u8], scale: u64) -> Option<u64> {
    let position = u64::try_from(text::parse_i64(argument)?).ok()?.checked_mul(scale)?;
    (position >> 3 < GROWN_BYTES_MAX as u64).then_some(position)
}

fn parse_bit_offset(argument: &Bytes) -> Result<u64, Reply> {
    parse_scaled_offset(argument, 1).ok_or_else(|| error::fixed(error::BIT_OFFSET))
}

const SETBIT: Entry = Entry::new("setbit", 4, Group::Bitmap, "2.2.0")
    .flags(&[Flag::Write, Flag::Denyoom])
    .categories(&[Category::Bitmap])
    .keys(&[KeySpec::new("RW access update", 1, 0, 1)])
    .syntax("key offset value#")
    .parses_to::<SetBit>(parse_setbit)
    .doc("O(1)", "Sets or clears the bit at an offset.")
    .differs("Strings grow to at most 32 MiB.");

command! {
    /// SETBIT.
    write 11: SetBit [key] { key: Bytes, offset: u64, bit: bool }
}

impl WriteCommand for SetBit {
    fn execute(&self, state: &mut dyn AccessMut) -> Result<Reply, Reply> {
        let Self { key, offset, bit } = self;
        let (mut string, expires) = partial_string(state, key, Lookup::UNCOUNTED)?;
        let old = bit_at(&string, *offset);
        if old != *bit || offset / 8 >= string.len() as u64 {
            set_bit(&mut string, *offset, *bit);
            state.put_patched(key, string, expires);
            state.notify(EventClass::String, "setbit", key);
        }
        Ok(Reply::Integer(i64::from(old)))
    }
}

fn parse_setbit(args: &Args<'_>) -> Result<Parsed, Reply> {
    let offset = parse_bit_offset(&args[2])?;
    match text::parse_i64(&args[3]) {
        Some(bit @ 0..=1) => Ok(SetBit { key: args.at(1), offset, bit: bit == 1 }.into()),
        _ => fail(error::BIT_VALUE),
    }
}

/// An inclusive range of a string. Negative indexes count from the end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BitRange {
    /// The first byte or bit.
    pub start: i64,
    /// The last byte or bit.
    pub end: i64,
    /// The unit of `start` and `end`.
    pub unit: BitUnit,
}

fields!(BitRange { start, end, unit });

/// The unit of a bitmap range.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BitUnit {
    /// Bytes.
    Byte,
    /// Bits.
    Bit,
}

tagged!(BitUnit, "unit", { 0 => Byte {} 1 => Bit {} });

fn parse_unit(argument: Option<&Bytes>) -> Result<BitUnit, Reply> {
    match argument {
        None => Ok(BitUnit::Byte),
        Some(argument) if is(argument, "BYTE") => Ok(BitUnit::Byte),
        Some(argument) if is(argument, "BIT") => Ok(BitUnit::Bit),
        Some(_) => Err(error::fixed(error::SYNTAX)),
    }
}

/// A resolved bit range: its first and last byte, with masks of their bits in the range.
struct ResolvedRange {
    first: usize,
    last: usize,
    first_mask: u8,
    last_mask: u8,
}

impl ResolvedRange {
    /// Returns the budget steps for one pass over the range.
    fn steps(&self) -> u64 {
        (self.last - self.first) as u64 / BYTES_PER_STEP
    }
}

/// Bytes that a bitwise operation processes per budget step.
const BYTES_PER_STEP: u64 = 2;

fn resolve_range(range: Option<BitRange>, length: usize) -> Option<ResolvedRange> {
    let range = range.unwrap_or(BitRange { start: 0, end: -1, unit: BitUnit::Byte });
    match range.unit {
        BitUnit::Byte => {
            let (first, last) = clamp(range.start, range.end, length)?;
            Some(ResolvedRange { first, last, first_mask: 0xff, last_mask: 0xff })
        }
        BitUnit::Bit => {
            let (start, end) = clamp(range.start, range.end, length * 8)?;
            let first_mask = 0xff >> (start % 8);
            let last_mask = 0xff << (7 - end % 8);
            Some(ResolvedRange { first: start / 8, last: end / 8, first_mask, last_mask })
        }
    }
}

const BITCOUNT: Entry = Entry::new("bitcount", -2, Group::Bitmap, "2.6.0")
    .flags(&[Flag::Readonly])
    .categories(&[Category::Bitmap])
    .keys(&[KeySpec::new("RO access", 1, 0, 1)])
    .syntax("key [index:start end [index_unit:BYTE|BIT]]")
    .parses_to::<BitCount>(parse_bitcount)
    .doc("O(N) in the length of the part", "Counts the set bits in a string, or in a range of it.");

command! {
    /// BITCOUNT.
    read 9: BitCount [key] {
        key: Bytes,
        /// The range to count; `None` for the whole string.
        range: Option<BitRange>,
    }
}

impl ReadCommand for BitCount {
    fn execute(&self, state: &dyn Access) -> Result<Reply, Reply> {
        let Self { key, range } = self;
        let Some(record) = look_up_string(state, key)? else { return Ok(Reply::Integer(0)) };
        if range.is_some_and(|range| range.start < 0 && range.end < 0 && range.start > range.end) {
            return Ok(Reply::Integer(0));
        }
        let part = resolve_range(*range, record.value.len());
        state.meter().scan(key, part.as_ref().map_or(0, ResolvedRange::steps))?;
        let count = part.map_or(0, |part| {
            let bytes = &record.value[part.first..=part.last];
            let (words, rest) = bytes.as_chunks();
            let words = words.iter().map(|word| u64::from_ne_bytes(*word));
            let ones = words.chain(rest.iter().map(|byte| u64::from(*byte))).map(u64::count_ones);
            let ones: u64 = ones.map(u64::from).sum();
            let outside = (bytes[0] & !part.first_mask).count_ones()
                + (bytes[bytes.len() - 1] & !part.last_mask).count_ones();
            // In a single-byte range the two masks exclude disjoint bits, so none is subtracted
            // twice.
            ones - u64::from(outside)
        });
        Ok(Reply::Integer(count.cast_signed()))
    }
}

fn parse_bitcount(args: &Args<'_>) -> Result<Parsed, Reply> {
    let key = args.at(1);
    let range = match &args[2..] {
        [] => Ok(None),
        [start, end] => parse_range(start, end, None).map(Some),
        [start, end, unit] => parse_range(start, end, Some(unit)).map(Some),
        _ => Err(error::fixed(error::SYNTAX)),
    };
    Ok(BitCount { key, range: range? }.into())
}

fn parse_range(start: &Bytes, end: &Bytes, unit: Option<&Bytes>) -> Result<BitRange, Reply> {
    let (start, end) = (parse_integer(start)?, parse_integer(end)?);
    Ok(BitRange { start, end, unit: parse_unit(unit)? })
}

const BITPOS: Entry = Entry::new("bitpos", -3, Group::Bitmap, "2.8.7")
    .flags(&[Flag::Readonly])
    .categories(&[Category::Bitmap])
    .keys(&[KeySpec::new("RO access", 1, 0, 1)])
    .syntax("key bit [index:start [end_index:end [index_unit:BYTE|BIT]]]")
    .parses_to::<BitPos>(parse_bitpos)
    .doc("O(N) in the length of the part", "Returns the position of the first set or clear bit.");

command! {
    /// BITPOS.
    read 10: BitPos [key] {
        key: Bytes,
        /// The bit value to find.
        bit: bool,
        /// The range to search; `None` for the whole string.
        range: Option<BitRange>,
        /// Whether the range has an explicit end. Without one, a search for a clear bit treats the
        /// string as padded with zeroes.
        bounded: bool,
    }
}

impl ReadCommand for BitPos {
    fn execute(&self, state: &dyn Access) -> Result<Reply, Reply> {
        let Self { key, bit, range, bounded } = self;
        const NOT_FOUND: Reply = Reply::Integer(-1);
        let Some(record) = look_up_string(state, key)? else {
            return Ok(Reply::Integer(if *bit { -1 } else { 0 }));
        };
        let Some(part) = resolve_range(*range, record.value.len()) else { return Ok(NOT_FOUND) };
        let found = (part.first..=part.last).find_map(|at| {
            let byte = record.value[at];
            let mut hits = if *bit { byte } else { !byte };
            if at == part.first {
                hits &= part.first_mask;
            }
            if at == part.last {
                hits &= part.last_mask;
            }
            (hits != 0).then(|| at * 8 + hits.leading_zeros() as usize)
        });
        let last = found.map_or(part.last, |position| position / 8);
        state.meter().scan(key, ResolvedRange { last, ..part }.steps())?;
        Ok(match found {
            Some(position) => length(position),
            None if *bit || *bounded => NOT_FOUND,
            None => length(record.value.len() * 8),
        })
    }
}

fn parse_bitpos(args: &Args<'_>) -> Result<Parsed, Reply> {
    let key = args.at(1);
    let bit = match args.integer(2)? {
        bit @ 0..=1 => bit == 1,
        _ => return fail(error::BIT_ARGUMENT),
    };
    let (range, bounded) = parse_search_range(&args[3..])?;
    Ok(BitPos { key, bit, range, bounded }.into())
}

fn parse_search_range(args: &[Bytes]) -> Result<(Option<BitRange>, bool), Reply> {
    let Some(start) = args.first() else { return Ok((None, false)) };
    if args.len() > 3 {
        return Err(error::fixed(error::SYNTAX));
    }
    let start = parse_integer(start)?;
    let unit = parse_unit(args.get(2))?;
    let end = args.get(1).map_or(Ok(-1), parse_integer)?;
    Ok((Some(BitRange { start, end, unit }), args.len() > 1))
}

const BITOP: Entry = Entry::new("bitop", -4, Group::Bitmap, "2.6.0")
    .flags(&[Flag::Write, Flag::Denyoom])
    .categories(&[Category::Bitmap])
    .keys(&[KeySpec::new("OW update", 2, 0, 1), KeySpec::new("RO access", 3, -1, 1)])
    .syntax("(operation:AND|OR|XOR|NOT|DIFF|DIFF1|ANDOR|ONE) destkey key...")
    .parses_to::<BitOp>(parse_bitop)
    .doc(
        "O(N) in the length of the longest value",
        "Stores the result of a bitwise operation on strings.",
    );

command! {
    /// BITOP.
    write 12 long: BitOp [to, from] {
        /// The bitwise operation.
        operation: BitOperation,
        /// The destination key.
        to: Bytes,
        /// The source keys; exactly one for NOT.
        from: Vec<Bytes>,
    }
}

/// The operation of BITOP. Shorter operands are padded with zeroes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BitOperation {
    /// Bitwise AND.
    And,
    /// Bitwise OR.
    Or,
    /// Bitwise XOR.
    Xor,
    /// Bitwise NOT of a single operand.
    Not,
    /// The bits of the first operand that are in no other.
    Diff,
    /// The bits of the other operands that are not in the first.
    Diff1,
    /// The bits of the first operand that are in another.
    AndOr,
    /// The bits that are in exactly one operand.
    One,
}

tagged!(BitOperation, "bit operation", {
    0 => And {} 1 => Or {} 2 => Xor {} 3 => Not {} 4 => Diff {} 5 => Diff1 {} 6 => AndOr {}
    7 => One {}
});

impl BitOperation {
    pub(crate) fn needs_version_7(self) -> bool {
        self.singles_out_first() || self == Self::One
    }

    /// Returns whether the first operand is combined with the union of the others.
    fn singles_out_first(self) -> bool {
        matches!(self, Self::Diff | Self::Diff1 | Self::AndOr)
    }
}

impl WriteCommand for BitOp {
    fn execute(&self, state: &mut dyn AccessMut) -> Result<Reply, Reply> {
        let Self { operation, to, from } = self;
        if operation.needs_version_7() {
            require_version_7(state)?;
        }
        // Charge everything first, so that an oversized request fails fast and only one operand is
        // held at a time.
        let mut longest = 0;
        for key in from {
            longest =
                longest.max(look_up_string(state, key)?.map_or(0, |record| record.value.len()));
            state.meter().scan(key, longest as u64 / (4 * BYTES_PER_STEP))?;
        }
        if longest == 0 {
            state.delete(to);
            return Ok(Reply::Integer(0));
        }
        let result = self.result(state, longest)?;
        state.put(to, result.into(), None);
        state.notify(EventClass::String, "set", to);
        Ok(length(longest))
    }

    fn reads(&self, key: &Bytes) -> bool {
        *key != self.to || self.from.contains(key)
    }
}

impl BitOp {
    fn result(&self, state: &mut dyn AccessMut, bytes: usize) -> Result<Vec<u8>, Reply> {
        let Self { operation, from, .. } = self;
        let Some((first, others)) = from.split_first() else { return Ok(Vec::new()) };
        let operand = |key: &Bytes| value_and_expiry(state, key).map(|(value, _)| value);
        if operation.singles_out_first() {
            let mut result = vec![0; bytes];
            for key in others {
                combine(BitOperation::Or, &mut result, &operand(key)?);
            }
            combine(*operation, &mut result, &operand(first)?);
            return Ok(result);
        }
        let mut result = padded(&operand(first)?, bytes);
        match operation {
            BitOperation::Not => result.iter_mut().for_each(|byte| *byte = !*byte),
            BitOperation::One => {
                let mut repeated = vec![0; bytes];
                for key in others {
                    let pairs = result.iter_mut().zip(&mut repeated);
                    for ((seen, repeated), byte) in pairs.zip(operand(key)?.iter()) {
                        *repeated |= *seen & byte;
                        *seen |= byte;
                    }
                }
                combine(BitOperation::Xor, &mut result, &repeated);
            }
            _ => {
                for key in others {
                    combine(*operation, &mut result, &operand(key)?);
                }
            }
        }
        Ok(result)
    }
}

/// Combines `result` with `operand`, which is the first one for an operation that singles it out.
fn combine(operation: BitOperation, result: &mut [u8], operand: &[u8]) {
    let (overlap, tail) = result.split_at_mut(operand.len());
    match operation {
        BitOperation::And | BitOperation::AndOr => {
            combine_words(overlap, operand, |a, b| a & b);
            tail.fill(0);
        }
        BitOperation::Diff => {
            combine_words(overlap, operand, |a, b| !a & b);
            tail.fill(0);
        }
        BitOperation::Diff1 => combine_words(overlap, operand, |a, b| a & !b),
        BitOperation::Or => combine_words(overlap, operand, |a, b| a | b),
        BitOperation::Xor => combine_words(overlap, operand, |a, b| a ^ b),
        BitOperation::Not | BitOperation::One => {}
    }
}

/// Combines two slices of equal length 16 bytes at a time, without relying on auto-vectorisation.
fn combine_words(result: &mut [u8], operand: &[u8], operation: impl Fn(u128, u128) -> u128) {
    let ((words, tail), (others, other_tail)) = (result.as_chunks_mut(), operand.as_chunks());
    for (word, other) in words.iter_mut().zip(others) {
        *word = operation(u128::from_ne_bytes(*word), u128::from_ne_bytes(*other)).to_ne_bytes();
    }
    for (byte, other) in tail.iter_mut().zip(other_tail) {
        *byte = operation(u128::from(*byte), u128::from(*other)) as u8;
    }
}

fn parse_bitop(args: &Args<'_>) -> Result<Parsed, Reply> {
    const OPERATIONS: [(&str, BitOperation); 8] = [
        ("AND", BitOperation::And),
        ("OR", BitOperation::Or),
        ("XOR", BitOperation::Xor),
        ("NOT", BitOperation::Not),
        ("DIFF", BitOperation::Diff),
        ("DIFF1", BitOperation::Diff1),
        ("ANDOR", BitOperation::AndOr),
        ("ONE", BitOperation::One),
    ];
    let Some(&(name, operation)) = OPERATIONS.iter().find(|(name, _)| is(&args[1], name)) else {
        return fail(error::SYNTAX);
    };
    if operation == BitOperation::Not && args.len() != 4 {
        return fail(error::BITOP_NOT);
    }
    if operation.singles_out_first() && args.len() < 5 {
        let line = format!("ERR BITOP {name} must be called with at least two source keys.");
        return Err(Reply::Error(line.into()));
    }
    Ok(BitOp { operation, to: args.at(2), from: args.from(3) }.into())
}
