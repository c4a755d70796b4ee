//! The `cjson` library: JSON encoding and decoding.

mod decode;
mod encode;

use std::cell::Cell;
use std::rc::Rc;

use mlua::{Lua, MultiValue, Result, Table, Value};

use super::{has_arg, metered, number_arg};
use crate::failure::{bad_argument, describe};
use crate::watchdog::Watchdog;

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
    encode_invalid: NonFinite,
    decode_invalid: NonFinite,
}

/// The handling of NaN and infinities.
#[derive(Clone, Copy, PartialEq)]
enum NonFinite {
    Reject,
    Allow,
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
            encode_invalid: NonFinite::Reject,
            decode_invalid: NonFinite::Allow,
        }
    }
}

/// Creates an instance of the library that uses `settings`.
pub(super) fn library(
    lua: &Lua,
    watchdog: &Rc<Watchdog>,
    settings: &Rc<Cell<Settings>>,
) -> Result<Table> {
    let library = lua.create_table()?;
    library.raw_set("_NAME", "cjson")?;
    library.raw_set("_VERSION", "2.1.0")?;
    library.raw_set("null", Value::NULL)?;
    let shared = Rc::clone(watchdog);
    let new = move |lua: &Lua, _: MultiValue| self::library(lua, &shared, &Rc::default());
    library.raw_set("new", lua.create_function(new)?)?;
    let shared = Rc::clone(settings);
    let encode = move |lua: &Lua, watchdog: &Watchdog, args: MultiValue| {
        let [value] = args.as_slices().0 else {
            return Err(bad_argument(lua, 1, "expected 1 argument"));
        };
        encode::encode(lua, watchdog, value, shared.get())
    };
    library.raw_set("encode", metered(lua, watchdog, encode)?)?;
    let shared = Rc::clone(settings);
    let decode = move |lua: &Lua, watchdog: &Watchdog, args: MultiValue| {
        if args.len() != 1 {
            return Err(bad_argument(lua, 1, "expected 1 argument"));
        }
        decode::decode(lua, watchdog, &super::string_arg(lua, &args, 0)?, shared.get())
    };
    library.raw_set("decode", metered(lua, watchdog, decode)?)?;
    add_option_functions(lua, &library, settings)?;
    Ok(library)
}

/// Adds the functions that set and return each option.
fn add_option_functions(lua: &Lua, library: &Table, settings: &Rc<Cell<Settings>>) -> Result<()> {
    let integer_option = |name: &str, range: (i32, i32), field: fn(&mut Settings) -> &mut i32| {
        let settings = Rc::clone(settings);
        let function = lua.create_function(move |lua, args: MultiValue| {
            let mut updated = settings.get();
            set_integer(lua, &args, 0, range, field(&mut updated))?;
            settings.set(updated);
            Ok(*field(&mut updated))
        })?;
        library.raw_set(name, function)
    };
    integer_option("encode_max_depth", (1, i32::MAX), |options| &mut options.encode_depth)?;
    integer_option("decode_max_depth", (1, i32::MAX), |options| &mut options.decode_depth)?;
    integer_option("encode_number_precision", (1, 14), |options| &mut options.digits)?;
    let shared = Rc::clone(settings);
    let sparse = move |lua: &Lua, args: MultiValue| {
        let mut updated = shared.get();
        set_flag(lua, &args, &mut updated.sparse_converts)?;
        set_integer(lua, &args, 1, (0, i32::MAX), &mut updated.sparse_ratio)?;
        set_integer(lua, &args, 2, (0, i32::MAX), &mut updated.sparse_safe)?;
        shared.set(updated);
        Ok((updated.sparse_converts, updated.sparse_ratio, updated.sparse_safe))
    };
    library.raw_set("encode_sparse_array", lua.create_function(sparse)?)?;
    let shared = Rc::clone(settings);
    let keep = move |lua: &Lua, args: MultiValue| {
        let mut updated = shared.get();
        set_flag(lua, &args, &mut updated.keeps_buffer)?;
        shared.set(updated);
        Ok(updated.keeps_buffer)
    };
    library.raw_set("encode_keep_buffer", lua.create_function(keep)?)?;
    let invalid = |name: &str, field: fn(&mut Settings) -> &mut NonFinite| {
        let settings = Rc::clone(settings);
        let function = lua.create_function(move |lua, args: MultiValue| {
            let mut updated = settings.get();
            match args.front() {
                None | Some(Value::Nil) => {}
                Some(Value::Boolean(is_on)) => {
                    *field(&mut updated) =
                        if *is_on { NonFinite::Allow } else { NonFinite::Reject };
                }
                Some(Value::String(word)) if *word == "null" => {
                    *field(&mut updated) = NonFinite::Null
                }
                Some(Value::String(word)) if *word == "off" => {
                    *field(&mut updated) = NonFinite::Reject;
                }
                Some(Value::String(word)) if *word == "on" => {
                    *field(&mut updated) = NonFinite::Allow;
                }
                Some(other) => return Err(invalid_option(lua, other)),
            }
            settings.set(updated);
            Ok(match *field(&mut updated) {
                NonFinite::Reject => Value::Boolean(false),
                NonFinite::Allow => Value::Boolean(true),
                NonFinite::Null => Value::String(lua.create_string("null")?),
            })
        })?;
        library.raw_set(name, function)
    };
    invalid("encode_invalid_numbers", |options| &mut options.encode_invalid)?;
    invalid("decode_invalid_numbers", |options| &mut options.decode_invalid)
}

fn set_integer(
    lua: &Lua,
    args: &MultiValue,
    index: usize,
    (from, to): (i32, i32),
    setting: &mut i32,
) -> Result<()> {
    if has_arg(args, index) {
        let value = number_arg(lua, args, index)?;
        if !(f64::from(from)..=f64::from(to)).contains(&value) {
            let reason = format!("expected integer between {from} and {to}");
            return Err(bad_argument(lua, index + 1, &reason));
        }
        *setting = value as i32;
    }
    Ok(())
}

fn set_flag(lua: &Lua, args: &MultiValue, setting: &mut bool) -> Result<()> {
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
    let reason = format!("invalid option '{}'", String::from_utf8_lossy(&describe(option)));
    bad_argument(lua, 1, &reason)
}
