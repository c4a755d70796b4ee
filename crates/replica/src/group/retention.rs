//! Log retention: when a group's state is persisted, and how far its log is truncated.

use std::time::Duration;

use kontiki_types::{Index, Instant, LogId};

use super::Group;

/// Divisor of the log retention budget. A follower retains one part. The state engine is persisted
/// when it is more than one part behind. A truncation that would free less than a quarter of a part
/// is deferred.
pub(crate) const LOG_PARTS: u64 = 4;

/// Time after which an unfinished request to persist the state is repeated, as happens on a full
/// disk.
const PERSIST_TIMEOUT: Duration = Duration::from_secs(10);

/// A group's share of the node's log.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LogRetention {
    /// The log that a leader retains for lagging followers. A full disk does not reduce it: their
    /// disks are probably full too, and have no room for a snapshot.
    pub(crate) bytes: u64,
    /// The smaller budget for all other purposes, while the disk is full.
    pub(crate) full_disk_bytes: Option<u64>,
}

/// The state that determines how far a group's log may be truncated.
#[derive(Debug)]
pub(super) struct Retention {
    budget: LogRetention,
    /// The index up to which the state engine is durable.
    pub(super) persisted: Index,
    /// The index and time of the last request to persist the state engine.
    persist_requested: Option<(Index, Instant)>,
}

impl Retention {
    pub(super) fn new(bytes: u64, persisted: Index) -> Self {
        let budget = LogRetention { bytes, full_disk_bytes: None };
        Self { budget, persisted, persist_requested: None }
    }
}

impl Group {
    /// Records that the state engine is durable up to `applied`. Earlier entries are retained only
    /// for followers, and only within the retention limit.
    pub(crate) fn engine_persisted(&mut self, applied: LogId) {
        self.retention.persisted = self.retention.persisted.max(applied.index);
        self.truncate_log();
    }

    pub(crate) fn set_log_retention(&mut self, retention: LogRetention) {
        self.retention.budget = retention;
    }

    /// Returns the bytes of log that a restart would replay, assuming that a recent request to
    /// persist succeeds.
    pub(crate) fn unpersisted_bytes(&self, now: Instant) -> u64 {
        let request =
            self.retention.persist_requested.filter(|(_, at)| now.since(*at) < PERSIST_TIMEOUT);
        let persisted = request
            .map_or(self.retention.persisted, |(upto, _)| upto.max(self.retention.persisted));
        self.raft.log_bytes_after(persisted)
    }

    /// Records a request to persist the applied state.
    pub(crate) fn record_persist_request(&mut self, now: Instant) {
        self.retention.persist_requested = Some((self.state.applied.index, now));
    }

    /// Truncates the log prefix that is persisted in the state engine, and that all followers have
    /// or that exceeds the retention limit. Only the leader knows the followers' progress, so a
    /// follower keeps a fixed tail in case it becomes leader. Small truncations are deferred.
    /// Returns whether the log was truncated.
    pub(crate) fn truncate_log(&mut self) -> bool {
        let LogRetention { bytes, full_disk_bytes } = self.retention.budget;
        let tail = full_disk_bytes.unwrap_or(bytes) / LOG_PARTS;
        let replicated = self.raft.matched_by_all().unwrap_or_else(|| {
            let before_tail = self.raft.index_before(tail);
            // A large entry can make the tail much longer than intended.
            let is_too_long = |max| self.raft.log_bytes_after(before_tail) > max;
            if full_disk_bytes.is_some_and(is_too_long) {
                self.retention.persisted
            } else {
                before_tail
            }
        });
        let upto = self.retention.persisted.min(replicated.max(self.raft.index_before(bytes)));
        let dropped = self.raft.log_bytes().saturating_sub(self.raft.log_bytes_after(upto));
        // Each truncation costs a log record of its own.
        let is_worthwhile = dropped > tail / LOG_PARTS;
        if is_worthwhile {
            self.raft.compact(upto);
        }
        is_worthwhile
    }
}
