//! Throttling of writes that outpace a migration's copy, or compaction.
//!
//! The leader admits a number of bytes per second to the slots or the group. Excess writes wait at
//! the leader in arrival order, and their gateways extend the timeout, so clients see only latency.
//! Throttling expires unless it is renewed.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use kontiki_commands::command::Write;
use kontiki_commands::command::txn::protocol::Step;
use kontiki_commands::{Body, Proposal};
use kontiki_shard::SlotSet;
use kontiki_types::{Instant, Slot};

use super::admission::Admission;
use super::write_table::Id;
use super::{Group, GroupContext, QUEUED_MAX};
use crate::peer::Refusal;
use crate::txn::locks::QueuedWrite;

/// Write rate over all slots of a migration. It is a sixth of the copy rate, so that catch-up
/// converges in a few rounds.
const BYTES_PER_SECOND: u64 = 8 << 20;

/// Burst allowance after an idle period, as time at the full rate.
const BURST: Duration = Duration::from_millis(20);

/// The most that one entry is charged for its number of keys, so that a long pipeline starves no one.
const KEYS_CHARGE_MAX: u64 = BYTES_PER_SECOND / 4;

/// How long throttling lasts after its last renewal.
const THROTTLE_DURATION: Duration = Duration::from_secs(1);

/// The longest that short writes wait for what earlier ones have stored. Each of those may add a sorted
/// run, so a shorter wait would not outlast a compaction of gigabytes.
const EXCESS_DELAY_MAX: Duration = Duration::from_secs(4);

/// The account of one rate.
#[derive(Debug, Default)]
struct Bucket {
    /// The time at which the admitted bytes are paid off.
    paid_at: Instant,
    /// Whether a write has been turned away, which later ones must not overtake.
    is_closed: bool,
}

impl Bucket {
    fn admits(&mut self, cost: Duration, now: Instant) -> bool {
        self.is_closed |= self.paid_at > now + BURST;
        if !self.is_closed {
            self.paid_at = self.paid_at.max(now) + cost;
        }
        !self.is_closed
    }
}

/// The rate limiter of one migration.
#[derive(Debug)]
struct ThrottledSlots {
    slots: SlotSet,
    /// The least charge per key, since a small write may dirty a whole page.
    key_bytes_min: u64,
    until: Instant,
    bucket: Bucket,
}

/// The rate limiter of all clients' writes.
#[derive(Debug, Default)]
struct GroupLimiter {
    bytes_per_second: u64,
    until: Instant,
    small: Bucket,
    large: Bucket,
}

impl GroupLimiter {
    /// The size up to which a write need not wait for a large one to be paid off.
    const SMALL_BYTES: usize = 1 << 10;

    fn cost(&self, bytes: u64) -> Duration {
        Duration::from_micros(bytes.saturating_mul(1_000_000) / self.bytes_per_second)
    }

    /// Charges for changes beyond the size of their entries. A short write may store megabytes, as a
    /// copy of a value or as its reply.
    fn charge_excess(&mut self, bytes: u64, now: Instant) {
        let paid_at = self.small.paid_at.max(now) + self.cost(bytes).min(EXCESS_DELAY_MAX);
        // A follower admits no writes, so nothing else would bound its debt.
        self.small.paid_at = paid_at.min(now + EXCESS_DELAY_MAX);
    }

    fn admits(&mut self, proposal: &[u8], now: Instant) -> bool {
        let bytes = proposal.len();
        // One write must not hold up those behind it for long.
        let cost = self.cost(bytes as u64).min(THROTTLE_DURATION);
        let is_small = bytes <= Self::SMALL_BYTES || Proposal::is_round(proposal);
        let bucket = if is_small { &mut self.small } else { &mut self.large };
        bucket.admits(cost, now)
    }
}

/// A group's rate limiters.
#[derive(Debug, Default)]
pub(super) struct Throttle {
    limiters: Vec<ThrottledSlots>,
    group: GroupLimiter,
    /// Number of writes that had to wait.
    deferred_count: u64,
}

impl Throttle {
    /// Starts or renews throttling of `slots`.
    pub(super) fn begin(&mut self, slots: SlotSet, key_bytes_min: u64, now: Instant) {
        let until = now + THROTTLE_DURATION;
        match self.limiters.iter_mut().find(|limiter| limiter.slots == slots) {
            Some(limiter) => (limiter.until, limiter.key_bytes_min) = (until, key_bytes_min),
            None => {
                let bucket = Bucket::default();
                self.limiters.push(ThrottledSlots { slots, key_bytes_min, until, bucket });
            }
        }
    }

    /// Starts or renews throttling of the whole group.
    pub(super) fn limit_rate(&mut self, bytes_per_second: u64, excess_bytes: u64, now: Instant) {
        self.group.bytes_per_second = bytes_per_second.max(1);
        self.group.charge_excess(excess_bytes, now);
        self.group.until = self.group.small.paid_at.max(now + 2 * THROTTLE_DURATION);
    }

    pub(super) fn deferred_count(&self) -> u64 {
        self.deferred_count
    }

    /// Returns whether a migration limits the writes to a key.
    pub(super) fn limits(&self, key: &[u8]) -> bool {
        self.limiters.iter().any(|limiter| limiter.slots.contains(Slot::of(key)))
    }

    fn is_idle(&self, now: Instant) -> bool {
        self.group.until <= now && self.limiters.is_empty()
    }

    /// Lets writes pass again. Those that have waited must be offered first.
    fn reopen(&mut self) {
        let migrations = self.limiters.iter_mut().map(|limiter| &mut limiter.bucket);
        for bucket in migrations.chain([&mut self.group.small, &mut self.group.large]) {
            bucket.is_closed = false;
        }
    }

    /// Returns whether a write may be proposed now, and charges it if so.
    fn admits(&mut self, proposal: &Bytes, now: Instant) -> bool {
        if self.group.until > now
            && (Proposal::is_client_write(proposal) || Proposal::is_round(proposal))
            && !self.group.admits(proposal, now)
        {
            return false;
        }
        if self.limiters.is_empty() {
            return true;
        }
        self.limiters.retain(|limiter| limiter.until > now);
        // Its members on limited slots are skipped, and then charged alone.
        if Proposal::is_round(proposal) {
            return true;
        }
        let Ok(Proposal { body: Body::Write(request), .. }) = Proposal::decode(proposal) else {
            return true;
        };
        let mut slots = Vec::new();
        match Write::decode(&request.command) {
            // An ownership command has no key, and may be the one that ends the migration.
            Ok(Write::Ownership { .. }) => return true,
            Ok(Write::Txn { step }) => {
                if let Step::Prepare { locks, .. } | Step::Execute { locks, .. } = *step {
                    slots = locks.slots().unwrap_or_default();
                }
            }
            Ok(run) if Proposal::is_run(proposal) => {
                run.each_key(&mut |key| slots.push(Slot::of(key)))
            }
            _ => {}
        }
        if slots.is_empty() {
            slots.push(request.slot);
        }
        // Many commands in one entry are charged for their share of migrating keys.
        let matching = self.limiters.iter_mut().find_map(|limiter| {
            let keys = slots.iter().filter(|slot| limiter.slots.contains(**slot)).count();
            (keys > 0).then_some((limiter, keys))
        });
        let Some((limiter, keys)) = matching else { return true };
        let bytes = (request.command.len() * keys / slots.len()) as u64;
        let bytes = bytes.max(KEYS_CHARGE_MAX.min(keys as u64 * limiter.key_bytes_min));
        let cost = Duration::from_micros(bytes.saturating_mul(1_000_000) / BYTES_PER_SECOND);
        limiter.bucket.admits(cost, now)
    }
}

/// The writes that wait for the throttle.
#[derive(Debug, Default)]
pub(super) struct ThrottledWrites {
    /// The writes, with their times of arrival and in that order.
    queue: Vec<(QueuedWrite, Instant)>,
    ids: BTreeSet<Id>,
    /// The time at which the gateways are next told that their writes are waiting.
    notify_at: Instant,
}

impl ThrottledWrites {
    pub(super) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    pub(super) fn contains(&self, id: Id) -> bool {
        self.ids.contains(&id)
    }
}

impl Group {
    /// Admits a write that has just arrived, unless it must wait for the throttle.
    #[inline]
    pub(super) fn admit_arrival(
        &mut self,
        write: QueuedWrite,
        node: &mut GroupContext<'_>,
    ) -> Admission {
        // A write that is sent again has been charged, or has its place in the queue.
        if self.throttle.is_idle(node.now)
            || !self.is_leader()
            || self.leading.is_queued(write.id)
            || self.throttle.admits(&write.proposal, node.now)
        {
            return self.admit(write, node);
        }
        let throttled = &mut self.leading.throttled;
        if throttled.queue.len() >= node.config.waiting_max {
            return Admission::Later;
        }
        self.throttle.deferred_count += 1;
        throttled.ids.insert(write.id);
        throttled.queue.push((write, node.now));
        Admission::Queued
    }

    /// Admits the throttled writes whose turn has come, and keeps the others from timing out.
    pub(super) fn release_throttled(&mut self, node: &mut GroupContext<'_>) {
        self.throttle.reopen();
        let throttled = &mut self.leading.throttled;
        let must_notify = throttled.notify_at <= node.now;
        if must_notify {
            throttled.notify_at = node.now + node.config.retry_after / 2;
        }
        for (write, since) in std::mem::take(&mut throttled.queue) {
            if since + QUEUED_MAX <= node.now {
                self.leading.throttled.ids.remove(&write.id);
                self.refuse(&write, Refusal::Overloaded, node);
            } else if self.throttle.admits(&write.proposal, node.now) {
                self.leading.throttled.ids.remove(&write.id);
                let admission = self.admit(write.clone(), node);
                self.finish_admission(&write, admission, node);
            } else {
                if must_notify {
                    self.refuse(&write, Refusal::Queued, node);
                }
                self.leading.throttled.queue.push((write, since));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use kontiki_commands::WriteRequest;
    use kontiki_commands::command::strings::Append;
    use kontiki_types::{ClientId, LogTime, Seq};

    use super::*;

    fn proposal(slot: Slot, write: &Write) -> Bytes {
        let mut command = Vec::new();
        write.encode(&mut command);
        let request = WriteRequest {
            client: ClientId::default(),
            seq: Seq(1),
            low: Seq(1),
            deadline: LogTime(1),
            precondition: None,
            slot,
            command: command.into(),
        };
        Proposal::write(LogTime(0), request).to_bytes()
    }

    fn append(slot: Slot, bytes: usize) -> Bytes {
        let value = Bytes::from(vec![0; bytes]);
        proposal(slot, &Append { key: Bytes::from_static(b"k"), value }.into())
    }

    #[test]
    fn a_rate_limit_paces_large_writes_without_blocking_small_ones() {
        let (mut throttle, slot, at) =
            (Throttle::default(), Slot::default(), |millis: u64| Instant(millis * 1000));
        let admitted = (0..1000).filter(|millis| {
            throttle.limit_rate(1 << 20, 0, at(*millis));
            throttle.reopen();
            assert!(throttle.admits(&append(slot, 100), at(*millis)));
            throttle.admits(&append(slot, 64 << 10), at(*millis))
        });
        assert_eq!(admitted.count(), 17);
        assert!((0..10).all(|_| throttle.admits(&append(slot, 1 << 20), at(3000))));
    }

    #[test]
    fn short_writes_are_paced_by_what_they_store() {
        let (mut throttle, write, at) =
            (Throttle::default(), append(Slot::default(), 1), |millis: u64| Instant(millis * 1000));
        let admitted = (0..1000).filter(|millis| {
            throttle.reopen();
            let is_admitted = throttle.admits(&write, at(*millis));
            if is_admitted {
                throttle.limit_rate(8 << 20, 1 << 20, at(*millis));
            }
            is_admitted
        });
        assert_eq!(admitted.count(), 9);

        (0..100).for_each(|_| throttle.limit_rate(8 << 20, u64::MAX, at(1000)));
        for (millis, is_admitted) in [(4900, false), (5000, true)] {
            throttle.reopen();
            assert_eq!(throttle.admits(&write, at(millis)), is_admitted);
        }
    }

    #[test]
    fn small_writes_are_charged_the_minimum_per_key() {
        let (mut throttle, slot) = (Throttle::default(), Slot::default());
        throttle.begin(SlotSet::range(slot, slot), 8 << 10, Instant(0));
        let admitted = (0..9000).filter(|at| {
            throttle.reopen();
            throttle.admits(&append(slot, 1), Instant(at * 100))
        });
        assert!((900..1000).contains(&admitted.count()));
    }

    #[test]
    fn limits_only_throttled_slots() {
        let slot = |number| Slot::new(number).unwrap();
        let mut throttle = Throttle::default();
        let at = |millis: u64| Instant(millis * 1000);
        assert!(throttle.admits(&append(slot(5), 1 << 20), at(0)));
        throttle.begin(SlotSet::range(slot(5), slot(9)), 0, at(0));
        let mut admitted = 0;
        for millis in 0..900 {
            throttle.reopen();
            while throttle.admits(&append(slot(7), 64 << 10), at(millis)) {
                admitted += 64 << 10;
            }
            assert!(throttle.admits(&append(slot(10), 1 << 20), at(millis)));
        }
        let expected = BYTES_PER_SECOND * 920 / 1000;
        assert!((expected..expected + (128 << 10)).contains(&admitted), "{admitted} of {expected}");
        // Commands that end a migration are never throttled.
        let call = Write::Ownership { call: Bytes::from_static(b"a") };
        assert!(throttle.admits(&proposal(slot(5), &call), at(899)));
        // Throttling expires unless it is renewed.
        assert!(!throttle.admits(&append(slot(7), 64 << 10), at(899)));
        assert!(throttle.admits(&append(slot(7), 64 << 20), at(1001)));
        assert!(throttle.admits(&append(slot(7), 64 << 20), at(1001)));
    }
}
