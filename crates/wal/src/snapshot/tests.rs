use super::*;
use crate::disk::{Crash, SimDisk};

const ONE: GroupId = GroupId(1);

fn directory() -> &'static Path {
    Path::new("/snapshots")
}

fn id(index: u64) -> LogId {
    LogId::new(Term(3), Index(index))
}

fn head(index: u64) -> SnapshotHead {
    let member = |node| Member::new(NodeId(node), Incarnation(node * 7), ReplicaId(1));
    let membership = Membership::new([member(1), member(2)], [member(3)]);
    SnapshotHead { id: id(index), membership: Arc::new(membership), membership_id: id(1) }
}

fn content(bytes: usize) -> Vec<u8> {
    (0..bytes).map(|at| (at * 31 % 251) as u8).collect()
}

fn build(snapshots: &Snapshots<SimDisk>, index: u64, content: &[u8]) -> SnapshotMeta {
    let mut writer = snapshots.build(ONE, head(index)).unwrap();
    for part in content.chunks(10_000) {
        writer.write(part).unwrap();
    }
    writer.finish().unwrap()
}

fn open(disk: &SimDisk) -> Snapshots<SimDisk> {
    Snapshots::open(disk.clone(), directory()).unwrap()
}

fn send(
    reader: &mut SnapshotReader<SimDisk>,
    receiver: &mut SnapshotReceiver<SimDisk>,
    chunk: usize,
) {
    while !receiver.is_complete() {
        let offset = receiver.offset();
        let data = reader.read_chunk(offset, chunk).unwrap();
        receiver.write_chunk(offset, &data).unwrap();
    }
}

#[test]
fn reads_arbitrary_chunks() {
    for length in [0, 1, CONTENT - 1, CONTENT, CONTENT + 1, 3 * CONTENT + 77] {
        let disk = SimDisk::new();
        let snapshots = open(&disk);
        let content = content(length);
        let meta = build(&snapshots, 5, &content);
        assert_eq!(meta.bytes, length as u64);
        let disk = disk.crash(Crash::LoseAll);
        let mut reader = open(&disk).read(ONE, id(5)).unwrap();
        assert_eq!(reader.meta(), &meta);
        reader.verify().unwrap();
        for (offset, max) in [(0, 10), (7, CONTENT), (CONTENT - 3, 9), (length, 5), (0, length)] {
            let chunk = reader.read_chunk(offset as u64, max).unwrap();
            let start = offset.min(length);
            assert_eq!(chunk, content[start..length.min(start + max)]);
        }
    }
}

#[test]
fn transfer_round_trips() {
    let (from, to) = (SimDisk::new(), SimDisk::new());
    let meta = build(&open(&from), 9, &content(200_000));
    let mut reader = open(&from).read(ONE, id(9)).unwrap();
    let snapshots = open(&to);
    let mut receiver = snapshots.receive(ONE, meta.clone()).unwrap();
    // Duplicate, overlapping and out-of-order chunks do not corrupt the transfer.
    receiver.write_chunk(0, &reader.read_chunk(0, 1000).unwrap()).unwrap();
    receiver.write_chunk(0, &reader.read_chunk(0, 1000).unwrap()).unwrap();
    receiver.write_chunk(500, &reader.read_chunk(500, 1000).unwrap()).unwrap();
    assert_eq!(receiver.offset(), 1500);
    let ahead = receiver.write_chunk(9000, b"x");
    assert!(matches!(ahead, Err(SnapshotError::OutOfOrder { expected: 1500, got: 9000 })));
    send(&mut reader, &mut receiver, 70_000);
    assert_eq!(receiver.finish().unwrap(), meta);
    assert_eq!(open(&to.crash(Crash::LoseAll)).list(ONE).unwrap(), [meta]);
}

/// Receives `bytes` more bytes, then drops the receiver as if its process had been killed.
fn receive_partially(disk: &SimDisk, reader: &mut SnapshotReader<SimDisk>, bytes: usize) {
    let mut receiver = open(disk).resume(ONE, reader.meta().clone()).unwrap();
    let offset = receiver.offset();
    receiver.write_chunk(offset, &reader.read_chunk(offset, bytes).unwrap()).unwrap();
}

#[test]
fn transfer_resumes_after_kill() {
    let (from, to) = (SimDisk::new(), SimDisk::new());
    let meta = build(&open(&from), 9, &content(5 * CONTENT + 77));
    let mut reader = open(&from).read(ONE, id(9)).unwrap();
    receive_partially(&to, &mut reader, 2 * CONTENT + 500);
    // Complete blocks survive. The buffered remainder is lost.
    let resumed = open(&to).resume(ONE, meta.clone()).unwrap();
    assert_eq!(resumed.offset(), 2 * CONTENT as u64);
    drop(resumed);
    receive_partially(&to, &mut reader, CONTENT);
    let mut receiver = open(&to).resume(ONE, meta.clone()).unwrap();
    assert_eq!(receiver.offset(), 3 * CONTENT as u64);
    // The sender restarts at offset 0, and skips ahead to the receiver's offset.
    receiver.write_chunk(0, &reader.read_chunk(0, 1000).unwrap()).unwrap();
    send(&mut reader, &mut receiver, 70_000);
    assert_eq!(receiver.finish().unwrap(), meta);
    assert_eq!(open(&to.crash(Crash::LoseAll)).list(ONE).unwrap(), [meta]);
    assert!(to.files().iter().all(|file| !file.0.to_string_lossy().ends_with(PARTIAL_SUFFIX)));
}

/// A transfer completes correctly, whatever part of it survived a power loss.
#[test]
fn transfer_completes_after_power_cut() {
    for seed in 0..40 {
        let (from, to) = (SimDisk::new(), SimDisk::new());
        let meta = build(&open(&from), 9, &content(6 * CONTENT));
        let mut reader = open(&from).read(ONE, id(9)).unwrap();
        receive_partially(&to, &mut reader, 4 * CONTENT);
        let to = to.crash(Crash::Seed(seed));
        let mut receiver = open(&to).resume(ONE, meta.clone()).unwrap();
        assert!(receiver.offset() <= 4 * CONTENT as u64);
        send(&mut reader, &mut receiver, 100_000);
        assert_eq!(receiver.finish().unwrap(), meta);
        open(&to).read(ONE, id(9)).unwrap().verify().unwrap();
    }
}

#[test]
fn resume_stops_at_corrupt_block() {
    let (from, to) = (SimDisk::new(), SimDisk::new());
    let meta = build(&open(&from), 9, &content(6 * CONTENT));
    let mut reader = open(&from).read(ONE, id(9)).unwrap();
    receive_partially(&to, &mut reader, 4 * CONTENT);
    let file = directory().join("snap-1-3-9.arriving");
    let mut bytes = to.contents(&file).unwrap();
    bytes[HEADER + 2 * BLOCK + 100] ^= 1;
    to.overwrite(&file, bytes);
    let mut receiver = open(&to).resume(ONE, meta.clone()).unwrap();
    assert_eq!(receiver.offset(), 2 * CONTENT as u64);
    send(&mut reader, &mut receiver, 100_000);
    assert_eq!(receiver.finish().unwrap(), meta);
    open(&to).read(ONE, id(9)).unwrap().verify().unwrap();
}

#[test]
fn different_snapshot_restarts_transfer() {
    let (from, to) = (SimDisk::new(), SimDisk::new());
    build(&open(&from), 9, &content(3 * CONTENT));
    let other = build(&open(&from), 12, &content(3 * CONTENT + 5));
    let mut reader = open(&from).read(ONE, id(9)).unwrap();
    receive_partially(&to, &mut reader, 2 * CONTENT);
    // A snapshot of the same entry with other content is a different snapshot.
    let changed = SnapshotMeta { hash: 7, ..reader.meta().clone() };
    assert_eq!(open(&to).resume(ONE, changed.clone()).unwrap().offset(), 0);
    let receiver = open(&to).resume(ONE, other.clone()).unwrap();
    assert_eq!(receiver.offset(), 0);
    drop(receiver);
    let partial = |disk: &SimDisk| -> Vec<String> {
        let names = disk.list(directory()).unwrap().into_iter();
        names.filter(|name| name.ends_with(PARTIAL_SUFFIX)).collect()
    };
    assert_eq!(partial(&to), ["snap-1-3-12.arriving"]);
    open(&to).retain_partial(|group, id| group == ONE && id.index > Index(11)).unwrap();
    assert_eq!(partial(&to).len(), 1);
    open(&to).clean(ONE, id(12)).unwrap();
    assert!(partial(&to).is_empty());
    open(&to).resume(ONE, other).unwrap().abandon();
    assert!(partial(&to).is_empty());
    // A transfer that fails verification is not resumed.
    let mut receiver = open(&to).resume(ONE, changed.clone()).unwrap();
    send(&mut reader, &mut receiver, 100_000);
    assert!(matches!(receiver.finish(), Err(SnapshotError::Mismatch { .. })));
    assert_eq!(open(&to).resume(ONE, changed).unwrap().offset(), 0);
}

#[test]
fn rejects_wrong_size_or_hash() {
    let disk = SimDisk::new();
    let snapshots = open(&disk);
    let meta = build(&snapshots, 9, &content(5000));
    let mut wrong = content(5000);
    wrong[4000] ^= 1;
    let mut receiver = snapshots.receive(ONE, meta.clone()).unwrap();
    receiver.write_chunk(0, &wrong).unwrap();
    assert!(matches!(receiver.finish(), Err(SnapshotError::Mismatch { .. })));
    let mut receiver = snapshots.receive(ONE, meta.clone()).unwrap();
    let longer = receiver.write_chunk(0, &content(5001));
    assert!(matches!(longer, Err(SnapshotError::Mismatch { .. })));
    drop(receiver);
    let shorter = snapshots.receive(ONE, meta).unwrap().finish();
    assert!(matches!(shorter, Err(SnapshotError::Mismatch { .. })));
    assert!(disk.files().iter().all(|file| !file.0.to_string_lossy().ends_with(".part")));
}

#[test]
fn build_is_atomic() {
    let mut finished = 0;
    for operations in 0..20 {
        for seed in 0..6 {
            let disk = SimDisk::new();
            let snapshots = open(&disk);
            let old = build(&snapshots, 5, &content(100));
            disk.cut_power_after(operations);
            let built = (|| {
                let mut writer = snapshots.build(ONE, head(9))?;
                writer.write(&content(3 * CONTENT))?;
                writer.finish()
            })();
            let disk = disk.crash(Crash::Seed(seed * 100 + operations));
            let snapshots = open(&disk);
            let listed = snapshots.list(ONE).unwrap();
            assert_eq!(listed[0], old);
            if built.is_ok() {
                assert_eq!(listed.len(), 2);
            }
            if let Some(new) = listed.get(1) {
                finished += 1;
                snapshots.read(ONE, new.id).unwrap().verify().unwrap();
            }
            let parts = disk.files().into_iter().filter(|file| file.0.ends_with(".part"));
            assert_eq!(parts.count(), 0);
        }
    }
    assert!(finished > 0);
}

#[test]
fn detects_corruption_on_read() {
    let disk = SimDisk::new();
    let snapshots = open(&disk);
    build(&snapshots, 5, &content(CONTENT + 500));
    let file = directory().join("snap-1-3-5");
    let healthy = disk.contents(&file).unwrap();
    for at in (0..healthy.len()).step_by(97).chain(0..200) {
        let mut bytes = healthy.clone();
        bytes[at] ^= 4;
        disk.overwrite(&file, bytes);
        let read = snapshots.read(ONE, id(5)).and_then(|mut reader| reader.verify());
        assert!(matches!(read, Err(SnapshotError::Damaged { .. })), "offset {at}: {read:?}");
        disk.overwrite(&file, healthy[..at].to_vec());
        let read = snapshots.read(ONE, id(5)).and_then(|mut reader| reader.verify());
        assert!(matches!(read, Err(SnapshotError::Damaged { .. })), "cut at {at}: {read:?}");
    }
}

// If this test has to change, the format has changed. Increment the version, and keep a reader for
// version 1.
#[test]
fn version_1_matches_golden_bytes() {
    let disk = SimDisk::new();
    build(&open(&disk), 5, b"some state");
    let file = disk.contents(&directory().join("snap-1-3-5")).unwrap();
    let hex = |bytes: &[u8]| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
    let expected = concat!(
        "4b544b49534e500a0100000058ecfbad091f2f77b842aae1439d23d9e5575020",
        "01000000000000000a0000000000000003000000000000000500000000000000",
        "0300000000000000010000000000000002000000000000000100000000000000",
        "0700000000000000010000000000000002000000000000000e00000000000000",
        "0100000000000000000000000000000001000000000000000300000000000000",
        "15000000000000000100000000000000",
    );
    assert_eq!(hex(&file[..176]), expected);
    assert!(file[176..HEADER].iter().all(|byte| *byte == 0));
    assert_eq!(hex(&file[HEADER..]), "0ea17840736f6d65207374617465");
}

#[test]
fn rejects_unknown_version() {
    let disk = SimDisk::new();
    let snapshots = open(&disk);
    build(&snapshots, 5, b"x");
    disk.rot(&directory().join("snap-1-3-5"), 0, |page| {
        page[8] = 2;
        let crc = header_crc(&page[..HEADER]);
        page[12..16].copy_from_slice(&crc.to_le_bytes());
    });
    let read = snapshots.read(ONE, id(5)).err().unwrap();
    assert!(matches!(read, SnapshotError::Version { found: 2, supported: 1, .. }), "{read}");
}

#[test]
fn clean_removes_older_snapshots() {
    let disk = SimDisk::new();
    let snapshots = open(&disk);
    for index in [5, 7, 9] {
        build(&snapshots, index, b"state");
    }
    let mut other = snapshots.build(GroupId(2), head(3)).unwrap();
    other.write(b"state").unwrap();
    other.finish().unwrap();
    snapshots.clean(ONE, id(9)).unwrap();
    let listed: Vec<_> = snapshots.list(ONE).unwrap().into_iter().map(|meta| meta.id).collect();
    assert_eq!(listed, [id(9)]);
    assert_eq!(snapshots.list(GroupId(2)).unwrap().len(), 1);
    snapshots.remove_group(ONE).unwrap();
    assert!(snapshots.list(ONE).unwrap().is_empty());
}

#[test]
fn header_decoder_does_not_panic() {
    let disk = SimDisk::new();
    let snapshots = open(&disk);
    build(&snapshots, 5, b"x");
    let page = disk.contents(&directory().join("snap-1-3-5")).unwrap();
    for at in 32..400 {
        for byte in [0, 1, 0x80, 0xff] {
            let mut page = page[..HEADER].to_vec();
            page[at] = byte;
            let crc = header_crc(&page);
            page[12..16].copy_from_slice(&crc.to_le_bytes());
            let _ = decode_header(directory(), &page);
        }
    }
}
