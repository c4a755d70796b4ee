//! The `cjson` library: JSON encoding and decoding.

mod decode;
mod encode;

use std::cell::Cell;
use std::rc::Rc;

use mlua::{Lua, MultiValue, Result, Table, Value};

use super::{is_given, metered, number};
use crate::failure::{bad_argument, describe};
use crate::watchdog::Watch;

/// The options that a script can set.
#[derive(Clone, Copy)]
pub(super) struct Settings {
    /// Whether an excessively sparse array is encoded as an object instead of raising an error.
    sparse_converts: bool,
    /// An array is excessively sparse if its length exceeds its element count times this ratio. 0
    /// disables the check.
    sparse_ratio: i32,
    /// Arrays up to this length are never excessively sparse.
    sparse_safe: i32,
    encode_depth: i32,
    decode_depth: i32,
    digits: i32,
    /// The `encode_keep_buffer` option, which has no effect here.
    keeps_buffer: bool,
    encode_invalid: Invalid,
    decode_invalid: Invalid,
}

/// The handling of NaN and infinities.
#[derive(Clone, Copy, PartialEq)]
enum Invalid {
    Refused,
    Written,
    Null,
}

/// Hard limit on nesting depth, regardless of a script's settings, since encoding and decoding are
/// recursive.
const DEPTH_MAX: i32 = 1000;

impl Default for Settings {
    fn default() -> Self {
        Self {
            sparse_converts: false,
            sparse_ratio: 2,
            sparse_safe: 10,
            encode_depth: 1000,
            decode_depth: 1000,
            digits: 14,
            keeps_buffer: true,
            encode_invalid: Invalid::Refused,
            decode_invalid: Invalid::Written,
        }
    }
}

/// Creates an instance of the library that uses `settings`.
pub(super) fn library(
    lua: &Lua,
    watch: &Rc<Watch>,
    settings: &Rc<Cell<Settings>>,
) -> Result<Table> {
    let library = lua.create_table()?;
    library.raw_set("_NAME", "cjson")?;
    library.raw_set("_VERSION", "2.1.0")?;
    library.raw_set("null", Value::NULL)?;
    let own = Rc::clone(watch);
    let new = move |lua: &Lua, _: MultiValue| self::library(lua, &own, &Rc::default());
    library.raw_set("new", lua.create_function(new)?)?;
    let own = Rc::clone(settings);
    let encode = move |lua: &Lua, watch: &Watch, args: MultiValue| {
        let [value] = args.as_slices().0 else {
            return Err(bad_argument(lua, 1, "expected 1 argument"));
        };
        encode::encode(lua, watch, value, own.get())
    };
    library.raw_set("encode", metered(lua, watch, encode)?)?;
    let own = Rc::clone(settings);
    let decode = move |lua: &Lua, watch: &Watch, args: MultiValue| {
        if args.len() != 1 {
            return Err(bad_argument(lua, 1, "expected 1 argument"));
        }
        decode::decode(lua, watch, &super::string(lua, &args, 0)?, own.get())
    };
    library.raw_set("decode", metered(lua, watch, decode)?)?;
    provide_settings(lua, &library, settings)?;
    Ok(library)
}

/// Adds the functions that set and return each option.
fn provide_settings(lua: &Lua, library: &Table, settings: &Rc<Cell<Settings>>) -> Result<()> {
    let whole = |name: &str, range: (i32, i32), place: fn(&mut Settings) -> &mut i32| {
        let settings = Rc::clone(settings);
        let function = lua.create_function(move |lua, args: MultiValue| {
            let mut changed = settings.get();
            set_whole(lua, &args, 0, range, place(&mut changed))?;
            settings.set(changed);
            Ok(*place(&mut changed))
        })?;
        library.raw_set(name, function)
    };
    whole("encode_max_depth", (1, i32::MAX), |all| &mut all.encode_depth)?;
    whole("decode_max_depth", (1, i32::MAX), |all| &mut all.decode_depth)?;
    whole("encode_number_precision", (1, 14), |all| &mut all.digits)?;
    let own = Rc::clone(settings);
    let sparse = move |lua: &Lua, args: MultiValue| {
        let mut changed = own.get();
        set_switch(lua, &args, &mut changed.sparse_converts)?;
        set_whole(lua, &args, 1, (0, i32::MAX), &mut changed.sparse_ratio)?;
        set_whole(lua, &args, 2, (0, i32::MAX), &mut changed.sparse_safe)?;
        own.set(changed);
        Ok((changed.sparse_converts, changed.sparse_ratio, changed.sparse_safe))
    };
    library.raw_set("encode_sparse_array", lua.create_function(sparse)?)?;
    let own = Rc::clone(settings);
    let keep = move |lua: &Lua, args: MultiValue| {
        let mut changed = own.get();
        set_switch(lua, &args, &mut changed.keeps_buffer)?;
        own.set(changed);
        Ok(changed.keeps_buffer)
    };
    library.raw_set("encode_keep_buffer", lua.create_function(keep)?)?;
    let invalid = |name: &str, place: fn(&mut Settings) -> &mut Invalid| {
        let settings = Rc::clone(settings);
        let function = lua.create_function(move |lua, args: MultiValue| {
            let mut changed = settings.get();
            match args.front() {
                None | Some(Value::Nil) => {}
                Some(Value::Boolean(is_on)) => {
                    *place(&mut changed) = if *is_on { Invalid::Written } else { Invalid::Refused };
                }
                Some(Value::String(word)) if *word == "null" => {
                    *place(&mut changed) = Invalid::Null
                }
                Some(Value::String(word)) if *word == "off" => {
                    *place(&mut changed) = Invalid::Refused;
                }
                Some(Value::String(word)) if *word == "on" => {
                    *place(&mut changed) = Invalid::Written;
                }
                Some(other) => return Err(invalid_option(lua, other)),
            }
            settings.set(changed);
            Ok(match *place(&mut changed) {
                Invalid::Refused => Value::Boolean(false),
                Invalid::Written => Value::Boolean(true),
                Invalid::Null => Value::String(lua.create_string("null")?),
            })
        })?;
        library.raw_set(name, function)
    };
    invalid("encode_invalid_numbers", |all| &mut all.encode_invalid)?;
    invalid("decode_invalid_numbers", |all| &mut all.decode_invalid)
}

fn set_whole(
    lua: &Lua,
    args: &MultiValue,
    at: usize,
    (from, to): (i32, i32),
    setting: &mut i32,
) -> Result<()> {
    if is_given(args, at) {
        let wanted = number(lua, args, at)?;
        if !(f64::from(from)..=f64::from(to)).contains(&wanted) {
            let what = format!("expected integer between {from} and {to}");
            return Err(bad_argument(lua, at + 1, &what));
        }
        *setting = wanted as i32;
    }
    Ok(())
}

fn set_switch(lua: &Lua, args: &MultiValue, setting: &mut bool) -> Result<()> {
    match args.front() {
        None | Some(Value::Nil) => {}
        Some(Value::Boolean(is_on)) => *setting = *is_on,
        Some(Value::String(word)) if *word == "on" => *setting = true,
        Some(Value::String(word)) if *word == "off" => *setting = false,
        Some(other) => return Err(invalid_option(lua, other)),
    }
    Ok(())
}

fn invalid_option(lua: &Lua, option: &Value) -> mlua::Error {
    let what = format!("invalid option '{}'", String::from_utf8_lossy(&describe(option)));
    bad_argument(lua, 1, &what)
}
