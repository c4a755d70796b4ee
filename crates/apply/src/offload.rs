//! Entry application, either inline or offloaded to another thread.
//!
//! A write that scans large values may take seconds. Its own group must wait, but other groups need
//! not. The driver therefore finds the first such entry and applies it on another thread, which
//! temporarily owns the state machine.
//!
//! Invariant: a group gets no other work while its state machine is offloaded.

use std::mem::take;

use bytes::Bytes;
use kontiki_commands::Proposal;
use kontiki_kv::{Applied, Machine, MachineError};
use kontiki_raft::{Entries, Entry, EntryData};
use kontiki_storage::engine::{Engine, GroupStore, Persist as _};
use kontiki_types::{ClusterVersion, GroupId, Index, LogId};
use kontiki_wal::disk::Disk;

use crate::error::StageError;
use crate::event::Event;
use crate::machine::configuration;
use crate::stage::{Outputs, Stage};

/// A group's state before applying entries, used to detect the changes that the event loop needs.
struct StateBefore {
    applied: Index,
    cluster_version: ClusterVersion,
    txn_changes: u64,
    record_version: u64,
}

impl StateBefore {
    fn capture<S: GroupStore>(machine: &Machine<S>) -> Self {
        Self {
            applied: machine.applied().index,
            cluster_version: machine.cluster_version(),
            txn_changes: machine.txn_changes(),
            record_version: machine.record().version,
        }
    }
}

/// A state machine taken out of the stage, with the slow entry to apply.
pub struct Offloaded<S: GroupStore> {
    group: GroupId,
    machine: Machine<S>,
    before: StateBefore,
    entry: [(LogId, Option<Bytes>); 1],
    applied: Result<Applied, MachineError>,
}

impl<S: GroupStore> Offloaded<S> {
    /// Returns the group.
    pub fn group(&self) -> GroupId {
        self.group
    }

    /// Returns the state machine.
    pub fn machine(&self) -> &Machine<S> {
        &self.machine
    }

    /// Applies the entry. The result must be passed to [`Stage::finish_offload`].
    #[must_use]
    pub fn run(mut self) -> Self {
        self.applied = self.machine.apply(&self.entry);
        self
    }
}

impl<E: Engine, D: Disk> Stage<E, D> {
    /// Returns whether an entry scans large values. Returns false if the entry is already applied.
    pub fn is_slow_entry(&self, group: GroupId, id: LogId, payload: &Bytes) -> bool {
        let machine = self.machines().get(group);
        machine.is_some_and(|machine| {
            machine.applied().index < id.index && machine.takes_long(payload)
        })
    }

    /// Returns whether a group's rows can be read on a thread that also sends heartbeats. A row's size
    /// is known only once it is loaded, so one huge row on disk rules that out.
    #[doc(hidden)]
    pub fn reads_quickly(&self, group: GroupId) -> bool {
        self.machines().get(group).is_none_or(|machine| !machine.store().has_huge_rows())
    }

    /// Returns whether the entries can be applied on a thread that also sends heartbeats. None may scan
    /// many rows, and the commit must not stall on the engine.
    pub fn applies_quickly(&self, group: GroupId, entries: &Entries<Bytes>) -> bool {
        let Some(machine) = self.machines().get(group) else { return false };
        let scans = |entry: &Entry<Bytes>| match &entry.data {
            EntryData::Command(command) => {
                Proposal::is_check(command)
                    || self.is_slow_entry(group, entry.id, command)
                    || machine.expires_many(command)
            }
            EntryData::Noop | EntryData::Membership(_) => false,
        };
        !entries.iter().any(scans)
            && !machine.store().persister().is_due()
            && !machine.store().has_huge_rows()
    }

    /// Applies a batch, and returns the entries that had not been applied before.
    ///
    /// # Errors
    /// Fails if the state cannot be read or written, or has diverged from the leader's.
    pub fn apply<'a>(
        &mut self,
        group: GroupId,
        batch: &'a [(LogId, Option<Bytes>)],
        outputs: &mut Outputs<E, D>,
    ) -> Result<&'a [(LogId, Option<Bytes>)], StageError> {
        let Some(machine) = self.machines().get(group) else { return Ok(&[]) };
        let applied = machine.applied().index;
        let mut count = self.apply_prefix(group, batch, outputs)?.count;
        while count < batch.len() {
            count += self.apply_prefix(group, &batch[count..], outputs)?.count;
        }
        Ok(&batch[batch.partition_point(|(id, _)| id.index <= applied)..])
    }

    /// Applies the prefix of a batch that fits in one commit. Returns the number of entries
    /// consumed, with the results that have not become events in `outputs`.
    ///
    /// # Errors
    /// See [`Stage::apply`].
    pub fn apply_prefix(
        &mut self,
        group: GroupId,
        batch: &[(LogId, Option<Bytes>)],
        outputs: &mut Outputs<E, D>,
    ) -> Result<Applied, StageError> {
        self.prepare(group);
        let waits_for_disk = self.waits_for_disk();
        // Discard entries that arrive after the replica was removed.
        let Some(machine) = self.machines_mut().get_mut(group) else {
            return Ok(Applied { count: batch.len(), ..Applied::default() });
        };
        let before = StateBefore::capture(machine);
        // Skip entries that were queued before a snapshot superseded them.
        let skipped = batch.iter().take_while(|(id, _)| id.index <= before.applied).count();
        let new = &batch[skipped..];
        // A no-op or a configuration ends the batch. All its events thus have one proposer and one
        // configuration, which decide who delivers them at cluster version 6.
        let end = new.iter().position(|(_, command)| command.is_none());
        let new = end.map_or(new, |last| &new[..=last]);
        if new.len() > 1 && waits_for_disk {
            // Prefetch the rows together instead of reading them one at a time.
            machine.prefetch_replaced(new);
        }
        let mut applied = machine
            .apply_prefix(new)
            .map_err(|error| StageError::from_machine_error(group, &error))?;
        self.emit_apply_events(group, &before, &mut applied, outputs);
        applied.count += skipped;
        Ok(applied)
    }

    /// Takes a group's state machine out of the stage, to apply a slow entry on another thread.
    pub fn offload(
        &mut self,
        group: GroupId,
        entry: (LogId, Option<Bytes>),
    ) -> Option<Offloaded<E::Store>> {
        self.prepare(group);
        let machine = self.machines_mut().remove(group)?;
        let before = StateBefore::capture(&machine);
        Some(Offloaded { group, machine, before, entry: [entry], applied: Ok(Applied::default()) })
    }

    /// Returns an offloaded state machine to the stage. The result is as for
    /// [`Stage::apply_prefix`].
    ///
    /// # Errors
    /// See [`Stage::apply`].
    pub fn finish_offload(
        &mut self,
        offloaded: Offloaded<E::Store>,
        outputs: &mut Outputs<E, D>,
    ) -> Result<Applied, StageError> {
        let Offloaded { group, machine, before, applied, .. } = offloaded;
        self.machines_mut().insert(group, machine);
        let mut applied = applied.map_err(|error| StageError::from_machine_error(group, &error))?;
        self.emit_apply_events(group, &before, &mut applied, outputs);
        Ok(applied)
    }

    /// Emits the events for the entries applied since `before`, and moves their parts out of `applied`.
    fn emit_apply_events(
        &mut self,
        group: GroupId,
        before: &StateBefore,
        applied: &mut Applied,
        outputs: &mut Outputs<E, D>,
    ) {
        let Some(machine) = self.machines_mut().get_mut(group) else { return };
        if machine.record().version != before.record_version {
            outputs.events.push(Event::Record(machine.record().clone()));
        }
        if !applied.effective_scripts.is_empty() {
            let entries = take(&mut applied.effective_scripts);
            outputs.events.push(Event::ScriptsTookEffect { group, entries });
        }
        outputs.events.push(Event::Applied {
            group,
            applied: machine.applied(),
            log_time: machine.log_time(),
            next_due: machine.next_due(),
            outcomes: take(&mut applied.outcomes),
            events: take(&mut applied.events),
        });
        outputs.events.extend(machine.size_to_report().map(|size| Event::Sized { group, size }));
        let keys = take(&mut applied.ready_keys);
        if !keys.is_empty() {
            outputs.events.push(Event::Changed { group, keys });
        }
        if machine.cluster_version() != before.cluster_version {
            outputs
                .events
                .push(Event::Raised { group, cluster_version: machine.cluster_version() });
        }
        // After the upgrade: a leader that replays its log at once recovers the transactions that are
        // in doubt only if it knows that the group has their cluster version.
        if machine.txn_changes() != before.txn_changes {
            outputs.events.push(Event::Joints { group });
        }
        if let Some(checked) = machine.checked().filter(|checked| checked.at > before.applied) {
            outputs.events.push(Event::Checked { group, checked });
        }
        let changed_at = machine.ownership_index();
        if self.record_ownership_change(group, changed_at) {
            let configuration =
                self.machines().get(group).and_then(|machine| configuration(group, machine));
            outputs.events.push(Event::OwnershipChanged { group, configuration });
        }
    }
}

#[cfg(test)]
mod tests;
