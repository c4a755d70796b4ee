//! Backoff for leadership transfers that only balance load.

use core::time::Duration;
use std::collections::BTreeMap;

use kontiki_types::{GroupId, Instant};

/// Minimum tenure of a new leader, which lets a series of elections settle.
const TENURE_MIN: Duration = Duration::from_millis(300);

/// Growth factor of the tenure for each transfer within [`BACKOFF_WINDOW`] of the last, up to
/// [`TENURE_MAX`]. Without it, two nodes that disagree about liveness would pass a group back and
/// forth.
const FACTOR: u32 = 3;
const TENURE_MAX: Duration = Duration::from_secs(30);
const BACKOFF_WINDOW: Duration = Duration::from_secs(60);

/// The per-group backoff of a node's recent leadership transfers.
#[derive(Clone, Debug, Default)]
pub struct TransferPacing(BTreeMap<GroupId, (Instant, Duration)>);

impl TransferPacing {
    /// Returns whether a group led here since `since` may be transferred merely to its preferred
    /// leader.
    pub fn allows(&self, group: GroupId, since: Instant, now: Instant) -> bool {
        let wait = match self.0.get(&group) {
            Some((at, wait)) if now.since(*at) < BACKOFF_WINDOW => *wait,
            _ => TENURE_MIN,
        };
        now.since(since) >= wait
    }

    /// Records a transfer, and increases the group's backoff.
    pub fn note(&mut self, group: GroupId, now: Instant) {
        self.0.retain(|_, (at, _)| now.since(*at) < BACKOFF_WINDOW);
        let next = match self.0.get(&group) {
            Some((_, wait)) => wait.saturating_mul(FACTOR).min(TENURE_MAX),
            None => TENURE_MIN.saturating_mul(FACTOR),
        };
        self.0.insert(group, (now, next));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_transfers_back_off() {
        let (group, mut pace) = (GroupId(7), TransferPacing::default());
        let (mut now, mut waits) = (Instant(0), Vec::new());
        for _ in 0..7 {
            let since = now;
            while !pace.allows(group, since, now) {
                now = now + Duration::from_millis(100);
            }
            pace.note(group, now);
            waits.push(now.since(since).as_millis());
        }
        assert_eq!(waits, [300, 900, 2700, 8100, 24_300, 30_000, 30_000]);
        // The backoff is per group, and expires.
        assert!(pace.allows(GroupId(8), now, now + TENURE_MIN));
        assert!(!pace.allows(group, now, now + TENURE_MIN));
        let later = now + BACKOFF_WINDOW;
        assert!(pace.allows(group, later, later + TENURE_MIN));
    }
}
