//! The effects of a new replica on its source, checked before the importer attaches.

use anyhow::{Result, ensure};
use kontiki_terminal::progress::notice;

use crate::redis::connection::Info;

/// Advice for a source whose backlog was too small.
pub(super) const BACKLOG_HINT: &str = "hint: the backlog counts against the source's maxmemory, so \
    raise repl-backlog-size only within its free memory; see docs/guide/switch-from-redis.md";

const MIB: u64 = 1 << 20;

/// Warns of the side effects on the source with this `INFO`.
///
/// # Errors
/// The backlog that the source would create displaces more than a tenth of its `maxmemory`.
pub(super) fn check(info: &Info) -> Result<()> {
    let number = |name| info.number(name).unwrap_or(0);
    let (maxmemory, backlog) = (number("maxmemory"), number("repl_backlog_size"));
    let free = maxmemory.saturating_sub(number("used_memory"));
    // The first replica starts the backlog. An active one grows with or without the importer.
    if maxmemory > 0 && info.get("repl_backlog_active") == Some("0") && backlog > free {
        let problem = format!(
            "the source's replication backlog will grow to {} MiB, but only {} MiB of its maxmemory \
             are free, so it would evict keys or reject writes\nhint: lower it on the source with \
             CONFIG SET repl-backlog-size {}kb, or raise its maxmemory",
            backlog.div_ceil(MIB),
            free / MIB,
            (free / 4).max(MIB.min(backlog / 4)) >> 10
        );
        ensure!(backlog - free <= maxmemory / 10, problem);
        notice(format_args!("warning: {problem}"));
    }
    let has_replicas =
        number("connected_slaves") > 0 || info.get("min_slaves_good_slaves").is_some();
    if has_replicas && info.get("role") == Some("master") {
        notice(format_args!(
            "warning: the source's WAIT and min-replicas-to-write count the importer as a replica, \
             although no failover can promote it\nhint: if you rely on them, follow one of its \
             replicas instead"
        ));
    }
    Ok(())
}
