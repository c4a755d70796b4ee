//! The command table, covering data commands and those that the node handles itself.
//!
//! Each entry has the metadata of Redis' COMMAND INFO (arity, flags, key specifications, ACL
//! categories), and our own text for COMMAND DOCS. Clients use the table to locate a request's
//! keys; the node uses it to find the request's parser.
//!
//! Differences from Redis: only supported commands are listed, and key specifications have no
//! notes.

mod describe;
mod index;
mod limits;
mod reference;
mod syntax;
pub(super) mod tags;
mod validate;

use bytes::Bytes;
use kontiki_types::key_in;

pub(super) use describe::key_flags;
pub use describe::{command, help};
pub use index::CommandId;
pub use limits::check_local_limits;
pub use reference::page;

use super::framework::args::Args;
use super::framework::blocking::Blocking;
pub use super::framework::entry::{Begin, Category, Entry, Find, Flag, Group, KeySpec};
use super::framework::error::{self, unknown, wrong_arity};
use super::framework::traits::Spread;
use super::scripting::functions::Fcall;
use super::scripting::scripts::Eval;
use crate::command::{Parsed, Read};
use kontiki_values::Reply;

/// Returns all top-level commands. Subcommands are nested in their containers.
pub fn all() -> impl Iterator<Item = &'static Entry> {
    super::TABLES.iter().flat_map(|table| table.iter().copied())
}

/// Looks up a command by name, ignoring case.
pub fn lookup(name: &[u8]) -> Option<&'static Entry> {
    index::lookup(name)
}

/// Looks up a command or subcommand by its [`Entry::name`], ignoring case.
pub fn lookup_full(name: &[u8]) -> Option<&'static Entry> {
    match name.iter().position(|&byte| byte == b'|') {
        Some(bar) => lookup(&name[..bar])?.subcommand(&name[bar + 1..]),
        None => lookup(name),
    }
}

/// Resolves a request to its command or subcommand, and checks the arity.
///
/// # Errors
/// Redis 7.4's error reply. Inside MULTI, these errors abort the transaction.
pub fn resolve(args: &[Bytes]) -> Result<&'static Entry, Reply> {
    let entry = args.first().and_then(|name| lookup(name)).ok_or_else(|| unknown(args))?;
    let entry = match args.get(1) {
        Some(name) if !entry.subcommands.is_empty() => {
            entry.subcommand(name).ok_or_else(|| error::unknown_subcommand(entry.name, name))?
        }
        _ => entry,
    };
    if entry.accepts(args.len()) { Ok(entry) } else { Err(wrong_arity(entry.name)) }
}

/// Parses a request, whose first argument is the command name. `choice` seeds randomised commands.
///
/// # Errors
/// Redis 7.4's error reply. Connection and server commands are reported as unknown.
pub fn parse(args: &[Bytes], choice: u64) -> Result<Parsed, Reply> {
    parse_as(resolve(args)?, args, choice)
}

#[inline]
fn parse_as(entry: &Entry, args: &[Bytes], choice: u64) -> Result<Parsed, Reply> {
    match entry.parser {
        Some(parser) => parser(&Args::new(args, choice)),
        None if entry.name.ends_with("|help") => {
            Ok(Parsed::Read(Read::Answer(lookup(&args[0]).map_or(Reply::Nil, help))))
        }
        None => Err(unknown(args)),
    }
}

/// Parses the blocking behaviour of a request. Returns `None` if the request does not block.
///
/// # Errors
/// As for [`parse`].
pub fn blocking(args: &[Bytes], choice: u64) -> Result<Option<Blocking>, Reply> {
    match resolve(args)?.blocking_parser {
        Some(parser) => parser(&Args::new(args, choice)),
        None => Ok(None),
    }
}

/// Parses a request like [`parse`], in the client's selected database, and validates its keys.
/// Every client command passes through here, whether from RESP, gRPC, a script or a function.
///
/// # Errors
/// As for [`parse`], or if a key is too long or reserved.
pub fn parse_in(database: u8, args: &[Bytes], choice: u64) -> Result<Parsed, Reply> {
    parse_resolved(resolve(args)?, database, args, choice)
}

/// Like [`parse_in`], for a request that [resolves](resolve) to `entry`.
///
/// # Errors
/// As for [`parse_in`].
#[inline]
pub fn parse_resolved(
    entry: &Entry,
    database: u8,
    args: &[Bytes],
    choice: u64,
) -> Result<Parsed, Reply> {
    if database == 0 && entry.is_plain() && validate::are_valid_keys(args) {
        return parse_as(entry, args, choice);
    }
    parse_and_validate(entry, database, args, choice)
}

#[inline(never)]
fn parse_and_validate(
    entry: &Entry,
    database: u8,
    args: &[Bytes],
    choice: u64,
) -> Result<Parsed, Reply> {
    let parsed = match database {
        0 => parse_as(entry, args, choice)?,
        _ => parse_as(entry, &with_stored_keys(database, entry, args), choice)?,
    };
    validate::check_keys(entry, args, &parsed)?;
    // Database 0 needs no wrapper, so its commands keep their original encoding. FLUSHDB is the
    // exception, because an unscoped flush covers all databases.
    if database == 0 && entry.name != "flushdb" {
        return Ok(parsed);
    }
    if let Some(script) = parsed.data::<Eval>() {
        return Ok(Eval { database, ..script.clone() }.into());
    }
    if let Some(call) = parsed.data::<Fcall>() {
        return Ok(Fcall { database, ..call.clone() }.into());
    }
    let spans_keyspace = matches!(parsed.spread(), Spread::Everywhere) && entry.name != "flushall";
    Ok(if spans_keyspace { parsed.in_database(database) } else { parsed })
}

/// Returns the request with its keys in stored form. A script's keys are left as the client sent
/// them.
pub fn with_stored_keys(database: u8, entry: &Entry, args: &[Bytes]) -> Vec<Bytes> {
    let mut args = args.to_vec();
    if database > 0 && entry.group != Group::Scripting {
        let positions: Vec<usize> =
            entry.key_specs.iter().flat_map(|spec| spec.positions(&args)).collect();
        for position in positions {
            if let Some(key) = args.get_mut(position) {
                *key = key_in(database, key).into();
            }
        }
    }
    args
}

/// Returns the keys of a request, in the order of COMMAND GETKEYS.
///
/// # Errors
/// The error reply of COMMAND GETKEYS, for an unknown command, a command without keys, or a wrong
/// arity.
pub fn keys_of(args: &[Bytes]) -> Result<Vec<&Bytes>, Reply> {
    Ok(keys_and_specs(args)?.into_iter().map(|(key, _)| key).collect())
}

fn keys_and_specs(args: &[Bytes]) -> Result<Vec<(&Bytes, &'static KeySpec)>, Reply> {
    const NO_COMMAND: &str = "ERR Invalid command specified";
    let entry = args.first().and_then(|name| lookup(name));
    let entry = match (entry, args.get(1)) {
        (Some(entry), Some(name)) if !entry.subcommands.is_empty() => entry.subcommand(name),
        (entry, _) => entry,
    };
    let Some(entry) = entry else { return Err(error::fixed(NO_COMMAND)) };
    if entry.key_specs.is_empty() {
        return Err(error::fixed("ERR The command has no key arguments"));
    }
    if !entry.accepts(args.len()) {
        return Err(error::fixed("ERR Invalid number of arguments specified for command"));
    }
    let with_spec = |spec: &'static KeySpec| spec.keys(args).map(move |key| (key, spec));
    Ok(entry.key_specs.iter().flat_map(with_spec).collect())
}

#[cfg(test)]
mod tests;
