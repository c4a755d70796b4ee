//! The import epoch and the ticks of a [live import](kontiki_commands::command::import).

use kontiki_values::Store;

use super::Machine;
use crate::state::import_epoch::TOMBSTONE_TIME;

/// The longest that log time stands still once a key has expired during an import. It bounds the
/// delay of a read that finds an expiry which log time has not reached.
const TICK_INTERVAL_MS: u64 = 50;

impl<S: Store> Machine<S> {
    /// Returns the group's [import epoch](kontiki_commands::command::import::is_following).
    pub fn import_epoch(&self) -> u64 {
        self.state.tables.import.get()
    }

    /// Returns when a group that follows a source needs its next tick. Expired keys stay, so they
    /// are no backlog, but they hide later deadlines for which reads may wait.
    pub(super) fn next_due_in_import(&self) -> u64 {
        let now = self.state.tables.log_time.0;
        let has_garbage = self.sweep.next_due <= TOMBSTONE_TIME.0;
        let has_expired = self.sweep.earliest() <= now;
        if has_expired && !has_garbage {
            now.saturating_add(TICK_INTERVAL_MS)
        } else {
            self.sweep.next_due
        }
    }
}
