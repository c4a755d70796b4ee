use super::*;

#[test]
fn writes_survive_restart() {
    let disk = SimDisk::new();
    let (mut log, recovered) = open(&disk, config(1 << 16)).unwrap();
    assert!(recovered.is_empty());
    let configuration = EntryData::Membership(membership());
    let noop = Entry { id: LogId::new(Term(3), Index(4)), data: EntryData::Noop };
    let change = Entry { id: LogId::new(Term(3), Index(5)), data: configuration };
    let steps = [
        vec![
            (ONE, Update { base: Some(base(0, 0)), hard_state: vote(3, 2), ..append(1..=3, 2) }),
            (TWO, Update { hard_state: vote(9, 1), ..Update::default() }),
        ],
        vec![(ONE, Update { entries: vec![noop, change], ..Update::default() })],
        vec![(TWO, Update { base: Some(base(40, 8)), ..append(41..=45, 9) })],
        vec![(TWO, Update { truncate_from: Some(Index(43)), ..Update::default() })],
        vec![(TWO, Update { base: Some(base(41, 9)), ..append(43..=44, 10) })],
    ];
    let mut expected = Groups::new();
    for step in &steps {
        log.update(step).unwrap();
        expected = model(&expected, step);
    }
    assert!(log.group_bytes(TWO) > 0);
    drop(log);
    let disk = disk.crash(Crash::LoseAll);
    let (log, recovered) = open(&disk, config(1 << 16)).unwrap();
    assert_eq!(recovered, expected);
    assert_eq!(log.groups(), [ONE, TWO]);
}

#[test]
fn batch_uses_one_sync() {
    let disk = SimDisk::new();
    let (mut log, _) = open(&disk, config(1 << 16)).unwrap();
    let before = (disk.syncs(), log.counters().read().syncs);
    let updates: Vec<_> = (1..=50).map(|group| (GroupId(group), append(1..=3, 1))).collect();
    log.update(&updates).unwrap();
    assert_eq!(disk.syncs(), before.0 + 1);
    assert_eq!(log.counters().read().syncs, before.1 + 1);
}

#[test]
fn forgotten_group_is_not_recovered() {
    let disk = SimDisk::new();
    let (mut log, _) = open(&disk, config(1 << 16)).unwrap();
    log.create_group(ONE, base(0, 0)).unwrap();
    log.create_group(TWO, base(0, 0)).unwrap();
    log.update(&[(ONE, append(1..=5, 1)), (TWO, append(1..=2, 1))]).unwrap();
    log.forget_group(ONE).unwrap();
    assert_eq!(log.group_bytes(ONE), 0);
    drop(log);
    let (_, recovered) = open(&disk, config(1 << 16)).unwrap();
    assert_eq!(recovered.keys().copied().collect::<Vec<_>>(), [TWO]);
}

#[test]
fn oversized_frame_gets_larger_segment() {
    let disk = SimDisk::new();
    let (mut log, _) = open(&disk, config(1 << 14)).unwrap();
    let long = "x".repeat(100_000);
    let update = Update { entries: vec![command(1, 1, &long)], ..Update::default() };
    log.update(&[(ONE, update)]).unwrap();
    log.update(&[(ONE, append(2..=3, 1))]).unwrap();
    drop(log);
    let (mut log, recovered) = open(&disk, config(1 << 14)).unwrap();
    assert_eq!(recovered[&ONE].entries.len(), 3);
    log.update(&[(ONE, Update { base: Some(base(3, 1)), ..Update::default() })]).unwrap();
    log.update(&[(ONE, append(4..=4, 1))]).unwrap();
    while log.maintain().unwrap() {}
    assert!(log.space().segments <= 1 << 14, "the large segment is released: {:?}", log.space());
}

#[test]
fn rejects_second_process() {
    let disk = SimDisk::new();
    let (_log, _) = open(&disk, config(1 << 14)).unwrap();
    assert!(matches!(open(&disk, config(1 << 14)), Err(OpenError::Locked(_))));
}

#[test]
fn rejects_log_of_other_directory() {
    let disk = SimDisk::new();
    drop(open(&disk, config(1 << 14)).unwrap());
    let other = LogConfig { incarnation: Incarnation(8), ..config(1 << 14) };
    let Err(error) = open(&disk, other) else { panic!("a swapped disk was accepted") };
    assert!(matches!(error, OpenError::Foreign { found: 7, expected: 8, .. }), "{error}");
}

#[test]
fn rejects_unknown_version() {
    let disk = SimDisk::new();
    drop(open(&disk, config(1 << 14)).unwrap());
    let path = directory().join(segment::name(1));
    disk.rot(&path, segment::HEADER as u64, |header| {
        header[8..12].copy_from_slice(&2_u32.to_le_bytes());
        let crc = crc32c::crc32c_append(crc32c::crc32c(&header[..12]), &header[16..88]);
        header[12..16].copy_from_slice(&crc.to_le_bytes());
    });
    let Err(error) = open(&disk, config(1 << 14)) else { panic!("an unknown version was read") };
    assert!(matches!(error, OpenError::Version { found: 2, supported: 1, .. }), "{error}");
}

#[test]
fn idle_log_is_sealed_once() {
    let disk = SimDisk::new();
    let (mut log, _) = open(&disk, config(1 << 14)).unwrap();
    assert!(!log.is_unsealed());
    log.update(&[(ONE, append(1..=1, 1))]).unwrap();
    assert!(log.is_unsealed());
    assert!(log.seal().unwrap());
    assert!(!log.is_unsealed());
    assert!(!log.seal().unwrap());
}

#[test]
fn rejects_writes_after_failed_sync() {
    let disk = SimDisk::new();
    let (mut log, _) = open(&disk, config(1 << 14)).unwrap();
    disk.inject(Fault::Sync);
    assert!(matches!(log.update(&[(ONE, append(1..=1, 1))]), Err(LogError::Io { .. })));
    assert!(matches!(log.update(&[(ONE, append(1..=1, 1))]), Err(LogError::Failed)));
    assert!(matches!(log.seal(), Err(LogError::Failed)));
}

#[test]
fn detects_full_disk_early_and_recovers() {
    let disk = SimDisk::new();
    let config = LogConfig { reserve_bytes: 4096, ..config(1 << 16) };
    let (mut log, _) = open(&disk, config.clone()).unwrap();
    assert!(!log.refresh_space());
    let used: u64 = disk.files().iter().map(|file| file.1).sum();
    disk.set_capacity(used + 100);
    let mut index = 0;
    while !log.refresh_space() {
        index += 1;
        log.update(&[(ONE, append(index..=index, 1))]).unwrap();
    }
    // The reserve still accepts votes.
    let vote = Update { hard_state: vote(2, 1), ..Update::default() };
    log.update(&[(ONE, vote.clone())]).unwrap();
    let error = loop {
        if let Err(error) = log.update(&[(ONE, vote.clone())]) {
            break error;
        }
    };
    assert!(matches!(error, LogError::NoSpace { .. }), "{error}");
    // The log is unchanged, and resumes once space is available.
    disk.set_capacity(u64::MAX / 2);
    assert!(!log.refresh_space());
    log.update(&[(ONE, append(index + 1..=index + 1, 1))]).unwrap();
    drop(log);
    let (_, recovered) = open(&disk, config).unwrap();
    assert_eq!(recovered[&ONE].last(), index + 1);
}

#[test]
fn space_checks_keep_pace_with_writes() {
    let disk = SimDisk::new();
    let config = LogConfig { reserve_bytes: 4096, free_bytes_min: 1 << 16, ..config(1 << 16) };
    let (mut log, _) = open(&disk, config).unwrap();
    assert!(!log.refresh_space());
    log.update(&[(ONE, append(1..=1, 1))]).unwrap();
    assert!(!log.is_space_check_due(), "the disk is large");

    let used: u64 = disk.files().iter().map(|file| file.1).sum();
    disk.set_capacity(used + (1 << 18));
    assert!(!log.refresh_space());
    let mut index = 1;
    while !(log.is_space_check_due() && log.refresh_space()) {
        index += 1;
        log.update(&[(ONE, append(index..=index, 1))]).unwrap();
    }
    assert_eq!(log.storage_space(), kontiki_raft::StorageSpace::Reserved);
    log.update(&[(ONE, append(index + 1..=index + 1, 1))]).unwrap();
    assert!(!log.is_space_check_due(), "a full disk is checked by the clock");
}

/// On a copy-on-write file system, a write can run out of space in the middle of a segment.
#[test]
fn out_of_space_write_can_be_retried() {
    let disk = SimDisk::new();
    let (mut log, _) = open(&disk, config(1 << 16)).unwrap();
    log.update(&[(ONE, append(1..=3, 1))]).unwrap();
    let used: u64 = disk.files().iter().map(|file| file.1).sum();
    disk.set_copy_on_write(true);
    for room in [0, 100, 5000] {
        disk.set_capacity(used + room);
        let long = "x".repeat(9000);
        let entries = vec![command(4, 1, &long)];
        let error = log.update(&[(ONE, Update { entries, ..Update::default() })]).unwrap_err();
        assert!(matches!(error, LogError::NoSpace { .. }), "{error}");
        assert!(log.is_full());
        // Recovery after a crash finds the state from before the failed write.
        let crashed = disk.fork().crash(Crash::Seed(room));
        crashed.set_capacity(u64::MAX / 2);
        let (_, recovered) = open(&crashed, config(1 << 16)).unwrap();
        assert_eq!(recovered[&ONE].last(), 3);
    }
    disk.set_capacity(u64::MAX / 2);
    log.update(&[(ONE, append(4..=5, 1))]).unwrap();
    let (_, recovered) = open(&disk.crash(Crash::LoseAll), config(1 << 16)).unwrap();
    assert_eq!(recovered[&ONE].last(), 5);
}

#[test]
fn uses_short_segments_when_space_is_low() {
    let disk = SimDisk::new();
    // The first segment takes 16 MiB.
    let config = || config(256 << 20);
    let (mut log, _) = open(&disk, config()).unwrap();
    let used: u64 = disk.files().iter().map(|file| file.1).sum();
    disk.set_capacity(used + (3 << 20));
    let mut index = 0;
    let error = loop {
        index += 1;
        let entries = vec![command(index, 1, &"x".repeat(500_000))];
        if let Err(error) = log.update(&[(ONE, Update { entries, ..Update::default() })]) {
            break error;
        }
    };
    assert!(matches!(error, LogError::NoSpace { .. }), "{error}");
    assert!(log.space().segments > 16 << 20);
    drop(log);
    // Startup needs a fresh segment.
    let used_now: u64 = disk.files().iter().map(|file| file.1).sum();
    disk.set_capacity(used_now + (2 << 20));
    let (mut log, recovered) = open(&disk, config()).unwrap();
    assert_eq!(recovered[&ONE].last(), index - 1);
    log.update(&[(ONE, append(index..=index, 1))]).unwrap();
}

#[test]
fn verify_is_read_only() {
    let disk = SimDisk::new();
    let (mut log, _) = open(&disk, config(1 << 14)).unwrap();
    log.update(&[(ONE, append(1..=3, 1))]).unwrap();
    log.write(&[(TWO, append(1..=1, 1))]).unwrap();
    drop(log);
    let files = disk.files();
    let report = verify_log(&disk, directory(), Incarnation(7)).unwrap();
    assert_eq!((report.groups, report.entries, report.tail), (2, 4, 1));
    assert_eq!(disk.files(), files);
}

#[test]
fn works_on_real_disk() {
    use crate::disk::RealDisk;
    let scratch = tempfile::tempdir().unwrap();
    let path = scratch.path().join("log");
    let mut expected = Groups::new();
    for boot in 0..3 {
        let (mut log, recovered) =
            Log::open(RealDisk, &path, config_for_boot(1 << 14, boot)).unwrap();
        let recovered: Groups =
            recovered.into_iter().map(|(group, state)| (group, state.into())).collect();
        assert_eq!(recovered, expected);
        let again = Log::open(RealDisk, &path, config(1 << 14));
        assert!(matches!(again, Err(OpenError::Locked(_))));
        for _ in 0..60 {
            let last = expected.get(&ONE).map_or(0, GroupModel::last);
            let compaction = (last > 20).then(|| base(last - 10, 1));
            let update = Update { base: compaction, ..append(last + 1..=last + 3, 1) };
            expected = model(&expected, &[(ONE, update.clone())]);
            log.update(&[(ONE, update)]).unwrap();
            log.maintain().unwrap();
        }
        log.refresh_space();
        assert!(log.counters.read().segments_recycled > 0);
    }
}
