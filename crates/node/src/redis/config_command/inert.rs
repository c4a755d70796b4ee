//! No-op settings, which tune memory, timers, persistence and replication in Redis. They have no
//! effect here, but programs set them at startup and read them back, so a node stores the values
//! until it exits. The exceptions are those whose value would promise a behaviour.

use std::sync::PoisonError;

use kontiki_session::host::Topology;
use tracing::level_filters::LevelFilter;

use super::setting::{Setting, SettingEffect, ValueType};
use crate::shared::Shared;

/// A setting's name, its default in `redis-server`, and its type.
type Row = (&'static str, &'static str, ValueType);

const SWITCH: ValueType = ValueType::Bool;
const SIZE: ValueType = ValueType::Number(0, i64::MAX);
const COUNT: ValueType = ValueType::Number(0, i32::MAX as i64);
const PERIOD: ValueType = ValueType::Number(1, i32::MAX as i64);

const SETTINGS: &[Row] = &[
    ("active-expire-effort", "1", ValueType::Number(1, 10)),
    ("activedefrag", "no", SWITCH),
    ("activerehashing", "yes", SWITCH),
    ("aof-load-truncated", "yes", SWITCH),
    ("aof-rewrite-incremental-fsync", "yes", SWITCH),
    ("aof-use-rdb-preamble", "yes", SWITCH),
    ("auto-aof-rewrite-min-size", "67108864", ValueType::Memory),
    ("auto-aof-rewrite-percentage", "100", COUNT),
    ("busy-reply-threshold", "5000", SIZE),
    ("crash-log-enabled", "yes", SWITCH),
    ("crash-memcheck-enabled", "yes", SWITCH),
    ("dynamic-hz", "yes", SWITCH),
    ("hash-max-listpack-entries", "512", SIZE),
    ("hash-max-listpack-value", "64", ValueType::Memory),
    ("hll-sparse-max-bytes", "3000", ValueType::Memory),
    ("hz", "10", COUNT),
    ("jemalloc-bg-thread", "yes", SWITCH),
    ("lazyfree-lazy-eviction", "no", SWITCH),
    ("lazyfree-lazy-expire", "no", SWITCH),
    ("lazyfree-lazy-server-del", "no", SWITCH),
    ("lazyfree-lazy-user-del", "no", SWITCH),
    ("lazyfree-lazy-user-flush", "no", SWITCH),
    ("lfu-decay-time", "1", COUNT),
    ("lfu-log-factor", "10", COUNT),
    ("list-compress-depth", "0", COUNT),
    ("list-max-listpack-size", "-2", ValueType::Number(i32::MIN as i64, i32::MAX as i64)),
    ("max-new-connections-per-cycle", "10", PERIOD),
    ("max-new-tls-connections-per-cycle", "1", PERIOD),
    ("maxmemory-eviction-tenacity", "10", ValueType::Number(0, 100)),
    ("maxmemory-samples", "5", PERIOD),
    ("no-appendfsync-on-rewrite", "no", SWITCH),
    ("oom-score-adj", "no", ValueType::Enum("no, yes, relative, absolute")),
    ("rdb-save-incremental-fsync", "yes", SWITCH),
    ("rdbchecksum", "yes", SWITCH),
    ("rdbcompression", "yes", SWITCH),
    ("repl-backlog-size", "1048576", ValueType::Memory),
    ("repl-backlog-ttl", "3600", SIZE),
    ("repl-disable-tcp-nodelay", "no", SWITCH),
    ("repl-diskless-load", "disabled", ValueType::Enum("disabled, on-empty-db, swapdb")),
    ("repl-diskless-sync", "yes", SWITCH),
    ("repl-diskless-sync-delay", "5", COUNT),
    ("repl-ping-replica-period", "10", PERIOD),
    ("repl-timeout", "60", PERIOD),
    ("replica-lazy-flush", "no", SWITCH),
    ("save", "", ValueType::Pairs),
    ("sanitize-dump-payload", "no", ValueType::Enum("no, yes, clients")),
    ("set-max-intset-entries", "512", SIZE),
    ("set-max-listpack-entries", "128", SIZE),
    ("set-max-listpack-value", "64", SIZE),
    ("stop-writes-on-bgsave-error", "yes", SWITCH),
    ("stream-node-max-bytes", "4096", ValueType::Memory),
    ("stream-node-max-entries", "100", SIZE),
    ("zset-max-listpack-entries", "128", SIZE),
    ("zset-max-listpack-value", "64", ValueType::Memory),
];

/// The settings whose default describes the node's behaviour, and which therefore keep reporting it.
const FIXED: &[&str] =
    &["busy-reply-threshold", "lfu-decay-time", "lfu-log-factor", "oom-score-adj", "save"];

/// Legacy names, each with its current name.
const ALIASES: &[(&str, &str)] = &[
    ("hash-max-ziplist-entries", "hash-max-listpack-entries"),
    ("hash-max-ziplist-value", "hash-max-listpack-value"),
    ("list-max-ziplist-size", "list-max-listpack-size"),
    ("lua-time-limit", "busy-reply-threshold"),
    ("repl-ping-slave-period", "repl-ping-replica-period"),
    ("slave-lazy-flush", "replica-lazy-flush"),
    ("zset-max-ziplist-entries", "zset-max-listpack-entries"),
    ("zset-max-ziplist-value", "zset-max-listpack-value"),
];

/// Returns all no-op settings, including aliases.
pub(super) fn settings(node: &Shared) -> Vec<Setting> {
    let values = node.noop_settings.lock().unwrap_or_else(PoisonError::into_inner);
    let current = SETTINGS.iter().map(|row| (row.0, row));
    let aliases = ALIASES.iter().filter_map(|(alias, name)| {
        Some((*alias, SETTINGS.iter().find(|(canonical, ..)| canonical == name)?))
    });
    let setting = |(name, &(canonical, value, form)): (&'static str, &Row)| {
        let value = values.get(canonical).map_or(value, String::as_str).to_owned();
        let effect = if FIXED.contains(&canonical) {
            SettingEffect::Ignored
        } else {
            SettingEffect::Stored(canonical)
        };
        Setting { name, value, value_type: form, effect }
    };
    let mut all: Vec<Setting> = current.chain(aliases).map(setting).collect();
    // Every write reaches this many other replicas before it is acknowledged.
    let replicas = ValueType::Number(0, node.replicas_in_quorum() as i64);
    for name in ["min-replicas-to-write", "min-slaves-to-write"] {
        let effect = SettingEffect::Stored("min-replicas-to-write");
        let value = values.get("min-replicas-to-write").map_or("0", String::as_str).to_owned();
        all.push(Setting { name, value, value_type: replicas, effect });
    }
    all.push(log_level());
    all
}

/// Returns `loglevel`, as the Redis level closest to the node's `log-level`.
fn log_level() -> Setting {
    let value = match LevelFilter::current() {
        LevelFilter::TRACE => "debug",
        LevelFilter::DEBUG => "verbose",
        LevelFilter::INFO => "notice",
        _ => "warning",
    };
    let value_type = ValueType::Enum("debug, verbose, notice, warning, nothing");
    Setting {
        name: "loglevel",
        value: value.to_owned(),
        value_type,
        effect: SettingEffect::Ignored,
    }
}
