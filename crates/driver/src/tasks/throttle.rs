//! The node-wide rate limit for outgoing snapshots.

use std::collections::VecDeque;
use std::time::Duration;

use kontiki_apply::Task;
use kontiki_apply::scheduler::Work;
use kontiki_types::Instant;

use crate::context::Context;

/// A byte rate limiter without bursts.
pub(crate) struct Throttle {
    bytes_per_second: u64,
    /// The time at which all admitted bytes will have been sent at the rate.
    drained_at: Instant,
    /// The delayed reads, each with its time. A transfer has only one chunk outstanding.
    delayed: VecDeque<(Instant, Task)>,
}

impl Throttle {
    /// Creates a limiter. A rate of 0 means unlimited.
    pub(crate) fn new(bytes_per_second: u64) -> Self {
        Self { bytes_per_second, drained_at: Instant(0), delayed: VecDeque::new() }
    }

    /// Returns the read of a chunk if it may run now. Otherwise a later poll submits it.
    pub(crate) fn submit(&mut self, now: Instant, bytes: u64, read: Task) -> Option<Task> {
        let wait = self.admit(now, bytes);
        if wait.is_zero() {
            return Some(read);
        }
        self.delayed.push_back((now + wait, read));
        None
    }

    pub(crate) fn poll(&mut self, context: &mut Context) -> Instant {
        let due = self.delayed.partition_point(|(at, _)| *at <= context.now);
        self.delayed.drain(..due).for_each(|(_, read)| context.submit(Work::Task(read)));
        self.delayed.front().map_or(Instant::MAX, |(at, _)| *at)
    }

    /// Admits `bytes`, and returns the delay before they may be sent.
    fn admit(&mut self, now: Instant, bytes: u64) -> Duration {
        if self.bytes_per_second == 0 {
            return Duration::ZERO;
        }
        let start = self.drained_at.max(now);
        let seconds = bytes as f64 / self.bytes_per_second as f64;
        self.drained_at = start + Duration::try_from_secs_f64(seconds).unwrap_or(Duration::MAX);
        start.since(now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000_000;

    #[test]
    fn paces_bytes_at_rate() {
        let mut throttle = Throttle::new(1000);
        let start = Instant(0) + Duration::from_secs(5);
        assert_eq!(throttle.admit(start, 500), Duration::ZERO);
        assert_eq!(throttle.admit(start, 500), Duration::from_millis(500));
        assert_eq!(throttle.admit(start, 1), Duration::from_secs(1));
        // Idle time does not accumulate credit.
        let later = start + Duration::from_nanos(60 * SECOND);
        assert_eq!(throttle.admit(later, 2000), Duration::ZERO);
        assert_eq!(throttle.admit(later, 1), Duration::from_secs(2));
    }

    #[test]
    fn zero_rate_is_unlimited() {
        let mut throttle = Throttle::new(0);
        assert_eq!(throttle.admit(Instant(0), u64::MAX), Duration::ZERO);
        assert_eq!(throttle.admit(Instant(0), 1), Duration::ZERO);
    }
}
