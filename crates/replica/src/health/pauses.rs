//! The pauses of a node's process, as from CPU starvation, swapping or a suspended virtual machine.
//!
//! A pause shows as a late timer. Round-trip times cannot reveal it: they cover only the last round, and
//! rise at both ends of a link.

use std::collections::VecDeque;
use std::time::Duration;

use kontiki_types::Instant;

const WINDOW: Duration = Duration::from_secs(60);

/// The sliding maximum of a timer's delay.
#[derive(Debug, Default)]
pub(crate) struct Pauses {
    /// The end and the length of each pause that no later one exceeds, oldest first.
    peaks: VecDeque<(Instant, Duration)>,
}

impl Pauses {
    /// Records that a timer fired at `now`, and returns the longest delay within the window.
    pub(crate) fn record(&mut self, due: Instant, now: Instant) -> Duration {
        let delay = now.since(due);
        self.peaks.retain(|&(end, peak)| peak > delay && now.since(end) < WINDOW);
        self.peaks.push_back((now, delay));
        self.peaks[0].1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_counts_for_a_minute_after_its_end() {
        let mut pauses = Pauses::default();
        let at = |seconds| Instant::default() + Duration::from_secs(seconds);
        let longest = [(0, 0), (1, 100), (110, 112), (159, 159), (160, 160), (173, 172)]
            .map(|(due, now)| pauses.record(at(due), at(now)).as_secs());
        assert_eq!(longest, [0, 99, 99, 99, 2, 0]);
    }
}
