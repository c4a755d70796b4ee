//! Flushes, which turn a group's committed rows into a sorted run, and the write stalls that wait
//! for them.

use std::sync::PoisonError;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use kontiki_types::LogId;
use kontiki_values::{RowRef, StoreError};

use super::{GroupShared, engine_error};
use crate::engine::manifest::RUNS_MAX;
use crate::engine::memtable::overlay::FlushBatch;
use crate::engine::merge::Cursor;
use crate::engine::sst::paced_io::with_writeback;
use crate::engine::sst::purge::PURGE_BYTES;
use crate::engine::sst::run_limit::MERGE_FROM_RUNS;
use crate::engine::sst::tables::{APPLIED_KEY, ROW_PREFIX, Tables, encode_applied};
use crate::engine::{Compacted, Effort, EngineError, io_pause, write_rate};

/// How long commits skip flushing after a flush failed on a full disk.
const DISK_FULL_BACKOFF: Duration = Duration::from_secs(1);

impl GroupShared {
    /// Stalls a write: flushes the largest overlay, unless a concurrent flush has already freed
    /// enough of the budget. Also compacts this tree if it has too many runs.
    fn stall(&self) -> Result<(), EngineError> {
        self.make_room();
        let bytes = |group: &Self| group.charged_bytes.load(Ordering::Relaxed);
        if let Some(largest) = self.budget.largest(bytes) {
            let _guard = largest.flush_lock.lock().unwrap_or_else(PoisonError::into_inner);
            if self.budget.is_exceeded() {
                largest.persist_locked(false)?;
                largest.has_stall_flushed.store(true, Ordering::Relaxed);
            }
        }
        self.merge_down_to(write_rate::STOP_RUNS)
    }

    /// Compacts until level 0 has at most `runs` runs, or no merge is possible.
    fn merge_down_to(&self, runs: usize) -> Result<(), EngineError> {
        while self.runs() > runs && self.compact(Effort::Needed)? == Compacted::Merged {}
        Ok(())
    }

    /// Flushes a state that is being installed, and compacts it, since no other thread knows of it.
    /// It then starts to serve with too few runs to slow its writes.
    pub(super) fn flush_installation(&self) -> Result<(), EngineError> {
        self.persist(false)?;
        // The installation's space budget has no room for merges, so it must not depend on them.
        if !self.tree.tables().is_some_and(|tables| self.tree.has_room_to_merge(tables)) {
            return Ok(());
        }
        match self.merge_down_to(write_rate::SLOWDOWN_RUNS - 2) {
            Err(error) if error.is_full() => Ok(()),
            merged => merged,
        }
    }

    /// Ensures that level 0 can take another run. The flush lock must be held.
    fn limit_runs(&self) -> Result<(), EngineError> {
        if self.runs() < MERGE_FROM_RUNS {
            return Ok(());
        }
        match self.compact_with(|tables| self.tree.merge_small_runs(tables)) {
            // The flush may be the one whose tombstones free space.
            Err(error) if error.is_full() && self.runs() < RUNS_MAX => Ok(()),
            merged => merged.map(drop),
        }
    }

    /// Like [`GroupShared::stall`], but tolerates a full disk, which is handled elsewhere. The
    /// committed data is safe in the log, and a full disk admits few further writes.
    pub(super) fn stall_unless_disk_full(&self) -> Result<(), EngineError> {
        let until = || self.full_until.lock().unwrap_or_else(PoisonError::into_inner);
        if until().is_some_and(|until| Instant::now() < until) {
            return Ok(());
        }
        let result = self.stall();
        let is_full = matches!(result, Err(EngineError::Failed { full: true, .. }));
        *until() = is_full.then(|| Instant::now() + DISK_FULL_BACKOFF);
        if is_full { Ok(()) } else { result }
    }

    /// Purges the tables of any group until a flush leaves room for the next purge, if the disk is
    /// full. A mass deletion could otherwise fill the reserve with tombstones, and free nothing.
    fn make_room(&self) {
        let is_short = || {
            self.tree.trees.is_disk_full.load(Ordering::Relaxed)
                && self.tree.free_bytes() < PURGE_BYTES + self.budget.used() as u64
        };
        if is_short() {
            for group in self.budget.live_groups() {
                // A failed purge loses nothing, and the driver's own compactions report the cause.
                while is_short() && matches!(group.compact(Effort::Space), Ok(Compacted::Reclaimed))
                {
                }
            }
        }
    }

    /// Flushes the committed rows. With `force`, writes the applied position even if there are none.
    pub(super) fn persist(&self, force: bool) -> Result<LogId, EngineError> {
        self.make_room();
        let _guard = self.flush_lock.lock().unwrap_or_else(PoisonError::into_inner);
        self.persist_locked(force)
    }

    fn persist_locked(&self, force: bool) -> Result<LogId, EngineError> {
        let (batch, persisted) = {
            let mut overlay = self.overlay();
            let batch = overlay.prepare_flush();
            let forced = force.then(|| FlushBatch { layers: Vec::new(), applied: overlay.applied });
            (batch.or(forced), overlay.persisted)
        };
        let Some(batch) = batch else { return Ok(persisted) };
        self.limit_runs()?;
        match self.write(&batch) {
            Ok(()) => {}
            // The state was dropped, so its data is no longer needed.
            Err(_) if self.tree.presence.is_gone() => return Ok(persisted),
            Err(FlushError::Tables(error)) => {
                return Err(engine_error("persist", self.group, &error));
            }
            Err(FlushError::Rows(error)) => {
                let (group, detail) = (self.group, error.to_string());
                return Err(EngineError::Failed { action: "persist", group, detail, full: false });
            }
        }
        let mut overlay = self.overlay();
        overlay.finish_flush(&batch);
        self.charge_budget(&overlay);
        drop(overlay);
        // Dropping many rows is slow, so do it outside the lock.
        let applied = batch.applied;
        drop(batch);
        Ok(applied)
    }

    fn write(&self, batch: &FlushBatch) -> Result<(), FlushError> {
        let tables = self.tree.ensure_created().map_err(FlushError::Tables)?;
        let bytes = batch.layers.iter().map(|layer| layer.bytes() as u64).sum();
        self.tree.with_writer(|| {
            with_writeback(&tables.tree, &self.tree.path, bytes, || self.write_rows(batch, tables))
        })
    }

    fn write_rows(&self, batch: &FlushBatch, tables: &Tables) -> Result<(), FlushError> {
        let mut ingestion = tables.tree.ingestion().map_err(FlushError::Tables)?;
        if !self.installing.load(Ordering::Acquire) {
            let value = encode_applied(batch.applied);
            ingestion.write(APPLIED_KEY, value.as_slice()).map_err(FlushError::Tables)?;
        }
        let (mut rows, mut bytes) = (0, 0);
        let mut key = vec![ROW_PREFIX];
        let mut merged = batch.rows().map_err(FlushError::Rows)?;
        while let Some(row_key) = merged.key() {
            key.truncate(1);
            key.extend_from_slice(row_key);
            rows += 1;
            bytes += key.len();
            if rows % io_pause::ROWS_PER_CHECK as u64 == 0 {
                // Honour a background I/O pause, unless commits are stalled on this flush.
                self.tree.trees.pause.wait(|| self.budget.is_exceeded());
            }
            let mut write = |value: &[u8]| {
                bytes += value.len();
                ingestion.write(key.as_slice(), value)
            };
            match merged.row() {
                RowRef::Bytes(value) => write(value),
                RowRef::Shared(row) => write(&row.to_bytes()),
                RowRef::Tombstone => ingestion.write_tombstone(key.as_slice()),
            }
            .map_err(FlushError::Tables)?;
            merged.advance().map_err(FlushError::Rows)?;
        }
        ingestion.finish().map_err(FlushError::Tables)?;
        // Publish the new tables before the rows are dropped from memory.
        tables.publish();
        self.counters.persists.fetch_add(1, Ordering::Relaxed);
        self.counters.rows_persisted.fetch_add(rows, Ordering::Relaxed);
        self.counters.bytes_persisted.fetch_add(bytes as u64, Ordering::Relaxed);
        self.record_bytes_written();
        Ok(())
    }
}

enum FlushError {
    Tables(lsm_tree::Error),
    Rows(StoreError),
}

impl From<lsm_tree::Error> for FlushError {
    fn from(error: lsm_tree::Error) -> Self {
        Self::Tables(error)
    }
}
