//! Parsing and inspection of commands and their arguments.

use bytes::Bytes;
use kontiki_commands::command::keyspace::SwapDb;
use kontiki_commands::command::sort::{Sort, SortStore, Sorting};
use kontiki_commands::command::{Parsed, Spread, no_writes, parse_in};
use kontiki_commands::table::{self, Entry};
use kontiki_values::{EncodingLimits, Reply};

use crate::host::{ARGUMENT_BYTES_MAX, Host};

/// Parses a data command, and validates the lengths of its keys.
pub(crate) fn parse_command(
    database: u8,
    args: &[Bytes],
    host: &dyn Host,
) -> Result<Parsed, Reply> {
    parse_with_seed(host.random(), database, args, host)
}

/// Like `parse_command`, with an explicit random number for commands such as `SPOP`.
pub(crate) fn parse_with_seed(
    seed: u64,
    database: u8,
    args: &[Bytes],
    host: &dyn Host,
) -> Result<Parsed, Reply> {
    Ok(parse_in(database, args, seed)?.with_encoding_limits(|| form_limits(host)))
}

/// Like `parse_command`, for a request that is known to resolve to `entry`.
pub(crate) fn parse_resolved(
    entry: &Entry,
    database: u8,
    args: &[Bytes],
    host: &dyn Host,
) -> Result<Parsed, Reply> {
    let command = table::parse_resolved(entry, database, args, host.random());
    match entry.command() {
        "object" => Ok(command?.with_encoding_limits(|| form_limits(host))),
        _ => command,
    }
}

/// Returns the node's settings that `OBJECT ENCODING` depends on.
fn form_limits(host: &dyn Host) -> EncodingLimits {
    let EncodingLimits { hash, sorted_set, integers } = EncodingLimits::default();
    let number = |name: &'static str, default: u64| {
        let settings = host.config_get(&[Bytes::from_static(name.as_bytes())]);
        settings.first().and_then(|(_, value)| value.parse().ok()).unwrap_or(default)
    };
    EncodingLimits {
        hash: (
            number("hash-max-listpack-entries", hash.0),
            number("hash-max-listpack-value", hash.1),
        ),
        sorted_set: (
            number("zset-max-listpack-entries", sorted_set.0),
            number("zset-max-listpack-value", sorted_set.1),
        ),
        integers: number("set-max-intset-entries", integers),
    }
}

/// Returns whether `CLIENT PAUSE WRITE` applies to a command.
pub(crate) fn may_write(entry: &Entry, args: &[Bytes]) -> bool {
    let only_reads =
        || entry.name == "eval" && args.get(1).is_some_and(|text| no_writes::is_declared_in(text));
    entry.may_write() && !only_reads()
}

/// Returns whether a command operates on the whole keyspace.
pub(crate) fn is_whole_keyspace(command: &Parsed) -> bool {
    matches!(command.spread(), Spread::Everywhere | Spread::EachGroup)
        || command.data::<SwapDb>().is_some()
}

/// Returns whether a command derives keys from stored data. Those may belong to any group, so it
/// needs a coordinator.
pub(crate) fn has_key_patterns(command: &Parsed) -> bool {
    let stored = || command.data::<SortStore>().map(|sort| &sort.how);
    let how = command.data::<Sort>().map(|sort| &sort.how).or_else(stored);
    how.is_some_and(Sorting::has_patterns)
}

pub(crate) fn parse_integer(bytes: &[u8]) -> Option<i64> {
    std::str::from_utf8(bytes).ok()?.parse().ok()
}

pub(crate) fn to_text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

pub(crate) fn to_lowercase(bytes: &[u8]) -> String {
    to_text(bytes).to_ascii_lowercase()
}

/// Returns a command's arguments with passwords and user names redacted.
pub(crate) fn redact_secrets(args: &[Bytes]) -> impl Iterator<Item = &[u8]> {
    let is_named = |name: &[u8], sub: &[u8]| {
        is_keyword(&args[0], name) && args.get(1).is_some_and(|second| is_keyword(second, sub))
    };
    // A malformed request may have its secret in any position, so redact all arguments from this
    // index on.
    let hidden_from = match () {
        () if is_keyword(&args[0], b"auth") => 1,
        () if is_named(b"acl", b"setuser") => 2,
        () if is_named(b"acl", b"dryrun") && args.len() > 4 && may_have_secrets(&args[3]) => 4,
        () => usize::MAX,
    };
    let (is_hello, is_config) = (is_keyword(&args[0], b"hello"), is_named(b"config", b"set"));
    args.iter().enumerate().map(move |(index, arg)| {
        let follows_auth = || {
            args[index.saturating_sub(2)..index]
                .iter()
                .any(|previous| is_keyword(previous, b"auth"))
        };
        let is_secret = index >= hidden_from
            || is_hello && follows_auth()
            || is_config && index > 2 && is_secret_setting(&args[index - 1]);
        if is_secret { &b"(redacted)"[..] } else { arg }
    })
}

fn may_have_secrets(command: &[u8]) -> bool {
    [&b"acl"[..], b"auth", b"config", b"hello"].iter().any(|name| is_keyword(command, name))
}

/// Returns whether a setting holds a credential, such as `requirepass`, `masterauth` or
/// `tls-key-file-pass`. `CONFIG SET` rejects all of these, but a rejected command is logged too.
fn is_secret_setting(name: &[u8]) -> bool {
    let name = &name[..name.len().min(ARGUMENT_BYTES_MAX)];
    let has = |part: &[u8]| name.windows(part.len()).any(|window| is_keyword(window, part));
    [&b"pass"[..], b"auth", b"secret", b"token", b"user"].into_iter().any(has)
}

fn is_keyword(arg: &[u8], word: &[u8]) -> bool {
    arg.eq_ignore_ascii_case(word)
}
