//! Advice for users of `redis.conf`: the settings to write instead of its directives.

use std::collections::BTreeMap;

use super::ConfigError;
use super::keys::{Config, keys};
use super::value::Value;

/// The directives whose values carry over, each with its setting.
const EQUIVALENTS: [(&str, &str); 10] = [
    ("port", "port"),
    ("maxmemory", "maxmemory"),
    ("maxmemory-policy", "maxmemory-policy"),
    ("maxclients", "maxclients"),
    ("timeout", "timeout"),
    ("notify-keyspace-events", "notify-keyspace-events"),
    ("io-threads", "io-threads"),
    ("tls-cert-file", "tls-certificate"),
    ("tls-key-file", "tls-key"),
    ("tls-ca-cert-file", "tls-authority"),
];

/// Returns what to do instead of a common directive of Redis.
pub(crate) fn advice(directive: &str) -> Option<String> {
    let text = match directive {
        "bind" => "set `listen` to one HOST:PORT; the default is loopback",
        "tls-port" => "set `tls-listen` to HOST:PORT",
        "tls-auth-clients" => "set `tls-client-certificates` to off, optional or required",
        "requirepass" => "set `requirepass` to the same password",
        "protected-mode" => "other hosts need `requirepass`, unless `insecure` is set",
        "user" | "aclfile" => "run ACL SETUSER once; users are stored with the data",
        "rename-command" => {
            "give clients a user without the command: ACL SETUSER app on >PASSWORD ~* &* +@all -flushall"
        }
        "dir" => "set `dir` to a directory of its own",
        "dbfilename" => "load that file with `kontiki import FILE`",
        "save" | "appendonly" | "appendfsync" => "omit it; every write is synced to disk",
        "daemonize" | "supervised" | "pidfile" | "logfile" => {
            "omit it; a node runs in the foreground, and logs to stderr"
        }
        "loglevel" => "set `log-level` to error, warn, info, debug or trace",
        "databases" => "omit it; there are 16 databases",
        "replicaof" | "slaveof" | "masterauth" => {
            "nodes replicate by `cluster-size` or `join`; to copy a Redis, run `kontiki import --follow`"
        }
        "cluster-enabled" => "set `groups` to shard the store",
        "include" => "copy that file's settings into this one",
        _ => return equivalent(directive).map(|setting| format!("set `{setting}`")),
    };
    Some(text.to_owned())
}

fn equivalent(directive: &str) -> Option<&'static str> {
    EQUIVALENTS.iter().find(|(name, _)| *name == directive).map(|(_, setting)| *setting)
}

/// Returns an error with the translation of `text`, if it is in the format of `redis.conf`.
pub(super) fn diagnose(name: &str, text: &str) -> Option<ConfigError> {
    let lines = text.lines().map(str::trim).filter(|it| !it.is_empty() && !it.starts_with('#'));
    // As in Redis, the last occurrence wins.
    let directives: BTreeMap<_, _> = lines.map(parse_directive).collect::<Option<_>>()?;
    let (mut settings, mut notes, mut others) = (Vec::new(), Vec::new(), Vec::new());
    for (directive, value) in &directives {
        match (translate(directive, value), advice(directive)) {
            (Some(line), _) => settings.push(line),
            (None, Some(advice)) => notes.push(format!("# {directive}: {advice}")),
            (None, None) => others.push(directive.as_str()),
        }
    }
    if settings.is_empty() && notes.is_empty() && !name.ends_with(".conf") {
        return None;
    }
    if !others.is_empty() {
        notes.push(format!("# not translated: {}", others.join(", ")));
    }
    let error = ConfigError::new(name, "is in the format of redis.conf, but Kontiki reads TOML");
    Some(error.hint(format!(
        "write this instead (`kontiki config --defaults` lists all settings):\n{}",
        [settings, notes].concat().join("\n")
    )))
}

fn parse_directive(line: &str) -> Option<(String, &str)> {
    let (name, value) = line.split_once(char::is_whitespace)?;
    let value = value.trim_start();
    let is_toml = name.contains('=') || value.starts_with('=');
    (!is_toml).then(|| (name.to_ascii_lowercase(), value.trim_matches(['"', '\''])))
}

/// Returns a directive's line of TOML, if it has an equivalent that accepts the value.
fn translate(directive: &str, value: &str) -> Option<String> {
    let setting = equivalent(directive)?;
    let (key, mut config) = (keys().find(|key| key.name == setting)?, Config::default());
    (key.set)(&mut config, &Value::Untyped(value.to_owned())).ok()?;
    Some(format!("{setting} = {}", (key.show)(&config)?))
}
