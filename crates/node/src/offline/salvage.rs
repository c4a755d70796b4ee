//! Recovery from quorum loss: extracts a store's keys from its surviving data directories.
//!
//! No group is resumed. The recovered keys populate a new store, whose groups are assigned slots
//! from scratch, so the votes and epochs of the lost nodes cannot affect it. The authoritative copy
//! is chosen across all directories: for each group, the replica with the longest log; for each
//! slot, the group that holds its latest incarnation (rule "slot incarnations"), provided that the
//! group had the complete slot.
//!
//! The directories are never modified. States are opened through links in a scratch directory, and
//! log replay writes only there. Replay may include uncommitted entries; their clients never got a
//! reply, so either outcome is valid.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use kontiki_apply::notes;
pub use kontiki_kv::{KeyRow, Kind};
use kontiki_kv::{KeyView, Machine, Store};
use kontiki_raft::{EntryData, Recovered};
use kontiki_replica::ownership::{BEGINS_AFTER, CONTROLLER, owned_slots_of};
use kontiki_shard::{OwnedSlots, SlotSet};
use kontiki_storage::directory::{Directory, DirectoryError};
use kontiki_storage::disk::ReadOnlyDisk;
use kontiki_storage::engine::{
    Engine, EngineError, FjallConfig, FjallEngine, FjallStore, link_states,
};
use kontiki_storage::log::{OpenError, inspect_log};
use kontiki_storage::verify::{VerifyError, lock};
use kontiki_types::{GroupId, LogId, SLOTS, Slot};
use thiserror::Error;

/// The number of entries applied per commit.
const BATCH_ENTRIES: usize = 1024;
/// The size of a page of keys and values, in bytes.
const PAGE_BYTES: u64 = 1 << 20;

/// An error reading the directories or writing the recovered data.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum SalvageError {
    /// A path is not a data directory, or is in use.
    #[error(transparent)]
    Unusable(#[from] VerifyError),
    /// A directory's identity cannot be read.
    #[error(transparent)]
    Directory(#[from] DirectoryError),
    /// The directories belong to different clusters.
    #[error(
        "{path} belongs to cluster {found:016x}, but the preceding directories belong to \
        {expected:016x}"
    )]
    OtherCluster {
        /// The directory.
        path: PathBuf,
        /// Its cluster id.
        found: u64,
        /// The cluster id of the preceding directories.
        expected: u64,
    },
    /// A state cannot be opened in the scratch directory.
    #[error(transparent)]
    Engine(#[from] EngineError),
    /// A log is unreadable, so its entries could be missing from the result.
    #[error(transparent)]
    Log(#[from] OpenError),
    /// A state is corrupt in a way that opening it did not detect.
    #[error(
        "the state of group {group} in {path} cannot be read: {detail}\n\
         hint: run `kontiki verify {path}` to locate the corruption, or retry without this \
         directory"
    )]
    State {
        /// The group.
        group: GroupId,
        /// The directory.
        path: PathBuf,
        /// The read error.
        detail: String,
    },
    /// Creating the links or writing the output failed.
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// A recovered group.
#[derive(Clone, Debug)]
pub struct SalvagedGroup {
    /// The group.
    pub group: GroupId,
    /// The directory of the chosen replica.
    pub path: PathBuf,
    /// The last recovered entry. Any later entries are lost.
    pub last: LogId,
    /// The slots recovered from this group.
    pub slots: SlotSet,
}

/// A replica's state with its whole log applied.
struct RecoveredReplica {
    path: PathBuf,
    machine: Machine<FjallStore>,
    /// The owned slots, or `None` if the store was unsharded and the group has every slot.
    owned_slots: Option<OwnedSlots>,
}

/// The data recovered from a set of directories.
pub struct Salvage {
    cluster: u64,
    epoch: u64,
    replicas: BTreeMap<GroupId, RecoveredReplica>,
    owners: BTreeMap<Slot, GroupId>,
    notes: Vec<String>,
    /// Declared before `_locks`, so that the engines are dropped first.
    _engines: Vec<FjallEngine>,
    _locks: Vec<Option<fs::File>>,
}

impl RecoveredReplica {
    /// Returns the replica's rank within its group: the later generation wins, then the longer log.
    fn rank(&self) -> (u64, LogId) {
        let generation =
            self.owned_slots.as_ref().map_or(0, |owned_slots| owned_slots.group().joined);
        (generation, self.machine.applied())
    }
}

impl Salvage {
    /// Opens the data directories `dirs` of stopped nodes. `scratch` must be an existing empty
    /// directory with enough space to replay the logs.
    ///
    /// # Errors
    /// See [`SalvageError`]. A replica without a usable state is not an error, but yields a
    /// [note](Salvage::notes).
    pub fn open(dirs: &[PathBuf], scratch: &Path) -> Result<Self, SalvageError> {
        let mut salvage = Self {
            cluster: 0,
            epoch: 0,
            replicas: BTreeMap::new(),
            owners: BTreeMap::new(),
            notes: Vec::new(),
            _engines: Vec::new(),
            _locks: Vec::new(),
        };
        for (number, path) in dirs.iter().enumerate() {
            let lock = lock(path)?;
            let directory = Directory::open_read_only(path)?;
            let found = directory.identity().cluster;
            if number > 0 && found != salvage.cluster {
                let (path, expected) = (path.clone(), salvage.cluster);
                return Err(SalvageError::OtherCluster { path, found, expected });
            }
            salvage.cluster = found;
            let links = scratch.join(number.to_string());
            link_states(&path.join("state"), &links)?;
            salvage.open_replicas(
                path,
                &directory,
                FjallEngine::open(&links, FjallConfig::default())?,
            )?;
            salvage._locks.push(lock);
        }
        salvage.assign_slots();
        Ok(salvage)
    }

    /// Returns the old cluster's id.
    pub fn cluster(&self) -> u64 {
        self.cluster
    }

    /// Returns the epoch of the latest slot configuration found, or 0 if there is none.
    pub fn epoch(&self) -> u64 {
        self.epoch
    }

    /// Returns the recovered data groups and their sources.
    pub fn groups(&self) -> Vec<SalvagedGroup> {
        let slots = |id: GroupId| {
            let owned = self.owners.iter().filter(move |(_, group)| **group == id);
            owned.map(|(slot, _)| *slot).collect()
        };
        let data = self.replicas.iter().filter(|(group, _)| **group != CONTROLLER);
        data.map(|(&group, replica)| SalvagedGroup {
            group,
            path: replica.path.clone(),
            last: replica.machine.applied(),
            slots: slots(group),
        })
        .collect()
    }

    /// Returns the slots that no directory covers. Their keys are lost.
    pub fn missing(&self) -> SlotSet {
        all_slots().filter(|slot| !self.owners.contains_key(slot)).collect()
    }

    /// Returns warnings for the operator about individual directories.
    pub fn notes(&self) -> &[String] {
        &self.notes
    }

    /// Passes every recovered key to `sink` exactly once, in pages.
    ///
    /// # Errors
    /// Returns [`SalvageError::State`], or the error from `sink`.
    pub fn read(
        &self,
        mut sink: impl FnMut(Vec<KeyRow>) -> io::Result<()>,
    ) -> Result<(), SalvageError> {
        for (&group, replica) in self.replicas.iter().filter(|(group, _)| **group != CONTROLLER) {
            let failed =
                |detail: String| SalvageError::State { group, path: replica.path.clone(), detail };
            let view = replica.machine.store().view().map_err(|error| failed(error.to_string()))?;
            let view = KeyView::open(view, replica.machine.applied());
            let view = view.map_err(|error| failed(error.to_string()))?;
            let view = view.only(|slot| self.owners.get(&slot) == Some(&group));
            let mut after: Option<Bytes> = None;
            loop {
                let page = view.page(b"", 0, u64::MAX, after.as_deref(), PAGE_BYTES);
                let page = page.map_err(|error| failed(error.to_string()))?;
                if !page.rows.is_empty() {
                    sink(page.rows)?;
                }
                after = page.last;
                if after.is_none() {
                    break;
                }
            }
        }
        Ok(())
    }

    /// Opens each replica in a directory, and keeps those that outrank the ones found so far.
    fn open_replicas(
        &mut self,
        path: &Path,
        directory: &Directory<ReadOnlyDisk>,
        mut engine: FjallEngine,
    ) -> Result<(), SalvageError> {
        let incarnation = directory.identity().incarnation;
        let mut logs = match inspect_log(&ReadOnlyDisk, &path.join("log"), incarnation) {
            Ok((_, logs)) => logs,
            Err(error @ OpenError::Io { .. }) => return Err(error.into()),
            Err(error) => {
                let error = error.to_string();
                let error = error.lines().next().unwrap_or_default();
                self.notes.push(format!(
                    "{}: the log is unusable, so only the states are recovered: {error}",
                    path.display()
                ));
                BTreeMap::new()
            }
        };
        let mut groups = engine.groups();
        groups.extend(logs.keys());
        groups.extend(engine.damaged().keys());
        groups.sort_unstable();
        groups.dedup();
        for group in groups {
            let opened = match notes::divergence(directory, group) {
                Some(_) => Err("its state diverged from the leader's".to_owned()),
                None => {
                    let is_suspect = notes::damage(directory, group).is_some();
                    if is_suspect && engine.proof_of_damage(group)?.is_some() {
                        engine.put_aside(group)?;
                    }
                    engine.take_back(group, |_| true)?;
                    open_replica(&mut engine, directory, group, logs.remove(&group))
                }
            };
            match opened {
                Ok(machine) => self.offer(path, group, machine)?,
                Err(reason) => {
                    self.notes
                        .push(format!("{}: group {group} is skipped: {reason}", path.display()));
                }
            }
        }
        self._engines.push(engine);
        Ok(())
    }

    /// Keeps a replica if it outranks the group's current one.
    fn offer(
        &mut self,
        path: &Path,
        group: GroupId,
        machine: Machine<FjallStore>,
    ) -> Result<(), SalvageError> {
        let unreadable =
            |detail: String| SalvageError::State { group, path: path.to_path_buf(), detail };
        let owned_slots = match machine.ownership().filter(|_| group != CONTROLLER) {
            Some(steward) => {
                Some(owned_slots_of(steward).map_err(|error| unreadable(error.to_string()))?)
            }
            None => None,
        };
        let replica = RecoveredReplica { path: path.to_path_buf(), machine, owned_slots };
        if self.replicas.get(&group).is_none_or(|current| current.rank() < replica.rank()) {
            if let Some(configuration) = kontiki_apply::configuration(group, &replica.machine) {
                self.epoch = configuration.epoch().0;
            }
            self.replicas.insert(group, replica);
        }
        Ok(())
    }

    /// Assigns each slot to the group that holds its latest incarnation.
    fn assign_slots(&mut self) {
        for slot in all_slots() {
            let data = self.replicas.iter().filter(|(group, _)| **group != CONTROLLER);
            let holders = data.filter_map(|(group, replica)| match &replica.owned_slots {
                Some(owned_slots) => {
                    owned_slots.incarnation(slot).map(|incarnation| (incarnation, *group))
                }
                None => Some((Default::default(), *group)),
            });
            if let Some((_, group)) = holders.max() {
                self.owners.insert(slot, group);
            }
        }
    }
}

fn all_slots() -> impl Iterator<Item = Slot> {
    (0..SLOTS).filter_map(Slot::new)
}

/// Opens a group's state and replays its log, or returns the reason why that is impossible.
pub(super) fn open_replica(
    engine: &mut FjallEngine,
    directory: &Directory<ReadOnlyDisk>,
    group: GroupId,
    log: Option<Recovered<Bytes>>,
) -> Result<Machine<FjallStore>, String> {
    let store = engine.open_group(group).map_err(|error| error.to_string())?;
    let log = log.unwrap_or_default();
    let base = log.base.as_ref().map_or(LogId::ZERO, |base| base.id);
    if store.applied() != LogId::ZERO {
        let machine = kontiki_apply::machine(store).map_err(|error| error.to_string())?;
        let is_in_log = log.term_at(machine.applied().index) == Some(machine.applied().term);
        // A state holds only committed entries, so it is valid even if the log does not cover it.
        return if is_in_log { replay(machine, &log) } else { Ok(machine) };
    }
    if log.base.is_none() {
        return Err("there is no state, and no log".to_owned());
    }
    let store = match notes::initial_state(directory, group) {
        Some(initial_state) if base == BEGINS_AFTER => {
            Machine::bootstrap(store, BEGINS_AFTER, &*initial_state.build())
                .map_err(|error| error.to_string())?
        }
        _ if base == LogId::ZERO => store,
        _ => return Err(format!("there is no state, and the log is compacted up to {base}")),
    };
    replay(kontiki_apply::machine(store).map_err(|error| error.to_string())?, &log)
}

/// Applies the log's entries after the applied index.
fn replay(
    mut machine: Machine<FjallStore>,
    log: &Recovered<Bytes>,
) -> Result<Machine<FjallStore>, String> {
    let applied = machine.applied().index;
    let entries = log.entries.iter().filter(|entry| entry.id.index > applied);
    let entries: Vec<_> = entries
        .map(|entry| match &entry.data {
            EntryData::Command(command) => (entry.id, Some(command.clone())),
            EntryData::Noop | EntryData::Membership(_) => (entry.id, None),
        })
        .collect();
    let mut outcomes = Vec::new();
    for batch in entries.chunks(BATCH_ENTRIES) {
        outcomes.clear();
        machine.apply(batch, &mut outcomes).map_err(|error| error.to_string())?;
    }
    Ok(machine)
}
