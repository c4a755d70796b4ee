//! Congestion control for writes: bounds the bytes in flight at a node by pausing socket reads.
//!
//! Each connection has a small private allowance, so small requests never wait behind large ones.
//! Anything beyond it is taken from a node-wide pool. A connection that needs more than the pool
//! has is queued, and its client sees only TCP backpressure. A fast writer thus cannot fill a
//! downstream queue, where requests would be rejected or frames dropped.
//!
//! Cluster throughput depends on disks, networks and other tenants, so the write pool is sized
//! adaptively (AIMD): it shrinks while writes are slow and grows while they are fast. This keeps
//! the queueing delay well below the request timeout.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use kontiki_routing::{Request, RequestBody};
use kontiki_types::Instant;

use crate::runtime::semaphore::{Pool, Reservation};

/// The write bytes that a connection may have in flight without using the pool.
const FREE_BYTES: usize = 16 << 10;

/// The minimum and initial size of the write pool.
const WRITES_BYTES_MIN: usize = 256 << 10;

/// The latency target. Slower writes shrink the pool, and writes under half of it grow the pool.
const LATENCY_TARGET: Duration = Duration::from_millis(200);

/// A node's flow control state.
pub(crate) struct FlowControl {
    /// The pool of in-flight write bytes.
    writes: Arc<Pool>,
    writes_max: usize,
    pool_size: Mutex<PoolSize>,
}

/// The adaptive size of the write pool.
struct PoolSize {
    limit: usize,
    /// The time of the last decrease. Writes that started earlier do not trigger another one.
    decreased_at: Instant,
}

impl FlowControl {
    /// Creates the flow control state. `writes_max` limits the in-flight write bytes of all
    /// connections.
    pub(crate) fn new(writes_max: usize) -> Self {
        let limit = WRITES_BYTES_MIN.min(writes_max);
        Self {
            writes: Pool::new(limit),
            writes_max,
            pool_size: Mutex::new(PoolSize { limit, decreased_at: Instant(0) }),
        }
    }

    /// Resizes the write pool, given that `bytes` of writes started at `start` and completed at
    /// `now`.
    fn record_latency(&self, bytes: usize, start: Instant, now: Instant) {
        let mut size = self.pool_size.lock().unwrap_or_else(PoisonError::into_inner);
        let (latency, before) = (now.since(start), size.limit);
        if latency > LATENCY_TARGET && start >= size.decreased_at {
            (size.limit, size.decreased_at) = ((before / 2).max(WRITES_BYTES_MIN), now);
        } else if latency < LATENCY_TARGET / 2 {
            size.limit = before.saturating_add(bytes);
        }
        size.limit = size.limit.min(self.writes_max);
        if size.limit != before {
            self.writes.set_limit(size.limit);
        }
    }
}

/// One connection's in-flight and pending writes.
#[derive(Default)]
pub(crate) struct WriteTracker {
    /// The writes, in ascending ticket order.
    writes: VecDeque<InFlightWrite>,
    /// The bytes submitted to the event loop. `pending_bytes` still need a reservation.
    submitted_bytes: usize,
    pending_bytes: usize,
    /// The earliest start time of the writes completed since the last
    /// [`WriteTracker::finish_batch`].
    earliest_start: Option<Instant>,
    pub(crate) reservation: Reservation,
}

struct InFlightWrite {
    ticket: u64,
    /// The write's size, or 0 once it is answered.
    bytes: usize,
    /// The time of submission to the event loop.
    submitted_at: Option<Instant>,
}

fn pooled_bytes(bytes: usize) -> usize {
    bytes.saturating_sub(FREE_BYTES)
}

impl WriteTracker {
    /// Registers the writes among `requests`, which are about to be submitted.
    #[inline]
    pub(crate) fn add(&mut self, requests: &[Request]) {
        for request in requests {
            let RequestBody::Write(write) = &request.body else { continue };
            let bytes = write.proposal.len();
            let ticket = request.ticket;
            let index = match self.writes.back() {
                Some(last) if last.ticket >= ticket => {
                    self.writes.partition_point(|write| write.ticket < ticket)
                }
                _ => self.writes.len(),
            };
            self.writes.insert(index, InFlightWrite { ticket, bytes, submitted_at: None });
            self.pending_bytes += bytes;
        }
    }

    /// Completes a request. If it was a write, frees its bytes.
    pub(crate) fn complete(&mut self, ticket: u64) {
        if let Ok(index) = self.writes.binary_search_by_key(&ticket, |write| write.ticket) {
            let write = &mut self.writes[index];
            self.submitted_bytes -= std::mem::take(&mut write.bytes);
            self.earliest_start = self.earliest_start.into_iter().chain(write.submitted_at).min();
        }
        while self.writes.front().is_some_and(|write| write.bytes == 0) {
            self.writes.pop_front();
        }
    }

    pub(crate) fn shrink_to_fit(&mut self) {
        self.writes.shrink_to_fit();
    }

    /// Finishes a batch of answers: reports their latency and returns the surplus reservation to
    /// the pool.
    pub(crate) fn finish_batch(&mut self, flow: &FlowControl, now: impl FnOnce() -> Instant) {
        let (before, after) = (self.reservation.amount(), pooled_bytes(self.submitted_bytes));
        let start = self.earliest_start.take();
        if before > after {
            if let Some(start) = start {
                flow.record_latency(before - after, start, now());
            }
            self.reservation.shrink(after);
        }
    }

    /// Tries to reserve pool space for the pending writes, and marks them as submitted on success.
    /// Otherwise returns false, and the caller awaits [`Reservation::granted`].
    pub(crate) fn try_submit(&mut self, flow: &FlowControl, now: Instant) -> bool {
        let needed = pooled_bytes(self.submitted_bytes + self.pending_bytes);
        let held = self.reservation.amount();
        if needed > held
            && (self.reservation.is_pending()
                || !self.reservation.try_acquire(&flow.writes, needed - held))
        {
            return false;
        }
        self.reservation.cancel();
        self.submitted_bytes += std::mem::take(&mut self.pending_bytes);
        let new = self.writes.iter_mut().rev().take_while(|write| write.submitted_at.is_none());
        new.for_each(|write| write.submitted_at = Some(now));
        true
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use kontiki_routing::{FIRST_GROUP, SessionWrite, Target};
    use kontiki_types::{ClientId, Seq};

    use super::*;

    fn write(ticket: u64, bytes: usize) -> Request {
        let proposal = Bytes::from(vec![0; bytes]);
        Request {
            ticket,
            to: Target::Group(FIRST_GROUP),
            body: RequestBody::Write(SessionWrite {
                client: ClientId::default(),
                seq: Seq(1),
                proposal,
            }),
        }
    }

    #[tokio::test]
    async fn large_writes_queue_and_small_writes_bypass() {
        let flow = FlowControl::new(1 << 20);
        let now = Instant(1_000_000);
        let (mut first, mut second) = (WriteTracker::default(), WriteTracker::default());
        for ticket in 0..3 {
            first.add(&[write(ticket, 500 << 10)]);
        }
        // A write larger than the pool gets the whole pool.
        assert!(first.try_submit(&flow, now));
        second.add(&[write(0, 10 << 10)]);
        assert!(second.try_submit(&flow, now), "a small write bypasses the pool");
        second.add(&[write(1, 500 << 10)]);
        assert!(!second.try_submit(&flow, now));
        for ticket in [1, 0, 2] {
            first.complete(ticket);
        }
        first.finish_batch(&flow, || now);
        first.add(&[write(3, 900 << 10)]);
        assert!(!first.try_submit(&flow, now), "the second connection is queued ahead");
        second.reservation.granted().await;
        assert!(second.try_submit(&flow, now));
        second.complete(0);
        second.complete(1);
        second.finish_batch(&flow, || now);
        first.reservation.granted().await;
        assert!(first.try_submit(&flow, now));
    }

    #[test]
    fn write_pool_adapts_to_latency() {
        let flow = FlowControl::new(8 << 20);
        let limit = || flow.pool_size.lock().expect("no panic").limit;
        let at = |millis: u64| Instant(millis * 1000);
        for step in 0..100 {
            flow.record_latency(limit(), at(step), at(step + 10));
        }
        assert_eq!(limit(), 8 << 20);
        flow.record_latency(1 << 20, at(1000), at(1500));
        flow.record_latency(1 << 20, at(1100), at(1600));
        assert_eq!(limit(), 4 << 20, "writes started before a decrease are ignored");
        for step in 2..20 {
            flow.record_latency(1 << 20, at(step * 1000), at(step * 1000 + 900));
        }
        assert_eq!(limit(), WRITES_BYTES_MIN);
    }
}
