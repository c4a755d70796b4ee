//! The `struct` library: packing and unpacking of C-style binary data.

use std::rc::Rc;

use mlua::{Error, Lua, LuaString, MultiValue, Result, Table, Value};

use super::{has_arg, metered, number_arg, push_result, string_arg, wrong_type};
use crate::failure::{bad_argument, fail};
use crate::memory::Buffer;
use crate::numbers::{to_integer, to_unsigned};
use crate::watchdog::Watchdog;

/// Maximum integer size in bytes.
const INTEGER_BYTES_MAX: usize = 32;

/// The alignment that `!` selects without a number.
const ALIGN_DEFAULT: usize = 8;

pub(super) fn library(lua: &Lua, watchdog: &Rc<Watchdog>) -> Result<Table> {
    let library = lua.create_table()?;
    library.raw_set("pack", metered(lua, watchdog, pack)?)?;
    library.raw_set("unpack", metered(lua, watchdog, unpack)?)?;
    library.raw_set("size", metered(lua, watchdog, size)?)?;
    Ok(library)
}

/// An item of a format string.
#[derive(Clone, Copy)]
enum Item {
    Integer {
        bytes: usize,
        is_signed: bool,
    },
    Float,
    Double,
    /// A fixed-length string. With length 0, `pack` writes the whole string, and `unpack` takes the
    /// length from the previous value.
    Fixed(usize),
    /// A NUL-terminated string.
    NulTerminated,
    /// A padding byte.
    Padding,
}

/// A format string parser.
struct Format<'a> {
    lua: &'a Lua,
    watchdog: &'a Watchdog,
    text: &'a [u8],
    is_little: bool,
    align: usize,
    /// The current offset in the packed data.
    offset: usize,
    /// The length of the data to unpack.
    data_len: usize,
    /// Whether unknown letters are skipped.
    is_lenient: bool,
}

impl<'a> Format<'a> {
    fn new(lua: &'a Lua, watchdog: &'a Watchdog, text: &'a [u8]) -> Self {
        // The format is a C string, so it ends at its first NUL byte.
        let text = text.split(|byte| *byte == 0).next().unwrap_or_default();
        let is_little = cfg!(target_endian = "little");
        Self {
            lua,
            watchdog,
            text,
            is_little,
            align: 1,
            offset: 0,
            data_len: usize::MAX,
            is_lenient: false,
        }
    }

    fn number(&mut self, default: usize) -> Result<usize> {
        let digits = self.text.iter().take_while(|byte| byte.is_ascii_digit()).count();
        let (front, rest) = self.text.split_at(digits);
        self.text = rest;
        if digits == 0 {
            return Ok(default);
        }
        let add = |sum: i32, digit: &u8| sum.checked_mul(10)?.checked_add(i32::from(digit - b'0'));
        let parsed = front.iter().try_fold(0, add);
        parsed.map(|number| number as usize).ok_or_else(|| fail(self.lua, "integral size overflow"))
    }

    fn integer(&mut self, default: usize) -> Result<usize> {
        let bytes = self.number(default)?;
        if bytes > INTEGER_BYTES_MAX {
            let text = format!("integral size {bytes} is larger than limit of {INTEGER_BYTES_MAX}");
            return Err(fail(self.lua, &text));
        }
        Ok(bytes)
    }

    /// Returns the next item, its size, and the padding before it.
    fn next(&mut self) -> Result<Option<(Item, usize, usize)>> {
        while let Some((&option, rest)) = self.text.split_first() {
            self.watchdog.spend(1)?;
            self.text = rest;
            let integer_item = |bytes, is_signed| Item::Integer { bytes, is_signed };
            let item = match option {
                b'b' | b'B' => integer_item(1, option == b'b'),
                b'h' | b'H' => integer_item(2, option == b'h'),
                b'l' | b'L' => integer_item(8, option == b'l'),
                b'T' => integer_item(8, false),
                b'i' | b'I' => integer_item(self.integer(4)?, option == b'i'),
                b'f' => Item::Float,
                b'd' => Item::Double,
                b'x' => Item::Padding,
                b'c' => Item::Fixed(self.number(1)?),
                b's' => Item::NulTerminated,
                letter if self.is_lenient && letter.is_ascii_alphanumeric() => continue,
                // The C library checks the data's length before it handles any of the options
                // below.
                _ if self.offset > self.data_len => return Err(too_short(self.lua)),
                b' ' => continue,
                b'<' => {
                    self.is_little = true;
                    continue;
                }
                b'>' => {
                    self.is_little = false;
                    continue;
                }
                b'!' => {
                    let align = self.number(ALIGN_DEFAULT)?;
                    if !align.is_power_of_two() {
                        let text = format!("alignment {align} is not a power of 2");
                        return Err(fail(self.lua, &text));
                    }
                    self.align = align;
                    continue;
                }
                other => {
                    let text = format!("invalid format option '{}'", other as char);
                    return Err(bad_argument(self.lua, 1, &text));
                }
            };
            let bytes = match item {
                Item::Integer { bytes, .. } | Item::Fixed(bytes) => bytes,
                Item::Float => 4,
                Item::Double => 8,
                Item::Padding => 1,
                Item::NulTerminated => 0,
            };
            let align = match item {
                Item::Fixed(_) | Item::NulTerminated | Item::Padding => 1,
                _ => bytes.min(self.align),
            };
            let padding =
                if align > 1 { (align - (self.offset & (align - 1))) & (align - 1) } else { 0 };
            return Ok(Some((item, bytes, padding)));
        }
        Ok(None)
    }
}

fn too_short(lua: &Lua) -> Error {
    bad_argument(lua, 2, "data string too short")
}

fn pack(lua: &Lua, watchdog: &Watchdog, args: MultiValue) -> Result<LuaString> {
    let text = string_arg(lua, &args, 0)?;
    let mut format = Format::new(lua, watchdog, &text);
    let (mut out, mut index) = (Buffer::new(lua, watchdog), 1);
    while let Some((item, bytes, padding)) = format.next()? {
        out.pad(padding)?;
        match item {
            Item::Integer { bytes, .. } => {
                let mut encoded = to_unsigned(argument(lua, &args, index)?).to_le_bytes().to_vec();
                encoded.resize(bytes, 0);
                put(&mut out, &encoded, format.is_little)?;
            }
            Item::Float => {
                let number = argument(lua, &args, index)? as f32;
                put(&mut out, &number.to_le_bytes(), format.is_little)?;
            }
            Item::Double => {
                let number = argument(lua, &args, index)?;
                put(&mut out, &number.to_le_bytes(), format.is_little)?;
            }
            Item::Fixed(_) | Item::NulTerminated => {
                let text = require_arg(lua, &args, index, "string")
                    .and_then(|()| string_arg(lua, &args, index))?;
                let length = if bytes == 0 { text.len() } else { bytes };
                let Some(front) = text.get(..length) else {
                    return Err(bad_argument(lua, index + 2, "string too short"));
                };
                out.extend(front)?;
                out.pad(matches!(item, Item::NulTerminated).into())?;
            }
            Item::Padding => {
                out.pad(1)?;
                index -= 1;
            }
        }
        index += 1;
        format.offset = out.len();
    }
    out.finish()
}

/// Returns the numeric argument to pack.
fn argument(lua: &Lua, args: &MultiValue, index: usize) -> Result<f64> {
    require_arg(lua, args, index, "number").and_then(|()| number_arg(lua, args, index))
}

/// Fails if an argument is missing. The C library reports it as nil.
fn require_arg(lua: &Lua, args: &MultiValue, index: usize, expected: &str) -> Result<()> {
    let is_missing = args.get(index).is_none();
    if is_missing { Err(wrong_type(lua, index + 1, expected, Some(&Value::Nil))) } else { Ok(()) }
}

/// Appends little-endian bytes in the requested byte order.
fn put(out: &mut Buffer<'_>, bytes: &[u8], is_little: bool) -> Result<()> {
    match is_little {
        true => out.extend(bytes),
        false => bytes.iter().rev().try_for_each(|byte| out.push(*byte)),
    }
}

fn unpack(lua: &Lua, watchdog: &Watchdog, args: MultiValue) -> Result<MultiValue> {
    let (text, data) = (string_arg(lua, &args, 0)?, string_arg(lua, &args, 1)?);
    let start = if has_arg(&args, 2) { to_integer(number_arg(lua, &args, 2)?) } else { 1 };
    // The C library treats a negative offset as one far past the end.
    let Some(mut offset) = (start as usize).checked_sub(1) else {
        return Err(bad_argument(lua, 3, "offset must be 1 or greater"));
    };
    let mut format = Format::new(lua, watchdog, &text);
    (format.offset, format.data_len) = (offset, data.len());
    let mut values: Vec<Value> = Vec::new();
    let too_short = || too_short(lua);
    while let Some((item, bytes, padding)) = format.next()? {
        offset = offset.wrapping_add(padding);
        let rest = data.get(offset..).filter(|rest| rest.len() >= bytes).ok_or_else(too_short)?;
        let mut consumed = bytes;
        let ordered = |bytes: &[u8]| -> Vec<u8> {
            match format.is_little {
                true => bytes.to_vec(),
                false => bytes.iter().rev().copied().collect(),
            }
        };
        match item {
            Item::Integer { bytes, is_signed } => {
                let number = decode_integer(&ordered(&rest[..bytes]), is_signed);
                push_result(lua, &mut values, Value::Number(number))?;
            }
            Item::Float => {
                let float = ordered(&rest[..4]).try_into().map(f32::from_le_bytes);
                push_result(lua, &mut values, Value::Number(f64::from(float.unwrap_or_default())))?;
            }
            Item::Double => {
                let float = ordered(&rest[..8]).try_into().map(f64::from_le_bytes);
                push_result(lua, &mut values, Value::Number(float.unwrap_or_default()))?;
            }
            Item::Fixed(0) => {
                let length = match values.pop() {
                    Some(Value::Number(length)) => to_unsigned(length) as usize,
                    _ => return Err(fail(lua, "format 'c0' needs a previous size")),
                };
                let text = rest.get(..length).ok_or_else(too_short)?;
                push_result(lua, &mut values, Value::String(lua.create_string(text)?))?;
                consumed = length;
            }
            Item::Fixed(_) => {
                push_result(lua, &mut values, Value::String(lua.create_string(&rest[..bytes])?))?
            }
            Item::NulTerminated => {
                let length = rest.iter().position(|byte| *byte == 0);
                let length = length.ok_or_else(|| fail(lua, "unfinished string in data"))?;
                push_result(lua, &mut values, Value::String(lua.create_string(&rest[..length])?))?;
                consumed = length + 1;
            }
            Item::Padding => {}
        }
        offset += consumed;
        format.offset = offset;
    }
    push_result(lua, &mut values, Value::Number(offset.wrapping_add(1).cast_signed() as f64))?;
    Ok(MultiValue::from_vec(values))
}

/// Decodes a little-endian integer. Only the low eight bytes count.
fn decode_integer(bytes: &[u8], is_signed: bool) -> f64 {
    let used = &bytes[..bytes.len().min(8)];
    let number = used.iter().rev().fold(0_u64, |number, byte| number << 8 | u64::from(*byte));
    if !is_signed {
        return number as f64;
    }
    let unused = 64 - 8 * used.len().max(1);
    ((number << unused).cast_signed() >> unused) as f64
}

fn size(lua: &Lua, watchdog: &Watchdog, args: MultiValue) -> Result<usize> {
    let text = string_arg(lua, &args, 0)?;
    let mut format = Format::new(lua, watchdog, &text);
    format.is_lenient = true;
    while let Some((item, bytes, padding)) = format.next()? {
        let name = match item {
            Item::NulTerminated => "s",
            Item::Fixed(0) => "c0",
            _ => {
                format.offset += padding + bytes;
                continue;
            }
        };
        return Err(bad_argument(lua, 1, &format!("option '{name}' has no fixed size")));
    }
    Ok(format.offset)
}
