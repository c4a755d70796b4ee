//! Snapshot import into an empty state. An import can take minutes, and runs independently of the
//! stage.

use bytes::Bytes;
use kontiki_kv::{Import, Machine};
use kontiki_raft::{Recovered, SnapshotMeta};
use kontiki_replica::placement::generation_of;
use kontiki_storage::engine::{GroupStore, Persist as _};
use kontiki_types::{GroupId, Index, Member};
use kontiki_wal::disk::Disk;
use kontiki_wal::snapshot::{SnapshotReceiver, Snapshots};

use crate::error::BoxError;
use crate::machine::machine;

/// The size of each read from the snapshot file.
const READ_BYTES: usize = 1 << 20;

/// A replica that still has its log but has lost its state.
#[derive(Debug)]
pub struct LostReplica {
    /// The group.
    pub group: GroupId,
    /// The replica.
    pub member: Member,
    /// The Raft state recovered from its log.
    pub recovered: Recovered<Bytes>,
}

impl LostReplica {
    /// Returns whether a snapshot can replace the lost state: the log must continue from it, and it
    /// must belong to the same generation of the group.
    pub fn accepts(&self, meta: &SnapshotMeta) -> bool {
        let generation = generation_of(self.member.replica);
        let is_same_generation =
            meta.membership.members().all(|member| generation_of(member.replica) == generation);
        is_same_generation && meta.id.index >= self.base()
    }

    /// Returns the index of the entry that precedes the log.
    pub fn base(&self) -> Index {
        self.recovered.base.as_ref().map_or(Index(0), |base| base.id.index)
    }
}

/// A snapshot fetched from a peer to replace a lost state.
#[derive(Debug)]
pub struct FetchedSnapshot {
    /// The replica.
    pub lost: LostReplica,
    /// The snapshot, already stored among the node's snapshot files.
    pub meta: SnapshotMeta,
}

/// A snapshot that is to become a group's state.
pub(crate) struct IncomingSnapshot {
    pub(crate) group: GroupId,
    pub(crate) meta: Box<SnapshotMeta>,
    /// The replica, if the snapshot was fetched to replace its lost state.
    pub(crate) lost: Option<LostReplica>,
}

/// A pending import: an empty state and the snapshot to load into it.
pub struct SnapshotImport<S, D: Disk> {
    pub(crate) snapshot: IncomingSnapshot,
    pub(crate) store: Result<S, BoxError>,
    /// The staged file, if the snapshot was just received.
    pub(crate) staged: Option<SnapshotReceiver<D>>,
    pub(crate) files: Snapshots<D>,
}

/// The result of an import: the new state, or the error.
pub struct ImportResult<S> {
    pub(crate) snapshot: IncomingSnapshot,
    pub(crate) machine: Result<Machine<S>, BoxError>,
}

impl<S> ImportResult<S> {
    /// Returns the group.
    pub fn group(&self) -> GroupId {
        self.snapshot.group
    }
}

impl<S: GroupStore, D: Disk> SnapshotImport<S, D> {
    /// Returns the group.
    pub fn group(&self) -> GroupId {
        self.snapshot.group
    }

    /// Verifies the snapshot and imports it.
    pub fn run(self) -> ImportResult<S> {
        let Self { snapshot, store, staged, files } = self;
        let machine = store.and_then(|store| {
            import_snapshot(&files, snapshot.group, &snapshot.meta, store, staged)
        });
        ImportResult { snapshot, machine }
    }
}

fn import_snapshot<S: GroupStore, D: Disk>(
    files: &Snapshots<D>,
    group: GroupId,
    meta: &SnapshotMeta,
    store: S,
    staged: Option<SnapshotReceiver<D>>,
) -> Result<Machine<S>, BoxError> {
    staged.map_or(Ok(()), |receiver| receiver.finish().map(drop))?;
    let mut reader = files.read(group, meta.id)?;
    let mut import = Import::new(store)?;
    let mut offset = 0;
    while offset < meta.bytes {
        let chunk = reader.read_chunk(offset, READ_BYTES)?;
        offset += chunk.len() as u64;
        import.feed(&chunk)?;
    }
    let (store, applied) = import.finish()?;
    if applied != meta.id {
        return Err(format!("snapshot ends at entry {applied}, expected {}", meta.id).into());
    }
    let machine = machine(store)?;
    // Flush here, so that the stage has almost nothing to write when it activates the state.
    machine.store().persister().persist()?;
    Ok(machine)
}
