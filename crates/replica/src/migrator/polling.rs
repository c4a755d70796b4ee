//! Polling of the controller for the migrations of locally led groups.

use core::time::Duration;

use kontiki_shard::{Answer as ShardAnswer, Move, Query};
use kontiki_types::{GroupId, Instant};

use super::task::{Task, TaskId};
use super::{Migrator, Purpose};
use crate::ownership::CONTROLLER;

/// Polling interval on a node that has no controller replica, or that has active migrations.
const ASK_EVERY: Duration = Duration::from_millis(500);

/// Retry delay after a failed poll.
const ASK_AGAIN: Duration = Duration::from_millis(50);

/// The polling schedule.
#[derive(Debug, Default)]
pub(super) struct Duties {
    /// Whether an event since the last poll calls for another.
    pub(super) wanted: bool,
    pub(super) hears_controller: bool,
    is_asked: bool,
    /// Earliest time for the next poll after a failure.
    after: Instant,
    asked_at: Instant,
}

impl Migrator {
    /// Returns the locally led data groups.
    fn led_groups(&self) -> impl Iterator<Item = GroupId> {
        self.led.keys().copied().filter(|group| *group != CONTROLLER)
    }

    /// Returns the time of the next poll.
    pub(super) fn duties_at(&self) -> Instant {
        let polling = &self.duties;
        if polling.is_asked || self.led_groups().next().is_none() {
            return Instant::MAX;
        }
        if polling.wanted {
            return polling.after;
        }
        if polling.hears_controller && self.tasks.is_empty() {
            return Instant::MAX;
        }
        polling.asked_at + ASK_EVERY
    }

    pub(super) fn ask_for_duties(&mut self) {
        if self.duties_at() > self.now {
            return;
        }
        let groups = self.led_groups().collect();
        self.duties.wanted = false;
        self.duties.is_asked = true;
        self.duties.asked_at = self.now;
        self.ask(CONTROLLER, &Query::Duties { groups }, Purpose::Duties);
    }

    pub(super) fn on_duties(&mut self, answer: Option<ShardAnswer>) {
        self.duties.is_asked = false;
        let Some(ShardAnswer::Duties { moves, .. }) = answer else {
            self.duties.wanted = true;
            self.duties.after = self.now + ASK_AGAIN;
            return;
        };
        self.leave(|id| !moves.iter().any(|migration| migration.tag.id == id.id));
        for migration in moves {
            let from = migration.from.map(|from| from.id);
            for (group, is_source) in [(from, true), (Some(migration.to.id), false)] {
                let Some(group) = group.filter(|group| self.led.contains_key(group)) else {
                    continue;
                };
                self.take_up(TaskId { id: migration.tag.id, group, is_source }, &migration);
            }
        }
    }

    /// Starts or updates the task for one side of a migration.
    fn take_up(&mut self, id: TaskId, migration: &Move) {
        if self.tasks.contains_key(&id) {
            self.update_move(id, migration.clone());
        } else {
            self.tasks.insert(id, Task::new(migration.clone(), self.now));
        }
    }
}
