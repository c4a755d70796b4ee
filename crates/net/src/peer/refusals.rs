//! Rate limiting of log messages about rejected peers.
//!
//! A rejected peer retries several times a second until an operator fixes it.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use kontiki_types::NodeId;

/// The minimum interval between reports of the same rejection.
const REPORT_INTERVAL: Duration = Duration::from_secs(10);

/// The maximum number of tracked rejections. Further ones are not reported, so that a caller using
/// many node ids cannot flood the log.
const TRACKED_MAX: usize = 64;

/// Recent rejections, with the time at which each was reported.
#[derive(Debug, Default)]
pub(super) struct Refusals(BTreeMap<(NodeId, String), Instant>);

impl Refusals {
    /// Records a rejection, and returns whether to report it.
    pub(super) fn should_report(&mut self, node: NodeId, reason: &str, now: Instant) -> bool {
        self.0.retain(|_, reported_at| now.duration_since(*reported_at) < REPORT_INTERVAL);
        let refusal = (node, reason.to_owned());
        if self.0.len() >= TRACKED_MAX || self.0.contains_key(&refusal) {
            return false;
        }
        self.0.insert(refusal, now);
        true
    }

    /// Forgets an accepted node's rejections, so that the next one is reported.
    pub(super) fn accepted(&mut self, node: NodeId) {
        self.0.retain(|(refused, _), _| *refused != node);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ONE: NodeId = NodeId(1);

    #[test]
    fn reports_are_rate_limited() {
        let (mut refusals, start) = (Refusals::default(), Instant::now());
        let after = |seconds| start + Duration::from_secs(seconds);
        assert!(refusals.should_report(ONE, "another directory", start));
        assert!(!refusals.should_report(ONE, "another directory", after(9)));
        assert!(refusals.should_report(ONE, "another cluster", after(9)));
        assert!(refusals.should_report(NodeId(2), "another directory", after(9)));
        assert!(refusals.should_report(ONE, "another directory", after(10)));
        assert!(!refusals.should_report(ONE, "another cluster", after(18)));
    }

    #[test]
    fn accept_resets_rate_limit() {
        let (mut refusals, now) = (Refusals::default(), Instant::now());
        assert!(refusals.should_report(ONE, "another directory", now));
        refusals.accepted(ONE);
        assert!(refusals.should_report(ONE, "another directory", now));
    }

    #[test]
    fn tracked_rejections_are_bounded() {
        let (mut refusals, now) = (Refusals::default(), Instant::now());
        let reported =
            (0..1000).filter(|node| refusals.should_report(NodeId(*node), "unknown", now)).count();
        assert_eq!((reported, refusals.0.len()), (TRACKED_MAX, TRACKED_MAX));
        assert!(refusals.should_report(ONE, "unknown", now + REPORT_INTERVAL));
    }
}
