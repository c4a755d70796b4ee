//! Polling of the controller for the migrations of locally led groups.

use core::time::Duration;

use kontiki_shard::{Answer as ShardAnswer, Move, Query};
use kontiki_types::{GroupId, Instant};

use super::task::{Task, TaskId};
use super::{Migrator, Purpose};
use crate::ownership::CONTROLLER;

/// Polling interval on a node that has no controller replica, or that has active migrations.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Retry delay after a failed poll.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// The polling schedule.
#[derive(Debug, Default)]
pub(super) struct Polling {
    /// Whether an event since the last poll calls for another.
    pub(super) is_needed: bool,
    pub(super) has_controller_replica: bool,
    is_in_flight: bool,
    /// Earliest time for the next poll after a failure.
    not_before: Instant,
    last_poll_at: Instant,
}

impl Migrator {
    /// Returns the locally led data groups.
    fn led_groups(&self) -> impl Iterator<Item = GroupId> {
        self.led.keys().copied().filter(|group| *group != CONTROLLER)
    }

    /// Returns the time of the next poll.
    pub(super) fn next_poll_at(&self) -> Instant {
        let polling = &self.polling;
        if polling.is_in_flight || self.led_groups().next().is_none() {
            return Instant::MAX;
        }
        if polling.is_needed {
            return polling.not_before;
        }
        if polling.has_controller_replica && self.tasks.is_empty() {
            return Instant::MAX;
        }
        polling.last_poll_at + POLL_INTERVAL
    }

    pub(super) fn poll_controller(&mut self) {
        if self.next_poll_at() > self.now {
            return;
        }
        let groups = self.led_groups().collect();
        self.polling.is_needed = false;
        self.polling.is_in_flight = true;
        self.polling.last_poll_at = self.now;
        self.send_query(CONTROLLER, &Query::Duties { groups }, Purpose::Poll);
    }

    pub(super) fn on_poll_answer(&mut self, answer: Option<ShardAnswer>) {
        self.polling.is_in_flight = false;
        let Some(ShardAnswer::Duties { moves, .. }) = answer else {
            self.polling.is_needed = true;
            self.polling.not_before = self.now + RETRY_DELAY;
            return;
        };
        self.drop_tasks(|id| !moves.iter().any(|migration| migration.tag.id == id.id));
        for migration in moves {
            let from = migration.from.map(|from| from.id);
            for (group, is_source) in [(from, true), (Some(migration.to.id), false)] {
                let Some(group) = group.filter(|group| self.led.contains_key(group)) else {
                    continue;
                };
                self.upsert_task(TaskId { id: migration.tag.id, group, is_source }, &migration);
            }
        }
    }

    /// Starts or updates the task for one side of a migration.
    fn upsert_task(&mut self, id: TaskId, migration: &Move) {
        if self.tasks.contains_key(&id) {
            self.update_migration(id, migration.clone());
        } else {
            self.tasks.insert(id, Task::new(migration.clone(), self.now));
        }
    }
}
