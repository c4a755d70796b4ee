//! Congestion control for writes: bounds the bytes in flight at a node by pausing socket reads.
//!
//! Each connection has a small private allowance, so small requests never wait. Anything beyond it
//! needs room in the node's *window*. A connection that finds none is queued, and its client sees
//! only TCP backpressure. A fast writer thus cannot fill a downstream queue, where requests would be
//! rejected or frames dropped.
//!
//! Cluster throughput depends on disks, networks and other tenants, so the window is sized
//! adaptively (AIMD): it shrinks while writes are slow and grows while they are fast. This keeps
//! the queueing delay well below the request timeout.
//!
//! The writes of one [`SizeClass`] to one group form a *flow*. Active flows have equal shares of the
//! window, and each may always have one write in flight. A stalled group or a large write therefore
//! delays only its own flow. So that many flows cannot overrun the peer queues, each class also has a
//! fixed limit, of which one flow takes at most half.
//!
//! Every replica stores a write's reply, so a short write such as `GETEX` can cost as much as a long
//! one. Its reply is not known yet, so a write counts as at least the connection's previous one.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use kontiki_routing::{FIRST_GROUP, Request, RequestBody, RoutingTable, Target};
use kontiki_types::{GroupId, Instant};

use super::memory_pool::SizeClass;
use crate::runtime::semaphore::{Pool, Reservation};

/// The write bytes that a connection may have in flight without using the window.
const FREE_BYTES: usize = 16 << 10;

/// The minimum and initial size of the window.
const WINDOW_BYTES_MIN: usize = 256 << 10;

/// The least limit of [`SizeClass::Large`]. Such writes travel in fragments, so they bypass the peer
/// queues, and this is what may wait for one peer.
const FRAGMENTED_BYTES: usize = 64 << 20;

/// The latency target. Slower writes shrink the window, and writes under half of it grow the window.
const LATENCY_TARGET: Duration = Duration::from_millis(200);

type Flow = (GroupId, SizeClass);

/// A node's flow control state.
pub(crate) struct FlowControl {
    window_max: usize,
    window: Mutex<Window>,
    /// The in-flight bytes of each size class.
    classes: [Arc<Pool>; 3],
}

struct Window {
    bytes: usize,
    /// The time of the last decrease. Writes that started earlier do not trigger another one.
    decreased_at: Instant,
    /// The in-flight bytes of each flow. It is active while a reservation refers to its pool.
    flows: BTreeMap<Flow, Arc<Pool>>,
}

/// Returns the most that one flow takes of its class's limit.
fn flow_bytes_max(class: SizeClass, window_max: usize) -> usize {
    match class {
        SizeClass::Short | SizeClass::Medium => window_max,
        SizeClass::Large => window_max.max(FRAGMENTED_BYTES / 2),
    }
}

impl FlowControl {
    /// Creates the flow control state, whose window grows to `window_max` bytes.
    pub(crate) fn new(window_max: usize) -> Self {
        let bytes = WINDOW_BYTES_MIN.min(window_max);
        let limit = |class| flow_bytes_max(class, window_max).saturating_mul(2);
        Self {
            window_max,
            window: Mutex::new(Window { bytes, decreased_at: Instant(0), flows: BTreeMap::new() }),
            classes: SizeClass::ALL.map(|class| Pool::new(limit(class))),
        }
    }

    fn window(&self) -> MutexGuard<'_, Window> {
        self.window.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Resizes a flow's pool to its current share of the window, and returns it.
    fn update_share(&self, flow: Flow) -> Arc<Pool> {
        let mut window = self.window();
        window.flows.retain(|other, pool| *other == flow || Arc::strong_count(pool) > 1);
        let pool = Arc::clone(window.flows.entry(flow).or_insert_with(|| Pool::new(0)));
        pool.set_limit(window.bytes / window.flows.len());
        pool
    }

    /// Resizes the window, given that a write of `bytes` started at `start` and completed at `now`.
    fn record_latency(&self, bytes: usize, start: Instant, now: Instant) {
        let mut window = self.window();
        let (latency, before) = (now.since(start), window.bytes);
        if latency > LATENCY_TARGET && start >= window.decreased_at {
            (window.bytes, window.decreased_at) = ((before / 2).max(WINDOW_BYTES_MIN), now);
        } else if latency < LATENCY_TARGET / 2 {
            window.bytes = before.saturating_add(bytes);
        }
        window.bytes = window.bytes.min(self.window_max);
    }
}

/// A write's claim on the window, released on drop.
struct Claim {
    flow: Flow,
    bytes: usize,
    in_flow: Reservation,
    in_class: Reservation,
    /// The time of submission to the event loop.
    submitted_at: Instant,
    /// The time since which the waiting write's group has appeared unavailable.
    unavailable_since: Option<Instant>,
}

impl Claim {
    /// Takes the reservations that are available, and queues for the next. Returns whether it has both.
    fn try_acquire(&mut self, control: &FlowControl) -> bool {
        if self.in_flow.is_pending() || self.in_class.is_pending() {
            return false;
        }
        let (_, class) = self.flow;
        let in_class = self.bytes.min(flow_bytes_max(class, control.window_max));
        // The flow comes first, so that the waiters of a stalled one stay out of the class's queue.
        (self.in_flow.is_held()
            || self.in_flow.try_acquire(&control.update_share(self.flow), self.bytes))
            && (self.in_class.is_held()
                || self.in_class.try_acquire(&control.classes[class as usize], in_class))
    }
}

struct InFlightWrite {
    ticket: u64,
    /// The write's part of the connection's allowance.
    free_bytes: usize,
    claim: Option<Box<Claim>>,
}

/// One connection's writes.
#[derive(Default)]
pub(crate) struct WriteTracker {
    /// The unanswered writes, in ascending ticket order.
    writes: VecDeque<InFlightWrite>,
    /// The used part of the allowance.
    free_bytes: usize,
    /// The claim of the first request that is not admitted.
    waiting: Option<Box<Claim>>,
    /// The size of the reply to the last completed write.
    reply_bytes: usize,
}

impl WriteTracker {
    /// Admits requests in order, and returns their number. If any remain, the caller awaits
    /// [`WriteTracker::granted`], and passes them again.
    #[inline]
    pub(crate) fn admit(
        &mut self,
        requests: &[Request],
        control: &FlowControl,
        routing: impl Fn() -> Arc<RoutingTable>,
        now: Instant,
    ) -> usize {
        for (admitted, &Request { ticket, to, ref body }) in requests.iter().enumerate() {
            let RequestBody::Write(write) = body else { continue };
            let bytes = write.proposal.len().max(self.reply_bytes);
            let free_bytes = bytes.min(FREE_BYTES - self.free_bytes);
            let mut claim = self.waiting.take();
            if claim.is_none() && free_bytes < bytes {
                let group = match to {
                    Target::Slot(slot) => routing().owner(slot).unwrap_or(FIRST_GROUP),
                    Target::Group(group) | Target::Replica(group) => group,
                };
                claim = Some(Box::new(Claim {
                    flow: (group, SizeClass::of(bytes)),
                    bytes: bytes - free_bytes,
                    in_flow: Reservation::default(),
                    in_class: Reservation::default(),
                    submitted_at: now,
                    unavailable_since: None,
                }));
            }
            if let Some(it) = &mut claim {
                if !it.try_acquire(control) {
                    self.waiting = claim;
                    return admitted;
                }
                it.submitted_at = now;
            }
            self.free_bytes += free_bytes;
            let index = self.writes.partition_point(|write| write.ticket < ticket);
            self.writes.insert(index, InFlightWrite { ticket, free_bytes, claim });
        }
        requests.len()
    }

    /// Completes a request. If it was a write, reports its latency and frees its bytes.
    #[inline]
    pub(crate) fn complete(
        &mut self,
        ticket: u64,
        reply_bytes: usize,
        control: &FlowControl,
        now: fn() -> Instant,
    ) {
        let index = self.writes.binary_search_by_key(&ticket, |write| write.ticket);
        let Some(write) = index.ok().and_then(|index| self.writes.remove(index)) else { return };
        self.free_bytes -= write.free_bytes;
        self.reply_bytes = reply_bytes;
        if let Some(claim) = write.claim {
            control.record_latency(claim.bytes, claim.submitted_at, now());
            control.update_share(claim.flow);
        }
    }

    /// Returns whether a write waits for the window.
    #[inline]
    pub(crate) fn is_waiting(&self) -> bool {
        self.waiting.is_some()
    }

    /// Waits until the waiting write may get further. Cancel safe.
    pub(crate) async fn granted(&mut self) {
        match self.waiting.as_deref_mut() {
            Some(claim) if claim.in_flow.is_pending() => claim.in_flow.granted().await,
            Some(claim) if claim.in_class.is_pending() => claim.in_class.granted().await,
            _ => {}
        }
    }

    /// Withdraws the waiting write if its group has been unavailable for `timeout`, and returns whether
    /// it did. Otherwise the writes of a flow would time out one after another.
    pub(crate) fn expire(
        &mut self,
        routing: &RoutingTable,
        timeout: Duration,
        now: Instant,
    ) -> bool {
        let is_expired = |claim: &mut Box<Claim>| {
            let fault = routing.group_fault(claim.flow.0);
            claim.unavailable_since = fault.map(|_| claim.unavailable_since.unwrap_or(now));
            claim.unavailable_since.is_some_and(|since| now.since(since) >= timeout)
        };
        self.waiting.take_if(is_expired).is_some()
    }

    pub(crate) fn shrink_to_fit(&mut self) {
        self.writes.shrink_to_fit();
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use kontiki_routing::SessionWrite;
    use kontiki_types::{ClientId, Seq};

    use super::*;

    const MIB: usize = 1 << 20;

    fn write(ticket: u64, group: u32, bytes: usize) -> Request {
        let proposal = Bytes::from(vec![0; bytes]);
        let write = SessionWrite { client: ClientId::default(), seq: Seq(1), proposal };
        Request { ticket, to: Target::Group(GroupId(group)), body: RequestBody::Write(write) }
    }

    fn admit(tracker: &mut WriteTracker, requests: &[Request], control: &FlowControl) -> usize {
        tracker.admit(requests, control, Arc::default, Instant(0))
    }

    /// Returns a connection that has sent one write.
    fn writer(group: u32, bytes: usize, control: &FlowControl) -> WriteTracker {
        let mut tracker = WriteTracker::default();
        admit(&mut tracker, &[write(0, group, bytes)], control);
        tracker
    }

    #[tokio::test]
    async fn writes_of_a_flow_queue_in_order_and_small_writes_bypass() {
        let control = FlowControl::new(WINDOW_BYTES_MIN);
        // A write larger than the window gets the whole window.
        let mut first = writer(1, 500 << 10, &control);
        assert!(!first.is_waiting());
        let requests = [write(0, 1, 10 << 10), write(1, 1, 500 << 10)];
        let mut second = WriteTracker::default();
        assert_eq!(admit(&mut second, &requests, &control), 1);
        first.complete(0, 0, &control, || Instant(0));
        let next = [write(1, 1, 900 << 10)];
        assert_eq!(admit(&mut first, &next, &control), 0, "the second connection is ahead");
        second.granted().await;
        assert_eq!(admit(&mut second, &requests[1..], &control), 1);
        second.complete(1, 0, &control, || Instant(0));
        first.granted().await;
        assert_eq!(admit(&mut first, &next, &control), 1);
    }

    #[test]
    fn short_write_counts_as_the_previous_reply() {
        let control = FlowControl::new(WINDOW_BYTES_MIN);
        let mut writers = [7 * MIB, 7 * MIB, 100].map(|reply_bytes| {
            let mut tracker = writer(1, 30, &control);
            tracker.complete(0, reply_bytes, &control, || Instant(0));
            tracker
        });
        let admitted = writers.each_mut().map(|it| admit(it, &[write(1, 1, 30)], &control));
        assert_eq!(admitted, [1, 0, 1]);
    }

    #[test]
    fn stalled_flow_delays_no_other() {
        let sizes = [20_000, MIB, 44 * MIB];
        for stalled_bytes in sizes {
            let control = FlowControl::new(8 * MIB);
            control.window().bytes = 8 * MIB;
            let mut stalled = vec![writer(1, stalled_bytes, &control)];
            while !stalled[stalled.len() - 1].is_waiting() {
                stalled.push(writer(1, stalled_bytes, &control));
            }
            for bytes in sizes {
                assert!(!writer(2, bytes, &control).is_waiting(), "{bytes} by {stalled_bytes}");
                assert_eq!(writer(1, bytes, &control).is_waiting(), bytes == stalled_bytes);
            }
        }
    }

    #[test]
    fn many_flows_stay_within_the_limit_of_their_class() {
        let control = FlowControl::new(8 * MIB);
        let writers: Vec<_> = (0..40).map(|group| writer(group, MIB, &control)).collect();
        assert_eq!(writers.iter().filter(|it| !it.is_waiting()).count(), 16);
        drop(writers);
        control.update_share((FIRST_GROUP, SizeClass::Short));
        assert_eq!(control.window().flows.len(), 1);
    }

    #[test]
    fn waiting_write_expires_while_its_group_is_unavailable() {
        let (control, timeout) = (FlowControl::new(MIB), Duration::from_secs(5));
        let mut writers = [(); 2].map(|()| writer(1, MIB, &control));
        let no_leader = RoutingTable::default();
        for (now, expected) in [(Instant(0), [false; 2]), (Instant(0) + timeout, [false, true])] {
            assert_eq!(writers.each_mut().map(|it| it.expire(&no_leader, timeout, now)), expected);
        }
    }

    #[test]
    fn window_adapts_to_latency() {
        let flow = FlowControl::new(8 << 20);
        let limit = || flow.window().bytes;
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
        assert_eq!(limit(), WINDOW_BYTES_MIN);
    }
}
