//! Table entries of the server administration commands, which the node handles itself.

use crate::command::framework::entry::{Category, Entry, Flag, Group};

pub(crate) const COMMANDS: &[&Entry] = &[
    &BGREWRITEAOF,
    &BGSAVE,
    &COMMAND,
    &CONFIG,
    &INFO,
    &LASTSAVE,
    &LATENCY,
    &MODULE,
    &MONITOR,
    &REPLCONF,
    &ROLE,
    &SAVE,
    &SENTINEL,
    &SHUTDOWN,
    &SLOWLOG,
    &SYNC,
    &TIME,
];

const BGREWRITEAOF: Entry = Entry::new("bgrewriteaof", 1, Group::Server, "1.0.0")
    .flags(&[Flag::Admin, Flag::Noscript, Flag::NoAsyncLoading])
    .doc("O(1)", "No-op: nodes compact their logs automatically.")
    .differs("No-op.");

const BGSAVE: Entry = Entry::new("bgsave", -1, Group::Server, "1.0.0")
    .flags(&[Flag::Admin, Flag::Noscript, Flag::NoAsyncLoading])
    .syntax("[SCHEDULE]")
    .doc("O(1)", "No-op: acknowledged writes are already on disk.")
    .differs("No-op.");

const COMMAND: Entry = Entry::new("command", -1, Group::Server, "2.8.13")
    .flags(&[Flag::Loading, Flag::Stale])
    .categories(&[Category::Connection])
    .tips(&["nondeterministic_output_order"])
    .doc("O(N) in the number of commands", "Returns the metadata of all commands.")
    .subcommands(&[
        Entry::new("command|count", 2, Group::Server, "2.8.13")
            .flags(&[Flag::Loading, Flag::Stale])
            .categories(&[Category::Connection])
            .doc("O(1)", "Returns the number of commands."),
        Entry::new("command|docs", -2, Group::Server, "7.0.0")
            .flags(&[Flag::Loading, Flag::Stale])
            .categories(&[Category::Connection])
            .tips(&["nondeterministic_output_order"])
            .syntax("[command-name...]")
            .doc("O(N) in the number of commands", "Returns the documentation of commands."),
        Entry::new("command|getkeys", -3, Group::Server, "2.8.13")
            .flags(&[Flag::Loading, Flag::Stale])
            .categories(&[Category::Connection])
            .syntax("command [arg...]")
            .doc("O(N) in the number of arguments", "Returns the keys in a command's arguments."),
        Entry::new("command|getkeysandflags", -3, Group::Server, "7.0.0")
            .flags(&[Flag::Loading, Flag::Stale])
            .categories(&[Category::Connection])
            .syntax("command [arg...]")
            .doc(
                "O(N) in the number of arguments",
                "Returns the keys in a command's arguments, with their access flags.",
            ),
        Entry::new("command|help", 2, Group::Server, "5.0.0")
            .flags(&[Flag::Loading, Flag::Stale])
            .categories(&[Category::Connection])
            .doc("O(1)", "Lists the subcommands of COMMAND."),
        Entry::new("command|info", -2, Group::Server, "2.8.13")
            .flags(&[Flag::Loading, Flag::Stale])
            .categories(&[Category::Connection])
            .tips(&["nondeterministic_output_order"])
            .syntax("[command-name...]")
            .doc("O(N) in the number of commands", "Returns the metadata of commands."),
        Entry::new("command|list", -2, Group::Server, "7.0.0")
            .flags(&[Flag::Loading, Flag::Stale])
            .categories(&[Category::Connection])
            .tips(&["nondeterministic_output_order"])
            .syntax("[FILTERBY (filterby:MODULE module-name|ACLCAT category|PATTERN pattern)]")
            .doc("O(N) in the number of commands", "Lists command names."),
    ]);

const CONFIG: Entry = Entry::new("config", -2, Group::Server, "2.0.0")
    .doc("by subcommand", "Reads and changes settings.")
    .subcommands(&[
        Entry::new("config|get", -3, Group::Server, "2.0.0")
            .flags(&[Flag::Admin, Flag::Noscript, Flag::Loading, Flag::Stale])
            .syntax("parameter...")
            .doc(
                "O(N) in the number of settings",
                "Returns the settings that match glob patterns.",
            ),
        Entry::new("config|help", 2, Group::Server, "5.0.0")
            .flags(&[Flag::Loading, Flag::Stale])
            .doc("O(1)", "Lists the subcommands of CONFIG."),
        Entry::new("config|resetstat", 2, Group::Server, "2.0.0")
            .flags(&[Flag::Admin, Flag::Noscript, Flag::Loading, Flag::Stale])
            .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
            .doc("O(1)", "Resets the node's statistics."),
        Entry::new("config|rewrite", 2, Group::Server, "2.8.0")
            .flags(&[Flag::Admin, Flag::Noscript, Flag::Loading, Flag::Stale])
            .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
            .doc("O(1)", "Rejected: the configuration file is never rewritten.")
            .differs("Rejected."),
        Entry::new("config|set", -4, Group::Server, "2.0.0")
            .flags(&[Flag::Admin, Flag::Noscript, Flag::Loading, Flag::Stale])
            .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
            .syntax("(parameter_value:parameter value)...")
            .doc("O(N) in the number of settings given", "Changes settings at runtime.")
            .differs("Only [some settings](../guide/redis.md#config-set) can be changed."),
    ]);

const INFO: Entry = Entry::new("info", -1, Group::Server, "1.0.0")
    .flags(&[Flag::Loading, Flag::Stale])
    .categories(&[Category::Dangerous])
    .tips(&["nondeterministic_output", "request_policy:all_shards", "response_policy:special"])
    .syntax("[section...]")
    .doc("O(1)", "Returns the node's status and statistics.");

const LASTSAVE: Entry = Entry::new("lastsave", 1, Group::Server, "1.0.0")
    .flags(&[Flag::Loading, Flag::Stale, Flag::Fast])
    .categories(&[Category::Admin, Category::Dangerous])
    .tips(&["nondeterministic_output"])
    .doc("O(1)", "Returns the current time, because acknowledged writes are already on disk.")
    .differs("Returns the current time.");

const LATENCY: Entry = Entry::new("latency", -2, Group::Server, "2.8.13")
    .doc("by subcommand", "Reports latency spikes and command latencies.")
    .subcommands(&[
        Entry::new("latency|doctor", 2, Group::Server, "2.8.13")
            .flags(&[Flag::Admin, Flag::Noscript, Flag::Loading, Flag::Stale])
            .tips(&[
                "nondeterministic_output",
                "request_policy:all_nodes",
                "response_policy:special",
            ])
            .doc(
                "O(N) in the number of samples",
                "Returns a readable report on the recorded latency spikes.",
            ),
        Entry::new("latency|graph", 3, Group::Server, "2.8.13")
            .flags(&[Flag::Admin, Flag::Noscript, Flag::Loading, Flag::Stale])
            .tips(&[
                "nondeterministic_output",
                "request_policy:all_nodes",
                "response_policy:special",
            ])
            .syntax("event")
            .doc(
                "O(N) in the number of samples",
                "Draws an event's latency spikes as an ASCII graph.",
            ),
        Entry::new("latency|help", 2, Group::Server, "2.8.13")
            .flags(&[Flag::Loading, Flag::Stale])
            .doc("O(1)", "Lists the subcommands of LATENCY."),
        Entry::new("latency|histogram", -2, Group::Server, "7.0.0")
            .flags(&[Flag::Admin, Flag::Noscript, Flag::Loading, Flag::Stale])
            .tips(&[
                "nondeterministic_output",
                "request_policy:all_nodes",
                "response_policy:special",
            ])
            .syntax("[command...]")
            .doc("O(N) in the number of commands", "Returns latency histograms of commands."),
        Entry::new("latency|history", 3, Group::Server, "2.8.13")
            .flags(&[Flag::Admin, Flag::Noscript, Flag::Loading, Flag::Stale])
            .tips(&[
                "nondeterministic_output",
                "request_policy:all_nodes",
                "response_policy:special",
            ])
            .syntax("event")
            .doc("O(1)", "Returns an event's recorded latency spikes."),
        Entry::new("latency|latest", 2, Group::Server, "2.8.13")
            .flags(&[Flag::Admin, Flag::Noscript, Flag::Loading, Flag::Stale])
            .tips(&[
                "nondeterministic_output",
                "request_policy:all_nodes",
                "response_policy:special",
            ])
            .doc("O(1)", "Returns the latest latency spike of each event."),
        Entry::new("latency|reset", -2, Group::Server, "2.8.13")
            .flags(&[Flag::Admin, Flag::Noscript, Flag::Loading, Flag::Stale])
            .syntax("[event...]")
            .tips(&["request_policy:all_nodes", "response_policy:agg_sum"])
            .doc("O(1)", "Clears the recorded latency spikes."),
    ]);

const MODULE: Entry = Entry::new("module", -2, Group::Server, "4.0.0")
    .doc("by subcommand", "Lists modules.")
    .subcommands(&[
        Entry::new("module|help", 2, Group::Server, "5.0.0")
            .flags(&[Flag::Loading, Flag::Stale])
            .doc("O(1)", "Lists the subcommands of MODULE."),
        Entry::new("module|list", 2, Group::Server, "4.0.0")
            .flags(&[Flag::Admin, Flag::Noscript])
            .tips(&["nondeterministic_output_order"])
            .doc("O(1)", "Returns an empty list: modules are not supported.")
            .differs("Always empty."),
    ]);

const MONITOR: Entry = Entry::new("monitor", 1, Group::Server, "1.0.0")
    .flags(&[Flag::Admin, Flag::Noscript, Flag::Loading, Flag::Stale])
    .doc("O(1)", "Streams the commands that this node's clients send.")
    .differs("Shows only this node's clients, but the commands of all scripts.");

const REPLCONF: Entry = Entry::new("replconf", -1, Group::Server, "3.0.0")
    .flags(&[Flag::Admin, Flag::Noscript, Flag::Loading, Flag::Stale, Flag::AllowBusy])
    .syntax("[(option_value:option value)...]")
    .doc("O(1)", "Sets the options of a following `SYNC`.")
    .differs("Accepts only `capa` and `rdb-only`, which `redis-cli --rdb` sends.");

const ROLE: Entry = Entry::new("role", 1, Group::Server, "2.8.12")
    .flags(&[Flag::Noscript, Flag::Loading, Flag::Stale, Flag::Fast])
    .categories(&[Category::Admin, Category::Dangerous])
    .doc("O(1)", "Returns `master`, because every node accepts reads and writes.")
    .differs("Always `master`.");

const SAVE: Entry = Entry::new("save", 1, Group::Server, "1.0.0")
    .flags(&[Flag::Admin, Flag::Noscript, Flag::NoAsyncLoading, Flag::NoMulti])
    .doc("O(1)", "No-op: acknowledged writes are already on disk.")
    .differs("No-op.");

const SENTINEL: Entry = Entry::new("sentinel", -2, Group::Server, "2.8.4")
    .doc(
        "by subcommand",
        "Names the node that [Sentinel clients](../guide/redis.md#sentinel) should use.",
    )
    .subcommands(&[
        sentinel_query("sentinel|get-master-addr-by-name", "Returns the master's host and port."),
        Entry::new("sentinel|help", 2, Group::Server, "6.2.0")
            .flags(&[Flag::Loading, Flag::Stale])
            .doc("O(1)", "Lists the subcommands of SENTINEL."),
        sentinel_query("sentinel|master", "Describes the master."),
        Entry::new("sentinel|masters", 2, Group::Server, "2.8.4")
            .flags(&[Flag::Noscript, Flag::Loading, Flag::Stale])
            .categories(&[Category::Connection])
            .doc("O(1)", "Returns a list with the description of the master."),
        sentinel_query("sentinel|replicas", "Returns an empty list: every node accepts writes.")
            .differs("Always empty."),
        sentinel_query("sentinel|sentinels", "Describes the other nodes."),
        sentinel_query("sentinel|slaves", "An alias for SENTINEL REPLICAS.")
            .differs("Always empty."),
    ]);

/// Returns the entry of a `SENTINEL` subcommand that takes the master's name. Applications send
/// these to connect, so they are not in `@admin`, unlike in Redis.
const fn sentinel_query(name: &'static str, summary: &'static str) -> Entry {
    Entry::new(name, 3, Group::Server, "2.8.4")
        .flags(&[Flag::Noscript, Flag::Loading, Flag::Stale])
        .categories(&[Category::Connection])
        .syntax("master-name")
        .doc("O(N) in the number of nodes", summary)
}

const SHUTDOWN: Entry = Entry::new("shutdown", -1, Group::Server, "1.0.0")
    .flags(&[
        Flag::Admin,
        Flag::Noscript,
        Flag::Loading,
        Flag::Stale,
        Flag::NoMulti,
        Flag::AllowBusy,
    ])
    .syntax("[NOSAVE|SAVE] [NOW] [FORCE] [ABORT]")
    .doc("O(1)", "Rejected: send the process a signal instead.")
    .differs("Rejected.");

const SLOWLOG: Entry = Entry::new("slowlog", -2, Group::Server, "2.2.12")
    .doc("by subcommand", "Reads and resets the slow log.")
    .subcommands(&[
        Entry::new("slowlog|get", -2, Group::Server, "2.2.12")
            .flags(&[Flag::Admin, Flag::Loading, Flag::Stale])
            .tips(&["request_policy:all_nodes", "nondeterministic_output"])
            .syntax("[count]")
            .doc("O(1)", "Returns entries of the slow log.")
            .differs("A transaction is logged as a single `EXEC` entry."),
        Entry::new("slowlog|help", 2, Group::Server, "6.2.0")
            .flags(&[Flag::Loading, Flag::Stale])
            .doc("O(1)", "Lists the subcommands of SLOWLOG."),
        Entry::new("slowlog|len", 2, Group::Server, "2.2.12")
            .flags(&[Flag::Admin, Flag::Loading, Flag::Stale])
            .tips(&[
                "request_policy:all_nodes",
                "response_policy:agg_sum",
                "nondeterministic_output",
            ])
            .doc("O(1)", "Returns the length of the slow log."),
        Entry::new("slowlog|reset", 2, Group::Server, "2.2.12")
            .flags(&[Flag::Admin, Flag::Loading, Flag::Stale])
            .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
            .doc("O(1)", "Clears the slow log."),
    ]);

const SYNC: Entry = Entry::new("sync", 1, Group::Server, "1.0.0")
    .flags(&[Flag::Admin, Flag::Noscript, Flag::NoAsyncLoading, Flag::NoMulti])
    .doc("O(N) in the size of the store", "Sends the store as an RDB file, for `redis-cli --rdb`.")
    .differs("No replication stream follows. The user must be allowed to read all keys.");

const TIME: Entry = Entry::new("time", 1, Group::Server, "2.6.0")
    .flags(&[Flag::Loading, Flag::Stale, Flag::Fast])
    .tips(&["nondeterministic_output"])
    .doc("O(1)", "Returns the server's current time.");
