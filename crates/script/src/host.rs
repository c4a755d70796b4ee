//! The Rust functions exposed to the Lua sandbox.

use std::rc::Rc;
use std::time::Instant;

use kontiki_commands::sha1_hex;
use kontiki_commands::table::CommandId;
use kontiki_values::Rules;
use mlua::{Lua, LuaString, MultiValue, Result, Table, Value};

use crate::Watchdog;
use crate::call::CallContext;
use crate::call_arguments::CallArguments;
use crate::convert::Protocol;
use crate::failure::{Failure, SANDBOX, describe, reply_error, truncate_message, unwrap_failure};
use crate::libraries::{self, Settings};
use crate::memory::Charge;
use crate::vm;

/// The emulated Redis version, as a string and as a number.
const VERSION: (&str, u32) = ("7.4.0", 0x0007_0400);

/// Maximum length of a `redis.log` message, as in Redis.
const LOG_BYTES_MAX: usize = 1024;

/// Maximum number of stack levels searched for an error's source. Each tail call counts as one.
const LEVELS_MAX: usize = 256;

/// Builds the `host` table that the sandbox receives.
pub(crate) fn build_host_table(
    lua: &Lua,
    calls: &Rc<CallContext>,
    settings: &Settings,
) -> Result<Table> {
    let host = lua.create_table()?;
    let (freeze, assign) = vm::freeze_and_assign(lua)?;
    host.raw_set("freeze", freeze)?;
    host.raw_set("assign", assign)?;
    host.raw_set("libraries", libraries::all(lua, &calls.watchdog, settings)?)?;
    host.raw_set("text_of", lua.create_function(caught_value)?)?;
    let until_zero = |lua: &Lua, text: LuaString| {
        let text = text.as_bytes();
        lua.create_string(&text[..memchr::memchr(0, &text).unwrap_or(text.len())])
    };
    host.raw_set("until_zero", lua.create_function(until_zero)?)?;
    // `os.clock` has an arbitrary origin, so scripts can use only differences.
    let origin = Instant::now();
    host.raw_set("clock", lua.create_function(move |_, ()| Ok(origin.elapsed().as_secs_f64()))?)?;
    host.raw_set("redis", build_redis_table(lua, calls)?)?;
    Ok(host)
}

/// Builds the functions of the `redis` table that can fail.
fn build_redis_table(lua: &Lua, calls: &Rc<CallContext>) -> Result<Table> {
    let redis = lua.create_table()?;
    redis.raw_set("call", calls.lua_function(lua, true)?)?;
    redis.raw_set("pcall", calls.lua_function(lua, false)?)?;
    redis.raw_set("REDIS_VERSION", VERSION.0)?;
    redis.raw_set("REDIS_VERSION_NUM", VERSION.1)?;
    let sha1hex = |lua: &Lua, args: MultiValue| match args.as_slices().0 {
        [text] => {
            let text = lua.coerce_string(text.clone())?;
            Ok(text.map_or_else(|| sha1_hex(b""), |text| sha1_hex(&text.as_bytes())))
        }
        _ => Err(reply_error("ERR wrong number of arguments")),
    };
    redis.raw_set("sha1hex", lua.create_function(sha1hex)?)?;
    let watchdog = Rc::clone(&calls.watchdog);
    redis.raw_set("log", lua.create_function(move |lua, args| log(lua, &watchdog, &args))?)?;
    let protocol = Rc::clone(&calls.protocol);
    let set = move |_: &Lua, args: MultiValue| {
        if args.len() != 1 {
            return Err(reply_error("ERR redis.setresp() requires one argument."));
        }
        protocol.set(match to_integer(args.front()) {
            Some(2) => Protocol::Resp2,
            Some(3) => Protocol::Resp3,
            _ => return Err(reply_error("ERR RESP version must be 2 or 3.")),
        });
        Ok(())
    };
    redis.raw_set("setresp", lua.create_function(set)?)?;
    let set = |_: &Lua, args: MultiValue| {
        const INVALID_FLAGS: &str =
            "ERR Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE.";
        match to_integer(args.front()) {
            _ if args.len() != 1 => {
                Err(reply_error("ERR redis.set_repl() requires two arguments."))
            }
            Some(0..=3) => Ok(()),
            _ => Err(reply_error(INVALID_FLAGS)),
        }
    };
    redis.raw_set("set_repl", lua.create_function(set)?)?;
    let (user, watchdog) = (Rc::clone(&calls.user), Rc::clone(&calls.watchdog));
    let check = move |lua: &Lua, args: CallArguments| {
        if args.is_empty() {
            return Err(reply_error(
                "ERR Please specify at least one argument for this redis.acl_check_cmd() call",
            ));
        }
        let mut charge = Charge::new(lua, &watchdog);
        let words = args.copy(&mut charge, Rules::NEWEST)?.unwrap_or_default();
        let Some(entry) = CommandId::of(&words).map(CommandId::entry) else {
            return Err(reply_error("ERR Invalid command passed to redis.acl_check_cmd()"));
        };
        Ok(user.borrow().as_ref().is_none_or(|user| user.check(entry, &words).is_ok()))
    };
    redis.raw_set("acl_check_cmd", lua.create_function(check)?)?;
    Ok(redis)
}

fn to_integer(value: Option<&Value>) -> Option<i64> {
    match value? {
        Value::Integer(number) => Some(*number),
        Value::Number(number) => Some(*number as i64),
        _ => None,
    }
}

/// Implements `redis.log`.
fn log(lua: &Lua, watchdog: &Watchdog, args: &MultiValue) -> Result<()> {
    let [level, words @ ..] = args.as_slices().0 else {
        return Err(reply_error("ERR redis.log() requires two arguments or more."));
    };
    if words.is_empty() {
        return Err(reply_error("ERR redis.log() requires two arguments or more."));
    }
    let Some(level) = to_integer(Some(level)) else {
        return Err(reply_error("ERR First argument must be a number (log level)."));
    };
    let Ok(level @ 0..=3) = u8::try_from(level) else {
        return Err(reply_error("ERR Invalid log level."));
    };
    let mut message = Vec::new();
    for (index, word) in words.iter().enumerate() {
        // Redis skips arguments that are neither strings nor numbers.
        let Some(word) = lua.coerce_string(word.clone())? else { continue };
        message.extend((index > 0).then_some(b' '));
        message.extend(word.as_bytes().iter().take(LOG_BYTES_MAX.saturating_sub(message.len())));
    }
    message.truncate(LOG_BYTES_MAX);
    watchdog.log(level, escape_controls(&message));
    Ok(())
}

/// Escapes line breaks and control characters, to prevent log and terminal injection.
fn escape_controls(message: &[u8]) -> String {
    let mut line = String::with_capacity(message.len());
    for character in String::from_utf8_lossy(message).chars() {
        if character.is_control() || matches!(character, '\u{2028}' | '\u{2029}') {
            line.extend(character.escape_default());
        } else {
            line.push(character);
        }
    }
    line
}

/// Converts a caught error to the value that the script sees.
fn caught_value(lua: &Lua, value: Value) -> Result<Value> {
    Ok(match &value {
        Value::Error(error) => match unwrap_failure(error) {
            Failure::Text(text) => Value::String(lua.create_string(text)?),
            Failure::Reply(text) => Value::String(lua.create_string(text)?),
        },
        Value::Table(table) => match table.raw_get("err")? {
            text @ Value::String(_) => text,
            _ => value,
        },
        _ => value,
    })
}

/// The message handler: annotates an error with the location of the innermost script function.
pub(crate) fn annotate_error(lua: &Lua, error_value: Value) -> Result<Table> {
    let annotated = lua.create_table()?;
    let text = match &error_value {
        Value::Table(table) => match table.raw_get("err")? {
            Value::String(text) => truncate_message(&text.as_bytes()).to_vec(),
            _ => b"ERR unknown error".to_vec(),
        },
        Value::Error(error) => match unwrap_failure(error) {
            Failure::Text(text) => [b"ERR ", text.as_bytes()].concat(),
            Failure::Reply(text) => text.to_vec(),
        },
        other => [b"ERR ", &describe(other)[..]].concat(),
    };
    annotated.raw_set("err", lua.create_string(text)?)?;
    for level in 1..LEVELS_MAX {
        let frame = lua.inspect_stack(level, |debug| {
            let source = debug.source();
            let name = source.source.unwrap_or_default().into_owned();
            let is_internal = matches!(&name[..], "=[C]" | "=(tail call)" | SANDBOX);
            let line = debug.current_line().unwrap_or_default();
            (!is_internal).then(|| format!("{name}:{line}"))
        });
        match frame {
            Some(None) => {}
            Some(Some(location)) => {
                annotated.raw_set("source", location)?;
                break;
            }
            None => break,
        }
    }
    Ok(annotated)
}
