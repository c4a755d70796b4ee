//! The apply stage's commits and flush requests. The persist thread sees only committed changes.

use std::time::{Duration, Instant};

use kontiki_apply::StageError;
use kontiki_storage::engine::{Engine, GroupStore, Persist};
use kontiki_types::GroupId;

use super::{ApplyStage, BatchStart};
use crate::input::Input;
use crate::pipeline::persist::{FlushReason, PersistJob};

/// The interval over which a group must be quiet to be committed.
const QUIET_INTERVAL: Duration = Duration::from_secs(1);

impl<E: Engine> ApplyStage<E> {
    /// Requests a flush of all applied entries.
    pub(super) fn flush(&mut self, group: GroupId, reason: FlushReason) -> Result<(), StageError> {
        self.stage.commit(group)?;
        if let Some(machine) = self.stage.machines().get(group) {
            self.persist.send(PersistJob { group, persister: machine.store().persister(), reason });
        }
        Ok(())
    }

    /// Requests a space check unless one is pending, and a flush if memory is short.
    pub(super) fn flush_if_due(&self, group: GroupId) {
        let Some(machine) = self.stage.machines().get(group) else { return };
        let persister = machine.store().persister();
        let send =
            |reason| self.persist.send(PersistJob { group, persister: persister.clone(), reason });
        if persister.claim_space_check() {
            send(FlushReason::SpaceCheck);
        }
        if persister.is_due() {
            send(FlushReason::Memory);
        }
    }

    /// Requests slower writes after a batch, if compaction is behind.
    pub(super) fn throttle_if_due(&self, group: GroupId, batch: &BatchStart) {
        let Some(machine) = self.stage.machines().get(group) else { return };
        if let Some(bytes_per_second) = machine.store().persister().write_rate() {
            let expected = batch.changed_bytes + batch.bytes as u64;
            let excess_bytes = machine.changed_bytes().saturating_sub(expected);
            let limit = Input::LimitWriteRate { group, bytes_per_second, excess_bytes };
            self.node.local.events.send(limit);
        }
    }

    /// Flushes the group with the most uncommitted rows before the buffer is full. It may be idle, and
    /// a stalled write can flush only committed rows.
    pub(super) fn relieve_write_buffer(&mut self) -> Result<(), StageError> {
        if !self.meter.is_write_buffer_nearly_full() {
            return Ok(());
        }
        let machines = self.stage.machines_mut().iter_mut();
        if let Some((group, machine)) = machines.max_by_key(|(_, it)| it.uncommitted_bytes())
            && machine
                .commit_if_needed()
                .map_err(|it| StageError::from_machine_error(group, &it))?
        {
            self.flush_if_due(group);
        }
        Ok(())
    }

    /// Periodically commits deletions, which no flush may follow for a long time.
    pub(super) fn commit_quiet_groups(&mut self) -> Result<(), StageError> {
        if self.committed_at.elapsed() < QUIET_INTERVAL {
            return Ok(());
        }
        self.committed_at = Instant::now();
        let mut committed = Vec::new();
        for (group, machine) in self.stage.machines_mut().iter_mut() {
            // A busy stage has no idle time in which to shrink the tables of idle groups.
            machine.trim_key_table();
            let failed = |error| StageError::from_machine_error(group, &error);
            committed.extend(machine.commit_if_quiet().map_err(failed)?.then_some(group));
        }
        committed.into_iter().for_each(|group| self.flush_if_due(group));
        Ok(())
    }
}
