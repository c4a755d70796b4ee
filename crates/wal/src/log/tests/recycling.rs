//! Segment recycling loses no live records (rule "recycled segments").

use std::time::Duration;

use super::*;

const SEGMENT: u64 = 6 * PAGE;

/// Appends to and compacts group 1 until `segments` more segments are released.
fn churn(log: &mut Log<SimDisk>, index: &mut u64, segments: u64) {
    let until = log.counters.read().segments_freed + segments;
    while log.counters.read().segments_freed < until {
        *index += 1;
        let compaction = (*index > 8).then(|| base(*index - 6, 1));
        let update = Update { base: compaction, ..append(*index..=*index, 1) };
        log.update(&[(ONE, update)]).unwrap();
        while log.maintain().unwrap() {}
    }
}

#[test]
fn idle_group_survives_recycling() {
    let disk = SimDisk::new();
    let (mut log, _) = open(&disk, config(SEGMENT)).unwrap();
    let idle = Update { hard_state: vote(5, 2), base: Some(base(10, 4)), ..append(11..=14, 5) };
    log.update(&[(SEVEN, idle.clone())]).unwrap();
    let expected = model(&Groups::new(), &[(SEVEN, idle)]);
    let mut index = 0;
    churn(&mut log, &mut index, 30);
    assert!(log.space().segments <= 12 * SEGMENT, "{:?}", log.space());
    assert!(log.counters.read().bytes_rewritten > 0);
    drop(log);
    let disk = disk.crash(Crash::LoseAll);
    let (_, recovered) = open(&disk, config_for_boot(SEGMENT, 2)).unwrap();
    assert_eq!(recovered[&SEVEN], expected[&SEVEN]);
    assert_eq!(recovered[&ONE].last(), index);
}

#[test]
fn copied_record_does_not_override_later_one() {
    let disk = SimDisk::new();
    let (mut log, _) = open(&disk, config(SEGMENT)).unwrap();
    log.update(&[(SEVEN, Update { hard_state: vote(5, 2), ..append(1..=6, 5) })]).unwrap();
    let mut index = 0;
    churn(&mut log, &mut index, 8);
    // The idle group writes again, overriding the copied-forward records.
    let later =
        Update { hard_state: vote(6, 3), truncate_from: Some(Index(4)), ..append(4..=4, 6) };
    log.update(&[(SEVEN, later)]).unwrap();
    churn(&mut log, &mut index, 8);
    drop(log);
    let (_, recovered) = open(&disk, config_for_boot(SEGMENT, 2)).unwrap();
    assert_eq!(Some(recovered[&SEVEN].hard_state), vote(6, 3));
    let expected: Vec<_> = commands(1..=3, 5).into_iter().chain(commands(4..=4, 6)).collect();
    assert_eq!(recovered[&SEVEN].entries, expected);
}

#[test]
fn live_segments_are_not_copied() {
    let disk = SimDisk::new();
    let (mut log, _) = open(&disk, config(SEGMENT)).unwrap();
    let long = "x".repeat(200);
    for index in 1..=2000 {
        let entries = vec![command(index, 1, &long)];
        log.update(&[(ONE, Update { entries, ..Update::default() })]).unwrap();
        while log.maintain().unwrap() {}
    }
    assert_eq!(log.counters.read().bytes_rewritten, 0);
    assert!(log.group_bytes(ONE) > 2000 * 200);
}

#[test]
fn spares_are_reused_after_restart() {
    let disk = SimDisk::new();
    let (log, _) = open(&disk, config(SEGMENT)).unwrap();
    let spares = log.spares();
    assert!(spares.needs_fill());
    spares.fill().unwrap();
    assert_eq!(spares.ready(), 1);
    drop(log);
    let (log, _) = open(&disk, config_for_boot(SEGMENT, 2)).unwrap();
    assert_eq!(log.counters.read().segments_recycled, 1);
    assert_eq!(log.spares().ready(), 0);
}

/// Allocation takes as long as writing a whole segment, so the log thread must not allocate while
/// the current segment covers the reserve.
#[test]
fn writer_allocates_no_spare_while_segment_has_room() {
    let disk = SimDisk::new();
    let (mut log, _) =
        open(&disk, LogConfig { reserve_bytes: SEGMENT, ..config(SEGMENT) }).unwrap();
    assert!(!log.refresh_space());
    assert_eq!(log.spares().ready(), 0);
    let mut index = 0;
    while log.space().available > SEGMENT / 2 {
        index += 1;
        log.update(&[(ONE, append(index..=index, 1))]).unwrap();
    }
    assert!(!log.refresh_space());
    assert_eq!(log.spares().ready(), 1);
}

#[test]
fn taking_spare_wakes_allocator() {
    let disk = SimDisk::new();
    let (mut log, _) = open(&disk, config(SEGMENT)).unwrap();
    let spares = log.spares();
    spares.fill().unwrap();
    let (sender, woken) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        spares.wait_until_empty(Duration::from_secs(3600));
        sender.send(spares.ready()).unwrap();
    });
    let mut index = 0;
    while log.spares().ready() > 0 {
        assert!(woken.try_recv().is_err());
        index += 1;
        log.update(&[(ONE, append(index..=index, 1))]).unwrap();
    }
    assert_eq!(woken.recv_timeout(Duration::from_secs(60)), Ok(0));
}

#[test]
fn copy_forward_reports_corruption() {
    let disk = SimDisk::new();
    let (mut log, _) = open(&disk, config(SEGMENT)).unwrap();
    log.update(&[(SEVEN, Update { hard_state: vote(5, 2), ..append(1..=6, 5) })]).unwrap();
    let path = directory().join(segment::name(1));
    disk.rot(&path, segment::START as u64 + 100, |bytes| bytes[0] ^= 1);
    let mut index = 0;
    let error = loop {
        index += 1;
        let compaction = (index > 8).then(|| base(index - 6, 1));
        let update = Update { base: compaction, ..append(index..=index, 1) };
        log.update(&[(ONE, update)]).unwrap();
        if let Err(error) = log.maintain() {
            break error;
        }
    };
    assert!(matches!(&error, LogError::Corrupt(corruption) if corruption.file == path), "{error}");
}

// The store's data is gone, so nothing else could free space.
#[test]
fn full_disk_shrinks_the_log() {
    const SMALLEST: u64 = 256 << 10;
    let config = |boot| LogConfig {
        spares: 2,
        reserve_bytes: 8 * SMALLEST,
        free_bytes_min: 16 * SMALLEST,
        ..config_for_boot(16 * SMALLEST, boot)
    };
    let used = |disk: &SimDisk| disk.files().iter().map(|file| file.1).sum::<u64>();
    for (entries, entry_bytes) in [(2, 2_500_000), (3, 5_000_000), (20, 300_000), (70, 200_000)] {
        for free in [0, SMALLEST / 2, 3 * SMALLEST] {
            let disk = SimDisk::new();
            let (mut log, _) = open(&disk, config(1)).unwrap();
            let mut expected = Groups::new();
            let mut write = |log: &mut Log<SimDisk>, group, update| {
                let updates = [(group, update)];
                log.update(&updates).unwrap();
                expected = model(&expected, &updates);
            };
            write(&mut log, SEVEN, Update { hard_state: vote(1, 1), ..append(1..=2, 1) });
            for index in 1..=entries {
                let entries = vec![command(index, 1, &"x".repeat(entry_bytes))];
                write(&mut log, ONE, Update { entries, ..Update::default() });
                log.spares().fill().unwrap();
            }
            disk.set_capacity(used(&disk) + free);
            assert!(log.refresh_space());
            write(&mut log, ONE, Update { base: Some(base(entries, 1)), ..Update::default() });
            // The freed space alone would end the shrinking early.
            log.set_reserve_depleted(true);
            assert!((0..100).any(|_| log.refresh_space() && !log.maintain().unwrap()));
            assert!(used(&disk) <= 5 * SMALLEST, "{entries} entries: {:?}", disk.files());
            assert_eq!(open(&disk.crash(Crash::LoseAll), config(2)).unwrap().1, expected);
        }
    }
}

// That space may be the released reserve, which flushes and purges need.
#[test]
fn startup_on_a_full_disk_takes_a_small_segment() {
    let config = |boot| LogConfig { free_bytes_min: 4 << 20, ..config_for_boot(4 << 20, boot) };
    let disk = SimDisk::new();
    let (mut log, _) = open(&disk, config(1)).unwrap();
    let entries = vec![command(1, 1, &"x".repeat(5 << 20))];
    log.update(&[(ONE, Update { entries, ..Update::default() })]).unwrap();
    log.seal().unwrap();
    drop(log);
    disk.set_capacity(disk.files().iter().map(|file| file.1).sum::<u64>() + (5 << 20));
    open(&disk, config(2)).unwrap();
    assert!(disk.free_space(directory()).unwrap() > 3 << 20);
}
