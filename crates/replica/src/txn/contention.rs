//! The gateway's choice of a [`Coordination`], from the conflicts of the coordinators on its node.
//!
//! Coordinators on different nodes scale until try-locks refuse most of their commands. The gateway
//! then backs off exponentially. Meanwhile its writes share the batches of a single coordinator.

use std::time::Duration;

use kontiki_routing::Coordination;
use kontiki_types::Instant;

/// The score at which a gateway backs off. A conflict adds at least one, and a commit subtracts two.
const SCORE_MAX: usize = 4;

/// The number of lost commands that add one more to the score. Large batches are too costly to lose
/// several.
const COMMANDS_PER_POINT: usize = 32;

const BACKOFF_MIN: Duration = Duration::from_secs(2);
const BACKOFF_MAX: Duration = Duration::from_secs(32);

/// A node's recent conflicts.
#[derive(Debug)]
pub(crate) struct Contention {
    /// Whether this node has every group. More coordinators would then only add to its entries.
    pub(crate) has_all_groups: bool,
    /// Whether a small cluster acts like a large one, for tests.
    pub(crate) is_eager: bool,
    score: usize,
    backoff: Duration,
    backoff_until: Instant,
}

impl Default for Contention {
    fn default() -> Self {
        Self {
            has_all_groups: false,
            is_eager: false,
            score: 0,
            backoff: BACKOFF_MIN,
            backoff_until: Instant(0),
        }
    }
}

impl Contention {
    pub(crate) fn coordination(&self, now: Instant) -> Coordination {
        match now < self.backoff_until {
            _ if self.has_all_groups && !self.is_eager => Coordination::LowestGroup,
            false => Coordination::Gateway,
            true => Coordination::FirstGroup,
        }
    }

    /// Records that a cross-group batch has committed most of its commands, without waiting for locks.
    pub(crate) fn record_commit(&mut self, now: Instant) {
        // During a backoff, the first group has no rivals.
        if now >= self.backoff_until {
            self.score = self.score.saturating_sub(2);
            if self.score == 0 {
                self.backoff = BACKOFF_MIN;
            }
        }
    }

    /// Records that such a batch has `lost` most of its commands, to a try-lock or to validation.
    pub(crate) fn record_conflict(&mut self, lost: usize, now: Instant) {
        if now < self.backoff_until {
            return;
        }
        self.score = SCORE_MAX.min(self.score + 1 + lost / COMMANDS_PER_POINT);
        if self.score == SCORE_MAX {
            self.backoff_until = now + self.backoff;
            self.backoff = BACKOFF_MAX.min(self.backoff * 4);
        }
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
            contention.record_conflict(1, NOW);
            contention.record_commit(NOW);
        }
        assert_eq!(contention.coordination(NOW), Coordination::Gateway);
    }

    #[test]
    fn hot_key_backs_off_exponentially() {
        let (mut contention, mut now) = (Contention::default(), NOW);
        (1..SCORE_MAX).for_each(|_| contention.record_conflict(1, now));
        for seconds in [2, 8, 32, 32] {
            assert_eq!(contention.coordination(now), Coordination::Gateway);
            contention.record_conflict(1, now);
            contention.record_commit(now);
            now = now + Duration::from_secs(seconds);
            assert_eq!(contention.coordination(Instant(now.0 - 1)), Coordination::FirstGroup);
        }
    }

    #[test]
    fn large_batch_backs_off_at_once() {
        let mut contention = Contention::default();
        contention.record_conflict(SCORE_MAX * COMMANDS_PER_POINT, NOW);
        assert_eq!(contention.coordination(NOW), Coordination::FirstGroup);
    }
}
