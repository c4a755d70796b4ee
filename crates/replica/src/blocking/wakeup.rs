//! Leader-side wake-up of blocked clients.
//!
//! The gateway registers a client ([`super::registration`]), and the leader adds it to the group's
//! [`WaitQueue`]. The state machine reports every change to a key with blocked clients, whatever
//! its cause. The leader then queries how many clients the key can serve, and wakes that many.

use std::collections::BTreeMap;

use bytes::Bytes;
use kontiki_kv::Outcome;
use kontiki_types::{GroupId, Instant};

use super::wait_queue::WaitQueue;

/// The wait queues of the locally led groups.
#[derive(Debug, Default)]
pub(crate) struct WaitQueues {
    queues: BTreeMap<GroupId, WaitQueue>,
    /// Earliest time at which a wake-up may time out.
    poll_at: Option<Instant>,
}

impl WaitQueues {
    /// Returns when [`WaitQueues::poll`] next has work to do.
    pub(crate) fn deadline(&self) -> Instant {
        self.poll_at.unwrap_or(Instant::MAX)
    }

    pub(crate) fn get_mut(&mut self, group: GroupId) -> Option<&mut WaitQueue> {
        self.queues.get_mut(&group)
    }

    pub(crate) fn get_or_create(&mut self, group: GroupId) -> &mut WaitQueue {
        self.queues.entry(group).or_default()
    }

    /// Drops a group's wait queue after losing leadership. The gateways register their clients with
    /// the new leader.
    pub(crate) fn remove(&mut self, group: GroupId) {
        self.queues.remove(&group);
    }

    /// Completes the wake-ups of clients whose commands have been applied. Returns the keys to
    /// query, or `None` if no wake-up was outstanding.
    pub(crate) fn complete_wakeups(
        &mut self,
        group: GroupId,
        outcomes: &[Outcome],
    ) -> Option<Vec<Bytes>> {
        let queue = self.queues.get_mut(&group).filter(|queue| queue.has_wakeups())?;
        Some(outcomes.iter().flat_map(|outcome| queue.complete_wakeups(outcome.client)).collect())
    }

    /// Schedules a poll for the next timeout of a group's wake-ups.
    pub(crate) fn schedule_timeout(&mut self, group: GroupId) {
        let deadline = self.queues.get(&group).and_then(WaitQueue::deadline);
        self.poll_at = self.poll_at.into_iter().chain(deadline).min();
    }

    /// Returns the groups whose wake-ups may have timed out, and clears the deadline.
    pub(crate) fn poll(&mut self, now: Instant) -> Vec<GroupId> {
        match self.poll_at.take_if(|at| *at <= now) {
            Some(_) => self.queues.keys().copied().collect(),
            None => Vec::new(),
        }
    }
}
