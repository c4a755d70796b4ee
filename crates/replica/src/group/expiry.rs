//! Pacing of ticks, the entries by which a leader expires keys and collects the pages of deleted
//! collections.
//!
//! A tick deletes a bounded number of rows, so a backlog takes many. Only one is in flight at a
//! time: a client's write then waits for at most one tick. While a backlog remains, the leader also
//! pauses after each tick for as long as the tick took, which leaves time to other groups and lets
//! followers keep up.

use std::time::Duration;

use kontiki_types::{Index, Instant};

/// The longest pause between two ticks. A tick that was slow for another reason must not delay
/// expiry further.
const PAUSE_MAX: Duration = Duration::from_millis(20);

/// The leader's schedule of ticks.
#[derive(Debug, Default)]
pub(super) struct Ticks {
    /// The tick that is not applied yet, and when it was proposed.
    in_flight: Option<(Index, Instant)>,
    not_before: Instant,
}

impl Ticks {
    /// Returns the earliest time for the next tick.
    pub(super) fn earliest(&self) -> Instant {
        if self.in_flight.is_some() { Instant::MAX } else { self.not_before }
    }

    pub(super) fn proposed(&mut self, now: Instant, index: Index) {
        self.in_flight = Some((index, now));
    }

    pub(super) fn retry_at(&mut self, at: Instant) {
        self.not_before = at;
    }

    /// Notes that the log is applied up to `applied`. Returns whether that includes the tick in
    /// flight.
    pub(super) fn applied(&mut self, now: Instant, applied: Index, has_backlog: bool) -> bool {
        let Some((_, proposed_at)) = self.in_flight.take_if(|(index, _)| *index <= applied) else {
            return false;
        };
        if has_backlog {
            self.not_before = now + now.since(proposed_at).min(PAUSE_MAX);
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(millis: u64) -> Instant {
        Instant(0) + Duration::from_millis(millis)
    }

    #[test]
    fn only_one_tick_is_in_flight() {
        let mut ticks = Ticks::default();
        ticks.proposed(at(0), Index(7));
        assert!(!ticks.applied(at(1), Index(6), true));
        assert_eq!(ticks.earliest(), Instant::MAX);
        assert!(ticks.applied(at(2), Index(8), false));
        assert!(ticks.earliest() <= at(2));
    }

    #[test]
    fn backlog_pauses_are_bounded() {
        let mut ticks = Ticks::default();
        ticks.proposed(at(0), Index(1));
        ticks.applied(at(5), Index(1), true);
        assert_eq!(ticks.earliest(), at(10));
        ticks.proposed(at(10), Index(2));
        ticks.applied(at(1000), Index(2), true);
        assert_eq!(ticks.earliest(), at(1000) + PAUSE_MAX);
    }
}
