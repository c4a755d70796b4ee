//! JSON encoding of operations, one per line. Each byte of a string maps to the code point of the
//! same value, so arbitrary byte strings round-trip.

use std::fmt::Write;

use bytes::Bytes;
use kontiki_resp::Reply;

use super::{Operation, Outcome, Request};

/// Appends the encoded operation to `line`, without a newline.
pub(super) fn write(operation: &Operation, line: &mut String) {
    let _ = write!(line, "{{\"client\":{},\"op\":", operation.client);
    match &operation.request {
        Request::Command(words) => {
            let mut words = words.iter();
            write_string(words.next().map_or(&[], |word| word), line);
            line.push_str(",\"key\":");
            write_key(words.next(), line);
            line.push_str(",\"value\":");
            write_list(words, line, |word, line| write_string(word, line));
        }
        Request::Transaction(commands) => {
            line.push_str("\"EXEC\",\"key\":");
            write_key(commands.first().and_then(|words| words.get(1)), line);
            line.push_str(",\"value\":");
            write_list(commands.iter(), line, |words, line| {
                write_list(words.iter(), line, |word, line| write_string(word, line));
            });
        }
    }
    line.push_str(",\"output\":");
    match &operation.outcome {
        Outcome::Known { reply, .. } => write_reply(reply, line),
        Outcome::Refused { reason, .. } => write_tagged("refused", reason, line),
        Outcome::Unknown => line.push_str("null"),
    }
    let _ = write!(line, ",\"call\":{},\"return\":", operation.call);
    match operation.returned() {
        Some(at) => {
            let _ = write!(line, "{at}}}");
        }
        None => line.push_str("null}"),
    }
}

fn write_key(key: Option<&Bytes>, line: &mut String) {
    match key {
        Some(key) => write_string(key, line),
        None => line.push_str("null"),
    }
}

fn write_reply(reply: &Reply, line: &mut String) {
    match reply {
        Reply::Null => line.push_str("null"),
        Reply::Integer(number) => {
            let _ = write!(line, "{number}");
        }
        Reply::Boolean(flag) => {
            let _ = write!(line, "{flag}");
        }
        Reply::Simple(bytes) | Reply::Bulk(bytes) | Reply::BigNumber(bytes) => {
            write_string(bytes, line)
        }
        Reply::Verbatim { text: bytes, .. } => write_string(bytes, line),
        Reply::Double(number) => write_string(number.to_string().as_bytes(), line),
        Reply::Error(error) => write_tagged("error", error, line),
        Reply::Array(items) | Reply::Set(items) | Reply::Push(items) => {
            write_list(items.iter(), line, write_reply);
        }
        Reply::Map(pairs) => write_list(pairs.iter(), line, |(key, value), line| {
            line.push('[');
            write_reply(key, line);
            line.push(',');
            write_reply(value, line);
            line.push(']');
        }),
    }
}

fn write_tagged(tag: &str, bytes: &[u8], line: &mut String) {
    let _ = write!(line, "{{\"{tag}\":");
    write_string(bytes, line);
    line.push('}');
}

fn write_list<T>(
    items: impl Iterator<Item = T>,
    line: &mut String,
    write: impl Fn(T, &mut String),
) {
    line.push('[');
    for (index, item) in items.enumerate() {
        if index > 0 {
            line.push(',');
        }
        write(item, line);
    }
    line.push(']');
}

fn write_string(bytes: &[u8], line: &mut String) {
    line.push('"');
    for &byte in bytes {
        match byte {
            b'"' | b'\\' => {
                line.push('\\');
                line.push(char::from(byte));
            }
            b' '..=b'~' => line.push(char::from(byte)),
            _ => {
                let _ = write!(line, "\\u{byte:04x}");
            }
        }
    }
    line.push('"');
}

/// Parses an operation from a JSON line.
pub(super) fn read(line: &str) -> Result<Operation, String> {
    let value = Value::from_json(serde_json::from_str(line).map_err(|error| error.to_string())?)?;
    let Value::Object(fields) = value else { return Err("not an object".to_owned()) };
    let mut fields = Fields(fields);
    let client = fields.number("client")?;
    let call = fields.number("call")?;
    let request = request(&mut fields)?;
    let output = fields.take("output")?;
    let outcome = match fields.take("return")? {
        Value::Null if output == Value::Null => Outcome::Unknown,
        Value::Null => return Err("an output without a return".to_owned()),
        Value::Number(at) => {
            let at = u64::try_from(at).map_err(|_| "return is negative".to_owned())?;
            if at < call {
                return Err("the return is before the call".to_owned());
            }
            match output {
                Value::Object(mut fields) if fields.len() == 1 && fields[0].0 == "refused" => {
                    let reason = fields.remove(0).1.bytes("refused")?;
                    Outcome::Refused { reason, at }
                }
                output => Outcome::Known { reply: reply(output)?, at },
            }
        }
        _ => return Err("return is not a number".to_owned()),
    };
    Ok(Operation { client, request, call, outcome })
}

fn request(fields: &mut Fields) -> Result<Request, String> {
    let op = fields.take("op")?.bytes("op")?;
    let key = fields.take("key")?;
    let Value::List(value) = fields.take("value")? else {
        return Err("value is not a list".to_owned());
    };
    let words = |items: Vec<Value>| -> Result<Vec<Bytes>, String> {
        items.into_iter().map(|item| item.bytes("value")).collect()
    };
    if op.eq_ignore_ascii_case(b"EXEC") {
        let commands = value.into_iter().map(|command| match command {
            Value::List(items) => words(items),
            _ => Err("a command of EXEC is not a list".to_owned()),
        });
        return Ok(Request::Transaction(commands.collect::<Result<_, _>>()?));
    }
    let mut command = vec![op];
    if key != Value::Null {
        command.push(key.bytes("key")?);
    }
    command.extend(words(value)?);
    Ok(Request::Command(command))
}

fn reply(value: Value) -> Result<Reply, String> {
    Ok(match value {
        Value::Null => Reply::Null,
        Value::Bool(flag) => Reply::Boolean(flag),
        Value::Number(number) => {
            Reply::Integer(i64::try_from(number).map_err(|_| "output is out of range".to_owned())?)
        }
        Value::Text(bytes) => Reply::Bulk(bytes.into()),
        Value::List(items) => Reply::Array(items.into_iter().map(reply).collect::<Result<_, _>>()?),
        Value::Object(mut fields) if fields.len() == 1 && fields[0].0 == "error" => {
            Reply::Error(fields.remove(0).1.bytes("error")?)
        }
        Value::Object(_) => return Err("output is an object without an error".to_owned()),
    })
}

#[derive(Debug, PartialEq)]
enum Value {
    Null,
    Bool(bool),
    Number(i128),
    Text(Vec<u8>),
    List(Vec<Value>),
    Object(Vec<(String, Value)>),
}

impl Value {
    /// Converts parsed JSON. Numbers must be integers, and each character must fit in a byte.
    fn from_json(json: serde_json::Value) -> Result<Self, String> {
        use serde_json::Value as Json;
        Ok(match json {
            Json::Null => Self::Null,
            Json::Bool(flag) => Self::Bool(flag),
            Json::Number(number) => {
                Self::Number(number.as_i128().ok_or(format!("{number} is not a whole number"))?)
            }
            Json::String(text) => {
                let byte = |char| u8::try_from(char).map_err(|_| format!("{char:?} is not a byte"));
                Self::Text(text.chars().map(byte).collect::<Result<_, _>>()?)
            }
            Json::Array(items) => {
                Self::List(items.into_iter().map(Self::from_json).collect::<Result<_, _>>()?)
            }
            Json::Object(fields) => {
                let field = |(name, value)| Ok((name, Self::from_json(value)?));
                Self::Object(fields.into_iter().map(field).collect::<Result<_, String>>()?)
            }
        })
    }

    fn bytes(self, field_name: &str) -> Result<Bytes, String> {
        match self {
            Self::Text(bytes) => Ok(bytes.into()),
            _ => Err(format!("{field_name} is not a string")),
        }
    }
}

struct Fields(Vec<(String, Value)>);

impl Fields {
    fn take(&mut self, name: &str) -> Result<Value, String> {
        let index = self.0.iter().position(|(field, _)| field == name);
        index.map(|index| self.0.swap_remove(index).1).ok_or_else(|| format!("there is no {name}"))
    }

    fn number(&mut self, name: &str) -> Result<u64, String> {
        match self.take(name)? {
            Value::Number(number) => {
                u64::try_from(number).map_err(|_| format!("{name} is out of range"))
            }
            _ => Err(format!("{name} is not a number")),
        }
    }
}

#[cfg(test)]
mod tests;
