//! Power loss tests: acknowledged writes survive, and unacknowledged ones are atomic.

use kontiki_types::SplitMix64;

use super::*;

const SEGMENT: u64 = 4 * PAGE;

#[test]
fn torn_frame_discards_later_unsynced_frames() {
    let disk = SimDisk::new();
    let (mut log, _) = open(&disk, config(1 << 16)).unwrap();
    log.update(&[(ONE, append(1..=2, 1))]).unwrap();
    let torn = log.current.end;
    log.write(&[(ONE, append(3..=4, 1))]).unwrap();
    log.write(&[(ONE, append(5..=6, 1))]).unwrap();
    let path = log.current.path.clone();
    let disk = disk.crash(Crash::KeepAll);
    disk.rot(&path, torn + 20, |bytes| bytes[..30].fill(0));
    let (_, recovered) = open(&disk, config_for_boot(1 << 16, 2)).unwrap();
    assert_eq!(recovered[&ONE].last(), 2);
}

#[test]
fn recovery_syncs_frames_from_page_cache() {
    let disk = SimDisk::new();
    let (mut log, _) = open(&disk, config(1 << 16)).unwrap();
    log.update(&[(ONE, append(1..=2, 1))]).unwrap();
    log.write(&[(ONE, append(3..=4, 1))]).unwrap();
    // The process is killed before the sync, so the frame is only in the page cache.
    let disk = disk.crash(Crash::KeepAll);
    let (_, recovered) = open(&disk, config_for_boot(1 << 16, 2)).unwrap();
    assert_eq!(recovered[&ONE].last(), 4);
    // The restarted node acknowledges entry 4; then the power fails.
    let disk = disk.crash(Crash::LoseAll);
    let (_, recovered) = open(&disk, config_for_boot(1 << 16, 3)).unwrap();
    assert_eq!(recovered[&ONE].last(), 4);
}

#[test]
fn discarded_tail_does_not_reappear() {
    let disk = SimDisk::new();
    let (mut log, _) = open(&disk, config(1 << 16)).unwrap();
    log.update(&[(ONE, append(1..=2, 1))]).unwrap();
    let torn = log.current.end;
    log.write(&[(ONE, append(3..=4, 1))]).unwrap();
    log.write(&[(ONE, append(5..=6, 1))]).unwrap();
    let path = log.current.path.clone();
    let disk = disk.crash(Crash::KeepAll);
    disk.rot(&path, torn + 20, |bytes| bytes[..30].fill(0));
    let (mut log, recovered) = open(&disk, config_for_boot(1 << 16, 2)).unwrap();
    assert_eq!(recovered[&ONE].last(), 2);
    log.update(&[(ONE, append(3..=3, 2))]).unwrap();
    let disk = disk.crash(Crash::LoseAll);
    let (_, recovered) = open(&disk, config_for_boot(1 << 16, 3)).unwrap();
    assert_eq!(recovered[&ONE].entries.last(), Some(&commands(3..=3, 2)[0]));
}

#[test]
fn ignores_stale_frames_in_recycled_segment() {
    let disk = SimDisk::new();
    let (mut log, _) = open(&disk, config(SEGMENT)).unwrap();
    let mut index = 0;
    while log.counters.read().segments_recycled < 2 {
        index += 1;
        let compaction = (index > 4).then(|| base(index - 2, 1));
        log.update(&[(ONE, Update { base: compaction, ..append(index..=index, 1) })]).unwrap();
        log.maintain().unwrap();
    }
    // The current segment is recycled. The next batch is lost, leaving only stale bytes in its
    // place.
    log.update(&[(ONE, append(index + 1..=index + 1, 1))]).unwrap();
    log.write(&[(ONE, append(index + 2..=index + 2, 1))]).unwrap();
    let disk = disk.crash(Crash::LoseAll);
    let (_, recovered) = open(&disk, config_for_boot(SEGMENT, 2)).unwrap();
    assert_eq!(recovered[&ONE].last(), index + 1);
}

#[test]
fn missing_sync_loses_data() {
    let disk = SimDisk::new();
    let (mut log, _) = open(&disk, config(1 << 16)).unwrap();
    log.update(&[(ONE, append(1..=2, 1))]).unwrap();
    disk.set_sync_lies(true);
    log.update(&[(ONE, append(3..=4, 1))]).unwrap();
    let disk = disk.crash(Crash::LoseAll);
    let (_, recovered) = open(&disk, config_for_boot(1 << 16, 2)).unwrap();
    assert_eq!(recovered[&ONE].last(), 2, "the simulated disk does not lose what was not synced");
}

/// A driver of repeated random workloads, each ended by a random crash.
struct CrashDriver {
    random: SplitMix64,
    /// The state after the last acknowledged batch, and after each later one.
    possible: Vec<Groups>,
}

impl CrashDriver {
    fn latest(&self) -> &Groups {
        self.possible.last().unwrap()
    }

    fn random_updates(&mut self) -> Vec<(GroupId, Update)> {
        let mut updates = Vec::new();
        for group in [ONE, TWO, SEVEN] {
            let quiet = group == SEVEN && self.random.below(20) > 0;
            if quiet || self.random.below(3) == 0 {
                continue;
            }
            let state = self.latest().get(&group).cloned().unwrap_or_default();
            let mut update = Update::default();
            let (last, term) = (state.last(), state.entries.last().map_or(1, |e| e.id.term.get()));
            let start = state.base.as_ref().map_or(0, |base| base.id.index.get());
            if self.random.below(4) == 0 {
                update.hard_state = vote(state.hard_state.term.get() + 1, self.random.below(3));
            }
            match self.random.below(12) {
                0 => {
                    update.base = Some(base(last + 5, term + 1));
                    update.entries = commands(last + 6..=last + 7, term + 1);
                }
                1 | 2 if last > start => {
                    let at = start + 1 + self.random.below(last - start);
                    let id = state.entries[(at - start - 1) as usize].id;
                    update.base = Some(base(id.index.get(), id.term.get()));
                    update.entries = commands(last + 1..=last + 1, term);
                }
                3 if last > start => {
                    let from = start + 1 + self.random.below(last - start);
                    update.truncate_from = Some(Index(from));
                    update.entries = commands(from..=from + self.random.below(3), term + 1);
                }
                4 if group == TWO => update.forget = true,
                _ => update.entries = commands(last + 1..=last + 1 + self.random.below(6), term),
            }
            updates.push((group, update));
        }
        updates
    }

    /// Runs one boot, and returns the disk after its crash.
    fn run_boot(&mut self, disk: SimDisk, boot: u64) -> SimDisk {
        if self.random.below(2) == 0 {
            let long = self.random.below(3) == 0;
            disk.cut_power_after(self.random.below(if long { 900 } else { 100 }));
        }
        let opened = open(&disk, config_for_boot(SEGMENT, boot));
        if let Err(OpenError::Corrupt(corruption)) = &opened {
            panic!("recovery rejected a valid log: {corruption}");
        }
        if let Ok((mut log, recovered)) = opened {
            let position = self.possible.iter().position(|possible| *possible == recovered);
            let Some(position) = position else {
                panic!("found {recovered:#?}\nbut acknowledged was {:#?}", self.possible[0]);
            };
            // Everything that `open` returns is durable.
            self.possible = vec![self.possible.swap_remove(position)];
            self.run_workload(&mut log);
        }
        let crash = match self.random.below(4) {
            0 => Crash::LoseAll,
            1 => Crash::KeepAll,
            _ => Crash::Seed(self.random.number()),
        };
        disk.crash(crash)
    }

    fn run_workload(&mut self, log: &mut Log<SimDisk>) {
        let steps = if self.random.below(4) == 0 { 200 } else { 40 };
        for _ in 0..self.random.below(steps) {
            let updates = self.random_updates();
            let next = model(self.latest(), &updates);
            self.possible.push(next);
            let result = match self.random.below(10) {
                0 => log.write(&updates),
                _ => log.update(&updates).map(|()| {
                    self.possible.drain(..self.possible.len() - 1);
                }),
            };
            let result = result.and_then(|()| match self.random.below(4) {
                0 => log.seal().map(|_| ()),
                1 | 2 => log.maintain().map(|_| ()),
                _ => Ok(()),
            });
            if result.is_err() {
                return;
            }
        }
    }
}

#[test]
fn survives_random_crashes() {
    for seed in 0..120 {
        let mut driver =
            CrashDriver { random: SplitMix64::new(seed), possible: vec![Groups::new()] };
        let mut disk = SimDisk::new();
        for boot in 1..20 {
            disk = driver.run_boot(disk, boot);
        }
    }
}

/// Appends and compacts alongside an idle group, so that segments are copied forward, released and
/// reused. Returns the acknowledged state, and the state including the last batch.
fn churn_until_power_cut(disk: &SimDisk) -> (Groups, Groups) {
    let mut acknowledged = Groups::new();
    let Ok((mut log, _)) = open(disk, config(SEGMENT)) else {
        return (acknowledged.clone(), acknowledged);
    };
    let long = "x".repeat(700);
    for index in 1..=90_u64 {
        let compaction = (index > 8).then(|| base(index - 6, 1));
        let entries = vec![command(index, 1, &long)];
        let mut updates = vec![(ONE, Update { base: compaction, entries, ..Update::default() })];
        if index % 40 == 39 {
            let (vote, at) = (vote(index, 2), 1 + index / 40);
            updates.push((SEVEN, Update { hard_state: vote, ..append(at..=at, index) }));
        }
        let next = model(&acknowledged, &updates);
        if log.update(&updates).is_err() {
            return (acknowledged, next);
        }
        acknowledged = next;
        if log.maintain().is_err() {
            break;
        }
    }
    assert!(log.counters.read().segments_recycled > 2 || disk.sync_dir(directory()).is_err());
    (acknowledged.clone(), acknowledged)
}

#[test]
fn survives_power_cut_at_every_operation() {
    let mut operations = 0;
    loop {
        let mut is_complete = false;
        for crash in [Crash::LoseAll, Crash::KeepAll, Crash::Seed(operations)] {
            let disk = SimDisk::new();
            disk.cut_power_after(operations);
            let (acknowledged, next) = churn_until_power_cut(&disk);
            let disk = disk.crash(crash);
            let (_, recovered) = match open(&disk, config_for_boot(SEGMENT, 2)) {
                Ok(opened) => opened,
                Err(error) => panic!("after {operations} operations, {crash:?}: {error}"),
            };
            assert!(
                recovered == acknowledged || recovered == next,
                "after {operations} operations, {crash:?}: {recovered:#?} for {acknowledged:#?}"
            );
            is_complete = acknowledged.get(&ONE).map_or(0, GroupModel::last) == 90;
        }
        if is_complete {
            break;
        }
        operations += 1;
    }
    assert!(operations > 250, "the whole run takes only {operations} operations");
}
