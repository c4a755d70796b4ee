//! The `bit` library: bitwise operations on numbers as signed 32-bit integers.

use mlua::{Lua, MultiValue, Result, Table};

use super::number_arg;

pub(super) fn library(lua: &Lua) -> Result<Table> {
    let library = lua.create_table()?;
    let unary = |name: &str, compute: fn(i32) -> i32| {
        let function = lua
            .create_function(move |lua, args: MultiValue| Ok(compute(bits_arg(lua, &args, 0)?)))?;
        library.raw_set(name, function)
    };
    unary("tobit", |bits| bits)?;
    unary("bnot", |bits| !bits)?;
    unary("bswap", i32::swap_bytes)?;
    let variadic = |name: &str, compute: fn(i32, i32) -> i32| {
        let function = lua.create_function(move |lua, args: MultiValue| {
            let first = bits_arg(lua, &args, 0)?;
            // Iterate backwards like LuaBitOp, so that the same bad argument is reported.
            (1..args.len())
                .rev()
                .try_fold(first, |acc, index| Ok(compute(acc, bits_arg(lua, &args, index)?)))
        })?;
        library.raw_set(name, function)
    };
    variadic("band", |a, b| a & b)?;
    variadic("bor", |a, b| a | b)?;
    variadic("bxor", |a, b| a ^ b)?;
    let shift = |name: &str, compute: fn(i32, u32) -> i32| {
        let function = lua.create_function(move |lua, args: MultiValue| {
            let first = bits_arg(lua, &args, 0)?;
            Ok(compute(first, bits_arg(lua, &args, 1)?.cast_unsigned() & 31))
        })?;
        library.raw_set(name, function)
    };
    shift("lshift", |bits, count| bits << count)?;
    shift("rshift", |bits, count| (bits.cast_unsigned() >> count).cast_signed())?;
    shift("arshift", |bits, count| bits >> count)?;
    shift("rol", i32::rotate_left)?;
    shift("ror", i32::rotate_right)?;
    library.raw_set("tohex", lua.create_function(to_hex)?)?;
    Ok(library)
}

/// Rounds an argument to the nearest integer (ties to even), and returns its low 32 bits. Uses
/// LuaBitOp's method, so the results also match beyond 2^51.
fn bits_arg(lua: &Lua, args: &MultiValue, index: usize) -> Result<i32> {
    // Adding 2^52 + 2^51 aligns the units digit with the last bit of the mantissa.
    const ROUNDING_BIAS: f64 = 6_755_399_441_055_744.0;
    Ok((number_arg(lua, args, index)? + ROUNDING_BIAS).to_bits() as i32)
}

/// Formats a number with up to eight hexadecimal digits, in upper case if the digit count is
/// negative.
fn to_hex(lua: &Lua, args: MultiValue) -> Result<String> {
    let value = bits_arg(lua, &args, 0)?;
    let digits = if args.len() > 1 { bits_arg(lua, &args, 1)? } else { 8 };
    let text = format!("{value:08x}");
    let suffix = &text[8 - digits.unsigned_abs().min(8) as usize..];
    Ok(if digits < 0 { suffix.to_uppercase() } else { suffix.to_owned() })
}
