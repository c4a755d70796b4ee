//! Request ids for exactly-once writes: client id, sequence number, low-water mark and deadline.
//!
//! Invariants
//! - Sequence numbers are never reused.
//! - An id's low-water mark (`low`) is at most the lowest sequence number in flight when the id is
//!   allocated, so the store keeps every completion record that a retry may need.
//! - A retry reuses the id of the first attempt.

use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;
use kontiki_net::proto::Session;
use kontiki_types::{ClientId, Incarnation};

/// A client's request id allocator.
pub(crate) struct RequestIds {
    client_id: Bytes,
    state: Mutex<AllocatorState>,
}

struct AllocatorState {
    next: u64,
    in_flight: BTreeSet<u64>,
    log_time_ms: u64,
    /// When `log_time_ms` was received, or `None` if it must be refreshed.
    observed_at: Option<Instant>,
    retention: Duration,
}

/// The id of an in-flight write. Dropped when the call completes or is cancelled.
pub(crate) struct RequestIdGuard<'a> {
    request_ids: &'a RequestIds,
    pub(crate) session: Session,
}

impl RequestIds {
    /// Creates an allocator with a random client id.
    pub(crate) fn new(log_time_ms: u64, retention: Duration) -> Result<Self, getrandom::Error> {
        let mut id = [0; ClientId::BYTES];
        getrandom::fill(&mut id)?;
        Ok(Self::with_id(ClientId::from_bytes(&id), log_time_ms, retention))
    }

    /// Creates an allocator without a log time. The client must fetch one before its first write.
    pub(crate) fn without_log_time() -> Result<Self, getrandom::Error> {
        let request_ids = Self::new(0, Duration::ZERO)?;
        request_ids.invalidate_log_time();
        Ok(request_ids)
    }

    fn with_id(id: ClientId, log_time_ms: u64, retention: Duration) -> Self {
        // Incarnation 0 is reserved to mean "none".
        let id = ClientId { incarnation: Incarnation(id.incarnation.0.max(1)), ..id };
        Self {
            client_id: Bytes::copy_from_slice(&id.to_bytes()),
            state: Mutex::new(AllocatorState {
                next: 1,
                in_flight: BTreeSet::new(),
                log_time_ms,
                observed_at: Some(Instant::now()),
                retention,
            }),
        }
    }

    /// Allocates the id of a new write.
    pub(crate) fn allocate(&self) -> RequestIdGuard<'_> {
        let mut state = self.lock();
        let seq = state.next;
        state.next += 1;
        state.in_flight.insert(seq);
        let low = state.in_flight.first().copied().unwrap_or(seq);
        let deadline_ms = state.log_time_ms.saturating_add(millis(state.retention));
        let client_id = self.client_id.clone();
        RequestIdGuard { request_ids: self, session: Session { client_id, seq, low, deadline_ms } }
    }

    /// Returns whether the cached log time is so old that a deadline derived from it could expire
    /// before the write arrives.
    pub(crate) fn is_stale(&self, timeout: Duration) -> bool {
        let state = self.lock();
        let usable = state.retention.saturating_sub(timeout.saturating_mul(2));
        let usable = usable.max(state.retention / 4).min(state.retention / 2);
        state.observed_at.is_none_or(|observed_at| observed_at.elapsed() >= usable)
    }

    /// Invalidates the cached log time. Called when a deadline expired because the log time jumped.
    pub(crate) fn invalidate_log_time(&self) {
        self.lock().observed_at = None;
    }

    /// Records a log time reported by a node, unless it is older than the cached one.
    pub(crate) fn observe_log_time(&self, log_time_ms: u64) {
        let mut state = self.lock();
        if log_time_ms >= state.log_time_ms {
            state.log_time_ms = log_time_ms;
            state.observed_at = Some(Instant::now());
        }
    }

    /// Records the completion record retention reported by a node.
    pub(crate) fn set_retention(&self, retention: Duration) {
        self.lock().retention = retention;
    }

    fn lock(&self) -> MutexGuard<'_, AllocatorState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for RequestIdGuard<'_> {
    fn drop(&mut self) {
        self.request_ids.lock().in_flight.remove(&self.session.seq);
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request_ids() -> RequestIds {
        RequestIds::new(1000, Duration::from_secs(60)).expect("random numbers")
    }

    #[test]
    fn low_water_mark_tracks_in_flight_writes() {
        let request_ids = request_ids();
        let first = request_ids.allocate();
        let second = request_ids.allocate();
        assert_eq!((first.session.seq, first.session.low), (1, 1));
        assert_eq!((second.session.seq, second.session.low), (2, 1));
        drop(first);
        assert_eq!(request_ids.allocate().session.low, 2);
        drop(second);
        let last = request_ids.allocate();
        assert_eq!((last.session.seq, last.session.low), (4, 4));
    }

    #[test]
    fn deadlines_follow_monotonic_log_time() {
        let request_ids = request_ids();
        assert_eq!(request_ids.allocate().session.deadline_ms, 61_000);
        request_ids.observe_log_time(5000);
        request_ids.observe_log_time(4000);
        assert_eq!(request_ids.allocate().session.deadline_ms, 65_000);
    }

    #[test]
    fn client_ids_are_unique() {
        let (a, b) = (request_ids(), request_ids());
        let id = a.allocate().session.client_id.clone();
        assert_eq!(id.len(), ClientId::BYTES);
        assert_ne!(id, b.allocate().session.client_id);
        assert_eq!(id, a.allocate().session.client_id);
    }

    #[test]
    fn detects_stale_log_time() {
        let request_ids = RequestIds::new(0, Duration::ZERO).expect("random numbers");
        assert!(request_ids.is_stale(Duration::from_secs(10)));
        request_ids.set_retention(Duration::from_secs(600));
        assert!(!request_ids.is_stale(Duration::from_secs(10)));
        // A timeout longer than the retention must not force a refresh before every write.
        assert!(!request_ids.is_stale(Duration::from_secs(1000)));
    }
}
