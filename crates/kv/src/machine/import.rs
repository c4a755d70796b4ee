//! The state machine's rules for a [live import](kontiki_commands::command::import).

use kontiki_commands::command::Write;
use kontiki_commands::command::import::{self, IMPORT_TIME, ImportFence, RaiseImportEpoch};
use kontiki_types::{ClusterVersion, LogTime};
use kontiki_values::Store;

use super::Machine;
use crate::LockSet;
use crate::expiry::first_expiry;
use crate::state::import_epoch::TOMBSTONE_TIME;

impl<S: Store> Machine<S> {
    /// Returns the group's [import epoch](import::is_following).
    pub fn import_epoch(&self) -> u64 {
        self.tables.import.get()
    }

    /// Returns whether `now` is the timestamp of the importer's transactions.
    pub(super) fn is_import_time(&self, now: LogTime) -> bool {
        now == IMPORT_TIME && self.cluster_version >= ClusterVersion::FOURTH
    }

    /// Returns whether the import epoch allows the effects of an execution at `now`.
    pub(super) fn import_allows<'a>(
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
            None => !import::is_following(epoch) || import::refusal(effect, epoch).is_none(),
        })
    }

    /// Returns when a group that follows a source needs its next tick. Expired keys stay, so they
    /// are no backlog. But reads still wait for log time to reach each later expiry.
    pub(super) fn next_due_in_import(&self) -> u64 {
        let (now, cached) = (self.tables.log_time.0, &self.tables.import.next_expiry);
        if self.next_due <= TOMBSTONE_TIME.0 || self.next_due > now {
            return self.next_due;
        }
        if cached.get() <= now {
            let next = first_expiry(&self.merged(), self.tables.generation, now.saturating_add(1));
            // An early tick is harmless, and the next command on these rows reports the error.
            cached.set(next.unwrap_or(now));
        }
        cached.get()
    }
}
