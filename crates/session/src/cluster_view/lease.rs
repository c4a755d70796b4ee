//! Leases on a peer's subscriptions, which let a publisher skip a node without subscribers.
//!
//! A grant promises that its sender adds no subscription until the lease is released or expires. It
//! follows the sender's counts in their stream, so its holder knows all subscriptions meanwhile. No
//! skipped message thus has a subscriber. Without a lease, a node sends everything, and the receiver
//! detects losses by their sequence numbers.
//!
//! Only busy publishers take leases. Many libraries publish right after sending `SUBSCRIBE` on another
//! connection, without awaiting its confirmation, and a revocation would make them lose that race.

use std::time::Duration;

use kontiki_types::Instant;

/// The term for the holder, from its request.
const HELD_FOR: Duration = Duration::from_millis(800);

/// The term for the grantor, from its grant. The difference allows for clock drift.
const GRANTED_FOR: Duration = Duration::from_secs(1);

/// The time after a subscription without grants, so that a burst of them needs one revocation.
pub(super) const QUIET_FOR: Duration = Duration::from_millis(200);

/// The interval in which a node sends at most one request.
const RENEWAL_INTERVAL: Duration = Duration::from_millis(100);

/// The number of messages that a lease must save per renewal interval. Each KiB of payload counts
/// as one more message.
pub(super) const SAVED_MESSAGES_MIN: u32 = 200;

/// A lease on a peer's subscriptions. Its id is the time of its request.
#[derive(Debug, Default)]
pub(super) struct HeldLease {
    /// The times of the first and the last request. Other ids are from before a restart or a release.
    requested: Option<(Instant, Instant)>,
    interval_end: Instant,
    /// The messages in this interval for which the peer had no subscriber.
    unwanted: u32,
    until: Instant,
}

impl HeldLease {
    pub(super) fn is_valid(&self, now: Instant) -> bool {
        now < self.until
    }

    /// Counts a message without a subscriber. Returns the id of a request to send, if one is due.
    pub(super) fn renew(&mut self, payload_bytes: usize, now: Instant) -> Option<u64> {
        if self.interval_end <= now {
            (self.interval_end, self.unwanted) = (now + RENEWAL_INTERVAL, 0);
        }
        let is_requested = self.unwanted >= SAVED_MESSAGES_MIN;
        let weight = u32::try_from(1 + payload_bytes / 1024).unwrap_or(u32::MAX);
        self.unwanted = self.unwanted.saturating_add(weight);
        (!is_requested && self.unwanted >= SAVED_MESSAGES_MIN).then(|| {
            self.requested.get_or_insert((now, now)).1 = now;
            now.0
        })
    }

    pub(super) fn on_grant(&mut self, id: u64) {
        if self.requested.is_some_and(|(first, last)| (first.0..=last.0).contains(&id)) {
            self.until = Instant(id) + HELD_FOR;
        }
    }
}

/// A peer's lease on this node's subscriptions.
#[derive(Debug)]
pub(super) struct GrantedLease {
    /// The id of the request that waits for its grant.
    pub(super) requested: Option<u64>,
    /// The id of the last grant in this boot.
    id: Option<u64>,
    is_revoked: bool,
    until: Instant,
}

impl GrantedLease {
    /// Assumes that the peer has a lease from this node's previous boot.
    pub(super) fn inherited(now: Instant) -> Self {
        Self { requested: None, id: None, is_revoked: false, until: now + GRANTED_FOR }
    }

    pub(super) fn is_valid(&self, now: Instant) -> bool {
        now < self.until
    }

    /// Grants the waiting request, if any, and returns its id.
    pub(super) fn grant(&mut self, now: Instant) -> Option<u64> {
        let id = Some(self.requested?);
        *self = Self { id, ..Self::inherited(now) };
        id
    }

    /// Returns the id of a revocation to send, if one is needed.
    pub(super) fn revoke(&mut self, now: Instant) -> Option<u64> {
        self.id.filter(|_| self.is_valid(now) && !std::mem::replace(&mut self.is_revoked, true))
    }

    /// Ends the lease with this id, or the inherited one.
    pub(super) fn on_release(&mut self, id: Option<u64>) {
        if self.id == id {
            self.until = Instant(0);
        }
    }
}
