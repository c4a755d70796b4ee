//! Per-node clocks, with drift and wall clock offsets.

use std::time::Duration;

use kontiki_types::{Instant, LogTime};

/// The Unix time of a simulation's start, chosen to give plausible dates.
const EPOCH_MS: u64 = 1_800_000_000_000;
const MILLION: i128 = 1_000_000;

/// The monotonic clock and the wall clock of a node.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct NodeClock {
    /// The true time at which the monotonic clock read `shows`.
    at: Instant,
    reading: Instant,
    /// The drift rate since `at`, in parts per million. Positive is fast.
    ppm: i32,
    /// The wall clock's offset from the monotonic clock, in milliseconds.
    offset_ms: i64,
}

impl NodeClock {
    /// Reads the monotonic clock at the true time `now`.
    pub(super) fn monotonic(&self, now: Instant) -> Instant {
        let elapsed = now.since(self.at).as_micros() as i128;
        let elapsed = if self.ppm == 0 {
            elapsed
        } else {
            elapsed * (MILLION + i128::from(self.ppm)) / MILLION
        };
        self.reading + Duration::from_micros(elapsed as u64)
    }

    /// Reads the wall clock at the true time `now`.
    pub(super) fn wall(&self, now: Instant) -> LogTime {
        let millis = EPOCH_MS + self.monotonic(now).0 / 1000;
        LogTime(millis.saturating_add_signed(self.offset_ms))
    }

    /// Converts a duration on the monotonic clock to true time.
    pub(super) fn true_wait(&self, wait: Duration) -> Duration {
        if self.ppm == 0 {
            return wait;
        }
        let micros = wait.as_micros() as i128 * MILLION / (MILLION + i128::from(self.ppm));
        // Round up, so that the deadline has passed when the timer fires.
        Duration::from_micros(micros as u64 + 1)
    }

    /// Sets the wall clock's offset.
    pub(super) fn set_wall(&mut self, offset_ms: i64) {
        self.offset_ms = offset_ms;
    }

    /// Sets the drift rate from `now` on.
    pub(super) fn drift(&mut self, now: Instant, ppm: i32) {
        self.reading = self.monotonic(now);
        self.at = now;
        self.ppm = ppm;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn drift_keeps_clock_continuous() {
        let second = |n: u64| Instant(n * 1_000_000);
        let mut clock = NodeClock::default();
        clock.drift(second(10), 100_000);
        assert_eq!(clock.monotonic(second(20)), second(21));
        let wait = clock.true_wait(Duration::from_secs(11));
        assert!(clock.monotonic(second(20) + wait) >= second(32));
        clock.drift(second(20), 0);
        assert_eq!(clock.monotonic(second(30)), second(31));
        clock.set_wall(-5000);
        assert_eq!(clock.wall(second(30)), LogTime(EPOCH_MS + 26_000));
    }
}
