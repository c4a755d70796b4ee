//! The JSON encoder.

use mlua::{Lua, LuaString, Result, Table, Value};

use super::{DEPTH_MAX, NonFinite, Settings};
use crate::failure::{fail, type_name};
use crate::memory::Buffer;
use crate::numbers;
use crate::watchdog::Watchdog;

/// Encodes a Lua value as JSON.
pub(super) fn encode(
    lua: &Lua,
    watchdog: &Watchdog,
    value: &Value,
    settings: Settings,
) -> Result<LuaString> {
    let mut encoder = Encoder { lua, watchdog, settings, out: Buffer::new(lua, watchdog) };
    encoder.value(value, 0)?;
    encoder.out.finish()
}

struct Encoder<'a> {
    lua: &'a Lua,
    watchdog: &'a Watchdog,
    settings: Settings,
    out: Buffer<'a>,
}

impl Encoder<'_> {
    fn value(&mut self, value: &Value, depth: i32) -> Result<()> {
        self.watchdog.spend(1)?;
        match value {
            Value::String(text) => self.string(&text.as_bytes())?,
            Value::Integer(number) => self.number(*number as f64)?,
            Value::Number(number) => self.number(*number)?,
            Value::Boolean(true) => self.out.extend(b"true")?,
            Value::Boolean(false) => self.out.extend(b"false")?,
            Value::Nil => self.out.extend(b"null")?,
            null if *null == Value::NULL => self.out.extend(b"null")?,
            Value::Table(table) => {
                let depth = depth + 1;
                if depth > self.settings.encode_depth.min(DEPTH_MAX) {
                    let text = format!("Cannot serialise, excessive nesting ({depth})");
                    return Err(fail(self.lua, &text));
                }
                // The first key of most objects shows that they are no arrays.
                let mut pairs = table.pairs().peekable();
                let is_object =
                    table.raw_len() == 0 && matches!(pairs.peek(), Some(Ok((Value::String(_), _))));
                match if is_object { None } else { self.array_length(table)? } {
                    Some(length) if length > 0 => self.array(table, length, depth)?,
                    _ => self.object(pairs, depth)?,
                }
            }
            other => return Err(self.unsupported(other, "type not supported")),
        }
        Ok(())
    }

    fn unsupported(&self, value: &Value, reason: &str) -> mlua::Error {
        fail(self.lua, &format!("Cannot serialise {}: {reason}", type_name(value)))
    }

    /// Returns the largest key if the table is an array, meaning that all keys are positive
    /// 32-bit integers. As in Redis on x86-64, a larger one, such as a timestamp, makes it an object.
    fn array_length(&self, table: &Table) -> Result<Option<usize>> {
        let (mut largest, mut items, mut is_array) = (0, 0_usize, true);
        table.for_each(|key: Value, _: Value| {
            let index = match key {
                Value::Integer(index) => Some(index),
                Value::Number(index) if index.fract() == 0.0 => Some(index as i64),
                _ => None,
            };
            match index.and_then(|index| i32::try_from(index).ok()).filter(|index| *index > 0) {
                Some(index) => largest = largest.max(index as usize),
                None => is_array = false,
            }
            items += 1;
            self.watchdog.spend(1)
        })?;
        if !is_array {
            return Ok(None);
        }
        let Settings { sparse_ratio, sparse_safe, sparse_converts, .. } = self.settings;
        let ratio = sparse_ratio as usize;
        if ratio > 0 && largest > items.saturating_mul(ratio) && largest > sparse_safe as usize {
            if !sparse_converts {
                return Err(
                    self.unsupported(&Value::Table(table.clone()), "excessively sparse array")
                );
            }
            return Ok(None);
        }
        Ok(Some(largest))
    }

    fn array(&mut self, table: &Table, length: usize, depth: i32) -> Result<()> {
        self.out.push(b'[')?;
        for index in 1..=length {
            if index > 1 {
                self.out.push(b',')?;
            }
            self.value(&table.raw_get(index)?, depth)?;
        }
        self.out.push(b']')
    }

    fn object(
        &mut self,
        pairs: impl Iterator<Item = Result<(Value, Value)>>,
        depth: i32,
    ) -> Result<()> {
        self.out.push(b'{')?;
        let mut is_first = true;
        for pair in pairs {
            let (key, value) = pair?;
            if !std::mem::take(&mut is_first) {
                self.out.push(b',')?;
            }
            match &key {
                Value::String(text) => self.string(&text.as_bytes())?,
                Value::Integer(_) | Value::Number(_) => {
                    self.out.push(b'"')?;
                    self.value(&key, depth)?;
                    self.out.push(b'"')?;
                }
                other => {
                    return Err(self.unsupported(other, "table key must be a number or string"));
                }
            }
            self.out.push(b':')?;
            self.value(&value, depth)?;
        }
        self.out.push(b'}')
    }

    fn number(&mut self, number: f64) -> Result<()> {
        if !number.is_finite() {
            match self.settings.encode_invalid {
                NonFinite::Reject => {
                    return Err(self.unsupported(&Value::Number(number), "must not be NaN or Inf"));
                }
                NonFinite::Null => {
                    self.out.extend(b"null")?;
                    return Ok(());
                }
                NonFinite::Allow if number.is_nan() => {
                    self.out.extend(b"nan")?;
                    return Ok(());
                }
                NonFinite::Allow => {}
            }
        }
        let text = numbers::format(number, self.settings.digits as usize);
        self.out.extend(text.as_bytes())
    }

    fn string(&mut self, text: &[u8]) -> Result<()> {
        self.out.push(b'"')?;
        let is_special = |byte: &u8| matches!(byte, b'"' | b'\\' | b'/' | 0..32 | 127);
        for piece in text.chunks(4096).flat_map(|chunk| chunk.split_inclusive(is_special)) {
            self.watchdog.spend(piece.len())?;
            let Some((&byte, plain)) = piece.split_last() else { continue };
            self.out.extend(plain)?;
            match byte {
                b'"' => self.out.extend(b"\\\"")?,
                b'\\' => self.out.extend(b"\\\\")?,
                b'/' => self.out.extend(b"\\/")?,
                8 => self.out.extend(b"\\b")?,
                b'\t' => self.out.extend(b"\\t")?,
                b'\n' => self.out.extend(b"\\n")?,
                12 => self.out.extend(b"\\f")?,
                b'\r' => self.out.extend(b"\\r")?,
                0..32 | 127 => self.out.extend(format!("\\u{byte:04x}").as_bytes())?,
                _ => self.out.push(byte)?,
            }
        }
        self.out.push(b'"')
    }
}
