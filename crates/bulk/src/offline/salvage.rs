//! Recovery from quorum loss: extracts a store's keys from its surviving data directories.
//!
//! No group is resumed. The recovered keys populate a new store, whose groups are assigned slots
//! from scratch, so the votes and epochs of the lost nodes cannot affect it. Recovery replays each
//! group's most up-to-date log, and then finishes the slot migrations and cross-group transactions
//! that were in progress.
//!
//! The directories are never modified. States are opened through links in a scratch directory, and
//! log replay writes only there. Replay may include uncommitted entries; their clients never got a
//! reply, so either outcome is valid.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use kontiki_apply::notes;
use kontiki_client::Lineage;
pub use kontiki_commands::KeyRow;
use kontiki_commands::command::import::is_loading;
use kontiki_kv::KeyView;
use kontiki_replica::ownership::{CONTROLLER, owned_slots_of};
use kontiki_routing::FIRST_GROUP;
use kontiki_shard::{GroupRef, OwnedSlots, SlotSet};
use kontiki_storage::engine::{Engine, EngineError, LsmConfig, LsmEngine, LsmStore, link_states};
use kontiki_storage::verify::{VerifyError, lock};
use kontiki_types::{CollectBTree, GroupId, LogId, Slot};
pub use kontiki_values::Kind;
use kontiki_values::Store;
use kontiki_wal::directory::{Directory, DirectoryError};
use kontiki_wal::disk::ReadOnlyDisk;
use kontiki_wal::log::{OpenError, inspect_log};
use thiserror::Error;

use super::replay::{ReplayedGroup, SurvivingReplica, open_state};
use super::{migrations, transactions};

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

/// The replicas of each group.
type Replicas = BTreeMap<GroupId, Vec<SurvivingReplica<LsmStore>>>;

/// The data recovered from a set of directories.
pub struct Salvage {
    cluster: u64,
    lineage: Option<Lineage>,
    epoch: u64,
    /// The data groups.
    groups: BTreeMap<GroupId, ReplayedGroup<LsmStore>>,
    owners: BTreeMap<Slot, GroupId>,
    notes: Vec<String>,
    in_doubt: Vec<String>,
    is_atomic: bool,
    /// Declared before `_locks`, so that the engines are dropped first.
    _engines: Vec<LsmEngine>,
    _locks: Vec<Option<fs::File>>,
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
            lineage: None,
            epoch: 0,
            groups: BTreeMap::new(),
            owners: BTreeMap::new(),
            notes: Vec::new(),
            in_doubt: Vec::new(),
            is_atomic: true,
            _engines: Vec::new(),
            _locks: Vec::new(),
        };
        let mut replicas = Replicas::new();
        for (number, path) in dirs.iter().enumerate() {
            let lock = lock(path)?;
            let directory = Directory::open_read_only(path)?;
            let found = directory.identity().cluster;
            if number > 0 && found != salvage.cluster {
                let (path, expected) = (path.clone(), salvage.cluster);
                return Err(SalvageError::OtherCluster { path, found, expected });
            }
            salvage.cluster = found;
            if let Some(copy) = kontiki_node::recorded_lineage(&directory) {
                let known = salvage.lineage.take().unwrap_or_default();
                salvage.lineage = Some(known.iter().chain(copy.iter()).collect());
            }
            let links = scratch.join(number.to_string());
            link_states(&path.join("state"), &links)?;
            salvage.open_replicas(
                path,
                &directory,
                LsmEngine::open(&links, LsmConfig::default())?,
                &mut replicas,
            )?;
            salvage._locks.push(lock);
        }
        for (id, replicas) in replicas {
            let on_skip =
                |path: PathBuf, reason: String| salvage.notes.push(skipped(&path, id, &reason));
            let group = ReplayedGroup::from_replicas(replicas, on_skip);
            salvage.groups.extend(group.map(|group| (id, group)));
        }
        salvage.resolve().map_err(|(group, detail)| SalvageError::State {
            group,
            path: salvage.groups[&group].path.clone(),
            detail,
        })?;
        Ok(salvage)
    }

    /// Returns the old cluster's id.
    pub fn cluster(&self) -> u64 {
        self.cluster
    }

    /// Returns the old cluster's lineage, or `None` if its release records none.
    pub fn lineage(&self) -> Option<&Lineage> {
        self.lineage.as_ref()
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
        self.groups
            .iter()
            .map(|(&group, replica)| SalvagedGroup {
                group,
                path: replica.path.clone(),
                last: replica.last,
                slots: slots(group),
            })
            .collect()
    }

    /// Returns whether a live import was replacing the keys, so that only some of them are there.
    pub fn is_loading(&self) -> bool {
        self.groups.values().any(|replica| is_loading(replica.machine.import_epoch()))
    }

    /// Returns the slots that no directory covers. Their keys are lost.
    pub fn missing(&self) -> SlotSet {
        SlotSet::all().iter().filter(|slot| !self.owners.contains_key(slot)).collect()
    }

    /// Returns notes for the operator about individual directories, and the work done.
    pub fn notes(&self) -> &[String] {
        &self.notes
    }

    /// Returns the groups, slots and transactions whose latest state cannot be determined. There are
    /// none if the directories have a majority of every group's voters.
    pub fn in_doubt(&self) -> &[String] {
        &self.in_doubt
    }

    /// Returns whether every cross-group transaction is certain to be fully included or absent.
    pub fn is_atomic(&self) -> bool {
        self.is_atomic
    }

    /// Passes every recovered key to `sink` exactly once, in pages.
    ///
    /// # Errors
    /// Returns [`SalvageError::State`], or the error from `sink`.
    pub fn read(
        &self,
        mut sink: impl FnMut(Vec<KeyRow>) -> io::Result<()>,
    ) -> Result<(), SalvageError> {
        for (&group, replica) in &self.groups {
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

    /// Adds a directory's replicas to `replicas`.
    fn open_replicas(
        &mut self,
        path: &Path,
        directory: &Directory<ReadOnlyDisk>,
        mut engine: LsmEngine,
        replicas: &mut Replicas,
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
            let (member, log) = (notes::member(directory, group), logs.remove(&group));
            if directory.is_removed(group, member.replica) {
                // The node crashed while it was deleting the replica.
                continue;
            }
            let opened = match notes::divergence(directory, group) {
                Some(_) => Err("it diverged from the leader's".to_owned()),
                None => {
                    let is_suspect = notes::damage(directory, group).is_some();
                    if is_suspect && engine.proof_of_damage(group)?.is_some() {
                        engine.put_aside(group)?;
                    }
                    engine.take_back(group, |_| true)?;
                    open_state(&mut engine, directory, group, log.as_ref())
                }
            };
            let state =
                opened.map_err(|reason| self.notes.push(skipped(path, group, &reason))).ok();
            let replica = SurvivingReplica { path: path.to_path_buf(), member, state, log };
            replicas.entry(group).or_default().push(replica);
        }
        self._engines.push(engine);
        Ok(())
    }

    /// Assigns the slots, finishes transactions and migrations, and records what stays in doubt.
    fn resolve(&mut self) -> Result<(), (GroupId, String)> {
        let controller = self.groups.remove(&CONTROLLER);
        let configuration = controller
            .as_ref()
            .and_then(|it| kontiki_apply::configuration(CONTROLLER, &it.machine));
        self.epoch = configuration.as_ref().map_or(0, |it| it.epoch().0);
        let mut owned_slots = BTreeMap::new();
        for (&id, group) in &self.groups {
            let slots = match group.machine.ownership() {
                Some(ownership) => owned_slots_of(ownership).map_err(|it| (id, it.to_string()))?,
                // A replica that awaits its first snapshot looks like an unsharded store.
                None if id != FIRST_GROUP || group.last == LogId::ZERO && self.groups.len() > 1 => {
                    continue;
                }
                None => OwnedSlots::with_all_slots(GroupRef { id, joined: 0 }),
            };
            owned_slots.insert(id, slots);
        }
        self.owners = migrations::assign_slots(&owned_slots);

        // Drop the stale replicas of groups that have left. A commit record pins a slot, so they
        // have none that matters.
        let mut needed: BTreeSet<GroupId> = self.owners.values().copied().collect_btree();
        self.groups.retain(|id, it| {
            needed.contains(id) || it.has_majority && owned_slots.contains_key(id)
        });
        needed.extend(configuration.iter().flat_map(|it| it.runs()).filter_map(|run| run.2));
        let is_complete = |id: &GroupId| self.groups.get(id).is_some_and(|it| it.has_majority);
        for id in needed.iter().filter(|id| !is_complete(id)) {
            self.in_doubt.push(format!(
                "group {id} lacks a majority of its voters, so its latest writes may be missing"
            ));
        }
        self.is_atomic =
            (self.in_doubt.is_empty() || needed.len() == 1) && self.missing().is_empty();
        let cutover = migrations::in_cutover(&owned_slots, &self.owners);
        let is_certain = self.in_doubt.is_empty() && controller.is_some_and(|it| it.has_majority);
        if !is_certain && !cutover.is_empty() {
            let text = format!("slots {cutover} were migrating, and are as of their cutover");
            self.in_doubt.push(text);
        }

        // Transactions come first, because a group-wide command must not affect imported slots.
        let resolution = transactions::resolve(&mut self.groups, &self.owners)?;
        self.in_doubt.extend(resolution.in_doubt);
        if let count @ 1.. = resolution.completed.len() {
            self.notes.push(format!("cross-group transactions rolled forward: {count}"));
        }
        self.groups.iter_mut().try_for_each(|(id, group)| {
            migrations::activate_imports(group, &owned_slots[id]).map_err(|error| (*id, error))
        })
    }
}

fn skipped(path: &Path, group: GroupId, reason: &str) -> String {
    format!("{}: the state of group {group} is skipped: {reason}", path.display())
}
