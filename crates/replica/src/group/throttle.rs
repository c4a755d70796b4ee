//! Throttling of writes that outpace a migration's copy, or compaction.
//!
//! The leader admits a number of bytes per second to the slots or the group. Excess writes are
//! retried shortly afterwards, as if there were no leader, so clients see only latency. Throttling
//! expires unless it is renewed.

use std::time::Duration;

use bytes::Bytes;
use kontiki_commands::command::Write;
use kontiki_commands::command::txn::protocol::Step;
use kontiki_commands::{Body, Proposal};
use kontiki_shard::SlotSet;
use kontiki_types::{Instant, Slot};

/// Write rate over all slots of a migration. It is a sixth of the copy rate, so that catch-up
/// converges in a few rounds.
const BYTES_PER_SECOND: u64 = 8 << 20;

/// Burst allowance after an idle period, as time at the full rate.
const BURST: Duration = Duration::from_millis(20);

/// The most that one entry is charged for its number of keys, so that a long pipeline starves no one.
const KEYS_CHARGE_MAX: u64 = BYTES_PER_SECOND / 4;

/// How long throttling lasts after its last renewal.
const THROTTLE_DURATION: Duration = Duration::from_secs(1);

/// The rate limiter of one migration.
#[derive(Debug)]
struct ThrottledSlots {
    slots: SlotSet,
    /// The least charge per key, since a small write may dirty a whole page.
    key_bytes_min: u64,
    until: Instant,
    /// The time at which the admitted bytes are paid off.
    paid_at: Instant,
}

/// The rate limiter of all clients' writes.
#[derive(Debug)]
struct GroupLimiter {
    bytes_per_second: u64,
    until: Instant,
    paid_at: Instant,
    small_paid_at: Instant,
}

impl GroupLimiter {
    /// The size up to which a write need not wait for a large one to be paid off.
    const SMALL_BYTES: usize = 1 << 10;

    fn admits(&mut self, proposal: &[u8], now: Instant) -> bool {
        let bytes = proposal.len();
        // The longest delay must stay far below the request timeout.
        let cost = Duration::from_micros(bytes as u64 * 1_000_000 / self.bytes_per_second)
            .min(THROTTLE_DURATION);
        let is_small = bytes <= Self::SMALL_BYTES || Proposal::is_round(proposal);
        let paid_at = if is_small { &mut self.small_paid_at } else { &mut self.paid_at };
        let is_admitted = *paid_at <= now + BURST;
        if is_admitted {
            *paid_at = now.max(*paid_at) + cost;
        }
        is_admitted
    }
}

/// A group's rate limiters.
#[derive(Debug, Default)]
pub(super) struct Throttle {
    limiters: Vec<ThrottledSlots>,
    group: Option<GroupLimiter>,
    /// Number of times that a write was deferred.
    deferred_count: u64,
}

impl Throttle {
    /// Starts or renews throttling of `slots`.
    pub(super) fn begin(&mut self, slots: SlotSet, key_bytes_min: u64, now: Instant) {
        let until = now + THROTTLE_DURATION;
        match self.limiters.iter_mut().find(|limiter| limiter.slots == slots) {
            Some(limiter) => (limiter.until, limiter.key_bytes_min) = (until, key_bytes_min),
            None => {
                self.limiters.push(ThrottledSlots { slots, key_bytes_min, until, paid_at: now })
            }
        }
    }

    /// Starts or renews throttling of the whole group.
    pub(super) fn limit_rate(&mut self, bytes_per_second: u64, now: Instant) {
        let (paid_at, small_paid_at) =
            self.group.as_ref().map_or((now, now), |it| (it.paid_at, it.small_paid_at));
        self.group = Some(GroupLimiter {
            bytes_per_second: bytes_per_second.max(1),
            until: now + 2 * THROTTLE_DURATION,
            paid_at,
            small_paid_at,
        });
    }

    pub(super) fn deferred_count(&self) -> u64 {
        self.deferred_count
    }

    /// Returns whether a migration limits the writes to a key.
    pub(super) fn limits(&self, key: &[u8]) -> bool {
        self.limiters.iter().any(|limiter| limiter.slots.contains(Slot::of(key)))
    }

    /// Returns whether a write may be proposed now. Costs nothing while nothing is throttled.
    pub(super) fn admits(&mut self, proposal: &Bytes, now: Instant) -> bool {
        if let Some(group) = self.group.as_mut().filter(|it| it.until > now)
            && (Proposal::is_client_write(proposal) || Proposal::is_round(proposal))
            && !group.admits(proposal, now)
        {
            self.deferred_count += 1;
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
        if limiter.paid_at > now + BURST {
            self.deferred_count += 1;
            return false;
        }
        let bytes = (request.command.len() * keys / slots.len()) as u64;
        let bytes = bytes.max(KEYS_CHARGE_MAX.min(keys as u64 * limiter.key_bytes_min));
        let cost = Duration::from_micros(bytes.saturating_mul(1_000_000) / BYTES_PER_SECOND);
        limiter.paid_at = limiter.paid_at.max(now) + cost;
        true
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
            throttle.limit_rate(1 << 20, at(*millis));
            assert!(throttle.admits(&append(slot, 100), at(*millis)));
            throttle.admits(&append(slot, 64 << 10), at(*millis))
        });
        assert_eq!(admitted.count(), 17);
        assert!((0..10).all(|_| throttle.admits(&append(slot, 1 << 20), at(3000))));
    }

    #[test]
    fn small_writes_are_charged_the_minimum_per_key() {
        let (mut throttle, slot) = (Throttle::default(), Slot::default());
        throttle.begin(SlotSet::range(slot, slot), 8 << 10, Instant(0));
        let admitted = (0..9000).filter(|at| throttle.admits(&append(slot, 1), Instant(at * 100)));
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
            while throttle.admits(&append(slot(7), 64 << 10), at(millis)) {
                admitted += 64 << 10;
            }
            assert!(throttle.admits(&append(slot(10), 1 << 20), at(millis)));
        }
        let expected = BYTES_PER_SECOND * 920 / 1000;
        assert!((expected..expected + (128 << 10)).contains(&admitted), "{admitted} of {expected}");
        assert!(throttle.deferred_count() >= 900);
        // Commands that end a migration are never throttled.
        let call = Write::Ownership { call: Bytes::from_static(b"a") };
        assert!(throttle.admits(&proposal(slot(5), &call), at(899)));
        // Throttling expires unless it is renewed.
        assert!(!throttle.admits(&append(slot(7), 64 << 10), at(899)));
        assert!(throttle.admits(&append(slot(7), 64 << 20), at(1001)));
        assert!(throttle.admits(&append(slot(7), 64 << 20), at(1001)));
    }
}
