//! BITFIELD and BITFIELD_RO: integers of arbitrary width at arbitrary bit offsets.

use bytes::Bytes;
use kontiki_types::codec::{DecodeError, Field, Reader, fields, tagged};
use kontiki_values::{PatchedString, Reply};

use super::bits::{self, bit_at, set_bit};
use crate::command::framework::args::{fail, is, parse_integer};
use crate::command::framework::declare::{ReadCommand, WriteCommand, command};
use crate::command::framework::entry::{Category, Entry, Flag, Group, KeySpec};
use crate::command::framework::error;
use crate::command::framework::typed::partial_string;
use crate::command::numeric::text;
use crate::{Access, AccessMut, EventClass, Lookup};

pub(crate) const COMMANDS: &[&Entry] = &[&BITFIELD, &BITFIELD_RO];

const BITFIELD: Entry = Entry::new("bitfield", -2, Group::Bitmap, "3.2.0")
    .flags(&[Flag::Write, Flag::Denyoom])
    .categories(&[Category::Bitmap])
    .keys(&[KeySpec::new("RW access update variable_flags", 1, 0, 1)])
    .syntax("key [operation:GET encoding offset|[OVERFLOW (overflow:WRAP|SAT|FAIL)] SET encoding offset value|[OVERFLOW (overflow:WRAP|SAT|FAIL)] INCRBY encoding offset increment]...")
    .parses_to::<BitField>(|args| {
        let (key, ops) = (args.at(1), parse_ops(&args[2..])?);
        Ok(if only_reads(&ops) { BitFieldRo { key, ops }.into() } else { BitField { key, ops }.into() })
    })
    .doc(
        "O(N) in the number of operations",
        "Reads, sets and increments integers of any width in a string.",
    )
    .differs("Strings grow to at most 32 MiB.");

command! {
    /// BITFIELD with a SET or an INCRBY.
    write 13: BitField [key] { key: Bytes, ops: Vec<BitFieldOp> }
}

const BITFIELD_RO: Entry = Entry::new("bitfield_ro", -2, Group::Bitmap, "6.0.0")
    .flags(&[Flag::Readonly, Flag::Fast])
    .categories(&[Category::Bitmap])
    .keys(&[KeySpec::new("RO access", 1, 0, 1)])
    .syntax("key [encoding_offset:GET encoding offset]...")
    .parses_to::<BitFieldRo>(|args| match parse_ops(&args[2..])? {
        ops if only_reads(&ops) => Ok(BitFieldRo { key: args.at(1), ops }.into()),
        _ => fail(error::BITFIELD_READ_ONLY),
    })
    .doc("O(N) in the number of operations", "Read-only variant of BITFIELD.");

command! {
    /// BITFIELD with GETs only, BITFIELD_RO.
    read 11: BitFieldRo [key] { key: Bytes, ops: Vec<BitFieldOp> }
}

/// One BITFIELD operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BitFieldOp {
    /// The type of the integer.
    pub integer: IntegerType,
    /// The bit offset, counted from the most significant bit of the first byte.
    pub offset: u64,
    /// The action to perform.
    pub action: BitFieldAction,
}

fields!(BitFieldOp { integer, offset, action });

/// The action of a BITFIELD operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BitFieldAction {
    /// Returns the integer.
    Get,
    /// Sets the integer and returns its previous value.
    Set(i64, Overflow),
    /// Increments the integer and returns its new value.
    IncrBy(i64, Overflow),
}

tagged!(BitFieldAction, "bit field action", {
    0 => Get {}
    1 => Set { 0: value, 1: overflow }
    2 => IncrBy { 0: value, 1: overflow }
});

/// The OVERFLOW behaviour, for a result that does not fit its type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Overflow {
    /// WRAP: keeps the low bits.
    Wrap,
    /// SAT: clamps to the type's range.
    Saturate,
    /// FAIL: changes nothing and replies nil.
    Fail,
}

tagged!(Overflow, "overflow rule", { 0 => Wrap {} 1 => Saturate {} 2 => Fail {} });

/// A bit field's encoding: `u1` to `u63`, or `i1` to `i64`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IntegerType {
    signed: bool,
    bits: u8,
}

impl IntegerType {
    /// Creates a type. Returns `None` unless the width is 1 to 63 bits, or 64 if signed.
    pub const fn new(signed: bool, bits: u8) -> Option<Self> {
        if bits == 0 || bits > 63 + signed as u8 { None } else { Some(Self { signed, bits }) }
    }

    /// Returns whether the type is signed (two's complement).
    pub const fn is_signed(self) -> bool {
        self.signed
    }

    /// Returns the width in bits.
    pub const fn bits(self) -> u8 {
        self.bits
    }
}

/// One byte: the width, then the sign.
impl Field for IntegerType {
    fn put(&self, out: &mut Vec<u8>) {
        out.push(self.bits() << 1 | u8::from(self.is_signed()));
    }

    fn take(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let byte = reader.byte()?;
        Self::new(byte & 1 == 1, byte >> 1).ok_or(DecodeError::Invalid { what: "integer type" })
    }
}

fn only_reads(ops: &[BitFieldOp]) -> bool {
    ops.iter().all(|op| op.action == BitFieldAction::Get)
}

fn parse_ops(mut args: &[Bytes]) -> Result<Vec<BitFieldOp>, Reply> {
    let mut ops = Vec::new();
    let mut overflow = Overflow::Wrap;
    while let Some((name, rest)) = args.split_first() {
        args = match rest {
            [integer, offset, rest @ ..] if is(name, "GET") => {
                ops.push(parse_field(integer, offset)?);
                rest
            }
            [integer, offset, value, rest @ ..] if is(name, "SET") => {
                let op = parse_field(integer, offset)?;
                let action = BitFieldAction::Set(self::parse_integer(value)?, overflow);
                ops.push(BitFieldOp { action, ..op });
                rest
            }
            [integer, offset, value, rest @ ..] if is(name, "INCRBY") => {
                let op = parse_field(integer, offset)?;
                let action = BitFieldAction::IncrBy(self::parse_integer(value)?, overflow);
                ops.push(BitFieldOp { action, ..op });
                rest
            }
            [rule, rest @ ..] if is(name, "OVERFLOW") => {
                overflow = parse_overflow(rule)?;
                rest
            }
            _ => return Err(error::fixed(error::SYNTAX)),
        };
    }
    Ok(ops)
}

fn parse_field(integer: &Bytes, offset: &Bytes) -> Result<BitFieldOp, Reply> {
    let integer = parse_integer_type(integer).ok_or_else(|| error::fixed(error::BITFIELD_TYPE))?;
    let offset = match offset.as_ref() {
        [b'#', count @ ..] => bits::parse_scaled_offset(count, u64::from(integer.bits())),
        offset => bits::parse_scaled_offset(offset, 1),
    };
    let offset = offset.ok_or_else(|| error::fixed(error::BIT_OFFSET))?;
    Ok(BitFieldOp { integer, offset, action: BitFieldAction::Get })
}

fn parse_integer_type(argument: &[u8]) -> Option<IntegerType> {
    let (signed, bits) = match argument {
        [b'i', bits @ ..] => (true, bits),
        [b'u', bits @ ..] => (false, bits),
        _ => return None,
    };
    IntegerType::new(signed, u8::try_from(text::parse_i64(bits)?).ok()?)
}

fn parse_overflow(argument: &Bytes) -> Result<Overflow, Reply> {
    const RULES: [(&str, Overflow); 3] =
        [("WRAP", Overflow::Wrap), ("SAT", Overflow::Saturate), ("FAIL", Overflow::Fail)];
    let rule = RULES.iter().find(|(name, _)| is(argument, name)).map(|&(_, rule)| rule);
    rule.ok_or_else(|| error::fixed(error::OVERFLOW_RULE))
}

impl ReadCommand for BitFieldRo {
    fn execute(&self, state: &dyn Access) -> Result<Reply, Reply> {
        let (value, _) = partial_string(state, &self.key, Lookup::READ)?;
        Ok(Reply::Array(self.ops.iter().map(|op| Reply::Integer(get(&value, op) as i64)).collect()))
    }
}

impl WriteCommand for BitField {
    fn execute(&self, state: &mut dyn AccessMut) -> Result<Reply, Reply> {
        let Self { key, ops } = self;
        let (before, expires) = partial_string(state, key, Lookup::UNCOUNTED)?;
        // The string grows to fit every write operation, even one that fails on overflow.
        let writes = ops.iter().filter(|op| op.action != BitFieldAction::Get);
        let bits = writes.map(|op| op.offset + u64::from(op.integer.bits())).max().unwrap_or(0);
        let mut value = before.clone();
        // The parser bounds the offset by the maximum value size.
        value.grow(bits.div_ceil(8) as usize);
        if !state.rules().patched_strings() {
            state.meter().scan(key, value.len() as u64 / 16)?;
        }
        let has_grown = value.len() > before.len();
        let mut emits_event = false;
        let mut replies = Vec::with_capacity(ops.len());
        for op in ops {
            let (reply, written) = execute_op(&mut value, op);
            emits_event |= written.is_some_and(|has_changed| has_changed || has_grown);
            replies.push(reply);
        }
        if has_grown || ops.iter().any(|op| get(&value, op) != get(&before, op)) {
            state.put_patched(key, value, expires);
        }
        if emits_event {
            state.notify(EventClass::String, "setbit", key);
        }
        Ok(Reply::Array(replies))
    }
}

/// Executes one operation. Returns its reply and, if it wrote, whether the integer changed.
fn execute_op(value: &mut PatchedString, op: &BitFieldOp) -> (Reply, Option<bool>) {
    let before = get(value, op);
    let (requested, overflow) = match op.action {
        BitFieldAction::Get => return (Reply::Integer(before as i64), None),
        // For an unsigned type, a negative operand is reinterpreted as a huge one.
        BitFieldAction::Set(to, overflow) if op.integer.is_signed() => (i128::from(to), overflow),
        BitFieldAction::Set(to, overflow) => (i128::from(to.cast_unsigned()), overflow),
        BitFieldAction::IncrBy(by, overflow) => (before + i128::from(by), overflow),
    };
    let Some(after) = fit(requested, op.integer, overflow) else {
        return (Reply::Nil, None);
    };
    put(value, op, after);
    let result = if matches!(op.action, BitFieldAction::Set(..)) { before } else { after };
    (Reply::Integer(result as i64), Some(before != after))
}

/// Fits `number` into the type according to `overflow`. Returns `None` if it overflows under FAIL.
fn fit(number: i128, integer: IntegerType, overflow: Overflow) -> Option<i128> {
    let (low, high) = bounds(integer);
    if (low..=high).contains(&number) {
        return Some(number);
    }
    match overflow {
        Overflow::Fail => None,
        Overflow::Saturate => Some(number.clamp(low, high)),
        Overflow::Wrap => Some(wrap(number, integer)),
    }
}

fn bounds(integer: IntegerType) -> (i128, i128) {
    let bits = integer.bits();
    if integer.is_signed() {
        (-(1 << (bits - 1)), (1 << (bits - 1)) - 1)
    } else {
        (0, (1 << bits) - 1)
    }
}

/// Truncates `number` to the type's width, sign-extending it if the type is signed.
fn wrap(number: i128, integer: IntegerType) -> i128 {
    let unused = 128 - u32::from(integer.bits());
    if integer.is_signed() {
        number << unused >> unused
    } else {
        (number.cast_unsigned() << unused >> unused).cast_signed()
    }
}

fn get(value: &PatchedString, op: &BitFieldOp) -> i128 {
    let end = op.offset + u64::from(op.integer.bits());
    let bits = (op.offset..end).fold(0, |bits, at| bits << 1 | i128::from(bit_at(value, at)));
    wrap(bits, op.integer)
}

fn put(value: &mut PatchedString, op: &BitFieldOp, number: i128) {
    let bits = u64::from(op.integer.bits());
    for bit in 0..bits {
        set_bit(value, op.offset + bits - 1 - bit, number >> bit & 1 == 1);
    }
}
