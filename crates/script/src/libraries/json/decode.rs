//! The JSON decoder.

use mlua::{Lua, Result, Value};

use super::{DEPTH_MAX, NonFinite, Settings};
use crate::failure::fail;
use crate::memory::Charge;
use crate::vm;
use crate::watchdog::Watchdog;

/// Decodes JSON text into a Lua value.
pub(super) fn decode(
    lua: &Lua,
    watchdog: &Watchdog,
    text: &[u8],
    settings: Settings,
) -> Result<Value> {
    if text.len() >= 2 && (text[0] == 0 || text[1] == 0) {
        return Err(fail(lua, "JSON parser does not support UTF-16 or UTF-32"));
    }
    // The unescaped strings alive at any one time are at most as long as the input.
    let mut strings = Charge::new(lua, watchdog);
    strings.add(text.len())?;
    let mut parser = Parser { lua, watchdog, text, pos: 0, settings, depth: 0 };
    let first = parser.next();
    let value = vm::build(lua, text.len(), || parser.value(first))?;
    match parser.next() {
        SpannedToken { token: Token::End, .. } => Ok(value),
        other => Err(parser.expected("the end", &other)),
    }
}

enum Token {
    ObjectBegin,
    ObjectEnd,
    ArrayBegin,
    ArrayEnd,
    Text(Vec<u8>),
    Number(f64),
    Boolean(bool),
    Null,
    Colon,
    Comma,
    End,
    /// A lexical error, with its description.
    Error(&'static str),
}

impl Token {
    fn name(&self) -> &'static str {
        match self {
            Self::ObjectBegin => "T_OBJ_BEGIN",
            Self::ObjectEnd => "T_OBJ_END",
            Self::ArrayBegin => "T_ARR_BEGIN",
            Self::ArrayEnd => "T_ARR_END",
            Self::Text(_) => "T_STRING",
            Self::Number(_) => "T_NUMBER",
            Self::Boolean(_) => "T_BOOLEAN",
            Self::Null => "T_NULL",
            Self::Colon => "T_COLON",
            Self::Comma => "T_COMMA",
            Self::End => "T_END",
            Self::Error(description) => description,
        }
    }
}

/// A token and its byte offset.
struct SpannedToken {
    token: Token,
    pos: usize,
}

struct Parser<'a> {
    lua: &'a Lua,
    watchdog: &'a Watchdog,
    text: &'a [u8],
    pos: usize,
    settings: Settings,
    depth: i32,
}

impl Parser<'_> {
    fn expected(&self, expected: &str, next: &SpannedToken) -> mlua::Error {
        let (name, pos) = (next.token.name(), next.pos + 1);
        fail(self.lua, &format!("Expected {expected} but found {name} at character {pos}"))
    }

    fn value(&mut self, next: SpannedToken) -> Result<Value> {
        self.watchdog.spend(1)?;
        Ok(match next.token {
            Token::Text(text) => Value::String(self.lua.create_string(text)?),
            Token::Number(number) => Value::Number(number),
            Token::Boolean(value) => Value::Boolean(value),
            Token::Null => Value::NULL,
            Token::ObjectBegin => self.object()?,
            Token::ArrayBegin => self.array()?,
            _ => return Err(self.expected("value", &next)),
        })
    }

    fn enter_nested(&mut self) -> Result<()> {
        self.depth += 1;
        if self.depth > self.settings.decode_depth.min(DEPTH_MAX) {
            let (depth, pos) = (self.depth, self.pos);
            let text =
                format!("Found too many nested data structures ({depth}) at character {pos}");
            return Err(fail(self.lua, &text));
        }
        Ok(())
    }

    fn object(&mut self) -> Result<Value> {
        self.enter_nested()?;
        let table = self.lua.create_table()?;
        let mut next = self.next();
        if !matches!(next.token, Token::ObjectEnd) {
            loop {
                let Token::Text(key) = next.token else {
                    return Err(self.expected("object key string", &next));
                };
                next = self.next();
                if !matches!(next.token, Token::Colon) {
                    return Err(self.expected("colon", &next));
                }
                let value = self.next();
                table.raw_set(self.lua.create_string(key)?, self.value(value)?)?;
                next = self.next();
                match next.token {
                    Token::ObjectEnd => break,
                    Token::Comma => next = self.next(),
                    _ => return Err(self.expected("comma or object end", &next)),
                }
            }
        }
        self.depth -= 1;
        Ok(Value::Table(table))
    }

    fn array(&mut self) -> Result<Value> {
        self.enter_nested()?;
        let table = self.lua.create_table()?;
        let mut next = self.next();
        if !matches!(next.token, Token::ArrayEnd) {
            for index in 1.. {
                table.raw_set(index, self.value(next)?)?;
                next = self.next();
                match next.token {
                    Token::ArrayEnd => break,
                    Token::Comma => next = self.next(),
                    _ => return Err(self.expected("comma or array end", &next)),
                }
            }
        }
        self.depth -= 1;
        Ok(Value::Table(table))
    }

    fn next(&mut self) -> SpannedToken {
        while let Some(b' ' | b'\t' | b'\n' | b'\r') = self.text.get(self.pos) {
            self.pos += 1;
        }
        let pos = self.pos;
        let Some(&byte) = self.text.get(pos) else {
            return SpannedToken { token: Token::End, pos };
        };
        let punctuation = match byte {
            b'{' => Some(Token::ObjectBegin),
            b'}' => Some(Token::ObjectEnd),
            b'[' => Some(Token::ArrayBegin),
            b']' => Some(Token::ArrayEnd),
            b',' => Some(Token::Comma),
            b':' => Some(Token::Colon),
            _ => None,
        };
        if let Some(token) = punctuation {
            self.pos += 1;
            return SpannedToken { token, pos };
        }
        if byte == b'"' {
            return self.string();
        }
        let rest = &self.text[pos..];
        for (word, token) in [
            (&b"true"[..], Token::Boolean(true)),
            (b"false", Token::Boolean(false)),
            (b"null", Token::Null),
        ] {
            if rest.starts_with(word) {
                self.pos += word.len();
                return SpannedToken { token, pos };
            }
        }
        let token = match parse_number(rest) {
            Some((value, length)) if self.allows_number(&rest[..length]) => {
                self.pos += length;
                Token::Number(value)
            }
            _ if matches!(byte, b'-' | b'0'..=b'9') => Token::Error("invalid number"),
            _ => Token::Error("invalid token"),
        };
        SpannedToken { token, pos }
    }

    /// Returns whether this number syntax is allowed. Strict JSON has no hexadecimal or infinite
    /// numbers.
    fn allows_number(&self, text: &[u8]) -> bool {
        let digits = text.strip_prefix(b"-").unwrap_or(text);
        let is_plain = digits.first().is_some_and(u8::is_ascii_digit)
            && !matches!(digits, [b'0', b'0'..=b'9' | b'x' | b'X', ..]);
        is_plain || self.settings.decode_invalid == NonFinite::Allow && text.first() != Some(&b'.')
    }

    fn string(&mut self) -> SpannedToken {
        let start = self.pos;
        self.pos += 1;
        let mut text = Vec::new();
        let error = |pos, description| SpannedToken { token: Token::Error(description), pos };
        loop {
            let pos = self.pos;
            match self.text.get(pos) {
                None => return error(pos, "unexpected end of string"),
                Some(b'"') => {
                    self.pos += 1;
                    return SpannedToken { token: Token::Text(text), pos: start };
                }
                Some(b'\\') => {
                    let unescaped = match self.text.get(pos + 1) {
                        Some(byte @ (b'"' | b'\\' | b'/')) => *byte,
                        Some(b'b') => 8,
                        Some(b't') => b'\t',
                        Some(b'n') => b'\n',
                        Some(b'f') => 12,
                        Some(b'r') => b'\r',
                        Some(b'u') => match self.unicode(&mut text) {
                            true => continue,
                            false => return error(pos, "invalid unicode escape code"),
                        },
                        _ => return error(pos, "invalid escape code"),
                    };
                    text.push(unescaped);
                    self.pos += 2;
                }
                Some(_) => {
                    let rest = &self.text[pos..];
                    let length = memchr::memchr2(b'"', b'\\', rest).unwrap_or(rest.len());
                    text.extend_from_slice(&rest[..length]);
                    self.pos += length;
                }
            }
        }
    }

    /// Parses the four hexadecimal digits of a `\u` escape.
    fn code_unit(&self, pos: usize) -> Option<u32> {
        let digits = self.text.get(pos..pos + 6)?.strip_prefix(b"\\u")?;
        digits.iter().try_fold(0, |code, digit| Some(code << 4 | (*digit as char).to_digit(16)?))
    }

    /// Decodes a `\u` escape or a surrogate pair. Returns `false` if it is invalid.
    fn unicode(&mut self, text: &mut Vec<u8>) -> bool {
        let Some(first) = self.code_unit(self.pos) else { return false };
        let (code, length) = match first {
            0xd800..0xdc00 => match self.code_unit(self.pos + 6) {
                Some(second @ 0xdc00..0xe000) => {
                    (0x10000 + ((first - 0xd800) << 10) + (second - 0xdc00), 12)
                }
                _ => return false,
            },
            _ => (first, 6),
        };
        let Some(character) = char::from_u32(code) else { return false };
        text.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
        self.pos += length;
        true
    }
}

/// Parses the longest numeric prefix, like C's `strtod`. Returns its value and length.
fn parse_number(text: &[u8]) -> Option<(f64, usize)> {
    let sign = usize::from(matches!(text.first(), Some(b'-' | b'+')));
    let is_negative = text.first() == Some(&b'-');
    let signed = |value: f64| if is_negative { -value } else { value };
    let rest = &text[sign..];
    let has = |word: &str| {
        rest.get(..word.len()).is_some_and(|front| front.eq_ignore_ascii_case(word.as_bytes()))
    };
    for (word, value) in [("infinity", f64::INFINITY), ("inf", f64::INFINITY), ("nan", f64::NAN)] {
        if has(word) {
            return Some((signed(value), sign + word.len()));
        }
    }
    let count = |from: usize, is_digit: fn(&u8) -> bool| {
        rest.get(from..).map_or(0, |rest| rest.iter().take_while(|byte| is_digit(byte)).count())
    };
    if has("0x") {
        let digits = count(2, u8::is_ascii_hexdigit);
        if digits > 0 {
            let value = rest[2..2 + digits].iter().fold(0.0, |value, digit| {
                value * 16.0 + f64::from((*digit as char).to_digit(16).unwrap_or_default())
            });
            return Some((signed(value), sign + 2 + digits));
        }
    }
    let integer_digits = count(0, u8::is_ascii_digit);
    let mut length = integer_digits;
    if rest.get(integer_digits) == Some(&b'.') {
        let fraction = count(integer_digits + 1, u8::is_ascii_digit);
        if integer_digits + fraction > 0 {
            length = integer_digits + 1 + fraction;
        }
    }
    if length == 0 {
        return None;
    }
    if matches!(rest.get(length), Some(b'e' | b'E')) {
        let sign = usize::from(matches!(rest.get(length + 1), Some(b'-' | b'+')));
        let digits = count(length + 1 + sign, u8::is_ascii_digit);
        if digits > 0 {
            length += 1 + sign + digits;
        }
    }
    let value: f64 = std::str::from_utf8(&rest[..length]).ok()?.parse().ok()?;
    Some((signed(value), sign + length))
}
