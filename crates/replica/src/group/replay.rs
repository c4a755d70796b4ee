//! A replica's progress through its log while its node starts.
//!
//! Counting entries does not tell whether a replica has caught up, since one entry can take seconds
//! to apply. So catch-up runs in rounds, as for a new server in the Raft thesis (§4.2.1). Each round's
//! target is the end of the log at its start, and the first short round is the last.

use std::time::Duration;

use kontiki_types::{Index, Instant};

/// The longest round after which a replica counts as caught up. The health verdict allows the same.
const ROUND_MAX: Duration = Duration::from_secs(1);

/// The catch-up rounds of one replica.
#[derive(Debug)]
pub(super) struct Replay {
    /// The index that ends the current round.
    target: Index,
    /// The start of the current round, if the end of the leader's log was known by then.
    started_at: Option<Instant>,
    /// The target of the first such round, which covers all that the replica had missed.
    backlog_end: Option<Index>,
    /// The applied index at the last poll.
    applied: Index,
    is_done: bool,
}

impl Replay {
    pub(super) fn new(applied: Index, last: Index) -> Self {
        Self { target: last, started_at: None, backlog_end: None, applied, is_done: false }
    }

    pub(super) fn is_done(&self) -> bool {
        self.is_done
    }

    /// Returns whether the current round still has entries to apply.
    pub(super) fn is_pending(&self, applied: Index) -> bool {
        !self.is_done && applied < self.target
    }

    /// Ends a round that has reached its target. `end` is the last index that is known to exist.
    /// Returns whether the replica has applied more of its backlog since the last poll.
    pub(super) fn poll(
        &mut self,
        now: Instant,
        applied: Index,
        end: Index,
        has_leader: bool,
    ) -> bool {
        let before = std::mem::replace(&mut self.applied, applied);
        // A new leader may have truncated the log.
        self.target = self.target.min(end);
        self.backlog_end = self.backlog_end.map(|index| index.min(end));
        if !self.is_done && applied >= self.target && has_leader {
            let was_short = self.started_at.is_some_and(|at| now.since(at) <= ROUND_MAX);
            self.is_done = was_short || applied >= end;
            (self.target, self.started_at) = (end, Some(now));
            self.backlog_end.get_or_insert(end);
        }
        before < applied && self.backlog_end.is_none_or(|index| before < index)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn poll(replay: &mut Replay, millis: u64, applied: u64, end: u64) -> (bool, bool) {
        let now = Instant(0) + Duration::from_millis(millis);
        (replay.poll(now, Index(applied), Index(end), true), replay.is_done())
    }

    #[test]
    fn first_short_round_is_the_last() {
        let replay = &mut Replay::new(Index(0), Index(10));
        // The replica's own log, then what it has missed.
        assert_eq!(poll(replay, 100, 9, 20), (true, false));
        assert_eq!(poll(replay, 200, 10, 20), (true, false));
        assert_eq!(poll(replay, 300, 10, 21), (false, false));
        assert_eq!(poll(replay, 5000, 20, 30), (true, false));
        // Entries that have arrived since are no backlog.
        assert_eq!(poll(replay, 7000, 30, 33), (false, false));
        assert!(replay.is_pending(Index(30)));
        assert_eq!(poll(replay, 7500, 33, 35), (false, true));
        assert!(!replay.is_pending(Index(33)));
    }

    #[test]
    fn truncated_entries_are_not_awaited() {
        assert_eq!(poll(&mut Replay::new(Index(0), Index(10)), 0, 7, 7), (true, true));
    }

    #[test]
    fn replica_without_a_leader_is_not_done() {
        let mut replay = Replay::new(Index(10), Index(10));
        replay.poll(Instant(0), Index(10), Index(10), false);
        assert!(!replay.is_done());
    }
}
