//! Tests of the life cycle of replicas.

use std::path::Path;

use kontiki_storage::engine::MemoryEngine;
use kontiki_types::{Incarnation, NodeId, ReplicaId};
use kontiki_wal::directory::{Expected, Format};
use kontiki_wal::disk::SimDisk;
use kontiki_wal::snapshot::Snapshots;

use super::*;

pub(crate) const GROUP: GroupId = GroupId(1);

/// Returns a stage with an empty replica of [`GROUP`].
pub(crate) fn stage() -> Stage<MemoryEngine, SimDisk> {
    let (disk, path) = (SimDisk::new(), Path::new("data"));
    let (node, incarnation) = (NodeId(1), Incarnation(1));
    Directory::format(&disk, path, Format { cluster: 1, node, incarnation }).unwrap();
    let directory = Directory::open(disk.clone(), path, Expected::default()).unwrap();
    let transfers = Transfers::new(Snapshots::open(disk, &directory.snapshot_path()).unwrap());
    let mut engine = MemoryEngine::new();
    let machine = Machine::open(engine.open_group(GROUP).unwrap()).unwrap();
    let raft = Config::new(Member::new(node, incarnation, ReplicaId(1)));
    let mut stage = Stage::new(engine, transfers, Arc::new(Mutex::new(directory)), raft, 1);
    stage.add(GROUP, machine, (LogId::ZERO, Arc::default()));
    stage
}

#[test]
fn late_request_does_not_bootstrap_a_removed_replica() {
    let (mut stage, mut outputs) = (stage(), Outputs::default());
    let member = Member::new(NodeId(1), Incarnation(1), ReplicaId(1));
    stage.execute(Task::Remove { group: GROUP, member }, &mut outputs).unwrap();
    let beginning = InitialOwnership::FoundingGroup { group: GROUP, at: 0, of: 1 };
    stage.execute(Task::Begin { group: GROUP, member, beginning }, &mut outputs).unwrap();
    assert!(!stage.machines().contains(GROUP));
    assert!(matches!(outputs.log[..], [LogRequest::Forget(..)]));
}
