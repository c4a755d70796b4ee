//! Catch-up after a node starts.
//!
//! A starting node may have a long log to apply. Until it has caught up, it is given no
//! leaderships and no Sentinel clients, and other replicas serve its groups' requests. The health
//! verdict, and with it `/readyz`, reports it as catching up.

use std::time::Duration;

use kontiki_types::Instant;

use crate::group::Group;
use crate::replicas::Replicas;

/// Interval between readiness checks.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Time without progress through its backlog after which a node becomes ready anyway and takes its
/// share of the load, even if some group has no leader.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(30);

/// The readiness checks of a starting node. Idle before the first check and after the last.
#[derive(Debug, Default)]
pub(crate) struct CatchUp(Option<Schedule>);

#[derive(Debug)]
struct Schedule {
    poll_at: Instant,
    timeout_at: Instant,
}

impl CatchUp {
    /// Returns the time of the next readiness check.
    pub(crate) fn deadline(&self) -> Instant {
        self.0.as_ref().map_or(Instant::MAX, |schedule| schedule.poll_at)
    }

    /// Runs a readiness check if one is due. Returns whether the node has become ready, because it
    /// has caught up or timed out.
    pub(crate) fn poll(&mut self, now: Instant, replicas: &mut Replicas) -> bool {
        let schedule = self
            .0
            .get_or_insert_with(|| Schedule { poll_at: now, timeout_at: now + CATCH_UP_TIMEOUT });
        if schedule.poll_at > now {
            return false;
        }
        schedule.poll_at = now + POLL_INTERVAL;
        if replicas.poll_replay(now) {
            schedule.timeout_at = now + CATCH_UP_TIMEOUT;
        }
        let is_ready =
            replicas.values().all(Group::is_caught_up_with_leader) || schedule.timeout_at <= now;
        if is_ready {
            self.stop();
        }
        is_ready
    }

    pub(crate) fn stop(&mut self) {
        self.0 = None;
    }
}
