//! Validation of the keys, patterns and channels of a request.
//!
//! Nearly every request has only short arguments without a reserved prefix, and passes at a glance.

use std::collections::BTreeSet;

use bytes::Bytes;
use kontiki_types::{LogTime, is_reserved, split_key};

use super::{Entry, Group};
use crate::command::Parsed;
use crate::{KEY_BYTES_MAX, Reply, check_client_key, check_existing_key};

/// The longest glob pattern that is matched outside a command's budget. Matching takes up to pattern ×
/// text steps, and a subscription's pattern is matched against every published channel.
const PATTERN_BYTES_MAX: usize = 1 << 10;

/// Checks the keys of a request, which was parsed as `command`.
pub(super) fn keys(entry: &Entry, args: &[Bytes], command: &Parsed) -> Result<(), Reply> {
    if args.iter().all(|argument| argument.len() <= KEY_BYTES_MAX && !is_reserved(argument)) {
        return Ok(());
    }
    let creates = match command {
        Parsed::Read(_) => false,
        // A script's own commands are checked when it calls them.
        Parsed::Write(write) => entry.group != Group::Scripting && !write.only_frees(LogTime(0)),
    };
    let check = if creates { check_client_key } else { check_existing_key };
    entry.key_specs.iter().flat_map(|spec| spec.keys(args)).try_for_each(|key| check(key))?;
    // The parser has the last word on what is a key. A prefix that no argument has is our own.
    let reserved: BTreeSet<&Bytes> = args.iter().filter(|argument| is_reserved(argument)).collect();
    let check_spelled =
        |key: &Bytes| check(if reserved.contains(key) { key } else { split_key(key).1 });
    command.keys().into_iter().try_for_each(check_spelled)
}

/// Checks the patterns and channels of a request.
pub(super) fn patterns(entry: &Entry, args: &[Bytes]) -> Result<(), Reply> {
    if args.iter().all(|argument| argument.len() <= PATTERN_BYTES_MAX) {
        return Ok(());
    }
    let (what, checked, bytes_max) = match entry.name {
        "psubscribe"
        | "pubsub|channels"
        | "pubsub|shardchannels"
        | "config|get"
        | "command|list"
        | "function|list" => ("pattern", &args[1..], PATTERN_BYTES_MAX),
        "subscribe" | "ssubscribe" => ("channel", &args[1..], KEY_BYTES_MAX),
        "publish" | "spublish" => ("channel", &args[1..2], KEY_BYTES_MAX),
        _ => return Ok(()),
    };
    match checked.iter().map(Bytes::len).find(|bytes| *bytes > bytes_max) {
        Some(bytes) => Err(Reply::Error(
            format!("ERR a {what} has {bytes} bytes, more than the limit of {bytes_max}").into(),
        )),
        None => Ok(()),
    }
}
