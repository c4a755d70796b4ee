//! The JSON decoder.

use mlua::{Lua, Result, Value};

use super::{DEPTH_MAX, Invalid, Settings};
use crate::failure::fail;
use crate::memory::Charge;
use crate::watchdog::Watch;

/// Decodes JSON text into a Lua value.
pub(super) fn decode(lua: &Lua, watch: &Watch, text: &[u8], settings: Settings) -> Result<Value> {
    if text.len() >= 2 && (text[0] == 0 || text[1] == 0) {
        return Err(fail(lua, "JSON parser does not support UTF-16 or UTF-32"));
    }
    // The unescaped strings alive at any one time are at most as long as the input.
    let mut strings = Charge::new(lua, watch);
    strings.add(text.len())?;
    let mut parser = Parser { lua, watch, text, at: 0, settings, depth: 0 };
    let first = parser.next();
    let value = parser.value(first)?;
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
            Self::Error(what) => what,
        }
    }
}

/// A token and its byte offset.
struct SpannedToken {
    token: Token,
    at: usize,
}

struct Parser<'a> {
    lua: &'a Lua,
    watch: &'a Watch,
    text: &'a [u8],
    at: usize,
    settings: Settings,
    depth: i32,
}

impl Parser<'_> {
    fn expected(&self, wanted: &str, found: &SpannedToken) -> mlua::Error {
        let (name, at) = (found.token.name(), found.at + 1);
        fail(self.lua, &format!("Expected {wanted} but found {name} at character {at}"))
    }

    fn value(&mut self, found: SpannedToken) -> Result<Value> {
        self.watch.spend(1)?;
        Ok(match found.token {
            Token::Text(text) => Value::String(self.lua.create_string(text)?),
            Token::Number(number) => Value::Number(number),
            Token::Boolean(value) => Value::Boolean(value),
            Token::Null => Value::NULL,
            Token::ObjectBegin => self.object()?,
            Token::ArrayBegin => self.array()?,
            _ => return Err(self.expected("value", &found)),
        })
    }

    fn deeper(&mut self) -> Result<()> {
        self.depth += 1;
        if self.depth > self.settings.decode_depth.min(DEPTH_MAX) {
            let (depth, at) = (self.depth, self.at);
            let text = format!("Found too many nested data structures ({depth}) at character {at}");
            return Err(fail(self.lua, &text));
        }
        Ok(())
    }

    fn object(&mut self) -> Result<Value> {
        self.deeper()?;
        let table = self.lua.create_table()?;
        let mut found = self.next();
        if !matches!(found.token, Token::ObjectEnd) {
            loop {
                let Token::Text(key) = found.token else {
                    return Err(self.expected("object key string", &found));
                };
                found = self.next();
                if !matches!(found.token, Token::Colon) {
                    return Err(self.expected("colon", &found));
                }
                let value = self.next();
                table.raw_set(self.lua.create_string(key)?, self.value(value)?)?;
                found = self.next();
                match found.token {
                    Token::ObjectEnd => break,
                    Token::Comma => found = self.next(),
                    _ => return Err(self.expected("comma or object end", &found)),
                }
            }
        }
        self.depth -= 1;
        Ok(Value::Table(table))
    }

    fn array(&mut self) -> Result<Value> {
        self.deeper()?;
        let table = self.lua.create_table()?;
        let mut found = self.next();
        if !matches!(found.token, Token::ArrayEnd) {
            for place in 1.. {
                table.raw_set(place, self.value(found)?)?;
                found = self.next();
                match found.token {
                    Token::ArrayEnd => break,
                    Token::Comma => found = self.next(),
                    _ => return Err(self.expected("comma or array end", &found)),
                }
            }
        }
        self.depth -= 1;
        Ok(Value::Table(table))
    }

    fn next(&mut self) -> SpannedToken {
        while let Some(b' ' | b'\t' | b'\n' | b'\r') = self.text.get(self.at) {
            self.at += 1;
        }
        let at = self.at;
        let Some(&byte) = self.text.get(at) else { return SpannedToken { token: Token::End, at } };
        let one = match byte {
            b'{' => Some(Token::ObjectBegin),
            b'}' => Some(Token::ObjectEnd),
            b'[' => Some(Token::ArrayBegin),
            b']' => Some(Token::ArrayEnd),
            b',' => Some(Token::Comma),
            b':' => Some(Token::Colon),
            _ => None,
        };
        if let Some(token) = one {
            self.at += 1;
            return SpannedToken { token, at };
        }
        if byte == b'"' {
            return self.string();
        }
        let rest = &self.text[at..];
        for (word, token) in [
            (&b"true"[..], Token::Boolean(true)),
            (b"false", Token::Boolean(false)),
            (b"null", Token::Null),
        ] {
            if rest.starts_with(word) {
                self.at += word.len();
                return SpannedToken { token, at };
            }
        }
        let token = match number(rest) {
            Some((value, length)) if self.may_be(&rest[..length]) => {
                self.at += length;
                Token::Number(value)
            }
            _ if matches!(byte, b'-' | b'0'..=b'9') => Token::Error("invalid number"),
            _ => Token::Error("invalid token"),
        };
        SpannedToken { token, at }
    }

    /// Returns whether this number syntax is allowed. Strict JSON has no hexadecimal or infinite
    /// numbers.
    fn may_be(&self, text: &[u8]) -> bool {
        let digits = text.strip_prefix(b"-").unwrap_or(text);
        let is_plain = digits.first().is_some_and(u8::is_ascii_digit)
            && !matches!(digits, [b'0', b'0'..=b'9' | b'x' | b'X', ..]);
        is_plain || self.settings.decode_invalid == Invalid::Written && text.first() != Some(&b'.')
    }

    fn string(&mut self) -> SpannedToken {
        let begin = self.at;
        self.at += 1;
        let mut text = Vec::new();
        let error = |at, what| SpannedToken { token: Token::Error(what), at };
        loop {
            let at = self.at;
            match self.text.get(at) {
                None => return error(at, "unexpected end of string"),
                Some(b'"') => {
                    self.at += 1;
                    return SpannedToken { token: Token::Text(text), at: begin };
                }
                Some(b'\\') => {
                    let plain = match self.text.get(at + 1) {
                        Some(byte @ (b'"' | b'\\' | b'/')) => *byte,
                        Some(b'b') => 8,
                        Some(b't') => b'\t',
                        Some(b'n') => b'\n',
                        Some(b'f') => 12,
                        Some(b'r') => b'\r',
                        Some(b'u') => match self.unicode(&mut text) {
                            true => continue,
                            false => return error(at, "invalid unicode escape code"),
                        },
                        _ => return error(at, "invalid escape code"),
                    };
                    text.push(plain);
                    self.at += 2;
                }
                Some(&byte) => {
                    text.push(byte);
                    self.at += 1;
                }
            }
        }
    }

    /// Parses the four hexadecimal digits of a `\u` escape.
    fn code_unit(&self, at: usize) -> Option<u32> {
        let digits = self.text.get(at..at + 6)?.strip_prefix(b"\\u")?;
        digits.iter().try_fold(0, |code, digit| Some(code << 4 | (*digit as char).to_digit(16)?))
    }

    /// Decodes a `\u` escape or a surrogate pair. Returns `false` if it is invalid.
    fn unicode(&mut self, text: &mut Vec<u8>) -> bool {
        let Some(first) = self.code_unit(self.at) else { return false };
        let (code, length) = match first {
            0xd800..0xdc00 => match self.code_unit(self.at + 6) {
                Some(second @ 0xdc00..0xe000) => {
                    (0x10000 + ((first - 0xd800) << 10) + (second - 0xdc00), 12)
                }
                _ => return false,
            },
            _ => (first, 6),
        };
        let Some(character) = char::from_u32(code) else { return false };
        text.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
        self.at += length;
        true
    }
}

/// Parses the longest numeric prefix, like C's `strtod`. Returns its value and length.
fn number(text: &[u8]) -> Option<(f64, usize)> {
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
    let whole = count(0, u8::is_ascii_digit);
    let mut length = whole;
    if rest.get(whole) == Some(&b'.') {
        let fraction = count(whole + 1, u8::is_ascii_digit);
        if whole + fraction > 0 {
            length = whole + 1 + fraction;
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
