//! Table entries of the connection commands, which the node handles itself.

use bytes::Bytes;
use kontiki_values::Reply;

use crate::command::framework::entry::{Category, Entry, Flag, Group};
use crate::command::numeric::text::parse_i64;

pub(crate) const COMMANDS: &[&Entry] =
    &[&AUTH, &CLIENT, &ECHO, &HELLO, &PING, &QUIT, &RESET, &SELECT, &WAIT, &WAITAOF];

const AUTH: Entry = Entry::new("auth", -2, Group::Connection, "1.0.0")
    .flags(&[Flag::Noscript, Flag::Loading, Flag::Stale, Flag::Fast, Flag::NoAuth, Flag::AllowBusy])
    .categories(&[Category::Connection])
    .syntax("[username] password")
    .doc("O(1)", "Authenticates the connection.");

const CLIENT: Entry = Entry::new("client", -2, Group::Connection, "2.4.0")
    .doc("by subcommand", "Inspects and manages client connections.")
    .subcommands(&[
        Entry::new("client|caching", 3, Group::Connection, "6.0.0")
            .flags(&[Flag::Noscript, Flag::Loading, Flag::Stale])
            .categories(&[Category::Connection])
            .syntax("mode:YES|NO")
            .doc(
                "O(1)",
                "Sets whether the keys of the next command are tracked for client-side caching.",
            ),
        Entry::new("client|getname", 2, Group::Connection, "2.6.9")
            .flags(&[Flag::Noscript, Flag::Loading, Flag::Stale])
            .categories(&[Category::Connection])
            .doc("O(1)", "Returns this connection's name."),
        Entry::new("client|getredir", 2, Group::Connection, "6.0.0")
            .flags(&[Flag::Noscript, Flag::Loading, Flag::Stale])
            .categories(&[Category::Connection])
            .doc(
                "O(1)",
                "Returns the id of the client that receives this connection's invalidations.",
            ),
        Entry::new("client|help", 2, Group::Connection, "5.0.0")
            .flags(&[Flag::Loading, Flag::Stale])
            .categories(&[Category::Connection])
            .doc("O(1)", "Lists the subcommands of CLIENT."),
        Entry::new("client|id", 2, Group::Connection, "5.0.0")
            .flags(&[Flag::Noscript, Flag::Loading, Flag::Stale])
            .categories(&[Category::Connection])
            .doc("O(1)", "Returns this connection's client id."),
        Entry::new("client|info", 2, Group::Connection, "6.2.0")
            .flags(&[Flag::Noscript, Flag::Loading, Flag::Stale])
            .categories(&[Category::Connection])
            .tips(&["nondeterministic_output"])
            .doc("O(1)", "Returns details of this connection."),
        Entry::new("client|kill", -3, Group::Connection, "2.4.0")
            .flags(&[Flag::Admin, Flag::Noscript, Flag::Loading, Flag::Stale])
            .categories(&[Category::Connection])
            .syntax("filter...")
            .doc(
                "O(N) in the number of connections",
                "Closes the connections that match a filter.",
            ),
        Entry::new("client|list", -2, Group::Connection, "2.4.0")
            .flags(&[Flag::Admin, Flag::Noscript, Flag::Loading, Flag::Stale])
            .categories(&[Category::Connection])
            .tips(&["nondeterministic_output"])
            .syntax("[TYPE client-type] [ID client-id...]")
            .doc(
                "O(N) in the number of connections",
                "Returns details of the open connections.",
            ),
        Entry::new("client|no-evict", 3, Group::Connection, "7.0.0")
            .flags(&[Flag::Admin, Flag::Noscript, Flag::Loading, Flag::Stale])
            .categories(&[Category::Connection])
            .syntax("enabled:ON|OFF")
            .doc(
                "O(1)",
                "Sets this connection's no-evict flag. It has no effect, since clients are never \
                 evicted.",
            )
            .differs("No-op."),
        Entry::new("client|no-touch", 3, Group::Connection, "7.2.0")
            .flags(&[Flag::Noscript, Flag::Loading, Flag::Stale])
            .categories(&[Category::Connection])
            .syntax("enabled:ON|OFF")
            .doc("O(1)", "Sets whether this connection's commands are ignored by LRU and LFU.")
            .differs("Inside `MULTI`, it applies from the end of the transaction."),
        Entry::new("client|pause", -3, Group::Connection, "2.9.50")
            .flags(&[Flag::Admin, Flag::Noscript, Flag::Loading, Flag::Stale])
            .categories(&[Category::Connection])
            .syntax("timeout [mode:WRITE|ALL]")
            .doc("O(1)", "Pauses commands from clients.")
            .differs(
"Commands already in flight continue, as do the clients of unreachable nodes.",
            ),
        Entry::new("client|reply", 3, Group::Connection, "3.2.0")
            .flags(&[Flag::Noscript, Flag::Loading, Flag::Stale])
            .categories(&[Category::Connection])
            .syntax("mode:ON|OFF|SKIP")
            .doc("O(1)", "Enables, disables or skips replies on this connection."),
        Entry::new("client|setinfo", 4, Group::Connection, "7.2.0")
            .flags(&[Flag::Noscript, Flag::Loading, Flag::Stale])
            .categories(&[Category::Connection])
            .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
            .syntax("attribute:LIB-NAME libname|LIB-VER libver")
            .doc("O(1)", "Records the name or version of the client library."),
        Entry::new("client|setname", 3, Group::Connection, "2.6.9")
            .flags(&[Flag::Noscript, Flag::Loading, Flag::Stale])
            .categories(&[Category::Connection])
            .syntax("connection-name")
            .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
            .doc("O(1)", "Sets this connection's name."),
        Entry::new("client|tracking", -3, Group::Connection, "6.0.0")
            .flags(&[Flag::Noscript, Flag::Loading, Flag::Stale])
            .categories(&[Category::Connection])
            .syntax(
                "(status:ON|OFF) [REDIRECT client-id] [PREFIX prefix]... [BCAST] [OPTIN] [OPTOUT] [NOLOOP]",
            )
            .doc("O(1)", "Enables or disables invalidations for client-side caching."),
        Entry::new("client|trackinginfo", 2, Group::Connection, "6.2.0")
            .flags(&[Flag::Noscript, Flag::Loading, Flag::Stale])
            .categories(&[Category::Connection])
            .doc("O(1)", "Returns this connection's tracking settings."),
        Entry::new("client|unblock", -3, Group::Connection, "5.0.0")
            .flags(&[Flag::Admin, Flag::Noscript, Flag::Loading, Flag::Stale])
            .categories(&[Category::Connection])
            .syntax("client-id [unblock_type:TIMEOUT|ERROR]")
            .doc(
                "O(1)",
                "Unblocks a blocked client, as if it had timed out or with an error.",
            ),
        Entry::new("client|unpause", 2, Group::Connection, "6.2.0")
            .flags(&[Flag::Admin, Flag::Noscript, Flag::Loading, Flag::Stale])
            .categories(&[Category::Connection])
            .doc("O(N) in the number of connections", "Resumes paused clients."),
    ]);

const ECHO: Entry = Entry::new("echo", 2, Group::Connection, "1.0.0")
    .flags(&[Flag::Loading, Flag::Stale, Flag::Fast])
    .categories(&[Category::Connection])
    .syntax("message")
    .doc("O(1)", "Returns its argument.");

const HELLO: Entry = Entry::new("hello", -1, Group::Connection, "6.0.0")
    .flags(&[Flag::Noscript, Flag::Loading, Flag::Stale, Flag::Fast, Flag::NoAuth, Flag::AllowBusy])
    .categories(&[Category::Connection])
    .syntax("[arguments:protover# [AUTH username password] [SETNAME clientname]]")
    .doc(
        "O(1)",
        "Selects the RESP version, and optionally authenticates and names the connection.",
    );

const PING: Entry = Entry::new("ping", -1, Group::Connection, "1.0.0")
    .flags(&[Flag::Fast])
    .categories(&[Category::Connection])
    .tips(&["request_policy:all_shards", "response_policy:all_succeeded"])
    .syntax("[message]")
    .doc("O(1)", "Returns PONG, or its argument.");

const QUIT: Entry = Entry::new("quit", -1, Group::Connection, "1.0.0")
    .flags(&[Flag::Noscript, Flag::Loading, Flag::Stale, Flag::Fast, Flag::NoAuth, Flag::AllowBusy])
    .categories(&[Category::Connection])
    .doc("O(1)", "Closes the connection.");

const RESET: Entry = Entry::new("reset", 1, Group::Connection, "6.2.0")
    .flags(&[Flag::Noscript, Flag::Loading, Flag::Stale, Flag::Fast, Flag::NoAuth, Flag::AllowBusy])
    .categories(&[Category::Connection])
    .doc("O(1)", "Resets the connection to its initial state.");

const SELECT: Entry = Entry::new("select", 2, Group::Connection, "1.0.0")
    .flags(&[Flag::Loading, Flag::Stale, Flag::Fast])
    .categories(&[Category::Connection])
    .syntax("index")
    .doc("O(1)", "Selects a database.");

const WAIT: Entry = Entry::new("wait", 3, Group::Generic, "3.0.0")
    .flags(&[Flag::Blocking])
    .categories(&[Category::Blocking, Category::Connection])
    .tips(&["request_policy:all_shards", "response_policy:agg_min"])
    .syntax("numreplicas timeout")
    .doc("O(1)", "Returns the number of replicas that have this connection's writes.")
    .differs("Never blocks, because acknowledged writes are already durable on a majority.");

const WAITAOF: Entry = Entry::new("waitaof", 4, Group::Generic, "7.2.0")
    .flags(&[Flag::Blocking])
    .categories(&[Category::Blocking, Category::Connection])
    .tips(&["request_policy:all_shards", "response_policy:agg_min"])
    .syntax("numlocal# numreplicas timeout")
    .doc(
        "O(1)",
        "Returns the numbers of local and other copies of this connection's writes on disk.",
    )
    .differs("Like `WAIT`, never blocks. The local count is always 1.");

/// Returns the reply to `WAIT` or `WAITAOF`, given that one node and `replicas` others have synced
/// each acknowledged write.
///
/// # Errors
/// The error line for the client.
pub fn wait_reply(args: &[Bytes], replicas: usize) -> Result<Reply, &'static str> {
    let first = parse_i64(&args[1]).ok_or("ERR value is not an integer or out of range")?;
    let mut reply = Reply::Integer(i64::try_from(replicas).unwrap_or(i64::MAX));
    if let [_, _, numreplicas, _] = args {
        if !(0..=1).contains(&first) {
            return Err("ERR value is out of range, value must between 0 and 1");
        }
        if parse_i64(numreplicas).is_none_or(|count| count < 0) {
            return Err("ERR value is out of range, must be positive");
        }
        reply = Reply::Array(vec![Reply::Integer(1), reply]);
    }
    match args.last().and_then(|timeout| parse_i64(timeout)) {
        Some(0..) => Ok(reply),
        Some(_) => Err("ERR timeout is negative"),
        None => Err("ERR timeout is not an integer or out of range"),
    }
}
