//! The delay of a local batch that would be much smaller than the previous one.
//!
//! Local batches run one at a time, and the clients of one send their next requests as soon as they
//! have their replies. Without a delay, the first few to arrive would make all others wait for an
//! execution and a log write, and they would be the first again in every round.

use std::time::Duration;

use kontiki_types::Instant;

/// The longest delay.
const LINGER_MAX: Duration = Duration::from_millis(3);

/// The smallest batch that is followed by a delay. A few clients gain nothing from one.
const BATCH_MIN: usize = 8;

/// The condition for the start of the next local batch.
#[derive(Clone, Copy, Debug)]
pub(super) struct Linger {
    requests: usize,
    pub(super) until: Instant,
}

impl Linger {
    /// Returns the delay after a batch of `requests` that was applied at `now`.
    pub(super) fn after(requests: usize, now: Instant) -> Option<Self> {
        (requests >= BATCH_MIN).then(|| Self { requests: requests / 2, until: now + LINGER_MAX })
    }

    /// Returns whether the batch may start, given the number of waiting requests.
    pub(super) fn is_over(&self, waiting: usize, now: Instant) -> bool {
        waiting >= self.requests || now >= self.until
    }
}
