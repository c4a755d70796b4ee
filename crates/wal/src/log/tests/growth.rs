//! Segments that grow with the log.

use super::*;

const LARGEST: u64 = 1 << 20;
const SMALLEST: u64 = LARGEST / 4;

fn large_entry(index: u64, bytes: usize) -> Update {
    Update { entries: vec![command(index, 1, &"x".repeat(bytes))], ..Update::default() }
}

fn disk_bytes(disk: &SimDisk) -> u64 {
    let names = disk.list(directory()).unwrap();
    names.iter().map(|name| disk.open(&directory().join(name)).unwrap().len().unwrap()).sum()
}

#[test]
fn default_sizes_range_from_4_to_64_mib() {
    let sizes = LogConfig::new(Incarnation(7)).sizes();
    let mib = [0, 7, 8, 63, 64, 1000].map(|mib: u64| sizes.round_down(mib << 20) >> 20);
    assert_eq!(mib, [4, 4, 8, 32, 64, 64]);
    assert!(sizes.contains(16 << 20) && !sizes.contains(12 << 20) && !sizes.contains(0));
}

#[test]
fn preallocation_stays_proportional_to_the_log() {
    let disk = SimDisk::new();
    let config = LogConfig { reserve_bytes: LARGEST, ..config(LARGEST) };
    let (mut log, _) = open(&disk, config).unwrap();
    for index in 1..=400 {
        log.spares().fill().unwrap();
        log.update(&[(ONE, large_entry(index, 10_000))]).unwrap();
        assert!(!log.refresh_space());
        assert!(disk_bytes(&disk) <= 3 * log.space().live + 2 * SMALLEST, "at entry {index}");
    }
    assert_eq!(log.current.capacity, LARGEST);
    // Only the first segment was allocated by the writer.
    assert_eq!(log.counters.read().segments_recycled, log.closed.len() as u64);
}

#[test]
fn restarts_do_not_grow_the_segments() {
    let disk = SimDisk::new();
    for boot in 1..=8 {
        let (mut log, _) = open(&disk, config_for_boot(LARGEST, boot)).unwrap();
        log.spares().fill().unwrap();
        log.update(&[(ONE, append(boot..=boot, 1))]).unwrap();
        assert_eq!(log.space().available.next_multiple_of(SMALLEST), 2 * SMALLEST);
    }
}

#[test]
fn outgrown_spare_is_replaced() {
    let disk = SimDisk::new();
    let (mut log, _) = open(&disk, config(LARGEST)).unwrap();
    for index in 1..=6 {
        log.spares().fill().unwrap();
        log.update(&[(ONE, large_entry(index, 600_000))]).unwrap();
    }
    assert!(log.counters.read().segments_recycled >= 4);
}

#[test]
fn growing_log_survives_crashes() {
    for seed in 0..20 {
        let (mut disk, mut random) = (SimDisk::new(), kontiki_types::SplitMix64::new(seed));
        let (mut expected, mut index) = (Groups::new(), 0);
        for boot in 1..=6 {
            let (mut log, groups) = open(&disk, config_for_boot(LARGEST, boot)).unwrap();
            assert!(groups == expected, "seed {seed}, boot {boot}");
            for _ in 0..random.below(6) {
                index += 1;
                let mut update = large_entry(index, random.below(2 * SMALLEST) as usize);
                if random.below(4) == 0 {
                    update.base = (index > 1).then(|| base(index - 1, 1));
                }
                let updates = [(ONE, update)];
                log.update(&updates).unwrap();
                expected = model(&expected, &updates);
                while log.maintain().unwrap() {}
                match random.below(3) {
                    0 => log.spares().fill().unwrap(),
                    1 => log.spares().fill_without_zeroing().unwrap(),
                    _ => {}
                }
            }
            drop(log);
            disk = disk.crash(Crash::Seed(seed));
        }
    }
}
