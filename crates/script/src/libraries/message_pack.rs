//! The `cmsgpack` library: MessagePack encoding and decoding.

use std::rc::Rc;

use kontiki_types::ByteReader;
use mlua::{Lua, LuaString, MultiValue, Result, Table, Value};

use super::{has_arg, metered, number_arg, push_result, string_arg};
use crate::failure::{bad_argument, fail};
use crate::memory::Buffer;
use crate::numbers::to_integer;
use crate::vm;
use crate::watchdog::Watchdog;

/// More deeply nested tables are encoded as nil.
const DEPTH_MAX: usize = 16;

/// Maximum nesting depth of the input, since decoding is recursive.
const UNPACK_DEPTH_MAX: usize = 1000;

pub(super) fn library(lua: &Lua, watchdog: &Rc<Watchdog>) -> Result<Table> {
    let library = lua.create_table()?;
    library.raw_set("_NAME", "cmsgpack")?;
    library.raw_set("_VERSION", "lua-cmsgpack 0.4.0")?;
    library.raw_set("_COPYRIGHT", "Copyright (C) 2012, Salvatore Sanfilippo")?;
    library.raw_set("_DESCRIPTION", "MessagePack C implementation for Lua")?;
    library.raw_set("pack", metered(lua, watchdog, pack)?)?;
    library.raw_set("unpack", metered(lua, watchdog, unpack_all)?)?;
    library.raw_set("unpack_one", metered(lua, watchdog, unpack_one)?)?;
    library.raw_set("unpack_limit", metered(lua, watchdog, unpack_limit)?)?;
    Ok(library)
}

fn pack(lua: &Lua, watchdog: &Watchdog, args: MultiValue) -> Result<LuaString> {
    if args.is_empty() {
        return Err(bad_argument(lua, 0, "MessagePack pack needs input."));
    }
    let mut writer = Writer { watchdog, out: Buffer::new(lua, watchdog) };
    args.iter().try_for_each(|value| writer.value(value, 0))?;
    writer.out.finish()
}

struct Writer<'a> {
    watchdog: &'a Watchdog,
    out: Buffer<'a>,
}

impl Writer<'_> {
    /// Appends a tag and the low `bytes` bytes of a number, big-endian.
    fn tagged(&mut self, tag: u8, number: u64, bytes: usize) -> Result<()> {
        self.out.push(tag)?;
        self.out.extend(&number.to_be_bytes()[8 - bytes..])
    }

    /// Appends `tag` and a 16-bit length, or the next tag and a 32-bit length.
    fn long_length(&mut self, tag: u8, length: usize) -> Result<()> {
        match length {
            0..=0xffff => self.tagged(tag, length as u64, 2),
            _ => self.tagged(tag + 1, length as u64, 4),
        }
    }

    fn value(&mut self, value: &Value, depth: usize) -> Result<()> {
        self.watchdog.spend(1)?;
        match value {
            Value::String(text) => self.string(&text.as_bytes()),
            Value::Boolean(value) => self.out.push(if *value { 0xc3 } else { 0xc2 }),
            Value::Integer(number) => self.integer(*number),
            Value::Number(number) => self.number(*number),
            Value::Table(table) if depth < DEPTH_MAX => self.table(table, depth + 1),
            _ => self.out.push(0xc0),
        }
    }

    fn string(&mut self, text: &[u8]) -> Result<()> {
        match text.len() {
            length @ 0..32 => self.out.push(0xa0 | length as u8)?,
            length @ 32..=0xff => self.tagged(0xd9, length as u64, 1)?,
            length => self.long_length(0xda, length)?,
        }
        self.out.extend(text)
    }

    fn number(&mut self, number: f64) -> Result<()> {
        let is_integer = number.fract() == 0.0 && number.abs() < 9_223_372_036_854_775_808.0;
        if is_integer {
            self.integer(number as i64)
        } else if f64::from(number as f32) == number {
            self.tagged(0xca, (number as f32).to_bits().into(), 4)
        } else {
            self.tagged(0xcb, number.to_bits(), 8)
        }
    }

    fn integer(&mut self, number: i64) -> Result<()> {
        let (tag, bytes) = match number {
            -32..0x80 => (number as u8, 0),
            0x80..=0xff => (0xcc, 1),
            0x100..=0xffff => (0xcd, 2),
            0x1_0000..=0xffff_ffff => (0xce, 4),
            0x1_0000_0000.. => (0xcf, 8),
            -0x80.. => (0xd0, 1),
            -0x8000.. => (0xd1, 2),
            -0x8000_0000.. => (0xd2, 4),
            _ => (0xd3, 8),
        };
        self.tagged(tag, number.cast_unsigned(), bytes)
    }

    /// Appends a table whose elements are at `depth`.
    fn table(&mut self, table: &Table, depth: usize) -> Result<()> {
        let (mut count, mut largest, mut is_array) = (0_usize, 0, true);
        table.for_each(|key: Value, _: Value| {
            count += 1;
            match key {
                Value::Integer(index) if index > 0 => largest = largest.max(index as usize),
                _ => is_array = false,
            }
            self.watchdog.spend(1)
        })?;
        let is_array = is_array && largest == count;
        let (short, long) = if is_array { (0x90, 0xdc) } else { (0x80, 0xde) };
        match count {
            0..16 => self.out.push(short | count as u8)?,
            _ => self.long_length(long, count)?,
        }
        if is_array {
            return (1..=count).try_for_each(|index| self.value(&table.raw_get(index)?, depth));
        }
        for pair in table.pairs::<Value, Value>() {
            let (key, value) = pair?;
            self.value(&key, depth)?;
            self.value(&value, depth)?;
        }
        Ok(())
    }
}

fn unpack_all(lua: &Lua, watchdog: &Watchdog, args: MultiValue) -> Result<MultiValue> {
    unpack(lua, watchdog, &string_arg(lua, &args, 0)?, 0, 0)
}

fn unpack_one(lua: &Lua, watchdog: &Watchdog, args: MultiValue) -> Result<MultiValue> {
    let offset = if has_arg(&args, 1) { to_integer(number_arg(lua, &args, 1)?) } else { 0 };
    unpack(lua, watchdog, &string_arg(lua, &args, 0)?, 1, offset)
}

fn unpack_limit(lua: &Lua, watchdog: &Watchdog, args: MultiValue) -> Result<MultiValue> {
    let limit = to_integer(number_arg(lua, &args, 1)?);
    let offset = if has_arg(&args, 2) { to_integer(number_arg(lua, &args, 2)?) } else { 0 };
    unpack(lua, watchdog, &string_arg(lua, &args, 0)?, limit, offset)
}

/// Decodes up to `limit` values. The first result is the next offset, or -1 at the end of the
/// input. Without a limit and an offset, returns all values and no offset.
fn unpack(
    lua: &Lua,
    watchdog: &Watchdog,
    text: &[u8],
    limit: i64,
    offset: i64,
) -> Result<MultiValue> {
    let length = text.len();
    if offset < 0 || limit < 0 {
        // Like lua-cmsgpack, report the length as the limit, and truncate the offset to 32 bits.
        let offset = offset as i32;
        let text =
            format!("Invalid request to unpack with offset of {offset} and limit of {length}.");
        return Err(fail(lua, &text));
    }
    let Some(rest) = text.get(offset as usize..) else {
        let offset = offset as i32;
        let text = format!("Start offset {offset} greater than input length {length}.");
        return Err(fail(lua, &text));
    };
    let mut reader = Reader { lua, watchdog, input: ByteReader::new(rest), depth: 0 };
    let mut values = Vec::new();
    let reads_all = limit == 0 && offset == 0;
    while !reader.input.is_empty() && (reads_all || values.len() < limit as usize) {
        // An element may take a single byte, against two in JSON.
        let value = vm::build(lua, 2 * rest.len(), || reader.value())?;
        push_result(lua, &mut values, value)?;
    }
    if !reads_all {
        let unread = reader.input.remaining().len();
        let next = if unread == 0 { -1 } else { (length - unread) as i64 };
        values.insert(0, Value::Number(next as f64));
    }
    Ok(MultiValue::from_vec(values))
}

struct Reader<'a> {
    lua: &'a Lua,
    watchdog: &'a Watchdog,
    input: ByteReader<'a>,
    depth: usize,
}

impl Reader<'_> {
    fn take(&mut self, length: usize) -> Result<&[u8]> {
        self.input.take(length).ok_or_else(|| fail(self.lua, "Missing bytes in input."))
    }

    fn unsigned(&mut self, bytes: usize) -> Result<u64> {
        Ok(self.take(bytes)?.iter().fold(0, |number, byte| number << 8 | u64::from(*byte)))
    }

    fn signed(&mut self, bytes: usize) -> Result<Value> {
        let unused = 64 - 8 * bytes;
        let number = (self.unsigned(bytes)? << unused).cast_signed() >> unused;
        Ok(Value::Number(number as f64))
    }

    fn value(&mut self) -> Result<Value> {
        self.watchdog.spend(1)?;
        if self.depth > UNPACK_DEPTH_MAX {
            return Err(fail(self.lua, "stack overflow (too many nested data structures)"));
        }
        self.depth += 1;
        let value = self.tagged();
        self.depth -= 1;
        value
    }

    fn tagged(&mut self) -> Result<Value> {
        let tag = self.unsigned(1)? as u8;
        Ok(match tag {
            0..0x80 => Value::Number(f64::from(tag)),
            0xe0.. => Value::Number(f64::from(tag.cast_signed())),
            0x80..0x90 => self.map(usize::from(tag & 0xf))?,
            0x90..0xa0 => self.array(usize::from(tag & 0xf))?,
            0xa0..0xc0 => self.string(usize::from(tag & 0x1f))?,
            0xc0 => Value::Nil,
            0xc2 => Value::Boolean(false),
            0xc3 => Value::Boolean(true),
            0xca => Value::Number(f64::from(f32::from_bits(self.unsigned(4)? as u32))),
            0xcb => Value::Number(f64::from_bits(self.unsigned(8)?)),
            // Like lua-cmsgpack, read 64-bit unsigned integers as signed.
            0xcf | 0xd3 => self.signed(8)?,
            0xcc..=0xce => Value::Number(self.unsigned(1 << (tag - 0xcc))? as f64),
            0xd0..=0xd2 => self.signed(1 << (tag - 0xd0))?,
            0xd9..=0xdb => {
                let length = self.unsigned(1 << (tag - 0xd9))?;
                self.string(length as usize)?
            }
            0xdc | 0xdd => {
                let length = self.unsigned(2 << (tag - 0xdc))?;
                self.array(length as usize)?
            }
            0xde | 0xdf => {
                let length = self.unsigned(2 << (tag - 0xde))?;
                self.map(length as usize)?
            }
            _ => return Err(fail(self.lua, "Bad data format in input.")),
        })
    }

    fn string(&mut self, length: usize) -> Result<Value> {
        let lua = self.lua;
        Ok(Value::String(lua.create_string(self.take(length)?)?))
    }

    fn array(&mut self, length: usize) -> Result<Value> {
        let table = self.lua.create_table()?;
        for index in 1..=length {
            table.raw_set(index, self.value()?)?;
        }
        Ok(Value::Table(table))
    }

    fn map(&mut self, length: usize) -> Result<Value> {
        let table = self.lua.create_table()?;
        for _ in 0..length {
            // Lua's own errors for these keys would carry a traceback.
            match (self.value()?, self.value()?) {
                (Value::Nil, _) => return Err(fail(self.lua, "table index is nil")),
                (Value::Number(key), _) if key.is_nan() => {
                    return Err(fail(self.lua, "table index is NaN"));
                }
                (key, value) => table.raw_set(key, value)?,
            }
        }
        Ok(Value::Table(table))
    }
}
