//! The apply stage, which owns the state machines. It consumes entries in order and emits events.
//!
//! Ordering invariants, each with the injected bug that violates it:
//! - A new replica's id is recorded before its log is created ([`InjectedBug::NoteAfterLog`]). A
//!   log without that note is attributed to the initial replica.
//! - A removed replica's tombstone is written first, then its state is deleted, and its log last
//!   ([`InjectedBug::StateBeforeTombstone`]). A log without a tombstone would resurrect the
//!   replica.
//! - An installed snapshot is durable before the event loop is notified
//!   ([`InjectedBug::LogCutEarly`]), because the log is then truncated up to it
//!   (rule "persisted state").

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use kontiki_commands::EventFlags;
use kontiki_kv::{
    Limit, Machine, MachineError, OffloadedRead, QueryAnswer, ReadResult, SlotSizes, SlotState,
};
use kontiki_raft::{Base, Config, Entries, EntryData, Membership, Recovered, SnapshotMeta};
use kontiki_replica::ownership::{BEGINS_AFTER, InitialOwnership};
use kontiki_replica::{RecoveredReplica, large_reply_bytes};
use kontiki_routing::{Caller, Failure, PendingRead, Response};
use kontiki_storage::engine::Engine;
use kontiki_types::injection::{InjectedBug, injected};
use kontiki_types::{ClusterVersion, GroupId, GroupMap, Index, LogId, LogTime, Member, Slot};
use kontiki_wal::directory::Directory;
use kontiki_wal::disk::Disk;
use kontiki_wal::snapshot::SnapshotError;
use tracing::{info, warn};

use crate::error::{BoxError, StageError};
use crate::event::Event;
use crate::log_driver::LogRequest;
use crate::machine::{configuration, machine};
use crate::notes;
use crate::reply_budget::{ReplyBudget, ReplyCharge};
use crate::snapshot_import::{FetchedSnapshot, ImportResult, IncomingSnapshot, SnapshotImport};
use crate::transfers::{SnapshotBuild, Transfers};

/// An operation on a replica or its snapshots.
pub enum Task {
    /// Sets the store-wide `maxmemory` limit.
    Limit(Limit),
    /// Sets the size down to which a group evicts.
    Quota {
        /// The group.
        group: GroupId,
        /// The group's share of the limit.
        bytes: u64,
    },
    /// Chooses keys to evict.
    ChooseVictims {
        /// The group.
        group: GroupId,
    },
    /// Builds a snapshot of the applied state.
    BuildSnapshot {
        /// The group.
        group: GroupId,
    },
    /// Reads a snapshot chunk for a follower.
    ReadChunk {
        /// The group.
        group: GroupId,
        /// The follower.
        to: Member,
        /// The snapshot.
        meta: Box<SnapshotMeta>,
        /// The chunk's byte offset.
        offset: u64,
        /// The maximum chunk size, in bytes.
        max: usize,
    },
    /// Stages an incoming snapshot chunk.
    WriteChunk {
        /// The group.
        group: GroupId,
        /// The snapshot.
        meta: Box<SnapshotMeta>,
        /// The chunk's byte offset.
        offset: u64,
        /// The chunk.
        data: Vec<u8>,
    },
    /// Replaces the state with the staged snapshot.
    InstallSnapshot {
        /// The group.
        group: GroupId,
        /// The snapshot.
        meta: Box<SnapshotMeta>,
    },
    /// Replaces a lost state with a snapshot fetched from a peer.
    Adopt(Box<FetchedSnapshot>),
    /// Creates an empty replica, which its leader will catch up.
    Create {
        /// The group.
        group: GroupId,
        /// The replica.
        member: Member,
    },
    /// Bootstraps a group with a single replica.
    Begin {
        /// The group.
        group: GroupId,
        /// The replica.
        member: Member,
        /// The group's initial state.
        beginning: InitialOwnership,
    },
    /// Raises the data directory's version.
    RaiseDirectory(ClusterVersion),
    /// Removes a replica permanently.
    Remove {
        /// The group.
        group: GroupId,
        /// The replica.
        member: Member,
    },
}

impl Task {
    /// Returns the group whose other work this task is ordered with.
    pub fn group(&self) -> GroupId {
        match self {
            Self::Quota { group, .. }
            | Self::ChooseVictims { group }
            | Self::BuildSnapshot { group }
            | Self::ReadChunk { group, .. }
            | Self::WriteChunk { group, .. }
            | Self::InstallSnapshot { group, .. }
            | Self::Create { group, .. }
            | Self::Begin { group, .. }
            | Self::Remove { group, .. } => *group,
            Self::Adopt(fetched) => fetched.lost.group,
            // Node-wide tasks use a sentinel id.
            Self::Limit(_) | Self::RaiseDirectory(_) => GroupId(u32::MAX),
        }
    }

    /// Returns whether the task completes asynchronously, in [`Stage::finish_install`]. The group's
    /// other work must wait until then.
    pub fn is_async(&self) -> bool {
        matches!(self, Self::InstallSnapshot { .. } | Self::Adopt(_))
    }
}

/// The stage's outputs, which the driver dispatches.
pub struct Outputs<E: Engine, D: Disk> {
    /// Events for the event loop, in order.
    pub events: Vec<Event>,
    /// Requests for the log, in order.
    pub log: Vec<LogRequest>,
    /// Jobs to run concurrently with the stage.
    pub errands: Vec<BackgroundJob<E, D>>,
}

impl<E: Engine, D: Disk> Default for Outputs<E, D> {
    fn default() -> Self {
        Self { events: Vec::new(), log: Vec::new(), errands: Vec::new() }
    }
}

/// Slow work that runs outside the stage.
pub enum BackgroundJob<E: Engine, D: Disk> {
    /// Builds a snapshot. The resulting event goes to the event loop.
    Build(Box<SnapshotBuild<<E::Store as kontiki_values::Store>::View, D>>),
    /// Imports a snapshot. The result goes to [`Stage::finish_install`].
    Fill(Box<SnapshotImport<E::Store, D>>),
    /// Executes a read that scans large values.
    Answer(Box<LongRead>),
}

/// An offloaded read; see [`BackgroundJob::Answer`].
pub struct LongRead {
    group: GroupId,
    question: PendingRead,
    read: OffloadedRead,
    /// For a peer's read, the charge for the values that it holds.
    charge: Option<ReplyCharge>,
}

impl LongRead {
    /// Lets `defer` postpone the read until there is buffer space for its reply. Returns `None` if
    /// the read was deferred.
    pub fn unless_deferred(
        self,
        defer: impl FnOnce(PendingRead) -> Option<PendingRead>,
    ) -> Option<Self> {
        let Self { group, question, read, charge } = self;
        defer(question).map(|question| Self { group, question, read, charge })
    }

    /// Executes the read, and returns the caller and the answer.
    ///
    /// # Errors
    /// Fails if the state is corrupt.
    pub fn run(self) -> Result<(Caller, Response), StageError> {
        let reply = self
            .read
            .answer()
            .map_err(|error| StageError::from_machine_error(self.group, &error))?;
        Ok((self.question.caller, Response::Reply(reply)))
    }
}

/// Returns the size of a large reply. The values of a long read stand in for its reply, so that it
/// waits at its gateway instead of timing out in a queue here.
fn large_result_bytes(result: &ReadResult) -> Option<usize> {
    match result {
        ReadResult::Inline(QueryAnswer::Reply(reply)) => large_reply_bytes(reply),
        ReadResult::Inline(_) => None,
        ReadResult::Offloaded(read) => Some(read.weight().max(1)),
    }
}

/// The state machines of a node's replicas, with their engine, snapshots and metadata.
pub struct Stage<E: Engine, D: Disk> {
    engine: E,
    machines: GroupMap<Machine<E::Store>>,
    /// Each group's membership as of its applied index, with the id of the membership entry.
    members: BTreeMap<GroupId, (LogId, Arc<Membership>)>,
    transfers: Transfers<D>,
    directory: Arc<Mutex<Directory<D>>>,
    /// The Raft configuration template for new replicas; `me` is overwritten.
    raft: Config,
    seed: u64,
    /// The index of each group's last slot ownership change reported to the event loop.
    ownership_changed_at: GroupMap<Index>,
    waits_for_disk: bool,
    /// The enabled keyspace events, and the log time from which they are emitted.
    events: (EventFlags, LogTime),
    /// The store-wide `maxmemory` limit.
    limit: Limit,
    /// The voters of the groups that are about to be bootstrapped with more than one.
    initial_voters: BTreeMap<GroupId, Vec<Member>>,
    slot_sizes: BTreeMap<GroupId, SlotSizes>,
    reply_budget: ReplyBudget,
}

impl<E: Engine, D: Disk> Stage<E, D> {
    /// Creates a stage without replicas. `raft` and `seed` are used for replicas created later.
    pub fn new(
        engine: E,
        transfers: Transfers<D>,
        directory: Arc<Mutex<Directory<D>>>,
        raft: Config,
        seed: u64,
    ) -> Self {
        Self {
            engine,
            machines: GroupMap::new(),
            members: BTreeMap::new(),
            reply_budget: ReplyBudget::default(),
            transfers,
            directory,
            raft,
            seed,
            ownership_changed_at: GroupMap::new(),
            waits_for_disk: false,
            events: (EventFlags::NONE, LogTime(0)),
            limit: Limit::default(),
            initial_voters: BTreeMap::new(),
            slot_sizes: BTreeMap::new(),
        }
    }

    /// Sets the voters for the group's next [`Task::Begin`], which otherwise has only its own member.
    pub fn set_initial_voters(&mut self, group: GroupId, voters: Vec<Member>) {
        self.initial_voters.insert(group, voters);
    }

    /// Runs [`Machine::sample_slot_sizes`] on a group's state, if it is here.
    ///
    /// # Errors
    /// Fails if the state cannot be read.
    pub fn sample_slot_sizes(
        &mut self,
        group: GroupId,
    ) -> Result<Option<Vec<(Slot, u64)>>, MachineError> {
        self.slot_sizes.retain(|id, _| self.members.contains_key(id));
        let Some(machine) = self.machines.get(group) else { return Ok(None) };
        machine.sample_slot_sizes(self.slot_sizes.entry(group).or_default())
    }

    /// Adds a replica opened at startup, with its membership as of the applied index.
    pub fn add(
        &mut self,
        group: GroupId,
        machine: Machine<E::Store>,
        members: (LogId, Arc<Membership>),
    ) {
        self.members.insert(group, members);
        self.machines.insert(group, machine);
    }

    /// Deletes partly received snapshots that the states have advanced past. Call this after
    /// startup.
    ///
    /// # Errors
    /// Fails on an I/O error.
    pub fn remove_stale_snapshots(&self) -> Result<(), SnapshotError> {
        self.transfers.files().retain_partial(|group, id| {
            let machine = self.machines.get(group);
            machine.is_some_and(|machine| machine.applied().index < id.index)
        })
    }

    /// Removes the snapshots that are no longer needed, and returns whether any remain. Call it once a
    /// second while they do.
    #[doc(hidden)]
    pub fn remove_unused_snapshots(&mut self) -> bool {
        let applied = |group| Some(self.machines.get(group)?.applied().index);
        let remains = self.transfers.remove_unused(applied);
        remains.inspect_err(|error| warn!(%error, "cannot remove a snapshot")).unwrap_or(false)
    }

    /// Returns the state engine.
    pub fn engine(&self) -> &E {
        &self.engine
    }

    /// Returns the state machines.
    pub fn machines(&self) -> &GroupMap<Machine<E::Store>> {
        &self.machines
    }

    /// Returns the state machines mutably, for reads and garbage collection.
    pub fn machines_mut(&mut self) -> &mut GroupMap<Machine<E::Store>> {
        &mut self.machines
    }

    /// Locks and returns the data directory.
    pub fn directory(&self) -> MutexGuard<'_, Directory<D>> {
        self.directory.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the snapshot transfers.
    pub fn transfers_mut(&mut self) -> &mut Transfers<D> {
        &mut self.transfers
    }

    /// Sets whether row reads may hit the disk, in which case a batch's rows are prefetched
    /// together.
    pub fn set_waits_for_disk(&mut self, waits: bool) {
        self.waits_for_disk = waits;
    }

    /// Enables the keyspace events selected by `flags`. `since` is the approximate log time at node
    /// startup: older entries may be replayed, and concern none of this node's clients.
    pub fn set_events(&mut self, flags: EventFlags, since: LogTime) {
        self.events = (flags, since);
    }

    /// Sets the store-wide `maxmemory` limit, and reports each group's size.
    fn set_limit(&mut self, limit: Limit, outputs: &mut Outputs<E, D>) -> Result<(), StageError> {
        self.limit = limit;
        for (group, machine) in self.machines.iter_mut() {
            machine.set_limit(limit);
            // This fully counts a small state. A large one is counted in idle time.
            machine
                .count_expiring()
                .map_err(|error| StageError::from_machine_error(group, &error))?;
            outputs.events.extend(machine.size().map(|size| Event::Sized { group, size }));
        }
        Ok(())
    }

    /// Appends entries to a batch, and records any membership changes among them.
    pub fn collect(
        &mut self,
        group: GroupId,
        entries: &Entries<Bytes>,
        batch: &mut Vec<(LogId, Option<Bytes>)>,
    ) {
        batch.extend(entries.iter().map(|entry| match &entry.data {
            EntryData::Command(command) => (entry.id, Some(command.clone())),
            EntryData::Noop => (entry.id, None),
            EntryData::Membership(membership) => {
                self.members.insert(group, (entry.id, Arc::clone(membership)));
                (entry.id, None)
            }
        }));
    }

    /// Passes the current event flags and memory limit to the group's state machine.
    pub(crate) fn prepare(&mut self, group: GroupId) {
        if let Some(machine) = self.machines.get_mut(group) {
            machine.set_events(self.events.0, self.events.1);
            machine.set_limit(self.limit);
        }
    }

    pub(crate) fn waits_for_disk(&self) -> bool {
        self.waits_for_disk
    }

    /// Records the index of the group's last slot ownership change. Returns whether the index
    /// changed.
    pub(crate) fn record_ownership_change(&mut self, group: GroupId, changed_at: Index) -> bool {
        std::mem::replace(self.ownership_changed_at.get_or_default(group), changed_at) != changed_at
    }

    /// Executes reads against a single state. Answers for local clients are passed to `answer`, and
    /// all other results become events or background jobs.
    ///
    /// # Errors
    /// Fails if the state cannot be read.
    pub fn query(
        &self,
        group: GroupId,
        log_time: LogTime,
        reads: impl Iterator<Item = PendingRead>,
        mut answer: impl FnMut(Caller, Response),
        outputs: &mut Outputs<E, D>,
    ) -> Result<(), StageError> {
        let machine = self.machines.get(group);
        let (mut internal, mut due, mut barred) = (Vec::new(), Vec::new(), Vec::new());
        let (mut locked, mut deferred, mut charges) = (Vec::new(), Vec::new(), Vec::new());
        for mut question in reads {
            let result = machine.map(|machine| machine.query_or_offload(&question.read, log_time));
            let result = result
                .transpose()
                .map_err(|error| StageError::from_machine_error(group, &error))?;
            let mut charge = None;
            if question.caller.is_deferrable()
                && let Some(bytes) = result.as_ref().and_then(large_result_bytes)
            {
                charge = self.reply_budget.try_charge(bytes);
                if charge.is_none() {
                    deferred.push((question.caller, bytes));
                    continue;
                }
            }
            let reply = match result {
                None => Response::Failed(Failure::Unavailable),
                Some(ReadResult::Inline(QueryAnswer::Reply(reply))) => Response::Reply(reply),
                Some(ReadResult::Inline(QueryAnswer::Due)) => {
                    due.push(question);
                    continue;
                }
                Some(ReadResult::Inline(QueryAnswer::Closed { slot, slot_state })) => {
                    if let Some(machine) = machine
                        && machine
                            .ownership()
                            .is_some_and(|owned| owned.slot_state(slot) == SlotState::Open)
                    {
                        question.read = question.read.waiting_since(machine.applied().index);
                        locked.push(question);
                    } else {
                        barred.push((question, slot, slot_state));
                    }
                    continue;
                }
                Some(ReadResult::Offloaded(read)) => {
                    outputs.errands.push(BackgroundJob::Answer(Box::new(LongRead {
                        group,
                        question,
                        read,
                        charge,
                    })));
                    continue;
                }
            };
            match question.caller.is_in_event_loop() {
                true => {
                    internal.push((question.caller, reply));
                    charges.extend(charge);
                }
                false => answer(question.caller, reply),
            }
        }
        if !internal.is_empty() {
            outputs.events.push(Event::Answered(internal));
        }
        if !deferred.is_empty() || !charges.is_empty() {
            outputs.events.push(Event::LargeReplies { deferred, charges });
        }
        if !barred.is_empty() {
            outputs.events.push(Event::Barred { group, reads: barred });
        }
        if !locked.is_empty() {
            outputs.events.push(Event::Locked { group, reads: locked });
        }
        if !due.is_empty() {
            outputs.events.push(Event::Due { group, reads: due });
        }
        Ok(())
    }

    /// Executes a task.
    ///
    /// # Errors
    /// Any error is fatal to the stage.
    pub fn execute(&mut self, task: Task, outputs: &mut Outputs<E, D>) -> Result<(), StageError> {
        match task {
            Task::BuildSnapshot { group } => return self.build_snapshot(group, outputs),
            Task::ReadChunk { group, to, meta, offset, max } => {
                let data = self.transfers.read(group, meta.id, offset, max);
                let data = data.and_then(|(found, data)| match found == *meta {
                    true => Ok(data),
                    false => Err("another snapshot has replaced it".into()),
                });
                let data = data.unwrap_or_else(|error| {
                    // An empty chunk makes the core request a new snapshot.
                    warn!(%group, %error, "cannot read snapshot chunk");
                    Vec::new()
                });
                outputs.events.push(Event::ChunkRead { group, to, meta, offset, data });
            }
            Task::WriteChunk { group, meta, offset, data } => {
                let written = self.transfers.write(group, &meta, offset, &data);
                let end = written.unwrap_or_else(|error| {
                    // The disk may be full. Offset 0 restarts the transfer after a delay.
                    warn!(%group, %error, "cannot write incoming snapshot chunk");
                    self.transfers.abandon(group);
                    0
                });
                outputs.events.push(Event::ChunkWritten { group, meta, end });
            }
            Task::InstallSnapshot { group, meta } => self.install(group, meta, outputs),
            Task::Adopt(fetched) => self.adopt(*fetched, outputs),
            Task::Limit(limit) => return self.set_limit(limit, outputs),
            Task::Quota { group, bytes } => {
                self.prepare(group);
                if let Some(machine) = self.machines.get_mut(group) {
                    machine.set_quota(bytes);
                }
            }
            Task::ChooseVictims { group } => {
                let (mut victims, mut is_exhausted) = (Vec::new(), false);
                if let Some(machine) = self.machines.get_mut(group) {
                    victims = machine
                        .victims()
                        .map_err(|error| StageError::from_machine_error(group, &error))?;
                    // A new leader's state may lag the size that the core knows from the previous one.
                    is_exhausted = victims.is_empty() && machine.excess() > 0;
                }
                outputs.events.push(Event::Victims { group, victims, is_exhausted });
            }
            Task::Create { group, member } => return self.create(group, member, outputs),
            Task::Begin { group, member, beginning: initial_state } => {
                return self.bootstrap(group, member, &initial_state, outputs);
            }
            Task::Remove { group, member } => return self.remove(group, member, outputs),
            Task::RaiseDirectory(version) => {
                match self.directory().raise_cluster_version(version) {
                    Ok(()) => outputs.events.push(Event::DirectoryRaised(version)),
                    // The core will retry.
                    Err(error) => {
                        warn!(%error, "cannot raise the data directory's cluster version")
                    }
                }
            }
        }
        Ok(())
    }

    /// Commits a group's changes to its store; see [`Machine::commit`].
    ///
    /// # Errors
    /// Fails if the state cannot be written.
    pub fn commit(&mut self, group: GroupId) -> Result<(), StageError> {
        let result = self.machines.get_mut(group).map_or(Ok(()), Machine::commit);
        result.map_err(|error| StageError::from_machine_error(group, &error))
    }

    fn build_snapshot(
        &mut self,
        group: GroupId,
        outputs: &mut Outputs<E, D>,
    ) -> Result<(), StageError> {
        self.commit(group)?;
        let export = self.machines.get(group).map(Machine::export).transpose();
        match (export, self.members.get(&group)) {
            (Ok(Some(export)), Some(members)) => {
                let build = self.transfers.build(group, export, members.clone());
                outputs.errands.push(BackgroundJob::Build(Box::new(build)));
                return Ok(());
            }
            (Err(error), _) if error.is_damage() => {
                return Err(StageError::from_machine_error(group, &error));
            }
            (Err(error), _) => warn!(%group, %error, "cannot read the state for a snapshot"),
            _ => {}
        }
        outputs.events.push(Event::SnapshotBuilt { group, built: None });
        Ok(())
    }

    fn install(&mut self, group: GroupId, meta: Box<SnapshotMeta>, outputs: &mut Outputs<E, D>) {
        let (staged, store) = match self.transfers.take(group, &meta) {
            Ok(staged) => (Some(staged), self.engine.begin_install(group).map_err(Into::into)),
            Err(error) => (None, Err(error)),
        };
        let (snapshot, files) =
            (IncomingSnapshot { group, meta, lost: None }, self.transfers.files().clone());
        outputs.errands.push(BackgroundJob::Fill(Box::new(SnapshotImport {
            snapshot,
            store,
            staged,
            files,
        })));
    }

    fn adopt(
        &mut self,
        FetchedSnapshot { lost, meta }: FetchedSnapshot,
        outputs: &mut Outputs<E, D>,
    ) {
        let group = lost.group;
        let store = self.engine.begin_install(group).map_err(Into::into);
        let snapshot = IncomingSnapshot { group, meta: Box::new(meta), lost: Some(lost) };
        let files = self.transfers.files().clone();
        outputs.errands.push(BackgroundJob::Fill(Box::new(SnapshotImport {
            snapshot,
            store,
            staged: None,
            files,
        })));
    }

    /// Replaces a group's state with an imported one, which is durable on return
    /// (rule "persisted state").
    ///
    /// # Errors
    /// Fails if the import was to replace a lost state and did not succeed.
    pub fn finish_install(
        &mut self,
        import: ImportResult<E::Store>,
        outputs: &mut Outputs<E, D>,
    ) -> Result<(), StageError> {
        let ImportResult { snapshot: IncomingSnapshot { group, meta, lost }, machine } = import;
        self.transfers.end_import(group, meta.id);
        let installed = machine.and_then(|machine| {
            if !injected(InjectedBug::LogCutEarly) {
                self.engine.finish_install(group, machine.store())?;
            }
            // Older snapshot files are now obsolete. If deleting them fails, the next snapshot
            // deletes them.
            if let Err(error) = self.transfers.files().clean(group, meta.id) {
                warn!(%group, %error, "cannot remove older snapshots");
            }
            Ok(machine)
        });
        let machine = match installed {
            Ok(machine) => machine,
            Err(error) if lost.is_some() => {
                return Err(StageError::failed(
                    group,
                    "cannot install the snapshot fetched from a peer",
                    error,
                ));
            }
            Err(error) => {
                warn!(%group, %error, "cannot install snapshot");
                outputs.events.push(Event::SnapshotInstalled { group, meta, state: None });
                return Ok(());
            }
        };
        info!(%group, id = %meta.id, bytes = meta.bytes, "snapshot installed");
        let (applied, log_time, next_due) =
            (machine.applied(), machine.log_time(), machine.next_due());
        let version = machine.cluster_version();
        self.members.insert(group, (meta.membership_id, Arc::clone(&meta.membership)));
        let configuration = configuration(group, &machine);
        let record = Some(machine.record()).filter(|record| record.version > 0);
        outputs.events.extend(record.cloned().map(Event::Record));
        self.machines.insert(group, machine);
        // Count the state's size even if no entry follows.
        self.prepare(group);
        self.ownership_changed_at.remove(group);
        outputs.events.push(Event::OwnershipChanged { group, configuration });
        outputs.events.push(Event::Raised { group, cluster_version: version });
        let Some(lost) = lost else {
            let state = Some((log_time, next_due));
            outputs.events.push(Event::SnapshotInstalled { group, meta, state });
            return Ok(());
        };
        // The log completes the installation, as it does after a crash, and then reports the
        // replica as opened.
        let opened = RecoveredReplica {
            recovered: lost.recovered,
            applied,
            cluster_version: version,
            log_time,
            next_due,
            ..self.empty_replica(group, lost.member)
        };
        outputs.log.push(LogRequest::Adopt(Box::new(opened)));
        notes::clear_damage(&mut self.directory(), group)
            .map_err(|error| StageError::failed(group, "cannot clear the corruption note", error))
    }

    /// Returns a replica with no log and no state.
    fn empty_replica(&self, group: GroupId, member: Member) -> RecoveredReplica {
        RecoveredReplica {
            group,
            raft: Config { me: member, ..self.raft.clone() },
            recovered: Recovered::default(),
            applied: LogId::ZERO,
            cluster_version: ClusterVersion::default(),
            log_time: LogTime(0),
            next_due: None,
            seed: self.seed ^ member.replica.0,
        }
    }

    /// Records this directory's replica id in the group.
    fn record_replica_id(&self, group: GroupId, member: Member) -> Result<(), BoxError> {
        if !injected(InjectedBug::NoteAfterLog) {
            notes::set_replica(&mut self.directory(), group, member.replica)?;
        }
        Ok(())
    }

    /// Replaces any existing state of the group with an empty one.
    fn reset_state(&mut self, group: GroupId) -> Result<E::Store, BoxError> {
        self.engine.drop_group(group)?;
        Ok(self.engine.open_group(group)?)
    }

    fn create(
        &mut self,
        group: GroupId,
        member: Member,
        outputs: &mut Outputs<E, D>,
    ) -> Result<(), StageError> {
        let machine = self
            .record_replica_id(group, member)
            .and_then(|()| Ok(machine(self.reset_state(group)?)?));
        let failed = |error| StageError::failed(group, "cannot create a replica", error);
        self.machines.insert(group, machine.map_err(failed)?);
        let opened = self.empty_replica(group, member);
        outputs.events.push(Event::Opened(Box::new(opened)));
        Ok(())
    }

    /// Bootstraps a group with a single replica. The event loop is notified once the log is
    /// created.
    fn bootstrap(
        &mut self,
        group: GroupId,
        member: Member,
        initial_state: &InitialOwnership,
        outputs: &mut Outputs<E, D>,
    ) -> Result<(), StageError> {
        // The request may be older than the replica's removal, and would then fork the group.
        if self.machines.contains(group) || self.directory().is_removed(group, member.replica) {
            return Ok(());
        }
        let machine = self
            .bootstrap_state(group, member, initial_state)
            .map_err(|error| StageError::failed(group, "cannot bootstrap the group", error))?;
        if let Some(configuration) = configuration(group, &machine) {
            let configuration = Some(configuration);
            outputs.events.push(Event::OwnershipChanged { group, configuration });
        }
        let membership = Arc::new(Membership::new(
            self.initial_voters.remove(&group).unwrap_or_else(|| vec![member]),
            [],
        ));
        let base = Base { id: BEGINS_AFTER, membership, ..Base::default() };
        self.add(group, machine, (base.membership_id, Arc::clone(&base.membership)));
        let applied = BEGINS_AFTER.index;
        let recovered = Recovered { base: Some(base.clone()), applied, ..Recovered::default() };
        let opened = RecoveredReplica {
            recovered,
            applied: BEGINS_AFTER,
            ..self.empty_replica(group, member)
        };
        outputs.log.push(LogRequest::Begin(group, base, Box::new(opened)));
        Ok(())
    }

    fn bootstrap_state(
        &mut self,
        group: GroupId,
        member: Member,
        initial_state: &InitialOwnership,
    ) -> Result<Machine<E::Store>, BoxError> {
        self.record_replica_id(group, member)?;
        notes::set_initial_state(&mut self.directory(), group, initial_state)?;
        let store = self.reset_state(group)?;
        Ok(machine(Machine::bootstrap(store, BEGINS_AFTER, &*initial_state.build())?)?)
    }

    fn remove(
        &mut self,
        group: GroupId,
        member: Member,
        outputs: &mut Outputs<E, D>,
    ) -> Result<(), StageError> {
        let failed =
            |error: BoxError| StageError::failed(group, "cannot remove the replica", error);
        let write_tombstone = |stage: &Self| {
            let result = stage.directory().set_removed(group, member.replica);
            result.map_err(|error| failed(error.into()))
        };
        // Write the tombstone first, so that the replica cannot come back without its state.
        if !injected(InjectedBug::StateBeforeTombstone) {
            write_tombstone(self)?;
        }
        self.machines.remove(group);
        self.members.remove(&group);
        self.ownership_changed_at.remove(group);
        self.engine.drop_group(group).map_err(|error| failed(error.into()))?;
        self.transfers.remove_group(group).map_err(failed)?;
        if injected(InjectedBug::StateBeforeTombstone) {
            write_tombstone(self)?;
        }
        outputs.log.push(LogRequest::Forget(group, member));
        Ok(())
    }
}

#[cfg(test)]
pub(crate) mod tests;
