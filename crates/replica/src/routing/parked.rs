//! Requests parked until their slot is served again.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use kontiki_routing::RequestBody;
use kontiki_types::{ClientId, Instant, Seq};

use crate::routed_request::{Routed, remove_matching};

/// The parked requests of one slot. Only one request, the probe, is retried at a time. All others
/// wait for its result, including new arrivals.
#[derive(Debug)]
pub(super) struct ParkedRequests {
    /// Writes, in the order in which they must take effect.
    writes: BTreeMap<(ClientId, Seq), Routed>,
    reads: VecDeque<Routed>,
    /// Request number of the probe in flight.
    pub(super) probe: Option<u64>,
    /// Earliest time for the next probe.
    pub(super) not_before: Instant,
    /// Backoff after the next failed probe.
    backoff: Duration,
    /// Whether a write has been parked here. It may be in flight as the probe.
    has_had_write: bool,
}

/// A reason why a slot may be served again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    /// Its owner or its migration state has changed.
    Ownership,
    /// Its group's locks, staged chunks or commit records have changed.
    Transactions,
}

/// Initial backoff between probes.
pub(super) const PROBE_BACKOFF_MIN: Duration = Duration::from_millis(4);

/// Maximum backoff between probes.
const PROBE_BACKOFF_MAX: Duration = Duration::from_millis(64);

impl ParkedRequests {
    pub(super) fn new(not_before: Instant) -> Self {
        let (writes, reads) = (BTreeMap::new(), VecDeque::new());
        Self {
            writes,
            reads,
            probe: None,
            not_before,
            backoff: PROBE_BACKOFF_MIN,
            has_had_write: false,
        }
    }

    /// Returns whether no probe is in flight and the backoff has passed.
    pub(super) fn is_probe_due(&self, now: Instant) -> bool {
        self.probe.is_none() && self.not_before <= now
    }

    /// Backs off exponentially after a failed probe.
    pub(super) fn back_off(&mut self, now: Instant) {
        self.not_before = self.not_before.max(now + self.backoff);
        self.backoff = (2 * self.backoff).min(PROBE_BACKOFF_MAX);
    }

    /// Resets the backoff, because the slot may be served again.
    ///
    /// A write that probes may itself change the transactions, as a large one does by its chunks. Such
    /// a change therefore brings forward only the first few attempts of a write.
    pub(super) fn reset_backoff(&mut self, change: Change, now: Instant) {
        if change == Change::Ownership || !self.has_had_write || !self.reads.is_empty() {
            (self.not_before, self.backoff) = (now, PROBE_BACKOFF_MIN);
        } else if self.backoff < PROBE_BACKOFF_MAX {
            self.not_before = now;
        }
    }

    pub(super) fn len(&self) -> usize {
        self.writes.len() + self.reads.len()
    }

    /// Parks a request. If the same write is already parked, replaces it and returns the old
    /// request.
    pub(super) fn add(&mut self, mut routed: Routed) -> Option<Routed> {
        match &routed.request {
            RequestBody::Read(_) => {
                self.reads.push_back(routed);
                None
            }
            RequestBody::Write(write) => {
                let id = (write.client, write.seq);
                let superseded = self.writes.remove(&id);
                routed.attempts += superseded.as_ref().map_or(0, |superseded| superseded.attempts);
                self.writes.insert(id, routed);
                self.has_had_write = true;
                superseded
            }
        }
    }

    /// Removes the next request. Reads go first: probing with a read costs no log entry, and a
    /// connection never has both a read and a write in flight on one slot.
    pub(super) fn take_first(&mut self) -> Option<Routed> {
        let read = self.reads.pop_front();
        read.or_else(|| self.writes.pop_first().map(|(_, write)| write))
    }

    /// Moves the timed-out requests to `expired`.
    pub(super) fn expire(&mut self, now: Instant, expired: &mut Vec<Routed>) {
        let writes = remove_matching(&mut self.writes, |write| write.deadline <= now);
        expired.extend(writes.into_iter().map(|(_, write)| write));
        while let Some(index) = self.reads.iter().position(|read| read.deadline <= now) {
            expired.extend(self.reads.remove(index));
        }
    }
}
