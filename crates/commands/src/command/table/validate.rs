//! Key validation for requests.
//!
//! Nearly every request has only short arguments without a reserved prefix, and takes the fast
//! path.

use std::collections::BTreeSet;

use bytes::Bytes;
use kontiki_types::{LogTime, is_reserved, split_key};
use kontiki_values::Reply;

use super::{Entry, Group};
use crate::command::Parsed;
use crate::{KEY_BYTES_MAX, check_client_key, check_existing_key};

/// Returns whether every argument after the command name would be valid as a key.
#[inline]
pub(super) fn are_valid_keys(args: &[Bytes]) -> bool {
    args.iter().skip(1).all(|argument| argument.len() <= KEY_BYTES_MAX && !is_reserved(argument))
}

/// Validates the keys of a request, which was parsed as `command`.
pub(super) fn check_keys(entry: &Entry, args: &[Bytes], command: &Parsed) -> Result<(), Reply> {
    if are_valid_keys(args) {
        return Ok(());
    }
    let creates = match command {
        Parsed::Read(_) => false,
        // A script's own commands are checked when it calls them.
        Parsed::Write(write) => entry.group != Group::Scripting && !write.only_frees(LogTime(0)),
    };
    let check = if creates { check_client_key } else { check_existing_key };
    entry.key_specs.iter().flat_map(|spec| spec.keys(args)).try_for_each(|key| check(key))?;
    // The parser is authoritative on which arguments are keys. A prefix that appears in no argument
    // is the database prefix that we added.
    let reserved: BTreeSet<&Bytes> = args.iter().filter(|argument| is_reserved(argument)).collect();
    let check_as_sent =
        |key: &Bytes| check(if reserved.contains(key) { key } else { split_key(key).1 });
    command.keys().into_iter().try_for_each(check_as_sent)
}
