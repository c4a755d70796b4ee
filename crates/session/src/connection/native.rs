//! The requests of native clients, which retry unanswered requests, possibly on other nodes.

use bytes::Bytes;
use kontiki_commands::command::Parsed;
use kontiki_commands::command::table::{self, Group};
use kontiki_values::Reply;

use super::args::{is_whole_keyspace, parse_with_seed};
use super::reply::errors::error;
use crate::host::Host;

/// Parses a native client's command. `seed` seeds randomised commands, and must be the same for
/// every retry.
///
/// # Errors
/// Returns the error reply for an invalid command, a script, or a command that does not operate on
/// keys.
pub fn native_command(seed: u64, args: &[Bytes], host: &dyn Host) -> Result<Parsed, Reply> {
    let entry = table::resolve(args)?;
    // An import loads the function libraries of its source.
    if entry.is_local() || (entry.group == Group::Scripting && entry.name != "function|load") {
        return Err(error(
            "ERR only Redis clients can use this command; native clients are limited to commands on keys",
        ));
    }
    let (command, routing) = (parse_with_seed(seed, 0, args, host)?, host.routing_table());
    if routing.is_sharded() && is_whole_keyspace(&command) {
        return Err(error("ERR in a sharded store, only Redis clients can use this command"));
    }
    Ok(command)
}
