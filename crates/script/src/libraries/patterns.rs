//! Bounded replacements for `string.find`, `match`, `gmatch` and `gsub`.
//!
//! Lua's own versions recurse without a limit, and can backtrack for years without checking whether
//! the script must stop. These have the same semantics, but limit their depth and spend fuel.

mod matcher;

use std::rc::Rc;

use memchr::{memchr, memmem};
use mlua::{FromLua, Function, IntoLuaMulti, Lua, LuaString, MultiValue, Result, Table, Value};

use super::{has_arg, metered, number_arg, string_arg};
use crate::Watchdog;
use crate::failure::{SANDBOX, bad_argument, fail, propagate, type_name};
use crate::memory::Buffer;
use crate::numbers::to_integer;
use matcher::{Capture, Matcher};

/// The Lua side of `gmatch` and `gsub`. An iterator holds its strings as upvalues, where they are
/// neither copied nor hidden from the collector.
const HELPERS: &str = "
local next_match = ...
local function iterator(text, pattern)
  local from = 0
  local function advance(next, ...)
    from = next
    return ...
  end
  return function() return advance(next_match(text, pattern, from)) end
end
return iterator, pcall, function(table, key) return table[key] end";

/// Helpers with which `gsub` runs the script's code. They use `pcall`, since `mlua` would copy an
/// error of any length.
struct Callbacks {
    pcall: Function,
    index: Function,
}

impl Callbacks {
    fn call(&self, function_and_args: impl IntoLuaMulti) -> Result<Value> {
        let (is_ok, value) = self.pcall.call(function_and_args)?;
        if is_ok { Ok(value) } else { Err(propagate(value)) }
    }
}

/// Returns a table of the functions, keyed by name.
pub(super) fn library(lua: &Lua, watchdog: &Rc<Watchdog>) -> Result<Table> {
    let library = lua.create_table()?;
    for (name, is_find) in [("find", true), ("match", false)] {
        let function = metered(lua, watchdog, move |lua, watchdog, args| {
            search(lua, &args, is_find, watchdog)
        });
        library.raw_set(name, function?)?;
    }
    let (iterator, pcall, index): (Function, _, _) =
        lua.load(HELPERS).set_name(SANDBOX).call(metered(lua, watchdog, next_match)?)?;
    let gmatch = lua.create_function(move |lua, args: MultiValue| {
        let (text, pattern) = (string_arg(lua, &args, 0)?, string_arg(lua, &args, 1)?);
        iterator.call::<Function>((text, pattern))
    })?;
    library.raw_set("gmatch", &gmatch)?;
    library.raw_set("gfind", gmatch)?;
    let callbacks = Callbacks { pcall, index };
    let gsub = metered(lua, watchdog, move |lua, watchdog, args| {
        replace(lua, &args, watchdog, &callbacks)
    });
    library.raw_set("gsub", gsub?)?;
    Ok(library)
}

/// Truncates a pattern at its first NUL byte.
fn until_zero(pattern: &[u8]) -> &[u8] {
    &pattern[..memchr(0, pattern).unwrap_or(pattern.len())]
}

fn search(lua: &Lua, args: &MultiValue, is_find: bool, watchdog: &Watchdog) -> Result<MultiValue> {
    let (text, whole_pattern) = (string_arg(lua, args, 0)?, string_arg(lua, args, 1)?);
    let start = if has_arg(args, 2) { to_integer(number_arg(lua, args, 2)?) } else { 1 };
    let start = if start < 0 { start + text.len() as i64 + 1 } else { start };
    let start = usize::try_from(start.saturating_sub(1)).unwrap_or(0).min(text.len());
    let is_plain = !matches!(args.get(3), None | Some(Value::Nil | Value::Boolean(false)));
    let is_special = |byte: &u8| b"^$*+?.([%-".contains(byte);
    let pattern = until_zero(&whole_pattern);
    if is_find && (is_plain || !pattern.iter().any(is_special)) {
        let Some(offset) = memmem::find(&text[start..], &whole_pattern) else {
            return Value::Nil.into_lua_multi(lua);
        };
        return (start + offset + 1, start + offset + whole_pattern.len()).into_lua_multi(lua);
    }
    let (is_anchored, pattern) = match pattern.strip_prefix(b"^") {
        Some(rest) => (true, rest),
        None => (false, pattern),
    };
    let mut matcher = Matcher::new(lua, &text, pattern, watchdog);
    for from in start..=text.len() {
        if let Some(end) = matcher.match_at(from)? {
            let captures = matcher.captures(from, end, !is_find)?;
            if !is_find {
                return Ok(captures);
            }
            let positions = [from + 1, end].map(|position| Value::Number(position as f64));
            return Ok(positions.into_iter().chain(captures).collect());
        }
        if is_anchored {
            break;
        }
    }
    Value::Nil.into_lua_multi(lua)
}

/// Advances a `gmatch`, given its text, pattern and offset. Returns the next offset, then the
/// captures.
fn next_match(lua: &Lua, watchdog: &Watchdog, args: MultiValue) -> Result<MultiValue> {
    let (text, pattern) = (string_arg(lua, &args, 0)?, string_arg(lua, &args, 1)?);
    let mut matcher = Matcher::new(lua, &text, until_zero(&pattern), watchdog);
    for from in number_arg(lua, &args, 2)? as usize..=text.len() {
        if let Some(end) = matcher.match_at(from)? {
            // After an empty match, continue at the next byte.
            let next = if end == from { end + 1 } else { end };
            return (next, matcher.captures(from, end, true)?).into_lua_multi(lua);
        }
    }
    (text.len() + 1, Value::Nil).into_lua_multi(lua)
}

fn replace(
    lua: &Lua,
    args: &MultiValue,
    watchdog: &Watchdog,
    callbacks: &Callbacks,
) -> Result<(LuaString, usize)> {
    let (text, pattern) = (string_arg(lua, args, 0)?, string_arg(lua, args, 1)?);
    let pattern = until_zero(&pattern);
    let replacement = match args.get(2) {
        Some(Value::Integer(_) | Value::Number(_)) => {
            Value::String(lua.create_string(string_arg(lua, args, 2)?)?)
        }
        Some(value @ (Value::String(_) | Value::Function(_) | Value::Table(_))) => value.clone(),
        _ => return Err(bad_argument(lua, 3, "string/function/table expected")),
    };
    let limit = match has_arg(args, 3) {
        true => usize::try_from(to_integer(number_arg(lua, args, 3)?) as i32).unwrap_or(0),
        false => text.len() + 1,
    };
    let (is_anchored, pattern) = match pattern.strip_prefix(b"^") {
        Some(rest) => (true, rest),
        None => (false, pattern),
    };
    let mut matcher = Matcher::new(lua, &text, pattern, watchdog);
    let (mut out, mut from, mut count) = (Buffer::new(lua, watchdog), 0, 0);
    while count < limit {
        let end = matcher.match_at(from)?;
        if let Some(end) = end {
            count += 1;
            matcher.append_replacement(&replacement, callbacks, from, end, &mut out)?;
        }
        match end.filter(|end| *end > from) {
            Some(end) => from = end,
            None if from < text.len() => {
                out.push(text[from])?;
                from += 1;
            }
            None => break,
        }
        if is_anchored {
            break;
        }
    }
    out.extend(text.get(from..).unwrap_or_default())?;
    Ok((out.finish()?, count))
}

impl Matcher<'_> {
    /// Returns a match's captures. If there are none and `or_whole` is set, returns the whole
    /// match.
    fn captures(&self, from: usize, end: usize, or_whole: bool) -> Result<MultiValue> {
        let count = if self.count() == 0 && or_whole { 1 } else { self.count() };
        (0..count).map(|index| self.capture(index, from, end)).collect()
    }

    fn capture(&self, index: usize, from: usize, end: usize) -> Result<Value> {
        let text = |from: usize, end: usize| {
            self.lua.create_string(&self.text[from..end]).map(Value::String)
        };
        match self.capture_at(index) {
            None if index == 0 => text(from, end),
            None => Err(fail(self.lua, "invalid capture index")),
            Some(Capture::Text(from, end)) => text(from, end),
            Some(Capture::Position(index)) => Ok(Value::Number((index + 1) as f64)),
            Some(Capture::Open(_)) => Err(fail(self.lua, "unfinished capture")),
        }
    }

    /// Appends the replacement for a match.
    fn append_replacement(
        &self,
        replacement: &Value,
        callbacks: &Callbacks,
        from: usize,
        end: usize,
        out: &mut Buffer<'_>,
    ) -> Result<()> {
        let value = match replacement {
            Value::String(template) => {
                return self.append_template(&template.as_bytes(), from, end, out);
            }
            Value::Function(function) => {
                callbacks.call((function, self.captures(from, end, true)?))?
            }
            Value::Table(table) => {
                callbacks.call((&callbacks.index, table, self.capture(0, from, end)?))?
            }
            _ => Value::Nil,
        };
        match value {
            Value::Nil | Value::Boolean(false) => out.extend(&self.text[from..end])?,
            Value::String(_) | Value::Integer(_) | Value::Number(_) => {
                out.extend(&LuaString::from_lua(value, self.lua)?.as_bytes())?;
            }
            other => {
                let text = format!("invalid replacement value (a {})", type_name(&other));
                return Err(fail(self.lua, &text));
            }
        }
        Ok(())
    }

    /// Appends a template, substituting captures for `%0` to `%9`.
    fn append_template(
        &self,
        template: &[u8],
        from: usize,
        end: usize,
        out: &mut Buffer<'_>,
    ) -> Result<()> {
        let mut bytes = template.iter();
        while let Some(&byte) = bytes.next() {
            self.watchdog.spend(1)?;
            if byte != b'%' {
                out.push(byte)?;
                continue;
            }
            match bytes.next() {
                Some(b'0') => out.extend(&self.text[from..end])?,
                Some(digit @ b'1'..=b'9') => {
                    let value = self.capture(usize::from(digit - b'1'), from, end)?;
                    out.extend(&LuaString::from_lua(value, self.lua)?.as_bytes())?;
                }
                Some(&other) => out.push(other)?,
                None => out.push(0)?,
            }
        }
        Ok(())
    }
}
