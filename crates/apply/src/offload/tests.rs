//! Tests of the events that follow an applied batch.

use std::path::Path;
use std::sync::{Arc, Mutex};

use kontiki_kv::command::Write;
use kontiki_kv::command::txn::protocol::Part;
use kontiki_kv::{Body, LockSet, Payload, Proposal, Step, Txn, TxnId, WriteRequest, encode_field};
use kontiki_raft::Config;
use kontiki_storage::directory::{Directory, Expected, Format};
use kontiki_storage::disk::SimDisk;
use kontiki_storage::engine::MemoryEngine;
use kontiki_storage::snapshot::Snapshots;
use kontiki_types::{ClientId, Incarnation, LogTime, Member, NodeId, ReplicaId, Seq, Slot, Term};

use super::*;
use crate::transfers::Transfers;

const GROUP: GroupId = GroupId(1);

fn stage() -> Stage<MemoryEngine, SimDisk> {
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

fn prepare() -> Body {
    let (client, seq, slot, deadline) = (ClientId::default(), Seq(1), Slot::of(b"k"), LogTime(100));
    let step = Step::Prepare {
        txn: Txn { id: TxnId { client, seq }, home: slot, deadline },
        stamp: LogTime(0),
        locks: LockSet::Keys(["k".into()].into()),
        frees: false,
        part: Payload { staged: 0, tail: encode_field(&Part::default()) },
    };
    let mut command = Vec::new();
    Write::from(step).encode(&mut command);
    let command = command.into();
    Body::Write(WriteRequest { client, seq, low: seq, deadline, after: None, slot, command })
}

/// A restarted leader replays both in one batch. It schedules no recovery while it believes the
/// group to be of an older version, so the prepared key used to stay locked.
#[test]
fn upgrade_is_reported_before_a_prepare_of_the_same_batch() {
    let batch = [(1, Body::Level(ClusterVersion::THIRD)), (2, prepare())].map(|(index, body)| {
        (LogId::new(Term(1), Index(index)), Some(Proposal { stamp: LogTime(0), body }.to_bytes()))
    });
    let mut outputs = Outputs::default();
    stage().apply(GROUP, &batch, &mut outputs).unwrap();
    outputs.events.retain(|event| matches!(event, Event::Raised { .. } | Event::Joints { .. }));
    assert!(matches!(outputs.events[..], [Event::Raised { .. }, Event::Joints { .. }]));
}
