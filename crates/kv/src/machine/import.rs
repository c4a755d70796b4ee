//! The state machine's rules for a [live import](kontiki_commands::command::import).

use kontiki_commands::command::Write;
use kontiki_commands::command::import::{self, IMPORT_TIME, ImportFence, RaiseImportEpoch};
use kontiki_types::LogTime;
use kontiki_values::Store;

use super::Machine;
use crate::state::import_epoch::TOMBSTONE_TIME;
use kontiki_commands::command::txn::locks::LockSet;

/// The longest that log time stands still once a key has expired during an import. It bounds the
/// delay of a read that finds an expiry which log time has not reached.
const TICK_INTERVAL_MS: u64 = 50;

impl<S: Store> Machine<S> {
    /// Returns the group's [import epoch](import::is_following).
    pub fn import_epoch(&self) -> u64 {
        self.tables.import.get()
    }

    /// Returns whether `now` is the timestamp of the importer's transactions.
    pub(super) fn is_import_time(&self, now: LogTime) -> bool {
        now == IMPORT_TIME && self.rules().import_time()
    }

    /// Returns whether the import epoch allows the effects of an execution at `now`.
    pub(crate) fn import_allows<'a>(
        &self,
        mut effects: impl Iterator<Item = &'a Write>,
        now: LogTime,
    ) -> bool {
        let epoch = self.import_epoch();
        effects.all(|effect| match effect.data::<ImportFence>() {
            // The holder of a group-wide lock may already have committed a new epoch.
            Some(fence) => {
                fence.epoch == epoch
                    && self.locks.prepared.all().all(|held| held.locks != LockSet::Group)
            }
            None if now == IMPORT_TIME => {
                self.is_import_time(now) || effect.data::<RaiseImportEpoch>().is_none()
            }
            None => !import::is_following(epoch) || effect.import_refusal(epoch).is_none(),
        })
    }

    /// Returns when a group that follows a source needs its next tick. Expired keys stay, so they
    /// are no backlog, but they hide later deadlines for which reads may wait.
    pub(super) fn next_due_in_import(&self) -> u64 {
        let now = self.tables.log_time.0;
        let has_garbage = self.next_due <= TOMBSTONE_TIME.0;
        let has_expired = self.next_due.min(self.first_skipped) <= now;
        if has_expired && !has_garbage {
            now.saturating_add(TICK_INTERVAL_MS)
        } else {
            self.next_due
        }
    }
}
