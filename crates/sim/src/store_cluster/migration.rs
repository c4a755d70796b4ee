//! A node's simulated migration task, which drives the `Migrator`.

use kontiki_replica::ownership::CONTROLLER;
use kontiki_replica::{Answer, InspectionResult, Migrator, MigratorOutput, NodeInfo};
use kontiki_types::{ClientId, GroupId, Instant, LogTime, Term};

use super::StoreConfig;

/// The connection number of the migrator's session. Client connections count up from 1.
const SESSION: u64 = u64::MAX;

/// The migrator and its wake-up state. An unsharded store has no migrator.
pub(super) struct MigrationTask {
    migrator: Option<Migrator>,
    /// Whether the migrator has received input since the last poll.
    has_input: bool,
    /// Whether a poll is scheduled.
    is_poll_scheduled: bool,
    timer: Instant,
}

impl MigrationTask {
    pub(super) fn new(config: &StoreConfig, me: &NodeInfo, has_controller: bool) -> Self {
        let (incarnation, boot) = (me.incarnation, me.boot);
        let client = ClientId { incarnation, boot, connection: SESSION };
        let migrator = config.is_sharded().then(|| Migrator::new(client, config.moves));
        let mut migration =
            Self { migrator, has_input: false, is_poll_scheduled: false, timer: Instant::MAX };
        if has_controller {
            migration.ownership_changed(CONTROLLER);
        }
        migration
    }

    pub(super) fn is_sharded(&self) -> bool {
        self.migrator.is_some()
    }

    fn notify(&mut self, notify: impl FnOnce(&mut Migrator)) {
        if let Some(migrator) = &mut self.migrator {
            notify(migrator);
            self.has_input = true;
        }
    }

    /// Reports the term in which this node leads the group, or `None` if it does not.
    pub(super) fn on_role(&mut self, group: GroupId, leader_term: Option<Term>) {
        self.notify(|migrator| migrator.role(group, leader_term));
    }

    /// Reports a change in the ownership state of a local replica.
    pub(super) fn ownership_changed(&mut self, group: GroupId) {
        if group == CONTROLLER {
            self.notify(|migrator| {
                migrator.set_has_controller_replica(true);
                migrator.controller_changed();
            });
        }
    }

    /// Reports that the local replica of the group was closed.
    pub(super) fn on_closed(&mut self, group: GroupId) {
        self.on_role(group, None);
        if group == CONTROLLER {
            self.notify(|migrator| migrator.set_has_controller_replica(false));
        }
    }

    pub(super) fn on_answer(&mut self, ticket: u64, answer: Answer) {
        self.notify(|migrator| migrator.answer(ticket, answer));
    }

    pub(super) fn on_inspection(&mut self, ticket: u64, found: Option<InspectionResult>) {
        self.notify(|migrator| migrator.inspected(ticket, found));
    }

    /// Returns whether a poll must be scheduled. Returns `true` only once per poll.
    pub(super) fn needs_poll(&mut self) -> bool {
        self.has_input && !std::mem::replace(&mut self.is_poll_scheduled, true)
    }

    /// Returns the migrator's pending outputs.
    pub(super) fn poll(&mut self, now: Instant, log_time: LogTime) -> Vec<MigratorOutput> {
        (self.has_input, self.is_poll_scheduled) = (false, false);
        let Some(migrator) = &mut self.migrator else { return Vec::new() };
        migrator.set_time(now, log_time);
        migrator.poll()
    }

    /// Returns the deadline for the next poll, if it has changed.
    pub(super) fn timer(&mut self, now: Instant) -> Option<Instant> {
        let at = self.migrator.as_ref()?.next_deadline();
        let at = if at == Instant::MAX { at } else { at.max(Instant(now.0 + 1)) };
        let before = std::mem::replace(&mut self.timer, at);
        (at != before && at != Instant::MAX).then_some(at)
    }

    /// Returns whether the timer set for `deadline` has been superseded.
    pub(super) fn is_obsolete(&self, deadline: Option<Instant>) -> bool {
        deadline.is_some_and(|deadline| deadline != self.timer)
    }
}
