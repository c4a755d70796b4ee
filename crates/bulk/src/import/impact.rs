//! The effects of a new replica on its source, checked before the importer attaches.

use anyhow::{Result, anyhow, ensure};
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
    if let Some((bytes, problem)) = backlog_shortfall(info) {
        ensure!(bytes <= info.number("maxmemory")? / 10, problem);
        notice(format_args!("warning: {problem}"));
    }
    if info.get("min_slaves_good_slaves").is_some() && info.get("role") == Some("master") {
        notice(format_args!(
            "warning: the source's min-replicas-to-write counts the importer as a replica, \
             although no failover can promote it\nhint: if you rely on it, follow one of the \
             source's replicas instead"
        ));
    }
    Ok(())
}

/// Fails if a snapshot could cost the source with this `INFO` any key. Even `rdb-only` makes it
/// start a backlog.
pub(super) fn ensure_room_for_backlog(info: &Info) -> Result<()> {
    backlog_shortfall(info).map_or(Ok(()), |(_, problem)| Err(anyhow!(problem)))
}

/// Returns the bytes that the source lacks for a new backlog, and an explanation.
fn backlog_shortfall(info: &Info) -> Option<(u64, String)> {
    let number = |name| info.number(name).unwrap_or(0);
    let (maxmemory, backlog) = (number("maxmemory"), number("repl_backlog_size"));
    let free = maxmemory.saturating_sub(number("used_memory"));
    // The first replica starts the backlog. An active one grows with or without the importer.
    (maxmemory > 0 && info.get("repl_backlog_active") == Some("0") && backlog > free).then(|| {
        let problem = format!(
            "the source's replication backlog would grow to {} MiB, but only {} MiB of its maxmemory \
             are free, so it would evict keys or reject writes\nhint: lower it on the source with \
             CONFIG SET repl-backlog-size {}kb, or raise its maxmemory",
            backlog.div_ceil(MIB),
            free / MIB,
            (free / 4).max(MIB.min(backlog / 4)) >> 10
        );
        (backlog - free, problem)
    })
}
