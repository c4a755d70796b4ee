//! Memory budget for large requests that are still being received.
//!
//! Connections read freely until the budget is exhausted. Incomplete requests free nothing, so one
//! connection at a time then gets a turn to finish its request, and the others see TCP backpressure.
//! A client that stalls in its turn is disconnected if others are waiting.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use crate::clients::read_ahead::{ReadAhead, ReadAheadBudget};
use crate::runtime::semaphore::{Pool, Reservation};

/// A client has stalled if it sends less than `PROGRESS_BYTES` within `STALL_TIMEOUT`.
const PROGRESS_BYTES: usize = 256 << 10;
const STALL_TIMEOUT: Duration = Duration::from_secs(10);

/// The interval at which a throttled connection checks for room in the budget, and for a stall.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The budget of all connections of a node.
pub(crate) struct RequestBudget {
    bytes: Arc<ReadAheadBudget>,
    turns: Arc<Pool>,
}

impl RequestBudget {
    pub(crate) fn new(max: usize) -> Self {
        Self { bytes: Arc::new(ReadAheadBudget::new(max)), turns: Pool::new(1) }
    }
}

/// One connection's share of the budget, returned on drop.
pub(crate) struct RequestQuota {
    share: ReadAhead,
    turns: Arc<Pool>,
    pub(crate) turn: Reservation,
    buffered: usize,
    /// During a turn, the time of the last progress and the bytes buffered then.
    progress: Option<(Instant, usize)>,
}

impl RequestQuota {
    pub(crate) fn new(budget: &RequestBudget) -> Self {
        Self {
            share: ReadAhead::new(Arc::clone(&budget.bytes)),
            turns: Arc::clone(&budget.turns),
            turn: Reservation::default(),
            buffered: 0,
            progress: None,
        }
    }

    /// Accounts for `buffered` bytes of an incomplete request, and returns whether more may be read.
    /// If not, the caller awaits its turn.
    pub(crate) fn admit(&mut self, buffered: usize) -> bool {
        let has_room = self.share.set(buffered);
        let has_finished = buffered < std::mem::replace(&mut self.buffered, buffered);
        if has_room || has_finished {
            (self.turn, self.progress) = (Reservation::default(), None);
        }
        if has_room {
            return true;
        }
        let has_turn = self.turn.amount() > 0
            || !self.turn.is_pending() && self.turn.try_acquire(&self.turns, 1);
        if has_turn && self.progress.is_none_or(|(_, bytes)| buffered >= bytes + PROGRESS_BYTES) {
            self.progress = Some((Instant::now(), buffered));
        }
        has_turn
    }

    /// Returns whether no input is accounted for, and therefore no turn is held or requested.
    pub(crate) fn is_idle(&self) -> bool {
        self.buffered == 0
    }

    /// Returns when to call [`RequestQuota::admit`] again, if the connection is throttled.
    pub(crate) fn poll_at(&self) -> Option<Instant> {
        (self.progress.is_some() || self.turn.is_pending()).then(|| Instant::now() + POLL_INTERVAL)
    }

    /// Returns whether the client has stalled in its turn, and blocks others.
    pub(crate) fn is_stalled(&self) -> bool {
        self.progress.is_some_and(|(at, _)| at.elapsed() >= STALL_TIMEOUT)
            && self.turns.has_waiters()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    #[tokio::test]
    async fn requests_beyond_the_budget_take_turns() {
        let budget = RequestBudget::new(2 * MIB);
        let [mut first, mut second, mut small] = [(); 3].map(|()| RequestQuota::new(&budget));
        assert!(first.admit(MIB) && second.admit(MIB) && first.admit(8 * MIB));
        assert!(!second.admit(2 * MIB) && small.admit(1000));
        assert!(!first.admit(MIB), "the next request of a pipeline queues again");
        second.turn.granted().await;
        assert!(second.admit(3 * MIB));
        drop(second);
        assert!(first.admit(MIB) && first.poll_at().is_none());
    }

    #[test]
    fn trickling_client_stalls_only_if_others_wait() {
        let budget = RequestBudget::new(0);
        let [mut slow, mut other] = [(); 2].map(|()| RequestQuota::new(&budget));
        assert!(slow.admit(MIB));
        slow.progress = Some((Instant::now() - STALL_TIMEOUT, MIB));
        assert!(slow.admit(MIB + 1) && !slow.is_stalled());
        assert!(!other.admit(MIB) && slow.is_stalled());
        assert!(slow.admit(2 * MIB) && !slow.is_stalled());
    }
}
