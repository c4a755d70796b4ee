//! Building, sending and receiving of snapshot files.

use std::collections::BTreeMap;
use std::error::Error;
use std::sync::Arc;

use kontiki_kv::{Export, MachineError, StoreView};
use kontiki_raft::{Membership, SnapshotMeta};
use kontiki_storage::disk::Disk;
use kontiki_storage::snapshot::{SnapshotHead, SnapshotReader, SnapshotReceiver, Snapshots};
use kontiki_types::{GroupId, LogId};
use tracing::{info, warn};

use crate::error::StageError;
use crate::event::Event;

pub(crate) type BoxError = Box<dyn Error + Send + Sync>;

/// A node's snapshot files and its transfers in progress.
pub struct Transfers<D: Disk> {
    files: Snapshots<D>,
    sending: BTreeMap<GroupId, SnapshotReader<D>>,
    receiving: BTreeMap<GroupId, SnapshotReceiver<D>>,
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
            counts: TransferCounts::default(),
        }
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
        meta: &SnapshotMeta,
        offset: u64,
        max: usize,
    ) -> Result<Vec<u8>, BoxError> {
        let is_open = self.sending.get(&group).is_some_and(|reader| reader.meta() == meta);
        if !is_open {
            self.sending.insert(group, self.files.read(group, meta.id)?);
        }
        let Some(reader) = self.sending.get_mut(&group) else { return Ok(Vec::new()) };
        let chunk = reader.read_chunk(offset, max)?;
        self.counts.sent += chunk.len() as u64;
        Ok(chunk)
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
        Ok(receiver)
    }

    /// Deletes the group's transfers and snapshot files.
    pub(crate) fn remove_group(&mut self, group: GroupId) -> Result<(), BoxError> {
        self.sending.remove(&group);
        self.receiving.remove(&group);
        Ok(self.files.remove_group(group)?)
    }
}

/// A pending snapshot build from a view of the state. It is slow, and runs in the background.
pub struct SnapshotBuild<V, D: Disk> {
    pub(crate) group: GroupId,
    pub(crate) export: Export<V>,
    /// The view's membership, with the id of the membership entry.
    pub(crate) members: (LogId, Arc<Membership>),
    pub(crate) files: Snapshots<D>,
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
        let Self { group, export, members: (membership_id, membership), files } = self;
        let id = export.applied();
        let mut writer = files.build(group, SnapshotHead { id, membership, membership_id })?;
        for chunk in export {
            let chunk = chunk?;
            writer.write(&chunk)?;
            on_write(chunk.len() as u64);
        }
        let meta = writer.finish()?;
        info!(%group, %id, bytes = meta.bytes, "snapshot built");
        files.clean(group, id)?;
        Ok(meta)
    }
}
