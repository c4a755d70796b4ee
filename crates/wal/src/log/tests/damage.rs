//! Corruption tests: no kind of corruption, at any offset of a small log, silently loses
//! acknowledged data.

use std::ops::Range;
use std::path::PathBuf;
use std::sync::atomic::AtomicUsize;

use kontiki_testkit::form::scaled;

use super::*;

const SEGMENT: u64 = 3 * PAGE;

/// A log with several segments and groups, and its expected contents.
struct Fixture {
    disk: SimDisk,
    files: Vec<PathBuf>,
    expected: Groups,
    /// The state before the last batch, and that batch's location. Losing it is the log's known
    /// limitation. `None` if the log is sealed, or the power did not fail.
    exempt: Option<(Groups, PathBuf, Range<usize>)>,
}

/// The way in which the log's process ends.
#[derive(Clone, Copy, PartialEq)]
enum End {
    /// A power loss after the seal.
    Sealed,
    /// A kill right after the last acknowledgement.
    Kill,
    /// A power loss right after the last acknowledgement.
    PowerLoss,
}

fn build_fixture(end: End) -> Fixture {
    let disk = SimDisk::new();
    let (mut log, _) = open(&disk, config(SEGMENT)).unwrap();
    let filler = "v".repeat(120);
    let mut expected = Groups::new();
    let (mut before, mut last) = (Groups::new(), (PathBuf::new(), 0..0));
    for step in 0..34_u64 {
        let long = |index, term| command(index, term, &format!("{filler}{index}"));
        let one = Update {
            base: (step == 0).then(|| base(0, 0)),
            entries: vec![long(2 * step + 1, 1 + step / 4), long(2 * step + 2, 1 + step / 4)],
            ..Update::default()
        };
        let mut updates = vec![(ONE, one)];
        if step % 3 == 0 {
            updates.push((TWO, append(step / 3 * 2 + 1..=step / 3 * 2 + 2, step + 1)));
        }
        if step % 8 == 5 {
            updates.push((SEVEN, Update { hard_state: vote(step, step), ..Update::default() }));
        }
        let next = model(&expected, &updates);
        before = std::mem::replace(&mut expected, next);
        let (segment, start) = (log.current.number, log.current.end as usize);
        log.update(&updates).unwrap();
        let start = if log.current.number == segment { start } else { segment::START };
        last = (log.current.path.clone(), start..log.current.end as usize);
    }
    if end == End::Sealed {
        log.seal().unwrap();
    }
    assert!(log.current.number >= 4, "only {} segments", log.current.number);
    assert!(last.1.start > segment::START, "the last frame should have others before it");
    let files = disk.files().into_iter().map(|file| file.0);
    let files = files.filter(|path| path.to_string_lossy().contains("segment-")).collect();
    let exempt = (end == End::PowerLoss).then_some((before, last.0, last.1));
    let crash = if end == End::Kill { Crash::KeepAll } else { Crash::LoseAll };
    Fixture { disk: disk.crash(crash), files, expected, exempt }
}

/// Returns what recovery would find, without creating a new segment.
fn dry_run_recovery(disk: &SimDisk) -> Result<Groups, OpenError> {
    let mut scan = scan::scan(disk, directory(), 7, scan::Indexes::Ignored)?;
    for frame in &scan.tail {
        scan.groups.replay(frame.segment, frame.offset, frame.body.clone()).unwrap();
    }
    scan.groups.check().unwrap();
    let recovered = scan.groups.finish_recovery(&BTreeMap::new());
    Ok(recovered.into_iter().map(|(group, state)| (group, state.into())).collect())
}

#[derive(Default)]
struct Tally {
    refused: usize,
    complete: usize,
    exempt: usize,
}

impl Fixture {
    /// Applies `damage` to one file, checks the outcome of recovery, and restores the file.
    fn damage(
        &self,
        file: &PathBuf,
        range: Range<usize>,
        damage: impl FnOnce(&mut Vec<u8>),
        tally: &mut Tally,
    ) {
        let healthy = self.disk.contents(file).unwrap();
        let mut bytes = healthy.clone();
        damage(&mut bytes);
        if bytes == healthy {
            return;
        }
        assert!(self.disk.overwrite(file, bytes));
        let name = file.file_name().unwrap().to_string_lossy();
        match dry_run_recovery(&self.disk) {
            Ok(recovered) if recovered == self.expected => tally.complete += 1,
            Ok(recovered) => {
                let Some((before, path, frame)) = &self.exempt else {
                    panic!("{name} {range:?}: acknowledged entries are silently missing");
                };
                let touched = range.start < frame.end && frame.start < range.end;
                assert!(path == file && touched, "{name} {range:?}: the last batch is missing");
                assert_eq!(&recovered, before, "{name} {range:?}: more than the last batch");
                tally.exempt += 1;
            }
            Err(OpenError::Corrupt(corruption)) => {
                assert_eq!(&corruption.file, file, "{name} {range:?}: {corruption}");
                assert!(corruption.offset <= range.end as u64, "{range:?}: {corruption}");
                tally.refused += 1;
            }
            Err(other) => panic!("{name} {range:?}: {other}"),
        }
        assert!(self.disk.overwrite(file, healthy));
    }

    /// Corrupts every used offset, and every 16th offset of the padding.
    fn damage_all_offsets(&self, from: usize, step: usize) -> Tally {
        let mut tally = Tally::default();
        // An unsealed log differs from a sealed one only at its end.
        let skip = if self.exempt.is_some() { self.files.len() - 2 } else { 0 };
        for file in &self.files[skip..] {
            let bytes = self.disk.contents(file).unwrap();
            let in_use = |&at: &usize| at % 16 == 0 || at >= segment::START || bytes[at] != 0;
            let offsets = (0..SEGMENT as usize).filter(in_use);
            for at in offsets.skip(from).step_by(step) {
                let end = SEGMENT as usize;
                let bit = 1 << (at % 8);
                self.damage(file, at..at + 1, |bytes| bytes[at] ^= bit, &mut tally);
                self.damage(file, at..end, |bytes| bytes.truncate(at), &mut tally);
                self.damage(file, at..end, |bytes| bytes[at..].fill(0), &mut tally);
                let page = at..end.min(at + PAGE as usize);
                self.damage(file, page.clone(), |bytes| bytes[page].fill(0), &mut tally);
                // A torn sector, with garbage in its remainder.
                let sector = at..(at + 1).next_multiple_of(512);
                self.damage(file, sector.clone(), |bytes| bytes[sector].fill(0xa5), &mut tally);
            }
        }
        tally
    }
}

/// Returns the distance between the corrupted offsets. It is odd, so that they cover every
/// alignment and every bit position.
fn stride() -> usize {
    scaled(1, 7)
}

fn check_every_offset(end: End) -> Tally {
    let fixture = build_fixture(end);
    assert_eq!(dry_run_recovery(&fixture.disk).unwrap(), fixture.expected);
    let next = AtomicUsize::new(0);
    const PARTS: usize = 4;
    let part = || {
        let fixture = Fixture {
            disk: fixture.disk.fork(),
            files: fixture.files.clone(),
            expected: fixture.expected.clone(),
            exempt: fixture.exempt.clone(),
        };
        fixture.damage_all_offsets(next.fetch_add(stride(), Ordering::Relaxed), PARTS * stride())
    };
    std::thread::scope(|scope| {
        let parts: Vec<_> = (0..PARTS).map(|_| scope.spawn(part)).collect();
        parts.into_iter().map(|part| part.join().unwrap()).fold(Tally::default(), |sum, part| {
            Tally {
                refused: sum.refused + part.refused,
                complete: sum.complete + part.complete,
                exempt: sum.exempt + part.exempt,
            }
        })
    })
}

#[test]
fn sealed_log_never_loses_data_silently() {
    let tally = check_every_offset(End::Sealed);
    assert!(tally.refused > 20_000 / stride(), "refused {}", tally.refused);
    assert!(tally.complete > 1_000 / stride(), "complete {}", tally.complete);
    assert_eq!(tally.exempt, 0);
}

#[test]
fn killed_log_never_loses_data_silently() {
    let tally = check_every_offset(End::Kill);
    assert!(tally.refused > 20_000 / stride(), "refused {}", tally.refused);
    assert_eq!(tally.exempt, 0);
}

#[test]
fn power_loss_before_the_seal_loses_at_most_last_batch() {
    let tally = check_every_offset(End::PowerLoss);
    assert!(tally.refused > 20_000 / stride(), "refused {}", tally.refused);
    assert!(
        tally.exempt > 500 / stride(),
        "too few cases hit the known limitation: {}",
        tally.exempt
    );
}

#[test]
fn corruption_error_names_location_and_entries() {
    let fixture = build_fixture(End::Sealed);
    let file = &fixture.files[1];
    let at = segment::START + 40;
    assert!(fixture.disk.rot(file, at as u64, |bytes| bytes[0] ^= 1));
    let Err(OpenError::Corrupt(corruption)) = open(&fixture.disk, config(SEGMENT)) else {
        panic!("a damaged log was opened");
    };
    assert_eq!((&corruption.file, corruption.offset), (file, segment::START as u64));
    assert!(corruption.lost.iter().any(|lost| lost.group == ONE && lost.from <= lost.to));
    let text = corruption.to_string();
    assert!(text.contains("segment-0000000000000002.log: offset 8192"), "{text}");
    assert!(text.contains("group 1: entries") && text.contains("hint:"), "{text}");
}

#[test]
fn rejects_missing_segment() {
    for missing in 0..3 {
        let fixture = build_fixture(End::Sealed);
        fixture.disk.remove(&fixture.files[missing]).unwrap();
        let Err(OpenError::Corrupt(corruption)) = open(&fixture.disk, config(SEGMENT)) else {
            panic!("missing segment {missing} was not detected");
        };
        assert_eq!(corruption.file, fixture.files[missing]);
    }
}

/// Removes each number of newest segments but all, and checks that recovery names the first.
fn check_rejects_lost_newest_segments(disk: &SimDisk) {
    let files = disk.files().into_iter().map(|file| file.0);
    let files: Vec<_> = files.filter(|path| path.to_string_lossy().contains("segment-")).collect();
    for kept in 1..files.len() {
        let disk = disk.fork();
        files[kept..].iter().for_each(|file| disk.remove(file).unwrap());
        let Err(OpenError::Corrupt(corruption)) = dry_run_recovery(&disk) else {
            panic!("the loss of all but {kept} segments was not detected");
        };
        assert_eq!(corruption.file, files[kept]);
    }
}

#[test]
fn rejects_lost_newest_segments() {
    let mut disk = build_fixture(End::PowerLoss).disk;
    for boot in 2..5 {
        check_rejects_lost_newest_segments(&disk);
        open(&disk, config_for_boot(SEGMENT, boot)).unwrap();
        disk = disk.crash(Crash::LoseAll);
    }
}

#[test]
fn startup_adds_missing_successor_marks() {
    let fixture = build_fixture(End::Sealed);
    for file in &fixture.files {
        assert!(fixture.disk.rot(file, PAGE / 4, |bytes| bytes[..16].fill(0)));
    }
    let (_, recovered) = open(&fixture.disk, config_for_boot(SEGMENT, 2)).unwrap();
    assert_eq!(recovered, fixture.expected);
    check_rejects_lost_newest_segments(&fixture.disk.crash(Crash::LoseAll));
}

#[test]
fn failed_open_changes_nothing() {
    let fixture = build_fixture(End::Sealed);
    fixture.disk.rot(&fixture.files[0], segment::START as u64 + 9, |bytes| bytes[0] ^= 1);
    let files = fixture.disk.files();
    assert!(open(&fixture.disk, config(SEGMENT)).is_err());
    let remaining: Vec<_> =
        fixture.disk.files().into_iter().filter(|file| !file.0.ends_with("lock")).collect();
    assert_eq!(remaining, files.into_iter().filter(|f| !f.0.ends_with("lock")).collect::<Vec<_>>());
}
