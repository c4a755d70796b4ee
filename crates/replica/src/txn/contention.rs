//! The gateway's choice of a [`Coordination`], from the conflicts of the coordinators on its node.
//!
//! Coordinators on different nodes scale until their batches collide, since one shared key aborts a
//! whole batch. The gateway then backs off exponentially. Meanwhile it sends writes to their lowest
//! group, or splits runs if it has enough connections to fill the additional rounds.

use std::time::Duration;

use kontiki_routing::Coordination;
use kontiki_types::Instant;

/// The number of local requests in flight from which a gateway is busy, for `BUSY_FOR`.
const BUSY_REQUESTS: usize = 96;
const BUSY_FOR: Duration = Duration::from_millis(250);

/// The score at which a gateway backs off. A conflict adds one, and a commit subtracts two.
const SCORE_MAX: u8 = 4;

const BACKOFF_MIN: Duration = Duration::from_secs(2);
const BACKOFF_MAX: Duration = Duration::from_secs(32);

/// A node's recent conflicts and load.
#[derive(Debug)]
pub(crate) struct Contention {
    /// Whether this node has every group. More coordinators would then only add to its entries.
    pub(crate) has_all_groups: bool,
    /// Whether a small cluster acts like a large one, for tests.
    pub(crate) is_eager: bool,
    busy_until: Instant,
    score: u8,
    backoff: Duration,
    backoff_until: Instant,
}

impl Default for Contention {
    fn default() -> Self {
        Self {
            has_all_groups: false,
            is_eager: false,
            busy_until: Instant(0),
            score: 0,
            backoff: BACKOFF_MIN,
            backoff_until: Instant(0),
        }
    }
}

impl Contention {
    pub(crate) fn coordination(&self, now: Instant) -> Coordination {
        match (now < self.backoff_until, now < self.busy_until) {
            _ if self.has_all_groups && !self.is_eager => Coordination::LowestGroup,
            (false, _) => Coordination::Gateway,
            (true, false) => Coordination::LowestGroup,
            (true, true) => Coordination::SplitRuns,
        }
    }

    /// Records the number of local clients' requests in flight.
    pub(crate) fn record_load(&mut self, requests: usize, now: Instant) {
        if requests >= if self.is_eager { 3 } else { BUSY_REQUESTS } {
            self.busy_until = now + BUSY_FOR;
        }
    }

    /// Records that a cross-group batch has committed without taking locks first.
    pub(crate) fn record_commit(&mut self, now: Instant) {
        // During a backoff, the lowest group has no rivals.
        if now >= self.backoff_until {
            self.score = self.score.saturating_sub(2);
            if self.score == 0 {
                self.backoff = BACKOFF_MIN;
            }
        }
    }

    /// Records that such a batch has failed validation. Returns whether that starts a backoff.
    pub(crate) fn record_conflict(&mut self, now: Instant) -> bool {
        if now < self.backoff_until {
            return false;
        }
        // A busy gateway's batches are too large to lose several.
        self.score = if now < self.busy_until { SCORE_MAX } else { SCORE_MAX.min(self.score + 1) };
        if self.score == SCORE_MAX {
            self.backoff_until = now + self.backoff;
            self.backoff = BACKOFF_MAX.min(self.backoff * 4);
        }
        self.score == SCORE_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Instant = Instant(1);

    #[test]
    fn occasional_conflicts_keep_the_local_coordinator() {
        let mut contention = Contention::default();
        for _ in 0..100 {
            contention.record_conflict(NOW);
            contention.record_commit(NOW);
        }
        assert_eq!(contention.coordination(NOW), Coordination::Gateway);
    }

    #[test]
    fn hot_key_backs_off_exponentially() {
        let (mut contention, mut now) = (Contention::default(), NOW);
        (1..SCORE_MAX).for_each(|_| assert!(!contention.record_conflict(now)));
        for seconds in [2, 8, 32, 32] {
            assert!(contention.record_conflict(now));
            contention.record_commit(now);
            now = now + Duration::from_secs(seconds);
            assert_eq!(contention.coordination(Instant(now.0 - 1)), Coordination::LowestGroup);
            assert_eq!(contention.coordination(now), Coordination::Gateway);
        }
    }

    #[test]
    fn runs_are_split_only_while_the_gateway_is_busy() {
        let mut contention = Contention::default();
        contention.record_load(BUSY_REQUESTS, NOW);
        assert_eq!(contention.coordination(NOW), Coordination::Gateway);
        contention.record_conflict(NOW);
        assert_eq!(contention.coordination(NOW), Coordination::SplitRuns);
        assert_eq!(contention.coordination(NOW + BUSY_FOR), Coordination::LowestGroup);
    }
}
