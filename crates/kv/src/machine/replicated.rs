//! The replicated state that is kept in memory, and the admission checks that depend on it alone.

use kontiki_commands::command::import::{self, IMPORT_TIME, ImportFence, RaiseImportEpoch};
use kontiki_commands::command::run::WriteRun;
use kontiki_commands::command::txn::locks::LockSet;
use kontiki_commands::command::txn::protocol::{Reads, Txn};
use kontiki_commands::command::write_round::WriteRound;
use kontiki_commands::command::{Parsed, Read, Write};
use kontiki_types::{ClusterVersion, LogId, LogTime, Slot};
use kontiki_values::{Rules, Store, layout};
use smallvec::SmallVec;

use crate::locks::Locks;
use crate::ownership::{Closed, first_closed};
use crate::state::databases;
use crate::state::delta_log::Tables;
use crate::state::import_epoch::ImportEpoch;
use crate::state::overlay::Stored;
use crate::state::record_copy::RecordCopy;
use crate::state::script_rows::ScriptCache;
use crate::state::watch_markers::WatchMarkers;
use crate::{MachineError, QueryAnswer, SlotOwnership, SlotState};

/// The state besides the rows of keys on which all replicas agree.
#[derive(Debug)]
pub(crate) struct ReplicatedState {
    /// The last entry of the last batch, which the store may not have yet.
    pub(super) applied: LogId,
    pub(super) cluster_version: ClusterVersion,
    pub(crate) tables: Tables,
    pub(crate) locks: Locks,
    /// The slot ownership component. Without one, the group serves every slot.
    pub(crate) ownership: Option<Box<dyn SlotOwnership>>,
}

impl ReplicatedState {
    /// Loads the state from `store`, given the `tables` that the delta log has recovered. The
    /// ownership component is installed later.
    pub(super) fn open(
        store: &impl Store,
        cluster_version: ClusterVersion,
        mut tables: Tables,
    ) -> Result<Self, MachineError> {
        let rows = Stored(store);
        let locks = Locks::open(&rows)?;
        tables.markers = WatchMarkers::open(&rows)?;
        tables.import = ImportEpoch::decode(store.get(&layout::IMPORT_EPOCH)?)?;
        tables.record = RecordCopy::decode(store.get(&layout::CLUSTER_RECORD)?)?;
        tables.scripts = ScriptCache::decode(store.get(&layout::SCRIPT_CACHE)?)?;
        tables.slots.has_databases = databases::has_counters(&rows)?;
        let totals = databases::count(&rows, &tables.slots, None)?;
        tables.slots.database_totals.set(totals);
        databases::load_markers(&mut tables.slots, |key| store.get(key))?;
        Ok(Self { applied: store.applied(), cluster_version, tables, locks, ownership: None })
    }

    /// Advances log time to an entry's timestamp. A new leader's clock may be behind.
    pub(super) fn advance_time(&mut self, timestamp: LogTime) {
        self.tables.log_time = self.tables.log_time.max(timestamp);
    }

    /// Raises the cluster version, unless it is already higher.
    pub(super) fn upgrade(&mut self, version: ClusterVersion) {
        self.cluster_version = self.cluster_version.max(version);
    }

    /// Returns the rules by which the next entry applies.
    pub(crate) fn rules(&self) -> Rules {
        Rules::of(self.cluster_version)
    }

    /// Returns whether the group serves `slot`.
    pub(crate) fn is_open(&self, slot: Slot) -> bool {
        self.ownership
            .as_ref()
            .is_none_or(|ownership| ownership.slot_state(slot) == SlotState::Open)
    }

    /// Returns the slot that blocks `request`, if any: one that is frozen, not owned, or has a
    /// conflicting lock.
    pub(crate) fn blocking_slot_of_write(&self, slot: Slot, write: &Write) -> Option<Closed> {
        let ownership = self.ownership.as_ref()?;
        // A round skips the members that are blocked, and its record belongs to no slot.
        if matches!(write, Write::Ownership { .. }) || write.data::<WriteRound>().is_some() {
            return None;
        }
        // A run ends before a key that it cannot access, and a retry needs only its record.
        if write.data::<WriteRun>().is_some() {
            let barrier = || self.write_barrier().map(Closed::locked);
            return first_closed(&**ownership, [slot]).or_else(barrier);
        }
        let mut slots: SmallVec<Slot, 8> = SmallVec::from([slot]);
        write.each_key(&mut |key| slots.push(Slot::of(key)));
        let closed = first_closed(&**ownership, slots);
        if closed.is_none() && write.is_flush() {
            // A flush starts a new generation of the expiry index for all slots, including frozen
            // ones.
            let frozen =
                ownership.frozen().map(|slot| Closed { slot, slot_state: SlotState::Frozen });
            return frozen.or_else(|| self.lock_conflict(write));
        }
        closed.or_else(|| self.lock_conflict(write))
    }

    /// Returns the slot of a lock that `write` must wait for, if any.
    pub(crate) fn lock_conflict(&self, write: &Write) -> Option<Closed> {
        self.locks.write_conflict(write, self.rules()).map(Closed::locked)
    }

    /// See [`Locks::write_barrier`].
    #[inline]
    pub(crate) fn write_barrier(&self) -> Option<Slot> {
        self.locks.write_barrier(self.rules())
    }

    /// Returns whether a command's keys are served and unlocked.
    pub(crate) fn is_accessible(&self, command: &Parsed) -> bool {
        let Some(ownership) = self.ownership.as_deref() else { return true };
        let mut is_accessible = true;
        command.each_key(&mut |key| {
            is_accessible &= ownership.slot_state(Slot::of(key)) == SlotState::Open
                && !self.locks.is_locked(key);
        });
        is_accessible
    }

    /// Returns the rejection for a read that touches an unserved slot.
    pub(crate) fn reject_if_closed(&self, read: &Read) -> Option<QueryAnswer> {
        let ownership = self.ownership.as_ref()?;
        let mut slots = SmallVec::<Slot, 8>::new();
        read.each_key(&mut |key| slots.push(Slot::of(key)));
        slots.extend(read.start_slot());
        let closed = first_closed(&**ownership, slots);
        closed.map(|Closed { slot, slot_state }| QueryAnswer::Closed { slot, slot_state })
    }

    /// Returns whether the group serves every key that is read or written. The keys of a migrated
    /// slot are indistinguishable from absent keys.
    pub(crate) fn serves_all<'a>(
        &self,
        reads: &Reads,
        writes: impl Iterator<Item = &'a Write>,
    ) -> bool {
        let Some(ownership) = self.ownership.as_deref() else { return true };
        let mut slots: Vec<Slot> = reads.keys.iter().map(|(key, _)| Slot::of(key)).collect();
        writes.for_each(|write| write.each_key(&mut |key| slots.push(Slot::of(key))));
        first_closed(ownership, slots).is_none()
    }

    /// Returns whether log time has not reached a transaction's `valid_until`.
    pub(crate) fn is_before(&self, valid_until: Option<LogTime>) -> bool {
        valid_until.is_none_or(|until| self.tables.log_time < until)
    }

    /// Returns whether recovery may have aborted the transaction, and deleted its chunks. The abort
    /// record migrates with the home slot.
    pub(crate) fn may_be_aborted(&mut self, txn: Txn) -> bool {
        let ownership = self.ownership.as_deref();
        ownership.is_some_and(|ownership| first_closed(ownership, [txn.coordinator_slot]).is_some())
            || self.is_fenced(txn)
    }

    /// Returns whether a participant may have been told that the transaction is aborted.
    pub(crate) fn is_fenced(&mut self, Txn { id, coordinator_slot, deadline }: Txn) -> bool {
        let now = self.tables.log_time;
        let session = self.tables.clients.get_or_create(id.client);
        now > deadline || session.record(id.seq, coordinator_slot, now).is_some()
    }

    /// Returns whether `now` is the timestamp of the importer's transactions.
    pub(crate) fn is_import_time(&self, now: LogTime) -> bool {
        now == IMPORT_TIME && self.rules().import_time()
    }

    /// Returns whether the import epoch allows the effects of an execution at `now`.
    pub(crate) fn import_allows<'a>(
        &self,
        mut effects: impl Iterator<Item = &'a Write>,
        now: LogTime,
    ) -> bool {
        let epoch = self.tables.import.get();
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
}
