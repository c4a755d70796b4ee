//! The state of one leadership.

use kontiki_types::Index;

use super::coordinator::Coordinator;
use super::expiry::Ticks;
use super::handoff::Handoffs;
use super::staging::Staging;
use super::throttle::ThrottledWrites;
use super::write_table::Id;
use crate::txn::locks::LockTable;

/// What a replica keeps while it leads one term. All of it is soft: replicas validate every entry, and
/// gateways resend their writes, so the next leader starts with none.
#[derive(Debug, Default)]
pub(super) struct Leader {
    pub(super) locks: LockTable,
    pub(super) coordinator: Coordinator,
    pub(super) staging: Staging,
    pub(super) throttled: ThrottledWrites,
    pub(super) handoffs: Handoffs,
    pub(super) ticks: Ticks,
    /// Index of the last proposed version upgrade. No other is proposed until it is applied.
    pub(super) upgrade_index: Index,
    /// The same for consistency checks.
    pub(super) check_index: Index,
}

impl Leader {
    /// Returns whether there are any locks, batches, hand-offs or queued writes.
    pub(super) fn has_transactions(&self) -> bool {
        !self.locks.is_idle()
            || !self.coordinator.is_idle()
            || !self.handoffs.is_idle()
            || !self.staging.is_empty()
            || !self.throttled.is_empty()
    }

    /// Returns whether a write has been accepted, and has yet to be proposed.
    pub(super) fn is_queued(&self, id: Id) -> bool {
        self.coordinator.queue.contains(id)
            || self.locks.is_queued(id)
            || self.handoffs.holds(id)
            || self.staging.is_pending(id)
            || self.throttled.contains(id)
    }
}
