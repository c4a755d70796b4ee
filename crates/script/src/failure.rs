//! Errors that functions raise in scripts.

use std::fmt;

use bytes::Bytes;
use mlua::{Error, Lua, Value};

/// Longer error messages are cut off. They are copied several times, outside the script's heap.
const MESSAGE_BYTES_MAX: usize = 64 << 10;

/// The chunk name of the sandbox's own Lua code, which errors do not point to.
pub(crate) const SANDBOX: &str = "=sandbox";

/// Returns as much of an error message as is kept.
pub(crate) fn clipped(message: &[u8]) -> &[u8] {
    &message[..message.len().min(MESSAGE_BYTES_MAX)]
}

/// An error that a script can catch.
#[derive(Clone, Debug)]
pub(crate) enum Failure {
    /// A text, as `error` raises it.
    Text(String),
    /// An error reply.
    Reply(Bytes),
}

impl fmt::Display for Failure {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Text(text) => out.write_str(text),
            Self::Reply(text) => out.write_str(&String::from_utf8_lossy(text)),
        }
    }
}

impl std::error::Error for Failure {}

/// An error of a function of a library, with the place that called it.
pub(crate) fn fail(lua: &Lua, text: &str) -> Error {
    let is_sandbox =
        lua.inspect_stack(1, |debug| debug.source().source.as_deref() == Some(SANDBOX));
    let place = lua.inspect_stack(if is_sandbox == Some(true) { 2 } else { 1 }, |debug| {
        let source = debug.source().short_src.unwrap_or_default().into_owned();
        debug.current_line().map(|line| format!("{source}:{line}: ")).unwrap_or_default()
    });
    Error::external(Failure::Text(place.unwrap_or_default() + text))
}

/// An error about an argument, as Lua's own functions raise it.
pub(crate) fn bad_argument(lua: &Lua, number: usize, what: &str) -> Error {
    let name = called_as(lua);
    fail(lua, &format!("bad argument #{number} to '{name}' ({what})"))
}

/// Returns the name by which the running function was called.
fn called_as(lua: &Lua) -> String {
    let name = lua.inspect_stack(0, |debug| {
        debug
            .names()
            .name
            .map(|name| String::from_utf8_lossy(clipped(name.as_bytes())).into_owned())
    });
    name.flatten().unwrap_or_else(|| "?".to_owned())
}

/// The same for one of the wrong type.
pub(crate) fn wrong_type(lua: &Lua, number: usize, wanted: &str, found: Option<&Value>) -> Error {
    let found = found.map_or("no value", type_name);
    bad_argument(lua, number, &format!("{wanted} expected, got {found}"))
}

/// What Lua calls the type of a value.
pub(crate) fn type_name(value: &Value) -> &'static str {
    match value {
        Value::Integer(_) => "number",
        Value::LightUserData(_) | Value::Error(_) => "userdata",
        other => other.type_name(),
    }
}

/// An error reply that ends the script, unless it is caught.
pub(crate) fn refuse(text: &str) -> Error {
    Error::external(Failure::Reply(Bytes::copy_from_slice(text.as_bytes())))
}

/// Returns the error that passes on a value which a callback of the script has raised.
pub(crate) fn raised(value: Value) -> Error {
    if let Value::Table(table) = &value
        && let Ok(Value::String(text)) = table.raw_get("err")
    {
        return Error::external(Failure::Reply(Bytes::copy_from_slice(clipped(&text.as_bytes()))));
    }
    // A fresh error, so that a chain of callbacks does not nest its causes.
    Error::external(match &value {
        Value::Error(error) => failure(error),
        other => Failure::Text(String::from_utf8_lossy(&describe(other)).into_owned()),
    })
}

/// Returns a value as it appears in a message, without calling its metamethods.
pub(crate) fn describe(value: &Value) -> Vec<u8> {
    match value {
        Value::String(text) => clipped(&text.as_bytes()).to_vec(),
        Value::Table(table) => format!("table: {:?}", table.to_pointer()).into_bytes(),
        other => other.to_string().unwrap_or_default().into_bytes(),
    }
}

/// What a function has raised.
pub(crate) fn failure(error: &Error) -> Failure {
    match error {
        Error::CallbackError { cause, .. } | Error::WithContext { cause, .. } => failure(cause),
        Error::ExternalError(other) => match other.downcast_ref::<Failure>() {
            Some(known) => known.clone(),
            None => Failure::Text(other.to_string()),
        },
        Error::RuntimeError(text) | Error::MemoryError(text) => Failure::Text(text.clone()),
        other => Failure::Text(other.to_string()),
    }
}
