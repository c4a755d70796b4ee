//! Scheduling of replica consistency checks.

use std::time::Duration;

use kontiki_types::{GroupId, Instant};

use super::Replicas;

/// The round-robin schedule of consistency checks.
#[derive(Debug, Default)]
pub(crate) struct ConsistencyChecks {
    next_at: Instant,
    last_checked: Option<GroupId>,
}

impl ConsistencyChecks {
    /// Returns the next group to check, if a check is due. A zero `interval` disables checks.
    pub(crate) fn poll(
        &mut self,
        now: Instant,
        interval: Duration,
        replicas: &Replicas,
    ) -> Option<GroupId> {
        if interval.is_zero() || self.next_at > now {
            return None;
        }
        self.next_at = now + interval;
        let candidates =
            || replicas.iter().filter(|(_, group)| group.wants_check()).map(|(id, _)| id);
        let last_checked = self.last_checked;
        let next =
            candidates().find(|id| Some(*id) > last_checked).or_else(|| candidates().next())?;
        self.last_checked = Some(next);
        Some(next)
    }

    pub(crate) fn postpone(&mut self, until: Instant) {
        self.next_at = self.next_at.max(until);
    }
}
