//! Size limits for the commands that a node handles without the state machine.
//!
//! These commands run on a thread that serves other clients, outside any budget. Their cost is a
//! product: pattern length times name length, or arguments times table entries. Limiting the
//! factors bounds it.

use bytes::Bytes;
use kontiki_values::Reply;

use super::Entry;

/// The maximum length of a channel pattern.
const PATTERN_BYTES_MAX: usize = 1 << 10;

/// The maximum length of a channel name. The keyspace channel of the longest key fits.
const CHANNEL_BYTES_MAX: usize = 64 << 10;

/// The maximum number of arguments of a command that compares each with all others, or with a whole
/// table.
const ARGUMENTS_MAX: usize = 2048;

/// The maximum total argument size of a command that searches the commands or the settings.
const SEARCH_BYTES_MAX: usize = 16 << 10;

/// The maximum length of a client's name, library name and library version. Every entry of the slow
/// log and the ACL log has a copy.
const NAME_BYTES_MAX: usize = 1 << 10;

/// Checks a node-local command against its size limits. The arity must have been checked already.
///
/// # Errors
/// The error reply, which names the limit.
pub fn check_local_limits(entry: &Entry, args: &[Bytes]) -> Result<(), Reply> {
    let lengths = || args.iter().skip(1).map(Bytes::len);
    let longest = || lengths().max().unwrap_or(0);
    let check = |actual: usize, max: usize, unit: &str| match actual > max {
        true => {
            Err(Reply::Error(format!("ERR '{}' takes at most {max} {unit}", entry.name).into()))
        }
        false => Ok(()),
    };
    match entry.name {
        "psubscribe" | "pubsub|channels" | "pubsub|shardchannels" => {
            check(longest(), PATTERN_BYTES_MAX, "bytes in a pattern")
        }
        "subscribe" | "ssubscribe" => {
            check(longest(), CHANNEL_BYTES_MAX, "bytes in a channel name")
        }
        "publish" | "spublish" => {
            check(lengths().next().unwrap_or(0), CHANNEL_BYTES_MAX, "bytes in a channel name")
        }
        "client|setname" | "client|setinfo" => check(longest(), NAME_BYTES_MAX, "bytes in a name"),
        "hello" => args
            .windows(2)
            .filter(|pair| pair[0].eq_ignore_ascii_case(b"setname"))
            .try_for_each(|pair| check(pair[1].len(), NAME_BYTES_MAX, "bytes in a name")),
        "client|tracking" => check(args.len(), ARGUMENTS_MAX, "arguments"),
        "command|docs" | "command|info" | "command|list" | "config|get" | "latency|histogram" => {
            check(args.len(), ARGUMENTS_MAX, "arguments")?;
            check(lengths().sum(), SEARCH_BYTES_MAX, "bytes of arguments")
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::table::resolve;

    fn check(command: &str, rest: &[Bytes]) -> Result<(), Reply> {
        let args: Vec<Bytes> =
            command.split(' ').map(|word| word.to_owned().into()).chain(rest.to_vec()).collect();
        check_local_limits(resolve(&args).unwrap(), &args)
    }

    #[test]
    fn rejects_requests_just_over_limits() {
        let text = |length| Bytes::from(vec![b'a'; length]);
        for (command, max) in [
            ("PSUBSCRIBE a", PATTERN_BYTES_MAX),
            ("PUBSUB CHANNELS", PATTERN_BYTES_MAX),
            ("SUBSCRIBE", CHANNEL_BYTES_MAX),
            ("CLIENT SETNAME", NAME_BYTES_MAX),
            ("CLIENT SETINFO lib-ver", NAME_BYTES_MAX),
            ("HELLO 3 SETNAME", NAME_BYTES_MAX),
            ("CONFIG GET", SEARCH_BYTES_MAX - "GET".len()),
        ] {
            assert_eq!(check(command, &[text(max)]), Ok(()), "{command}");
            assert!(check(command, &[text(max + 1)]).is_err(), "{command}");
        }
        for command in ["COMMAND DOCS", "COMMAND INFO", "CLIENT TRACKING"] {
            assert_eq!(check(command, &vec![text(1); ARGUMENTS_MAX - 2]), Ok(()), "{command}");
            assert!(check(command, &vec![text(1); ARGUMENTS_MAX - 1]).is_err(), "{command}");
        }
        let long = text(CHANNEL_BYTES_MAX + 1);
        assert_eq!(check("PUBLISH", &[text(1), long.clone()]), Ok(()));
        let line = "ERR 'publish' takes at most 65536 bytes in a channel name";
        assert_eq!(check("PUBLISH", &[long, text(1)]), Err(Reply::Error(line.into())));
    }
}
