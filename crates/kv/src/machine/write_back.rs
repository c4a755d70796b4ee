//! Write-back: when the changes in memory are committed to the store.
//!
//! The log is the source of truth, so the store need not see an entry before its next flush. Until
//! then, a key that changes many times has one row, a collection is updated in place, and the slot
//! table is not encoded at all. A commit always falls between two entries, or at a checkpoint.

use kontiki_types::LogId;
use kontiki_values::Store;

use super::Machine;
use crate::MachineError;

/// The rows that a batch evicts from an oversized key table.
const TRIM_ROWS_PER_BATCH: usize = 256;

/// The rows that a step of idle work evicts, in a few milliseconds.
const TRIM_ROWS_PER_STEP: usize = 8192;

/// The bytes written between two calls of [`Machine::commit_if_quiet`] by a group that is not quiet.
const BUSY_BYTES_MIN: u64 = 32 << 10;

/// The decrease of the data at which the store should look for space to reclaim.
const SHRINKAGE_BYTES_MAX: i64 = 4 << 20;

/// The state of write-back.
#[derive(Debug, Default)]
pub(super) struct WriteBack {
    is_enabled: bool,
    /// Whether the store lacks a batch.
    has_changes: bool,
    /// Whether the current batch must be committed.
    pub(super) is_forced: bool,
    /// The bytes written since the last call of [`Machine::commit_if_quiet`].
    recent_bytes: u64,
    /// The total size of the commits since the machine was opened.
    committed_bytes: u64,
    /// Whether the store is empty, so that the first commit must write the cluster version.
    pub(super) is_new: bool,
}

impl WriteBack {
    pub(super) fn new(is_new: bool) -> Self {
        Self { is_new, ..Self::default() }
    }
}

impl<S: Store> Machine<S> {
    /// Keeps applied changes in memory until the store [needs them](Store::report_usage), instead of
    /// committing each batch.
    ///
    /// The driver must then call [`Machine::commit`] before it exports a snapshot or uses
    /// [`Machine::store`], and [`Machine::commit_if_quiet`] about once a second.
    pub fn enable_write_back(&mut self) {
        self.write_back.is_enabled = true;
    }

    /// Returns whether the store has all applied changes.
    fn is_committed(&self) -> bool {
        !self.write_back.has_changes
    }

    /// Returns the size of the changes that the store lacks.
    pub fn uncommitted_bytes(&self) -> usize {
        self.overlay.dirty_bytes()
    }

    /// Returns the size of all changes since the machine was opened. A row counts once per commit.
    pub fn changed_bytes(&self) -> u64 {
        self.write_back.committed_bytes + self.uncommitted_bytes() as u64
    }

    /// Commits all applied changes to the store.
    ///
    /// # Errors
    /// As for [`Machine::apply`].
    pub fn commit(&mut self) -> Result<(), MachineError> {
        match self.is_committed() {
            true => Ok(()),
            false => self.poison_on_error(|machine| machine.commit_at(machine.state.applied)),
        }
    }

    /// Commits if the store needs the changes, as after a batch. Returns whether it has committed.
    ///
    /// # Errors
    /// As for [`Machine::apply`].
    pub fn commit_if_needed(&mut self) -> Result<bool, MachineError> {
        let may_defer = self.overlay.report_usage(&self.store, 0).may_defer;
        self.commit_if(!may_defer)
    }

    /// Commits deletions if they are large, or little was written since the last call, so that the
    /// store can reclaim their disk space. Returns whether it has committed.
    ///
    /// # Errors
    /// As for [`Machine::apply`].
    pub fn commit_if_quiet(&mut self) -> Result<bool, MachineError> {
        let is_quiet = std::mem::take(&mut self.write_back.recent_bytes) < BUSY_BYTES_MIN;
        let is_due =
            is_quiet && self.overlay.has_freed() || self.overlay.growth() < -SHRINKAGE_BYTES_MAX;
        self.commit_if(is_due)
    }

    fn commit_if(&mut self, is_due: bool) -> Result<bool, MachineError> {
        let commits = is_due && !self.is_committed() && !self.has_failed;
        if commits { self.commit().map(|()| true) } else { Ok(false) }
    }

    /// Reports the key table's size to the store, which sets its limit. Call it after a batch of
    /// reads, and then [`Machine::commit_if_needed`] if the write buffer is nearly full.
    pub fn report_usage(&mut self) {
        self.overlay.report_usage(&self.store, TRIM_ROWS_PER_BATCH);
    }

    /// Runs one step of shrinking the key table to its limit, and returns whether more remains.
    pub fn trim_key_table(&mut self) -> bool {
        self.overlay.report_usage(&self.store, TRIM_ROWS_PER_STEP).is_oversized
    }

    /// Ends a batch, after which the state is that of the entry `applied`.
    pub(super) fn end_batch(&mut self, applied: LogId) -> Result<(), MachineError> {
        self.page_failure().map_or(Ok(()), Err)?;
        debug_assert!(
            self.state.applied.index <= applied.index,
            "a batch ends at {applied:?}, before the applied entry {:?}",
            self.state.applied
        );
        (self.state.applied, self.write_back.has_changes) = (applied, true);
        self.state.tables.markers.commit();
        self.delta_log.end_batch(&mut self.state.tables, &mut self.overlay);
        self.write_back.recent_bytes += self.overlay.bytes_put();
        self.overlay.end_batch()?;
        let may_defer = self.write_back.is_enabled
            && !self.write_back.is_forced
            && self.overlay.report_usage(&self.store, TRIM_ROWS_PER_BATCH).may_defer;
        if may_defer { Ok(()) } else { self.commit_at(applied) }
    }

    /// Commits all changes, as the state of the entry `applied`.
    pub(crate) fn commit_at(&mut self, applied: LogId) -> Result<(), MachineError> {
        self.page_failure().map_or(Ok(()), Err)?;
        debug_assert!(
            self.store.applied().index <= applied.index,
            "a commit at {applied:?} would take the store back from {:?}",
            self.store.applied()
        );
        debug_assert!(
            !self.state.tables.slots.has_savepoint(),
            "a commit would store a write that may still be rolled back"
        );
        self.delta_log.commit(&mut self.state.tables, &mut self.overlay);
        if std::mem::take(&mut self.write_back.is_new) {
            self.put_cluster_version();
        }
        self.state.tables.markers.commit();
        self.write_back.committed_bytes = self.changed_bytes();
        self.overlay.unload_collections(&self.store)?;
        let layer = self.overlay.take_dirty()?;
        self.report_usage();
        self.store.commit_layer(layer, applied)?;
        self.state.applied = applied;
        (self.write_back.has_changes, self.write_back.is_forced) = (false, false);
        Ok(())
    }
}
