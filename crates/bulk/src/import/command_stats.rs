//! The commands that a source's clients use, according to its `INFO commandstats`.

use kontiki_commands::table;

use crate::redis::connection::Info;

/// Administrative, diagnostic and replication commands, with their subcommands. No application
/// depends on those that Kontiki lacks.
const ADMINISTRATIVE: [&str; 24] = [
    "acl",
    "client|capa",
    "client|import-source",
    "cluster",
    "commandlog",
    "config",
    "debug",
    "failover",
    "host:",
    "hotkeys",
    "latency",
    "lolwut",
    "memory",
    "module",
    "post",
    "psync",
    "replicaof",
    "restore-asking",
    "script|debug",
    "script|show",
    "shutdown",
    "slaveof",
    "slowlog",
    "trimslots",
];

/// Returns each command's name, and the number of its calls that did not fail.
fn calls(stats: &Info) -> impl Iterator<Item = (&str, u64)> {
    stats.fields().filter_map(|(name, counters)| {
        let counter = |name| counters.split(',').find_map(|it| it.strip_prefix(name)?.parse().ok());
        let calls: u64 = counter("calls=")?;
        let succeeded = calls.saturating_sub(counter("failed_calls=").unwrap_or(0));
        Some((name.strip_prefix("cmdstat_")?, succeeded))
    })
}

/// Returns the table's entry. Redis may count subcommands that are mere arguments to Kontiki.
fn entry(name: &str) -> Option<&'static table::Entry> {
    let command = table::lookup(container(name).as_bytes())?;
    if command.subcommands.is_empty() { Some(command) } else { table::lookup_full(name.as_bytes()) }
}

fn container(name: &str) -> &str {
    name.split('|').next().unwrap_or(name)
}

fn is_unsupported(name: &str) -> bool {
    entry(name).is_none()
        && !name.ends_with("|help")
        && !ADMINISTRATIVE.iter().any(|it| [name, container(name)].contains(it))
}

/// Returns the sorted names of the application commands that were used, and that Kontiki lacks.
pub(super) fn unsupported(stats: &Info) -> Vec<String> {
    let used = calls(stats).filter(|(name, calls)| *calls > 0 && is_unsupported(name));
    let mut names: Vec<_> = used.map(|(name, _)| name.to_uppercase().replace('|', " ")).collect();
    names.sort();
    names
}

/// Returns the number of calls that may have changed data, or `None` if there are no statistics.
pub(super) fn write_calls(stats: &Info) -> Option<u64> {
    calls(stats).next()?;
    // A script's calls are counted under their own names.
    let may_write =
        |name| entry(name).map_or_else(|| is_unsupported(name), |it| it.is(table::Flag::Write));
    Some(calls(stats).filter(|(name, _)| may_write(name)).map(|(_, calls)| calls).sum())
}

#[cfg(test)]
mod tests {
    use kontiki_resp::Reply;

    use super::*;

    #[test]
    fn classifies_the_commands_in_use() {
        let used = "get set arset JSON.GET object|newer client|list client|capa cluster|meet psync \
                    replconf sync shutdown memory|stats xinfo|help config";
        let lines = used.split(' ').map(|name| format!("cmdstat_{name}:calls=2,usec=9\r\n"));
        let failed = "cmdstat_xnack:calls=3,usec=9,rejected_calls=1,failed_calls=3\r\n";
        let stats = Info::from(&Reply::Bulk((lines.collect::<String>() + failed).into()));
        assert_eq!(unsupported(&stats), ["ARSET", "JSON.GET", "OBJECT NEWER"]);
        assert_eq!(write_calls(&stats), Some(8));
        assert_eq!(write_calls(&Info::from(&Reply::Null)), None);
    }
}
