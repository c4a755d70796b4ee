//! Conversion between Redis replies and Lua values.

use bytes::Bytes;
use kontiki_commands::command::format_double_at;
use kontiki_values::{Reply, Rules};
use mlua::{Lua, LuaString, Result, Table, Value};

use crate::failure::{reply_error, truncate_message};
use crate::memory::Charge;
use crate::numbers;
use crate::watchdog::Watchdog;

/// Maximum nesting depth of a script's return value. Every replica decodes the reply recursively.
const DEPTH_MAX: usize = 100;

/// The RESP version, which determines how replies map to Lua values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Protocol {
    Resp2,
    Resp3,
}

/// Returns an error reply with this text.
pub(crate) fn error(text: &[u8]) -> Reply {
    Reply::Error(single_line(text))
}

/// Replaces line breaks with spaces.
fn single_line(text: &[u8]) -> Bytes {
    text.iter().map(|&byte| if matches!(byte, b'\r' | b'\n') { b' ' } else { byte }).collect()
}

/// Converts a reply to a Lua value.
pub(crate) fn to_lua(
    lua: &Lua,
    watchdog: &Watchdog,
    reply: &Reply,
    protocol: Protocol,
    rules: Rules,
) -> Result<Value> {
    watchdog.spend(1)?;
    let string = |bytes: &[u8]| Ok(Value::String(lua.create_string(bytes)?));
    let tagged = |tag: &str, value: Value| {
        let table = lua.create_table()?;
        table.raw_set(tag, value)?;
        Ok(Value::Table(table))
    };
    let is_resp3 = protocol == Protocol::Resp3;
    let list = |items: &mut dyn Iterator<Item = &Reply>| {
        let table = lua.create_table()?;
        for (index, item) in items.enumerate() {
            table.raw_set(index + 1, to_lua(lua, watchdog, item, protocol, rules)?)?;
        }
        Ok(Value::Table(table))
    };
    let is_keyed = matches!(reply, Reply::Keyed(_));
    match reply {
        Reply::Ok => tagged("ok", string(b"OK")?),
        Reply::Simple(text) => tagged("ok", string(text.as_bytes())?),
        Reply::Status(text) => tagged("ok", string(text)?),
        Reply::Error(text) => tagged("err", string(text)?),
        Reply::Nil | Reply::NilArray if is_resp3 => Ok(Value::Nil),
        Reply::Nil | Reply::NilArray => Ok(Value::Boolean(false)),
        Reply::Integer(number) => Ok(Value::Number(*number as f64)),
        Reply::Bulk(bytes) => string(bytes),
        Reply::Verbatim(text) if is_resp3 => {
            let table = lua.create_table()?;
            table.raw_set("format", "txt")?;
            table.raw_set("string", string(text)?)?;
            tagged("verbatim_string", Value::Table(table))
        }
        Reply::Verbatim(text) => string(text),
        Reply::Boolean(value) => Ok(Value::Boolean(*value)),
        Reply::BigNumber(digits) if is_resp3 => tagged("big_number", string(digits)?),
        Reply::BigNumber(digits) => string(digits),
        Reply::Decimal(digits) if is_resp3 => {
            let number = std::str::from_utf8(digits).ok().and_then(|digits| digits.parse().ok());
            tagged("double", Value::Number(number.unwrap_or(f64::NAN)))
        }
        Reply::Decimal(digits) => string(digits),
        Reply::Double(number) if is_resp3 => tagged("double", Value::Number(*number)),
        Reply::Double(number) => string(format_double_at(rules, *number).as_ref()),
        Reply::Array(items) => list(&mut items.iter()),
        Reply::Set(items) if is_resp3 => {
            let set = lua.create_table()?;
            for item in items {
                set.raw_set(to_lua(lua, watchdog, item, protocol, rules)?, true)?;
            }
            tagged("set", Value::Table(set))
        }
        Reply::Set(items) => list(&mut items.iter()),
        Reply::Map(pairs) | Reply::Keyed(pairs) if is_resp3 => {
            let map = lua.create_table()?;
            for (key, item) in pairs {
                map.raw_set(
                    to_lua(lua, watchdog, key, protocol, rules)?,
                    to_lua(lua, watchdog, item, protocol, rules)?,
                )?;
            }
            tagged("map", Value::Table(map))
        }
        Reply::Pairs(pairs) | Reply::Keyed(pairs) if is_resp3 || is_keyed => {
            let table = lua.create_table()?;
            for (index, (first, second)) in pairs.iter().enumerate() {
                table.raw_set(index + 1, list(&mut [first, second].into_iter())?)?;
            }
            Ok(Value::Table(table))
        }
        Reply::Map(pairs) | Reply::Pairs(pairs) | Reply::Keyed(pairs) => {
            list(&mut pairs.iter().flat_map(|(first, second)| [first, second]))
        }
    }
}

/// Converts a script's return value to a reply. Booleans stay booleans only under RESP3.
///
/// A table or string that occurs many times is copied each time, so `charge` grows with every
/// element.
///
/// # Errors
/// The script was stopped, or the value is nested too deeply.
pub(crate) fn reply(value: &Value, protocol: Protocol, charge: &mut Charge<'_>) -> Result<Reply> {
    ReplyConverter { protocol, charge }.reply(value, 0)
}

struct ReplyConverter<'a, 'b> {
    protocol: Protocol,
    charge: &'a mut Charge<'b>,
}

impl ReplyConverter<'_, '_> {
    fn reply(&mut self, value: &Value, depth: usize) -> Result<Reply> {
        if depth > DEPTH_MAX {
            return Err(reply_error("ERR reached lua stack limit"));
        }
        // The element's slot, in a vector that grows by doubling from a capacity of four.
        self.charge.add(size_of::<Reply>() * if value.is_table() { 4 } else { 2 })?;
        Ok(match value {
            Value::String(text) => Reply::Bulk(self.copy(text, Bytes::copy_from_slice)?),
            Value::Integer(number) => Reply::Integer(*number),
            Value::Number(number) => Reply::Integer(numbers::to_integer(*number)),
            Value::Boolean(value) if self.protocol == Protocol::Resp3 => Reply::Boolean(*value),
            Value::Boolean(true) => Reply::Integer(1),
            Value::Table(table) => self.table(table, depth + 1)?,
            _ => Reply::Nil,
        })
    }

    fn copy(&mut self, text: &LuaString, copy: fn(&[u8]) -> Bytes) -> Result<Bytes> {
        let text = text.as_bytes();
        self.charge.add_output(text.len())?;
        Ok(copy(&text))
    }

    /// Converts a table whose elements are at `depth`.
    fn table(&mut self, table: &Table, depth: usize) -> Result<Reply> {
        let field = |name: &str| table.raw_get::<Value>(name);
        if let Value::String(text) = field("err")? {
            return self.copy(&text, single_line).map(Reply::Error);
        }
        if let Value::String(text) = field("ok")? {
            return self.copy(&text, single_line).map(Reply::Status);
        }
        match field("double")? {
            // Replicas of cluster version 2 cannot decode a double that is NaN.
            Value::Number(number) if number.is_nan() => return Ok(Reply::Decimal("nan".into())),
            Value::Number(number) => return Ok(Reply::Double(number)),
            Value::Integer(number) => return Ok(Reply::Double(number as f64)),
            _ => {}
        }
        if let Value::String(digits) = field("big_number")? {
            return self.copy(&digits, single_line).map(Reply::BigNumber);
        }
        if let Value::Table(verbatim) = field("verbatim_string")?
            && let Value::String(text) = verbatim.raw_get("string")?
        {
            return self.copy(&text, Bytes::copy_from_slice).map(Reply::Verbatim);
        }
        if let Value::Table(map) = field("map")? {
            let pairs = map.pairs::<Value, Value>().map(|pair| {
                let (key, value) = pair?;
                Ok((self.reply(&key, depth)?, self.reply(&value, depth)?))
            });
            return pairs.collect::<Result<_>>().map(Reply::Map);
        }
        if let Value::Table(set) = field("set")? {
            let items = set.pairs::<Value, Value>().map(|pair| self.reply(&pair?.0, depth));
            return items.collect::<Result<_>>().map(Reply::Set);
        }
        let mut items = Vec::new();
        loop {
            match table.raw_get(items.len() + 1)? {
                Value::Nil => return Ok(Reply::Array(items)),
                item => items.push(self.reply(&item, depth)?),
            }
        }
    }
}

/// Returns the message of an error produced by `explain`.
pub(crate) fn error_text(value: &Value) -> Vec<u8> {
    let text = match value {
        Value::Table(table) => table.raw_get("err").unwrap_or(Value::Nil),
        other => other.clone(),
    };
    text.as_string().map_or_else(Vec::new, |text| truncate_message(&text.as_bytes()).to_vec())
}

/// Returns the reply for a script that failed with an error produced by `explain`. If set,
/// `replacement` replaces the error's message.
pub(crate) fn failure_reply(value: &Value, script: &[u8], replacement: Option<Bytes>) -> Reply {
    let table = match (value, &replacement) {
        (Value::Table(table), _) => table,
        // The message handler could not run, for lack of memory or stack.
        (_, Some(text)) => return error(text),
        (Value::String(text), _) => {
            return error(&[b"ERR ", truncate_message(&text.as_bytes())].concat());
        }
        _ => return error(b"ERR the script has failed"),
    };
    let field = |name: &str| match table.raw_get::<Value>(name) {
        Ok(Value::String(text)) => text.as_bytes().to_vec(),
        _ => Vec::new(),
    };
    let mut text = replacement.map_or_else(|| field("err"), |text| text.to_vec());
    let source = field("source");
    if !source.is_empty() {
        text.extend_from_slice(&[b" script: ", script, b", on "].concat());
        text.extend_from_slice(&source);
        text.push(b'.');
    }
    error(&text)
}
