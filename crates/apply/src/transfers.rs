//! Building, sending and receiving of snapshots, within the disk's [`SpaceBudget`].

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use kontiki_kv::{Export, MachineError};
use kontiki_raft::{Membership, SnapshotMeta};
use kontiki_types::{GroupId, Index, LogId};
use kontiki_values::StoreView;
use kontiki_wal::disk::Disk;
use kontiki_wal::snapshot::{SnapshotHead, SnapshotReader, SnapshotReceiver, Snapshots};
use tracing::{info, warn};

use crate::error::{BoxError, StageError};
use crate::event::Event;
use crate::snapshot_stream::SnapshotStream;
use crate::space_budget::SpaceBudget;

/// The calls of [`Transfers::remove_unused`] after which a snapshot that nobody has read is removed.
/// A receiver that restarts within that time resumes its transfer.
const IDLE_ROUNDS_MAX: u32 = 30;

/// The snapshots without a file, which the builds add from their threads.
#[derive(Clone, Default)]
pub(crate) struct Streams(Arc<Mutex<BTreeMap<GroupId, SnapshotStream>>>);

impl Streams {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<GroupId, SnapshotStream>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A node's snapshot files and its transfers in progress.
pub struct Transfers<D: Disk> {
    files: Snapshots<D>,
    sending: BTreeMap<GroupId, SnapshotReader<D>>,
    receiving: BTreeMap<GroupId, SnapshotReceiver<D>>,
    streams: Streams,
    /// The size of each snapshot that is being imported.
    importing: BTreeMap<GroupId, u64>,
    /// For each snapshot, the rounds since it was last read or written.
    idle_rounds: BTreeMap<(GroupId, Index), u32>,
    budget: SpaceBudget,
    counts: TransferCounts,
}

/// Snapshot transfer counters, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TransferCounts {
    /// Bytes read for sending.
    pub sent: u64,
    /// Bytes received and staged.
    pub received: u64,
    /// Bytes already staged before a restart.
    pub resumed: u64,
}

impl<D: Disk> Transfers<D> {
    /// Creates an instance with no transfers in progress.
    pub fn new(files: Snapshots<D>) -> Self {
        Self {
            files,
            sending: BTreeMap::new(),
            receiving: BTreeMap::new(),
            streams: Streams::default(),
            importing: BTreeMap::new(),
            idle_rounds: BTreeMap::new(),
            budget: SpaceBudget::default(),
            counts: TransferCounts::default(),
        }
    }

    /// Sets the budget, which is otherwise all free space.
    #[doc(hidden)]
    #[must_use]
    pub fn with_budget(self, budget: SpaceBudget) -> Self {
        Self { budget, ..self }
    }

    pub(crate) fn build<V>(
        &self,
        group: GroupId,
        export: Export<V>,
        members: (LogId, Arc<Membership>),
    ) -> SnapshotBuild<V, D> {
        let (files, streams) = (self.files.clone(), self.streams.clone());
        SnapshotBuild { group, export, members, files, streams, budget: self.budget }
    }

    pub(crate) fn files(&self) -> &Snapshots<D> {
        &self.files
    }

    /// Returns the counts since the last call.
    pub fn take_counts(&mut self) -> TransferCounts {
        std::mem::take(&mut self.counts)
    }

    /// Reads a chunk of a complete snapshot.
    pub(crate) fn read(
        &mut self,
        group: GroupId,
        id: LogId,
        offset: u64,
        max: usize,
    ) -> Result<(SnapshotMeta, Vec<u8>), BoxError> {
        self.idle_rounds.remove(&(group, id.index));
        let mut streams = self.streams.lock();
        let (meta, chunk) = match streams.get_mut(&group).filter(|it| it.meta.id == id) {
            Some(stream) => (stream.meta.clone(), stream.read_chunk(offset, max)?),
            None => {
                let reader = self.sending.remove(&group).filter(|it| it.meta().id == id);
                let mut reader = reader.map_or_else(|| self.files.read(group, id), Ok)?;
                // A corrupt file stays closed, since the next build may replace it.
                let read = (reader.meta().clone(), reader.read_chunk(offset, max)?);
                self.sending.insert(group, reader);
                read
            }
        };
        self.counts.sent += chunk.len() as u64;
        Ok((meta, chunk))
    }

    /// Reads a chunk for a replica that has lost its state: of the snapshot `id`, or else of the latest.
    /// Returns `None` if there is none from `index_min` on.
    ///
    /// # Errors
    /// The snapshot cannot be read.
    #[doc(hidden)]
    pub fn read_state(
        &mut self,
        group: GroupId,
        id: Option<LogId>,
        index_min: Index,
        offset: u64,
        max: usize,
    ) -> Result<Option<(SnapshotMeta, Vec<u8>)>, BoxError> {
        let id = match id {
            Some(id) => Some(id),
            None => {
                let stored = self.files.list(group)?.pop().map(|meta| meta.id);
                let streamed = self.streams.lock().get(&group).map(|it| it.meta.id);
                stored.into_iter().chain(streamed).max_by_key(|id| id.index)
            }
        };
        id.filter(|id| id.index >= index_min)
            .map(|id| self.read(group, id, offset, max))
            .transpose()
    }

    /// Removes the snapshots that are no longer read, and returns whether any remain. `applied` returns
    /// a group's applied index.
    pub(crate) fn remove_unused(
        &mut self,
        applied: impl Fn(GroupId) -> Option<Index>,
    ) -> Result<bool, BoxError> {
        let (before, files) = (std::mem::take(&mut self.idle_rounds), self.files.all()?);
        let mut is_used = |group: GroupId, id: LogId| {
            let rounds = before.get(&(group, id.index)).map_or(0, |it| it.saturating_add(1));
            self.idle_rounds.insert((group, id.index), rounds);
            rounds < IDLE_ROUNDS_MAX
        };
        self.streams.lock().retain(|group, stream| is_used(*group, stream.meta.id));
        // A transfer that has ended without an installation claims no more space.
        self.receiving.retain(|group, receiver| is_used(*group, receiver.meta().id));
        self.files.retain_partial(|group, id| {
            self.receiving.contains_key(&group) || applied(group).is_none_or(|it| it < id.index)
        })?;
        let mut has_files = !self.receiving.is_empty();
        for (group, id, _) in files {
            // Recovery needs an installed snapshot until the log continues from it. A later entry
            // proves that, since only durable entries are applied.
            if is_used(group, id) || applied(group).is_none_or(|applied| applied <= id.index) {
                has_files = true;
            } else {
                self.sending.remove(&group);
                self.files.remove(group, id)?;
            }
        }
        Ok(has_files || !self.streams.lock().is_empty())
    }

    /// Checks that the disk has room for all incoming snapshots.
    fn check_space(&self) -> Result<(), String> {
        let staged = self.receiving.values().map(SpaceBudget::remaining);
        let bytes = staged.chain(self.importing.values().copied()).fold(0, u64::saturating_add);
        self.budget.check(self.files.free_space(), bytes)
    }

    /// Stages an incoming chunk, and returns the end offset of the staged data. The offset may be
    /// past the chunk if more was received before a restart.
    pub(crate) fn write(
        &mut self,
        group: GroupId,
        meta: &SnapshotMeta,
        offset: u64,
        data: &[u8],
    ) -> Result<u64, BoxError> {
        let is_open = self.receiving.get(&group).is_some_and(|receiver| receiver.meta() == meta);
        if !is_open {
            let receiver = self.files.resume(group, meta.clone())?;
            let staged = receiver.offset();
            if staged > 0 {
                info!(%group, id = %meta.id, staged, bytes = meta.bytes, "resuming snapshot");
                self.counts.resumed += staged;
            }
            self.receiving.insert(group, receiver);
        }
        self.idle_rounds.remove(&(group, meta.id.index));
        self.check_space()?;
        let Some(receiver) = self.receiving.get_mut(&group) else { return Ok(0) };
        let before = receiver.offset();
        receiver.write_chunk(offset, data)?;
        self.counts.received += receiver.offset() - before;
        Ok(receiver.offset())
    }

    /// Discards the group's staged data.
    pub(crate) fn abandon(&mut self, group: GroupId) {
        if let Some(receiver) = self.receiving.remove(&group) {
            receiver.abandon();
        }
    }

    /// Removes and returns the staged snapshot, which must match `meta`.
    pub(crate) fn take(
        &mut self,
        group: GroupId,
        meta: &SnapshotMeta,
    ) -> Result<SnapshotReceiver<D>, BoxError> {
        let receiver = self.receiving.remove(&group).ok_or("no snapshot is staged")?;
        if receiver.meta() != meta {
            return Err("another snapshot is staged".into());
        }
        self.importing.insert(group, meta.bytes);
        Ok(receiver)
    }

    /// Ends an import. The installed snapshot goes as soon as recovery no longer needs it.
    pub(crate) fn end_import(&mut self, group: GroupId, id: LogId) {
        self.importing.remove(&group);
        self.idle_rounds.insert((group, id.index), IDLE_ROUNDS_MAX);
    }

    /// Deletes the group's transfers and snapshot files.
    pub(crate) fn remove_group(&mut self, group: GroupId) -> Result<(), BoxError> {
        self.sending.remove(&group);
        self.receiving.remove(&group);
        self.streams.lock().remove(&group);
        Ok(self.files.remove_group(group)?)
    }
}

/// A pending snapshot build from a view of the state. It is slow, and runs in the background.
pub struct SnapshotBuild<V, D: Disk> {
    group: GroupId,
    export: Export<V>,
    /// The view's membership, with the id of the membership entry.
    members: (LogId, Arc<Membership>),
    files: Snapshots<D>,
    streams: Streams,
    budget: SpaceBudget,
}

impl<V: StoreView, D: Disk> SnapshotBuild<V, D> {
    /// Returns the group.
    pub fn group(&self) -> GroupId {
        self.group
    }

    /// Writes the snapshot, and returns the event for the event loop. Calls `on_write` with the
    /// size of each chunk written.
    ///
    /// # Errors
    /// Fails if the state is corrupt.
    pub fn run(self, on_write: impl FnMut(u64)) -> Result<Event, StageError> {
        let group = self.group;
        let built = self.write(on_write);
        if let Err(error) = &built {
            warn!(%group, %error, "cannot build a snapshot");
            if let Some(error) = error.downcast_ref::<MachineError>().filter(|e| e.is_damage()) {
                return Err(StageError::from_machine_error(group, error));
            }
        }
        Ok(Event::SnapshotBuilt { group, built: built.ok() })
    }

    fn write(self, mut on_write: impl FnMut(u64)) -> Result<SnapshotMeta, BoxError> {
        let Self {
            group,
            mut export,
            members: (membership_id, membership),
            files,
            streams,
            budget,
        } = self;
        let id = export.applied();
        let bytes_max = budget.file_bytes_max(files.free_space());
        let mut writer = files.build(group, SnapshotHead { id, membership, membership_id })?;
        let overflow = loop {
            let Some(chunk) = export.next().transpose()? else { break None };
            // Concurrent copies may take the space.
            let bytes = writer.bytes() + chunk.len() as u64;
            if (bytes > bytes_max || budget.offered(files.free_space()) == 0)
                && let Some(origin) = export.restarted()
            {
                break Some((chunk, origin));
            }
            writer.write(&chunk)?;
            on_write(chunk.len() as u64);
        };
        let is_streamed = overflow.is_some();
        let meta = match overflow {
            Some((chunk, origin)) => {
                let meta = writer.measure(std::iter::once(Ok(chunk)).chain(export))?;
                streams.lock().insert(group, SnapshotStream::new(meta.clone(), origin));
                meta
            }
            None => {
                streams.lock().remove(&group);
                writer.finish()?
            }
        };
        info!(%group, %id, bytes = meta.bytes, is_streamed, "snapshot built");
        files.clean(group, id)?;
        Ok(meta)
    }
}

#[cfg(test)]
mod tests;
