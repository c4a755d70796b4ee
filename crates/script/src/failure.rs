//! Errors that Rust functions raise in scripts.

use std::fmt;

use bytes::Bytes;
use mlua::{Error, Lua, Value};

/// Longer error messages are truncated, since they are copied several times outside the Lua heap.
const MESSAGE_BYTES_MAX: usize = 64 << 10;

/// The chunk name of the sandbox's own Lua code, which error locations skip.
pub(crate) const SANDBOX: &str = "=sandbox";

/// Truncates an error message to `MESSAGE_BYTES_MAX`.
pub(crate) fn truncate_message(message: &[u8]) -> &[u8] {
    &message[..message.len().min(MESSAGE_BYTES_MAX)]
}

/// An error that a script can catch.
#[derive(Clone, Debug)]
pub(crate) enum Failure {
    /// A plain message, as raised by Lua's `error`.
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

/// Returns a library function's error, prefixed with the caller's source location.
pub(crate) fn fail(lua: &Lua, text: &str) -> Error {
    let is_sandbox =
        lua.inspect_stack(1, |debug| debug.source().source.as_deref() == Some(SANDBOX));
    let location = lua.inspect_stack(if is_sandbox == Some(true) { 2 } else { 1 }, |debug| {
        let source = debug.source().short_src.unwrap_or_default().into_owned();
        debug.current_line().map(|line| format!("{source}:{line}: ")).unwrap_or_default()
    });
    Error::external(Failure::Text(location.unwrap_or_default() + text))
}

/// Returns a "bad argument" error in the format of Lua's own functions.
pub(crate) fn bad_argument(lua: &Lua, number: usize, reason: &str) -> Error {
    let name = function_name(lua);
    fail(lua, &format!("bad argument #{number} to '{name}' ({reason})"))
}

/// Returns the name by which the running function was called.
fn function_name(lua: &Lua) -> String {
    let name = lua.inspect_stack(0, |debug| {
        debug
            .names()
            .name
            .map(|name| String::from_utf8_lossy(truncate_message(name.as_bytes())).into_owned())
    });
    name.flatten().unwrap_or_else(|| "?".to_owned())
}

/// Returns a "bad argument" error for an argument of the wrong type.
pub(crate) fn wrong_type(
    lua: &Lua,
    number: usize,
    expected: &str,
    actual: Option<&Value>,
) -> Error {
    let actual = actual.map_or("no value", type_name);
    bad_argument(lua, number, &format!("{expected} expected, got {actual}"))
}

/// Returns Lua's name for a value's type.
pub(crate) fn type_name(value: &Value) -> &'static str {
    match value {
        Value::Integer(_) => "number",
        Value::LightUserData(_) | Value::Error(_) => "userdata",
        other => other.type_name(),
    }
}

/// Returns an error reply that aborts the script unless it is caught.
pub(crate) fn reply_error(text: &str) -> Error {
    Error::external(Failure::Reply(Bytes::copy_from_slice(text.as_bytes())))
}

/// Converts a value raised by a script's callback into an error to propagate.
pub(crate) fn propagate(value: Value) -> Error {
    if let Value::Table(table) = &value
        && let Ok(Value::String(text)) = table.raw_get("err")
    {
        return Error::external(Failure::Reply(Bytes::copy_from_slice(truncate_message(
            &text.as_bytes(),
        ))));
    }
    // Build a fresh error, so that a chain of callbacks does not nest its causes.
    Error::external(match &value {
        Value::Error(error) => unwrap_failure(error),
        other => Failure::Text(String::from_utf8_lossy(&describe(other)).into_owned()),
    })
}

/// Formats a value for an error message, without calling its metamethods.
pub(crate) fn describe(value: &Value) -> Vec<u8> {
    match value {
        Value::String(text) => truncate_message(&text.as_bytes()).to_vec(),
        Value::Table(table) => format!("table: {:?}", table.to_pointer()).into_bytes(),
        other => other.to_string().unwrap_or_default().into_bytes(),
    }
}

/// Unwraps the failure inside an `mlua` error.
pub(crate) fn unwrap_failure(error: &Error) -> Failure {
    match error {
        Error::CallbackError { cause, .. } | Error::WithContext { cause, .. } => {
            unwrap_failure(cause)
        }
        Error::ExternalError(other) => match other.downcast_ref::<Failure>() {
            Some(inner) => inner.clone(),
            None => Failure::Text(other.to_string()),
        },
        Error::RuntimeError(text) | Error::MemoryError(text) => Failure::Text(text.clone()),
        other => Failure::Text(other.to_string()),
    }
}
