//! Point lookups return the same rows whether all, some or no tables have row indexes.

use super::*;
use kontiki_types::SplitMix64;

const GROUPS: u32 = 3;

/// Returns a mix of short adjacent keys and long keys that differ only at the end.
fn key(number: u64) -> Bytes {
    match number % 3 {
        0 => Bytes::copy_from_slice(&number.to_be_bytes()),
        1 => bytes(&format!("{number:05}")),
        _ => bytes(&format!("{}{number:05}", "long ".repeat(8))),
    }
}

/// The model: every row, present or absent.
type Model = BTreeMap<Bytes, Option<Bytes>>;

fn check(get: impl Fn(&[u8]) -> Option<Bytes>, model: &Model) {
    for number in 0..2400 {
        let key = key(number);
        assert_eq!(get(&key), model.get(&key).cloned().flatten(), "{number}: {key:?}");
    }
}

fn prefetch_and_get(store: &impl Store, key: &[u8]) -> Option<Bytes> {
    store.prefetch(key);
    unwrap_value(store.get(key))
}

/// Checks lookups against the model. `expected` validates the numbers of row indexes and tables.
fn check_lookups(block_cache_bytes: u64, expected: fn(usize, usize) -> bool) {
    let dir = tempfile::tempdir().unwrap();
    let config = LsmConfig { overlay_bytes: 4 << 20, cache_bytes: 0, block_cache_bytes };
    let mut engine = LsmEngine::open(dir.path(), config).unwrap();
    let mut groups: Vec<_> = (1..=GROUPS)
        .map(|group| (engine.open_group(GroupId(group)).unwrap(), Model::new()))
        .collect();
    let mut random = SplitMix64::new(block_cache_bytes);
    for round in 1..=10 {
        for (store, model) in &mut groups {
            let mut changes = Vec::new();
            for _ in 0..500 {
                let (number, length) = (random.number() % 2000, random.number() % 200);
                let value = format!("{round} {}", "x".repeat(length as usize));
                let row = (!length.is_multiple_of(7)).then(|| bytes(&value));
                changes.push((key(number), row));
            }
            model.extend(changes.iter().cloned());
            store.commit(&mut write_set(&changes), log_id(round)).unwrap();
            store.persister().persist().unwrap();
            store.persister().compact(Effort::Needed).unwrap();
        }
    }
    let row_indexes = |engine: &LsmEngine| engine.meter().trees.row_indexes.count();
    let views: Vec<_> =
        groups.iter().map(|(store, model)| (store.view().unwrap(), model.clone())).collect();
    for (store, model) in &mut groups {
        let (row_indexes, tables) = (row_indexes(&engine), engine.table_files().len());
        assert!(expected(row_indexes, tables), "{row_indexes} row indexes for {tables} tables");
        check(|key| unwrap_value(store.get(key)), model);
        check(|key| prefetch_and_get(store, key), model);
        // The flush and the compactions below outdate these lookups.
        ["00001", "00004", "02302"].iter().for_each(|key| store.prefetch(key.as_bytes()));
        let changes = [delete("00001"), put("00004", "later"), put("02302", "new")];
        commit(store, 11, &changes);
        model.extend(changes);
        store.persister().persist().unwrap();
        // The newest table has no row index yet.
        check(|key| unwrap_value(store.get(key)), model);
        check(|key| prefetch_and_get(store, key), model);
        while store.persister().compact(Effort::Reads).unwrap() != Compacted::Pinned {}
        check(|key| unwrap_value(store.get(key)), model);
    }
    for ((view, model), (store, _)) in views.into_iter().zip(&groups) {
        check(|key| unwrap_value(view.get(key)), &model);
        let after_prefetch = |key: &[u8]| {
            store.prefetch(key);
            unwrap_value(view.get(key))
        };
        check(after_prefetch, &model);
    }
    let models: Vec<_> = groups.into_iter().map(|(_, model)| model).collect();
    drop(engine);
    let mut engine = LsmEngine::open(dir.path(), config).unwrap();
    assert_eq!(row_indexes(&engine), 0);
    for (group, model) in (1..).zip(models) {
        let store = engine.open_group(GroupId(group)).unwrap();
        check(|key| unwrap_value(store.get(key)), &model);
        store.persister().compact(Effort::Needed).unwrap();
        check(|key| unwrap_value(store.get(key)), &model);
    }
    let used = engine.meter().trees.row_indexes.bytes();
    assert!(used <= block_cache_bytes / 4 * 3, "{used}");
}

#[test]
fn lookups_with_all_row_indexes() {
    check_lookups(8 << 20, |row_indexes, tables| row_indexes >= tables);
}

#[test]
fn lookups_with_some_row_indexes() {
    check_lookups(14 << 10, |row_indexes, tables| row_indexes > 0 && row_indexes < tables);
}

#[test]
fn lookups_without_row_indexes() {
    check_lookups(0, |row_indexes, _| row_indexes == 0);
}

#[test]
fn prefetch_finds_block() {
    let dir = tempfile::tempdir().unwrap();
    let mut engine = LsmEngine::open(dir.path(), LsmConfig::default()).unwrap();
    let mut store = engine.open_group(GroupId(1)).unwrap();
    let key = |number: u64| bytes(&format!("{number:05}"));
    let mut changes = (0..1000).map(|number| (key(number), Some(key(number).into()))).collect();
    store.commit(&mut changes, log_id(1)).unwrap();
    store.persister().persist().unwrap();
    store.persister().compact(Effort::Needed).unwrap();
    let group = engine.meter().budget.live_groups().remove(0);
    let prefetched = |numbers: std::ops::Range<u64>| {
        numbers.filter(|number| group.tree.prefetch(&key(*number))).count()
    };
    assert_eq!(prefetched(0..1000), 1000);
    // Allow for Bloom filter false positives.
    assert!(prefetched(1000..2000) < 100);
}

/// Lookups answered by Bloom filters count as fast, so absent keys do not look disk-bound.
#[test]
fn absent_keys_are_not_disk_bound() {
    let dir = tempfile::tempdir().unwrap();
    let config = LsmConfig { cache_bytes: 0, ..LsmConfig::default() };
    let mut engine = LsmEngine::open(dir.path(), config).unwrap();
    let mut store = engine.open_group(GroupId(1)).unwrap();
    commit(&mut store, 1, &[put("a", "1"), put("c", "1")]);
    store.persister().persist().unwrap();
    let meter = engine.meter();
    let sampler = &meter.trees.row_indexes.sampler;
    for _ in 0..100 {
        sampler.record(std::time::Duration::from_secs(1));
        for _ in 0..100 {
            assert_eq!(unwrap_value(store.get(b"b")), None);
        }
    }
    assert!(!meter.waits_for_disk());
}

/// Returns the bytes that this thread has read from files.
#[cfg(target_os = "linux")]
fn bytes_read() -> u64 {
    let counters = std::fs::read_to_string("/proc/thread-self/io").unwrap();
    counters.split_whitespace().nth(1).unwrap().parse().unwrap()
}

#[cfg(target_os = "linux")]
#[test]
fn neighbours_of_large_row_are_read_without_it() {
    const LARGE: u64 = 3 << 20;
    let dir = tempfile::tempdir().unwrap();
    let config = LsmConfig { overlay_bytes: 64 << 20, cache_bytes: 0, block_cache_bytes: 4 << 20 };
    let mut engine = LsmEngine::open(dir.path(), config).unwrap();
    let mut store = engine.open_group(GroupId(1)).unwrap();
    let mut random = SplitMix64::new(1);
    let large: Bytes = (0..LARGE / 8).flat_map(|_| random.number().to_be_bytes()).collect();
    let name = |number: u64| bytes(&format!("{number:02}"));
    let (mut model, mut views) = (Model::new(), Vec::new());
    for round in 1..=3 {
        let row = |number: u64| match (number + round) % 4 {
            _ if number % 10 == 9 => Some((name(number), Some(large.clone()))),
            0 => None,
            1 => Some((name(number), None)),
            _ => Some((name(number), Some(bytes(&format!("{round}"))))),
        };
        let changes: Vec<_> = (0..23).filter_map(row).collect();
        model.extend(changes.iter().cloned());
        store.commit(&mut write_set(&changes), log_id(round)).unwrap();
        store.persister().persist().unwrap();
        store.persister().compact(Effort::Needed).unwrap();
        views.push((store.view().unwrap(), model.clone()));
    }
    views.push((store.view().unwrap(), model));
    let check = |ranges: &[(u64, u64)]| {
        for ((view, model), &(from, to)) in
            views.iter().flat_map(|it| ranges.iter().map(move |range| (it, range)))
        {
            let live = model.range(name(from)..name(to)).filter(|(_, row)| row.is_some());
            let rows = view.range(&name(from), &name(to), usize::MAX).unwrap();
            let rows = rows.into_iter().map(|(key, row)| (key, Some(row.into_bytes())));
            assert!(rows.eq(live.map(|(key, row)| (key.clone(), row.clone()))), "{from}..{to}");
            for key in (from..to).map(name) {
                assert!(unwrap_value(view.get(&key)) == model.get(&key).cloned().flatten());
            }
        }
    };
    check(&[(0, 23), (8, 10), (9, 12), (18, 19), (19, 20), (20, 23)]);
    // A view keeps its tables, and they keep their row indexes.
    let beside = [(0, 9), (3, 4), (10, 19), (12, 15)];
    check(&beside);
    let before = bytes_read();
    check(&beside);
    assert!(bytes_read() - before < LARGE);
}

#[test]
fn only_the_group_with_a_huge_row_reports_it() {
    let dir = tempfile::tempdir().unwrap();
    let config = LsmConfig { overlay_bytes: 64 << 20, cache_bytes: 0, block_cache_bytes: 4 << 20 };
    let mut engine = LsmEngine::open(dir.path(), config).unwrap();
    let mut random = SplitMix64::new(1);
    for (group, length, is_huge) in [(1, 3 << 20, false), (2, 8 << 20, true), (3, 8, false)] {
        let mut store = engine.open_group(GroupId(group)).unwrap();
        let row: Bytes = (0..length / 8).flat_map(|_| random.number().to_be_bytes()).collect();
        store.commit(&mut write_set(&[(key(0), Some(row))]), log_id(1)).unwrap();
        assert!(!store.has_huge_rows(), "it is still in memory");
        store.persister().persist().unwrap();
        store.persister().compact(Effort::Needed).unwrap();
        assert_eq!(store.has_huge_rows(), is_huge, "{length}");
    }
}
