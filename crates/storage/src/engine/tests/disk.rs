//! Tests of the on-disk engine: corruption, restarts, concurrency and limits.

use std::fs;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use kontiki_values::layer::{KeyedRow, Layer};
use kontiki_values::store::TableUsage;

use super::*;
use kontiki_types::SplitMix64;

pub(super) fn open(path: &Path) -> Result<LsmEngine, EngineError> {
    let config =
        LsmConfig { overlay_bytes: 1 << 20, cache_bytes: 1 << 12, block_cache_bytes: 1 << 20 };
    LsmEngine::open(path, config)
}

pub(super) fn fill(path: &Path) -> Rows {
    let mut engine = open(path).unwrap();
    let mut store = engine.open_group(GROUP_1).unwrap();
    for index in 1..=40 {
        let text = format!("value {index} {}", "x".repeat(100));
        commit(&mut store, index, &[put(&format!("key {index:03}"), &text)]);
        if index % 10 == 0 {
            store.persister().persist().unwrap();
        }
    }
    rows(&store)
}

pub(super) fn list_files(path: &Path) -> Vec<PathBuf> {
    let mut paths = Vec::new();
    for entry in fs::read_dir(path).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() { paths.extend(list_files(&path)) } else { paths.push(path) }
    }
    paths.sort();
    paths
}

#[test]
fn rejects_second_open() {
    let dir = tempfile::tempdir().unwrap();
    let _engine = open(dir.path()).unwrap();
    assert!(matches!(open(dir.path()), Err(EngineError::Locked(_))));
}

// Sequence numbers must continue after those in the tables. Otherwise older values shadow writes
// made after a restart, in scans, views and compactions.
#[test]
fn newest_value_wins_after_restarts() {
    let dir = tempfile::tempdir().unwrap();
    for round in 1..=20 {
        let mut engine = open(dir.path()).unwrap();
        let mut store = engine.open_group(GROUP_1).unwrap();
        let value = round.to_string();
        commit(&mut store, round, &[put("a", &value), put(&value, &value), delete("1")]);
        store.persister().persist().unwrap();
        let expected = unwrap_value(store.get(&bytes(&value)));
        assert_eq!(expected, (round > 1).then(|| bytes(&value)).or(None));
        for rows in [rows(&store), view_rows(&store.view().unwrap())] {
            assert_eq!(rows.get(&bytes("a")), Some(&bytes(&value)));
            assert_eq!(rows.len() as u64, round);
        }
    }
}

// Corrupts every file at several offsets. Either startup quarantines the state, a read fails, or
// all data is intact; wrong data is never returned. Verification detects the corruption.
#[test]
fn corruption_never_returns_wrong_data() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("state");
    let expected = fill(&path);
    let mut errors = 0;
    for file in list_files(&path) {
        let healthy = fs::read(&file).unwrap();
        for part in 0..4 {
            let mut bytes = healthy.clone();
            let offset = bytes.len() * part / 4;
            match bytes.get_mut(offset) {
                Some(byte) => *byte ^= 0x40,
                None => continue,
            }
            let copy = tempfile::tempdir().unwrap();
            let state = copy.path().join("state");
            copy_tree(&path, &state);
            let damaged = state.join(file.strip_prefix(&path).unwrap());
            fs::write(&damaged, bytes).unwrap();
            let scratch = tempfile::tempdir().unwrap();
            let before = list_files(&state);
            let checked = verify_states(&state, scratch.path()).unwrap();
            assert_eq!(list_files(&state), before, "verification must not modify the state");
            let is_detected = checked.iter().any(|result| !result.damage.is_empty());
            // Obsolete manifests are never read.
            let name = file.file_name().unwrap().to_str().unwrap().to_owned();
            assert!(is_detected || name == "lock" || name.starts_with('v'), "{}", file.display());
            let mut engine = open(&state).unwrap();
            if engine.damaged().contains_key(&GROUP_1) {
                errors += 1;
                assert!(engine.groups().is_empty());
                assert_eq!(engine.open_group(GROUP_1).unwrap().applied(), LogId::ZERO);
                continue;
            }
            let result = engine.open_group(GROUP_1).map(|store| {
                let result = store.range(b"", &[0xff], usize::MAX);
                (result.map(|rows| Rows::from_iter(unwrap_pairs(Ok(rows)))), store.applied())
            });
            match result {
                Ok((Ok(rows), applied)) => {
                    assert_eq!(
                        (rows, applied),
                        (expected.clone(), log_id(40)),
                        "{}",
                        file.display()
                    );
                }
                Ok((Err(_), _)) | Err(_) => errors += 1,
            }
        }
    }
    assert!(errors > 5, "{errors}");
}

fn copy_tree(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let target = to.join(entry.file_name());
        if entry.path().is_dir() {
            copy_tree(&entry.path(), &target);
        } else {
            fs::copy(entry.path(), target).unwrap();
        }
    }
}

// A power loss at any time leaves a persisted state: a copy of the files taken during writes,
// without any journal, opens at a persisted position.
#[test]
fn concurrent_flush_is_atomic() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("state");
    let mut engine = open(&path).unwrap();
    let mut store = engine.open_group(GROUP_1).unwrap();
    let persister = store.persister();
    let stop = std::sync::atomic::AtomicBool::new(false);
    std::thread::scope(|scope| {
        let background = scope.spawn(|| {
            let mut last = LogId::ZERO;
            while !stop.load(std::sync::atomic::Ordering::Relaxed) {
                let persisted = persister.persist().unwrap();
                assert!(persisted.index >= last.index);
                last = persisted;
            }
        });
        for index in 1_u64.. {
            // Both rows and the applied position always agree.
            let value = index.to_string();
            commit(&mut store, index, &[put("x", &value), put("y", &value)]);
            if index % 10 == 0 {
                let view = store.view().unwrap();
                assert_eq!(unwrap_value(view.get(b"x")), Some(bytes(&value)));
                assert_eq!(view_rows(&view).len(), 2);
            }
            assert_eq!(unwrap_value(store.get(b"y")), Some(bytes(&value)));
            if index >= 2000 && persister.persisted() > LogId::ZERO {
                break;
            }
        }
        stop.store(true, std::sync::atomic::Ordering::Relaxed);
        background.join().unwrap();
    });
    let persisted = persister.persisted();
    drop((store, persister, engine));
    let store = open(&path).unwrap().open_group(GROUP_1).unwrap();
    assert_eq!(store.applied(), persisted);
    let value = bytes(&persisted.index.get().to_string());
    assert_eq!(rows(&store), Rows::from([(bytes("x"), value.clone()), (bytes("y"), value)]));
}

#[test]
fn install_does_not_stall_other_groups() {
    let dir = tempfile::tempdir().unwrap();
    let config = LsmConfig { overlay_bytes: 80_000, cache_bytes: 0, block_cache_bytes: 1 << 20 };
    let mut engine = LsmEngine::open(dir.path(), config).unwrap();
    let mut live = engine.open_group(GROUP_2).unwrap();
    let mut new = engine.begin_install(GROUP_1).unwrap();
    let value = "v".repeat(1000);
    for index in 1..=300 {
        commit(&mut new, 300, &[put(&format!("{index:03}"), &value)]);
        if index % 10 == 0 {
            commit(&mut live, index, &[put(&format!("{index}"), &value)]);
        }
    }
    assert_eq!(engine.counts().stalls, 0, "no commit stalled");
    engine.finish_install(GROUP_1, &new).unwrap();
    assert_eq!(rows(&new).len(), 300);
}

#[test]
fn commit_over_budget_stalls_and_flushes() {
    let dir = tempfile::tempdir().unwrap();
    let config = LsmConfig { overlay_bytes: 20_000, cache_bytes: 0, block_cache_bytes: 1 << 20 };
    let mut engine = LsmEngine::open(dir.path(), config).unwrap();
    let mut store = engine.open_group(GROUP_1).unwrap();
    let value = "v".repeat(1000);
    for index in 1..=60 {
        commit(&mut store, index, &[put(&format!("{index}"), &value)]);
    }
    let counts = engine.counts();
    assert!(counts.stalls >= 2 && counts.persists >= counts.stalls, "{counts:?}");
    assert_eq!(unwrap_value(store.get(b"1")), Some(bytes(&value)));
    assert!(engine.counts().misses > 0);
    assert!(engine.disk_bytes() > 0);
}

#[test]
fn rejects_oversized_key() {
    let dir = tempfile::tempdir().unwrap();
    let mut engine = open(dir.path()).unwrap();
    let mut store = engine.open_group(GROUP_1).unwrap();
    let mut batch = write_set(&[put(&"k".repeat(65_501), "v")]);
    assert!(store.commit(&mut batch, log_id(1)).is_err());
    let mut batch = write_set(&[put(&"k".repeat(65_500), "v")]);
    store.commit(&mut batch, log_id(1)).unwrap();
    store.persister().persist().unwrap();
}

// A node may have a thousand groups, most of them nearly empty.
#[test]
fn unflushed_group_has_no_files() {
    let dir = tempfile::tempdir().unwrap();
    let mut engine = open(dir.path()).unwrap();
    let before = list_files(dir.path());
    let mut store = engine.open_group(GROUP_1).unwrap();
    commit(&mut store, 1, &[put("a", "1"), put("b", "1")]);
    let earlier = store.view().unwrap();
    assert_eq!(rows(&store).len(), 2);
    assert_eq!(list_files(dir.path()), before);
    assert_eq!(engine.disk_bytes(), 0);
    store.persister().persist().unwrap();
    assert_ne!(list_files(dir.path()), before);
    commit(&mut store, 2, &[put("a", "2"), delete("b")]);
    store.persister().persist().unwrap();
    // The view does not see rows flushed after it was opened.
    assert_eq!(view_rows(&earlier).get(&bytes("a")), Some(&bytes("1")));
    assert_eq!(view_rows(&earlier).len(), 2);
    assert_eq!(rows(&store).into_keys().collect::<Vec<_>>(), [bytes("a")]);
    // A group without files can be dropped too.
    engine.open_group(GROUP_2).unwrap();
    engine.drop_group(GROUP_2).unwrap();
    engine.drop_group(GROUP_1).unwrap();
    assert_eq!(list_files(dir.path()), before);
}

// A large state is removed in the background.
#[test]
fn large_dropped_state_is_deleted() {
    let dir = tempfile::tempdir().unwrap();
    let config = LsmConfig { overlay_bytes: 16 << 20, ..LsmConfig::default() };
    let mut engine = LsmEngine::open(dir.path(), config).unwrap();
    let mut store = engine.open_group(GROUP_1).unwrap();
    let mut random = SplitMix64::new(1);
    for index in 1..=12 {
        let text: String = (0..1 << 16).map(|_| format!("{:016x}", random.number())).collect();
        commit(&mut store, index, &[put(&format!("key {index}"), &text)]);
    }
    store.persister().persist().unwrap();
    assert!(engine.disk_bytes() > 4 << 20);
    drop(store);
    engine.drop_group(GROUP_1).unwrap();
    let deadline = Instant::now() + Duration::from_secs(30);
    let is_lock = |entry: fs::DirEntry| entry.file_name() == "lock";
    while !fs::read_dir(dir.path()).unwrap().all(|entry| is_lock(entry.unwrap())) {
        assert!(Instant::now() < deadline, "the state was not deleted");
        thread::yield_now();
    }
}

// A full disk stays full unless even small deletions are reclaimed.
#[test]
fn full_disk_lowers_reclaim_threshold() {
    let dir = tempfile::tempdir().unwrap();
    let config = LsmConfig { overlay_bytes: 64 << 20, ..LsmConfig::default() };
    let mut engine = LsmEngine::open(dir.path(), config).unwrap();
    let mut store = engine.open_group(GROUP_1).unwrap();
    let mut random = SplitMix64::new(1);
    for index in 1..=12 {
        let text: String = (0..1 << 17).map(|_| format!("{:016x}", random.number())).collect();
        commit(&mut store, index, &[put(&format!("key {index}"), &text)]);
    }
    let persister = store.persister();
    persister.persist().unwrap();
    commit(&mut store, 13, &[delete("key 3"), delete("key 5")]);
    persister.persist().unwrap();
    while persister.compact(Effort::Space).unwrap() != Compacted::Nothing {}
    let before = engine.disk_bytes();
    engine.meter().set_space_scarce(true);
    assert_eq!(persister.compact(Effort::Space).unwrap(), Compacted::Reclaimed);
    while persister.compact(Effort::Space).unwrap() != Compacted::Nothing {}
    assert!(engine.disk_bytes() < before - before / 8, "{before}, {}", engine.disk_bytes());
    assert_eq!(rows(&store).len(), 10);
}

// An idle group's unflushed rows must not use up the budget of the others.
#[test]
fn stall_flushes_largest_group() {
    let dir = tempfile::tempdir().unwrap();
    let mut engine = open(dir.path()).unwrap();
    let (mut idle, mut busy) =
        (engine.open_group(GROUP_1).unwrap(), engine.open_group(GROUP_2).unwrap());
    let value = "x".repeat(1 << 10);
    let fill = |store: &mut LsmStore, from: u64, count: u64| {
        for index in from..from + count {
            commit(store, index, &[put(&format!("key {index}"), &value)]);
        }
    };
    fill(&mut idle, 1, 520);
    assert!(idle.persister().is_due() && !busy.persister().is_due());
    fill(&mut busy, 1, 300);
    assert_eq!(idle.persister().persisted(), LogId::ZERO);
    assert_eq!(busy.persister().persisted(), LogId::ZERO);
    fill(&mut busy, 301, 250);
    assert_eq!(idle.persister().persisted(), log_id(520));
    assert!(busy.persister().persisted() < log_id(550));
    // No rows were lost.
    assert_eq!((rows(&idle).len(), rows(&busy).len()), (520, 550));
}

#[test]
fn limits_rows_of_state_machine() {
    let dir = tempfile::tempdir().unwrap();
    let config =
        LsmConfig { overlay_bytes: 4 << 20, cache_bytes: 1 << 20, block_cache_bytes: 1 << 20 };
    let mut engine = LsmEngine::open(dir.path(), config).unwrap();
    let (mut store, meter) = (engine.open_group(GROUP_1).unwrap(), engine.meter());
    let usage = |dirty_bytes| TableUsage { dirty_bytes, cached_bytes: 900 << 10, hits: 0 };
    assert!(store.report_usage(usage(1 << 20)).may_defer && !store.persister().is_due());
    assert!(!store.report_usage(usage(3 << 20)).may_defer && store.persister().is_due());
    assert_eq!((meter.usage().overlay, meter.usage().cache), (3 << 20, 900 << 10));

    assert_eq!(store.report_usage(usage(0)).cached_bytes_max, 1 << 20);
    commit(&mut store, 1, &[put("key", &"x".repeat(3 << 20))]);
    assert!(store.report_usage(usage(1 << 10)).may_defer, "the flush needs no second commit");
    assert!(!store.report_usage(usage(1 << 20)).may_defer, "a full buffer stalls writes");
    store.persister().persist().unwrap();
    assert!(meter.counts().table_bytes_written > 0);

    meter.set_memory_scale(10);
    assert!(store.report_usage(usage(1)).cached_bytes_max <= 110 << 10);
    drop(store);
    assert_eq!((meter.usage().overlay, meter.usage().cache), (0, 0));
}

#[test]
fn newest_of_large_and_small_commits_wins() {
    let dir = tempfile::tempdir().unwrap();
    let mut engine = LsmEngine::open(dir.path(), LsmConfig::default()).unwrap();
    let mut store = engine.open_group(GROUP_1).unwrap();
    let mut model = std::collections::BTreeMap::new();
    for (round, count) in [10, 5500, 20, 5400, 5300, 30, 5200, 5100].into_iter().enumerate() {
        assert!(!store.persister().is_due());
        let mut layer = Layer::new(store.row_hasher());
        for key in (0..count).map(|number| bytes(&number.to_string())) {
            let row = kontiki_values::Row::from(vec![round as u8]);
            layer.insert(layer.hasher().of_row(&key), KeyedRow::new(&key, Some(row.clone())));
            model.insert(key, row);
        }
        store.commit_layer(layer, store.applied()).unwrap();
        assert!(model.iter().all(|(key, row)| store.get(key).unwrap().as_ref() == Some(row)));
    }
    assert!(store.persister().is_due(), "every miss probes all layers");
    store.persister().persist().unwrap();
    assert!(store.range(b"", b"z", usize::MAX).unwrap().into_iter().eq(model));
}

// A flush may be in progress when a replica is removed, and a new replica may follow.
#[test]
fn late_flush_of_dropped_state_is_ignored() {
    for has_tables in [true, false] {
        let dir = tempfile::tempdir().unwrap();
        let mut engine = open(dir.path()).unwrap();
        let mut old = engine.open_group(GROUP_1).unwrap();
        if has_tables {
            commit(&mut old, 1, &[put("a", "old")]);
            old.persister().persist().unwrap();
        }
        commit(&mut old, 2, &[put("b", "old")]);
        let late = old.persister();
        let presence = late.presence();
        assert!(!presence.is_gone());
        engine.drop_group(GROUP_1).unwrap();
        assert!(presence.is_gone());
        let mut new = engine.open_group(GROUP_1).unwrap();
        assert!(!new.persister().presence().is_gone());
        commit(&mut new, 1, &[put("a", "new")]);
        new.persister().persist().unwrap();
        late.persist().unwrap();
        late.compact(Effort::Space).unwrap();
        drop((old, new, late, engine));
        let mut engine = open(dir.path()).unwrap();
        let new = engine.open_group(GROUP_1).unwrap();
        assert_eq!(rows(&new), Rows::from([(bytes("a"), bytes("new"))]));
        assert_eq!(new.applied(), log_id(1));
    }
}

/// Returns a state with enough runs that a compaction is due, and its table files.
fn state_due_for_compaction(path: &Path) -> (LsmEngine, LsmStore, Vec<PathBuf>) {
    let mut engine = open(path).unwrap();
    let mut store = engine.open_group(GROUP_1).unwrap();
    for index in 1..=14 {
        commit(&mut store, index, &[put("key", &format!("{index} {}", "x".repeat(5000)))]);
        store.persister().persist().unwrap();
    }
    let tables: Vec<_> = engine.table_files().into_iter().map(|(_, file)| file.path).collect();
    assert_eq!(tables.len(), 14);
    (engine, store, tables)
}

// Both abort a compaction, but rebuilding the state only fixes corruption.
#[test]
fn compaction_distinguishes_corruption_from_io_error() {
    let dir = tempfile::tempdir().unwrap();
    let (_engine, store, _) = state_due_for_compaction(dir.path());
    assert_eq!(store.persister().compact(Effort::Space).unwrap(), Compacted::Merged);

    let dir = tempfile::tempdir().unwrap();
    let (_engine, store, tables) = state_due_for_compaction(dir.path());
    let mut bytes = fs::read(&tables[3]).unwrap();
    bytes[100] ^= 0x40;
    fs::write(&tables[3], bytes).unwrap();
    let error = store.persister().compact(Effort::Space).unwrap_err();
    assert!(error.is_damage() && !error.is_full(), "{error}");

    // Make the creation of the output table fail.
    let dir = tempfile::tempdir().unwrap();
    let (_engine, store, tables) = state_due_for_compaction(dir.path());
    let number =
        |path: &PathBuf| path.file_name().unwrap().to_str().unwrap().parse::<u64>().unwrap();
    let next = tables.iter().map(number).max().unwrap() + 1;
    for next in next..next + 20 {
        fs::create_dir(tables[0].with_file_name(next.to_string())).unwrap();
    }
    let error = store.persister().compact(Effort::Space).unwrap_err();
    assert!(!error.is_damage() && !error.is_full(), "{error}");
    assert_eq!(rows(&store).len(), 1);
}

// An idle group compacts level 0 to speed up reads, but does not rewrite a much larger level for
// it.
#[test]
fn idle_group_compacts_level_0() {
    let dir = tempfile::tempdir().unwrap();
    let mut engine = open(dir.path()).unwrap();
    let mut store = engine.open_group(GROUP_1).unwrap();
    let mut index = 0;
    let mut add = |store: &mut LsmStore, bytes: usize| {
        index += 1;
        let mut random = SplitMix64::new(index);
        let text: String = (0..bytes / 16).map(|_| format!("{:016x}", random.number())).collect();
        let rows: Vec<_> = (0..8).map(|row| put(&format!("key {index} {row}"), &text)).collect();
        commit(store, index, &rows);
        store.persister().persist().unwrap();
    };
    (0..4).for_each(|_| add(&mut store, 20_000));
    let before = rows(&store);
    assert_eq!(store.persister().compact(Effort::Space).unwrap(), Compacted::Nothing);
    assert_eq!(store.persister().compact(Effort::Reads).unwrap(), Compacted::Merged);
    assert_eq!(store.persister().compact(Effort::Reads).unwrap(), Compacted::Nothing);
    assert_eq!(engine.table_files().len(), 1);
    let large = engine.table_files()[0].1.path.clone();
    (0..4).for_each(|_| add(&mut store, 16));
    assert_eq!(store.persister().compact(Effort::Reads).unwrap(), Compacted::Merged);
    assert_eq!(store.persister().compact(Effort::Reads).unwrap(), Compacted::Nothing);
    let files = engine.table_files();
    assert!(files.len() == 2 && files.iter().any(|(_, file)| file.path == large), "{files:?}");
    assert_eq!(rows(&store).len(), before.len() + 32);
    assert!(before.iter().all(|(key, row)| rows(&store).get(key) == Some(row)));
}
