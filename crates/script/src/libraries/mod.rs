//! The libraries that Redis provides to scripts in addition to Lua's own.

mod bits;
mod json;
mod message_pack;
mod patterns;
mod random;
mod structs;

use std::cell::Cell;
use std::rc::Rc;

use mlua::{BorrowedBytes, FromLua, Function, IntoLuaMulti, Lua, MultiValue, Result, Table, Value};

use crate::failure::{fail, wrong_type};
use crate::watchdog::Watchdog;

/// Maximum number of return values of a function: Lua's `LUAI_MAXCSTACK`.
const RESULTS_MAX: usize = 8000;

/// The library state that a script can modify.
#[derive(Default)]
pub(crate) struct Settings {
    json: Rc<Cell<json::Settings>>,
    random: Rc<Cell<random::Generator>>,
}

impl Settings {
    /// Resets the previous script's settings, and seeds `math.random`.
    pub(crate) fn reset(&self, seed: u64) {
        self.json.take();
        self.random.set(random::Generator::with_state(seed));
    }
}

/// Returns a table of all libraries, keyed by name.
pub(crate) fn all(lua: &Lua, watchdog: &Rc<Watchdog>, settings: &Settings) -> Result<Table> {
    let libraries = lua.create_table()?;
    libraries.raw_set("bit", bits::library(lua)?)?;
    libraries.raw_set("cjson", json::library(lua, watchdog, &settings.json)?)?;
    libraries.raw_set("cmsgpack", message_pack::library(lua, watchdog)?)?;
    libraries.raw_set("patterns", patterns::library(lua, watchdog)?)?;
    libraries.raw_set("random", random::library(lua, &settings.random)?)?;
    libraries.raw_set("struct", structs::library(lua, watchdog)?)?;
    Ok(libraries)
}

/// Creates a Lua function that charges its time and memory to the running script.
fn metered<R: IntoLuaMulti>(
    lua: &Lua,
    watchdog: &Rc<Watchdog>,
    function: impl Fn(&Lua, &Watchdog, MultiValue) -> Result<R> + 'static,
) -> Result<Function> {
    let watchdog = Rc::clone(watchdog);
    lua.create_function(move |lua, args| function(lua, &watchdog, args))
}

/// Appends to a function's results, or fails if there are too many.
fn push_result(lua: &Lua, results: &mut Vec<Value>, value: Value) -> Result<()> {
    if results.len() >= RESULTS_MAX {
        return Err(fail(lua, "stack overflow (too many results)"));
    }
    results.push(value);
    Ok(())
}

/// Returns an argument as a number, coercing strings, or a type error.
fn number_arg(lua: &Lua, args: &MultiValue, index: usize) -> Result<f64> {
    let arg = args.get(index);
    let number = match arg {
        Some(Value::Number(number)) => Some(*number),
        Some(Value::Integer(number)) => Some(*number as f64),
        Some(text @ Value::String(_)) => f64::from_lua(text.clone(), lua).ok(),
        _ => None,
    };
    number.ok_or_else(|| wrong_type(lua, index + 1, "number", arg))
}

/// Borrows an argument's bytes, coercing a number to a string.
fn string_arg(lua: &Lua, args: &MultiValue, index: usize) -> Result<BorrowedBytes> {
    let digits = match args.get(index) {
        Some(Value::String(text)) => return Ok(text.as_bytes()),
        Some(Value::Integer(number)) => crate::numbers::format_integer(*number, 14),
        Some(Value::Number(number)) => crate::numbers::format(*number, 14),
        arg => return Err(wrong_type(lua, index + 1, "string", arg)),
    };
    Ok(lua.create_string(digits)?.as_bytes())
}

/// Returns whether an argument is present and not nil.
fn has_arg(args: &MultiValue, index: usize) -> bool {
    !matches!(args.get(index), None | Some(Value::Nil))
}
