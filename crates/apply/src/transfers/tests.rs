//! Tests of snapshots on disks with little space.

use std::path::Path;

use bytes::Bytes;
use kontiki_commands::command::{Parsed, parse};
use kontiki_commands::{Proposal, WriteRequest};
use kontiki_kv::Machine;
use kontiki_storage::engine::{Engine, MemoryEngine, MemoryStore};
use kontiki_types::{ClientId, LogTime, Seq, Slot, Term};
use kontiki_wal::disk::SimDisk;

use super::*;

const GROUP: GroupId = GroupId(1);
const FULL_BELOW: u64 = 1 << 20;
const CHUNK_BYTES: usize = 300_000;

fn transfers(capacity: u64) -> Transfers<SimDisk> {
    let disk = SimDisk::new();
    disk.set_capacity(capacity);
    let files = Snapshots::open(disk, Path::new("snapshots")).unwrap();
    Transfers::new(files).with_budget(SpaceBudget::new(FULL_BELOW))
}

/// Returns a state of three frames.
fn state() -> Machine<MemoryStore> {
    let mut machine = Machine::open(MemoryEngine::new().open_group(GROUP).unwrap()).unwrap();
    (1..=5).for_each(|index| set(&mut machine, index));
    machine
}

fn set(machine: &mut Machine<MemoryStore>, index: u64) {
    let key = Bytes::from(index.to_string());
    let words = ["SET".into(), key.clone(), vec![index as u8; 500_000].into()];
    let Ok(Parsed::Write(write)) = parse(&words, 0) else { panic!("SET is a write") };
    let (mut command, seq, slot) = (Vec::new(), Seq(index), Slot::of(&key));
    write.encode(&mut command);
    let (client, deadline, command) = (ClientId::default(), LogTime(100), command.into());
    let request =
        WriteRequest { client, seq, low: seq, deadline, precondition: None, slot, command };
    let entry = Proposal::write(LogTime(1), request).to_bytes();
    machine.apply(&[(LogId::new(Term(1), Index(index)), Some(entry))]).unwrap();
}

fn build(transfers: &Transfers<SimDisk>, machine: &Machine<MemoryStore>) -> SnapshotMeta {
    let build = transfers.build(GROUP, machine.export().unwrap(), Default::default());
    build.write(|_| {}).unwrap()
}

#[test]
fn sender_without_space_streams_the_bytes_of_the_file() {
    let mut machine = state();
    let mut roomy = transfers(1 << 30);
    // The second disk takes the first frame.
    let mut tight = [transfers(10_000), transfers(9 << 20)];
    let meta = build(&roomy, &machine);
    assert!(
        tight.iter().all(|it| build(it, &machine) == meta && it.files.all().unwrap().is_empty())
    );
    set(&mut machine, 6);
    for transfers in &mut tight {
        // One receiver is twice as fast as the other, which repeats each read and once goes back a little.
        let steps =
            (0..meta.bytes / CHUNK_BYTES as u64).flat_map(|it| [2 * it, 2 * it + 1, it, it]);
        let offsets = steps.map(|it| it * CHUNK_BYTES as u64).filter(|it| *it < meta.bytes);
        let last = (meta.bytes / CHUNK_BYTES as u64 - 1) * CHUNK_BYTES as u64;
        for offset in offsets.chain([last - 1000]) {
            let read =
                |it: &mut Transfers<_>| it.read(GROUP, meta.id, offset, CHUNK_BYTES).unwrap();
            assert!(read(transfers) == read(&mut roomy), "at {offset}");
        }
    }
}

#[test]
fn receiver_needs_space_for_all_files_and_states() {
    let meta = build(&transfers(1 << 30), &state());
    let needed = 2 * meta.bytes + FULL_BELOW * 3 / 2;
    assert!(transfers(needed - 1).write(GROUP, &meta, 0, b"x").is_err());
    let mut transfers = transfers(needed + meta.bytes);
    assert_eq!(transfers.write(GROUP, &meta, 0, b"x").unwrap(), 1);
    assert!(transfers.write(GroupId(2), &meta, 0, b"x").is_err());
    transfers.abandon(GroupId(2));
    // The first transfer's leader has given up.
    assert!((0..=IDLE_ROUNDS_MAX).any(|_| !transfers.remove_unused(|_| None).unwrap()));
    assert!(transfers.write(GroupId(2), &meta, 0, b"x").is_ok());
}

#[test]
fn snapshot_is_removed_once_it_is_idle_and_a_later_entry_is_applied() {
    let mut transfers = transfers(1 << 30);
    let id = build(&transfers, &state()).id;
    let remains = |it: &mut Transfers<_>, applied| it.remove_unused(|_| Some(applied)).unwrap();
    assert!((0..2 * IDLE_ROUNDS_MAX).all(|_| remains(&mut transfers, id.index)));
    transfers.read(GROUP, id, 0, 1).unwrap();
    assert!((0..IDLE_ROUNDS_MAX).all(|_| remains(&mut transfers, id.index.next())));
    assert!(!remains(&mut transfers, id.index.next()) && transfers.files.all().unwrap().is_empty());
}
