//! Recovery from segment indexes gives the same result as a full scan.

use proptest::prelude::*;

use super::reading::{Step, check, step};
use super::*;

const SEGMENT: u64 = 4 * PAGE;

type Applied = BTreeMap<GroupId, LogId>;

fn open_after(disk: &SimDisk, applied: &Applied, boot: u64) -> Result<Opened<SimDisk>, OpenError> {
    Log::open_after(disk.clone(), directory(), config_for_boot(SEGMENT, boot), applied)
}

/// Checks the opened log against the model. Applied entries must be stored runs, and the rest in
/// memory.
fn compare(opened: &Opened<SimDisk>, expected: &Groups, applied: &Applied) {
    for (group, state) in expected {
        let recovered = opened.groups.get(group).cloned().unwrap_or_default();
        assert_eq!((recovered.hard_state, &recovered.base), (state.hard_state, &state.base));
        let fits =
            applied.get(group).filter(|id| state.entries.iter().any(|entry| entry.id == **id));
        let after = fits.map_or(0, |id| id.index.get());
        let is_applied = |entry: &&Entry<Bytes>| entry.id.index.get() <= after;
        let stored: Vec<_> = state.entries.iter().take_while(is_applied).collect();
        assert_eq!(recovered.entries, state.entries[stored.len()..]);
        assert_eq!(
            recovered.stored.runs.last().map(|run| run.last),
            stored.last().map(|last| last.id)
        );
        for entry in &state.entries {
            assert_eq!(recovered.term_at(entry.id.index), Some(entry.id.term));
        }
        let all = opened.log.reload(*group, recovered).unwrap();
        assert_eq!(all.entries, state.entries);
    }
    check(&opened.log, expected);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 24, failure_persistence: None, ..Default::default() })]

    #[test]
    fn indexed_recovery_matches_model(
        steps in prop::collection::vec((step(), any::<u8>()), 0..60),
    ) {
        let mut disk = SimDisk::new();
        let (mut log, mut groups) = open(&disk, config(SEGMENT)).unwrap();
        let (mut term, mut boot) = (1, 1);
        for (step, position) in steps {
            let group = |second: bool| if second { TWO } else { ONE };
            let entry = |groups: &Groups, second: bool, position: u8| {
                let state = groups.get(&group(second))?;
                let at = usize::from(position) % state.entries.len().max(1);
                Some(state.entries.get(at)?.id)
            };
            let update = match step {
                Step::Append(second, count, newer) => {
                    term += u64::from(newer);
                    let last = groups.get(&group(second)).map_or(0, GroupModel::last);
                    Some((group(second), append(last + 1..=last + u64::from(count), term)))
                }
                Step::Truncate(second, position) => entry(&groups, second, position).map(|id| {
                    let update = Update { truncate_from: Some(id.index), ..Update::default() };
                    (group(second), update)
                }),
                Step::Compact(second, position) => entry(&groups, second, position).map(|id| {
                    let base = Some(base(id.index.get(), id.term.get()));
                    (group(second), Update { base, ..Update::default() })
                }),
                Step::Maintain => {
                    while log.maintain().unwrap() {}
                    None
                }
                Step::Reopen(keep) => {
                    drop(log);
                    disk = disk.crash(if keep { Crash::KeepAll } else { Crash::LoseAll });
                    boot += 1;
                    let mut applied = Applied::new();
                    for second in [false, true] {
                        applied.extend(entry(&groups, second, position).map(|id| (group(second), id)));
                    }
                    let opened = open_after(&disk, &applied, boot).unwrap();
                    compare(&opened, &groups, &applied);
                    log = opened.log;
                    None
                }
            };
            if let Some(update) = update {
                log.update(std::slice::from_ref(&update)).unwrap();
                groups = model(&groups, &[update]);
            }
        }
        check(&log, &groups);
    }
}

/// Returns a multi-segment log with entries 1 to 600, and its model.
fn several_segments() -> (SimDisk, Groups) {
    let disk = SimDisk::new();
    let (mut log, mut groups) = open(&disk, config(SEGMENT)).unwrap();
    for index in (1..600).step_by(10) {
        let hard_state = (index == 1).then(|| vote(1, 2)).flatten();
        let updates = [(ONE, Update { hard_state, ..append(index..=index + 9, 1) })];
        log.update(&updates).unwrap();
        groups = model(&groups, &updates);
    }
    assert!(log.current.number > 3, "{} segments", log.current.number);
    (disk.crash(Crash::KeepAll), groups)
}

fn applied(index: u64) -> Applied {
    Applied::from([(ONE, LogId::new(Term(1), Index(index)))])
}

fn path_of(name: impl Fn(u64) -> String, number: u64) -> std::path::PathBuf {
    directory().join(name(number))
}

#[test]
fn indexed_segment_is_not_read() {
    let (disk, groups) = several_segments();
    let full_scan = open_after(&disk.fork(), &Applied::new(), 2).unwrap();
    compare(&full_scan, &groups, &Applied::new());
    let indexed = open_after(&disk, &applied(600), 2).unwrap();
    compare(&indexed, &groups, &applied(600));
    assert!(indexed.bytes_read < full_scan.bytes_read / 2, "{}", indexed.bytes_read);
    // The previous process's current segment now has an index too.
    drop(indexed.log);
    let again = open_after(&disk.crash(Crash::KeepAll), &applied(600), 3).unwrap();
    compare(&again, &groups, &applied(600));
    assert!(again.bytes_read < 2 * SEGMENT, "{}", again.bytes_read);
}

#[test]
fn corrupt_index_falls_back_to_scan() {
    for index in [1, 2] {
        let (disk, groups) = several_segments();
        let index = path_of(super::index::name, index);
        let contents = disk.contents(&index).unwrap();
        for at in [0, 9, 13, 20, 30, 50, 70, contents.len() - 1] {
            let disk = disk.fork();
            assert!(disk.rot(&index, at as u64, |bytes| bytes[0] ^= 4));
            compare(&open_after(&disk, &applied(600), 2).unwrap(), &groups, &applied(600));
        }
        for length in [0, 40, 64, contents.len() as u64 - 1] {
            let disk = disk.fork();
            assert!(disk.cut(&index, length));
            compare(&open_after(&disk, &applied(600), 2).unwrap(), &groups, &applied(600));
        }
        disk.remove(&index).unwrap();
        compare(&open_after(&disk, &applied(600), 2).unwrap(), &groups, &applied(600));
    }
}

#[test]
fn ignores_index_of_other_segment() {
    let (disk, groups) = several_segments();
    let other = disk.contents(&path_of(super::index::name, 1)).unwrap();
    assert!(disk.overwrite(&path_of(super::index::name, 2), other));
    compare(&open_after(&disk, &applied(600), 2).unwrap(), &groups, &applied(600));
}

#[test]
fn detects_corruption_in_indexed_segment() {
    let (disk, groups) = several_segments();
    let segment = path_of(segment::name, 2);
    let at = segment::START as u64 + 70;
    assert!(disk.rot(&segment, at, |bytes| bytes[0] ^= 1));
    // Unapplied entries are in the corrupt frame, so startup reports it as usual.
    let Err(OpenError::Corrupt(corruption)) = open_after(&disk.fork(), &applied(5), 2) else {
        panic!("corruption was not detected");
    };
    assert_eq!(corruption.file, segment);
    assert!(!corruption.lost.is_empty());
    // Full verification detects it regardless of the applied position.
    let found = verify_log(&disk.fork(), directory(), Incarnation(7));
    assert!(matches!(found, Err(OpenError::Corrupt(_))));
    // If all entries are applied, the log opens, and reading the corrupt frame fails.
    let opened = open_after(&disk, &applied(600), 2).unwrap();
    let recovered = &opened.groups[&ONE];
    assert_eq!(recovered.last(), groups[&ONE].entries[599].id);
    assert_eq!(recovered.hard_state, groups[&ONE].hard_state);
    let read = |from| opened.log.read(ONE, Index(from), 1 << 20);
    assert!((1..=600).any(|from| matches!(read(from), Err(LogError::Corrupt(_)))));
}

#[test]
fn index_is_removed_with_its_segment() {
    let disk = SimDisk::new();
    let (mut log, _) = open(&disk, config(SEGMENT)).unwrap();
    for index in 1..=200 {
        let compaction = (index > 4).then(|| base(index - 2, 1));
        log.update(&[(ONE, Update { base: compaction, ..append(index..=index, 1) })]).unwrap();
        while log.maintain().unwrap() {}
    }
    let numbers = |number: fn(&str) -> Option<u64>| -> Vec<u64> {
        disk.list(directory()).unwrap().iter().filter_map(|name| number(name)).collect()
    };
    let (mut segments, indexes) = (numbers(segment::number), numbers(super::index::number));
    segments.pop();
    assert_eq!(indexes, segments);
}
