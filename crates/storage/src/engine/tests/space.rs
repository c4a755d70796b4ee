//! Space reclamation after deletions, without further writes.

use std::fs;
use std::path::Path;

use super::*;
use kontiki_types::SplitMix64;

const ROWS: u64 = 4000;

fn open(path: &Path) -> LsmEngine {
    let config =
        LsmConfig { overlay_bytes: 1 << 20, cache_bytes: 1 << 12, block_cache_bytes: 1 << 20 };
    LsmEngine::open(path, config).unwrap()
}

/// Returns the total size of the files under a directory.
fn dir_size(path: &Path) -> u64 {
    let entries = fs::read_dir(path).unwrap().map(|entry| entry.unwrap().path());
    let sizes = entries
        .map(|path| if path.is_dir() { dir_size(&path) } else { path.metadata().unwrap().len() });
    sizes.sum()
}

fn key(number: u64) -> String {
    format!("key {number:05}")
}

/// Returns 1 KiB of random hex digits.
fn value(number: u64) -> String {
    let mut random = SplitMix64::new(number);
    (0..64).map(|_| format!("{:016x}", random.number())).collect()
}

/// Commits each change separately, starting after the position `after`.
fn write(store: &mut LsmStore, after: u64, changes: impl Iterator<Item = (Bytes, Option<Bytes>)>) {
    changes.zip(after + 1..).for_each(|(change, index)| commit(store, index, &[change]));
}

fn fill(store: &mut LsmStore) {
    write(store, 0, (0..ROWS).map(|number| put(&key(number), &value(number))));
    store.persister().persist().unwrap();
    compact_fully(store);
}

/// Compacts until no step is due. Returns the last outcome and the number of reclaiming steps.
fn compact_fully(store: &LsmStore) -> (Compacted, usize) {
    let mut reclaims = 0;
    for _ in 0..1000 {
        match store.persister().compact(Effort::Space).unwrap() {
            Compacted::Merged => {}
            Compacted::Reclaimed => reclaims += 1,
            last @ (Compacted::Pinned | Compacted::Nothing) => return (last, reclaims),
        }
    }
    panic!("compaction does not terminate");
}

/// Also writes a new highest key, so that the upper tables' key range extends beyond the lower
/// ones.
fn delete_all_but_one(store: &mut LsmStore) {
    let beyond = put(&key(ROWS), "beyond");
    write(store, ROWS, (0..ROWS - 1).map(|number| delete(&key(number))).chain([beyond]));
    store.persister().persist().unwrap();
}

fn assert_survivors(store: &LsmStore) {
    let expected = Rows::from([
        (bytes(&key(ROWS - 1)), bytes(&value(ROWS - 1))),
        (bytes(&key(ROWS)), bytes("beyond")),
    ]);
    assert_eq!(rows(store), expected);
    assert_eq!(unwrap_value(store.get(key(ROWS - 1).as_bytes())), Some(bytes(&value(ROWS - 1))));
    assert_eq!(store.get(key(0).as_bytes()).unwrap(), None);
}

#[test]
fn deleted_rows_are_reclaimed() {
    let dir = tempfile::tempdir().unwrap();
    let mut engine = open(dir.path());
    let mut store = engine.open_group(GROUP_1).unwrap();
    fill(&mut store);
    let before = dir_size(dir.path());
    assert!(before > ROWS << 9, "{before}");
    delete_all_but_one(&mut store);
    let (last, reclaims) = compact_fully(&store);
    assert_eq!(last, Compacted::Nothing);
    assert!(reclaims > 0);
    let after = dir_size(dir.path());
    assert!(after < before / 20, "{before} bytes before, {after} after");
    assert_survivors(&store);
    assert!(engine.counts().reclaims > 0);
    assert_eq!(compact_fully(&store), (Compacted::Nothing, 0));
}

#[test]
fn reclamation_resumes_after_restart() {
    let dir = tempfile::tempdir().unwrap();
    let mut engine = open(dir.path());
    let mut store = engine.open_group(GROUP_1).unwrap();
    fill(&mut store);
    delete_all_but_one(&mut store);
    drop((store, engine));
    let before = dir_size(dir.path());
    let mut engine = open(dir.path());
    let store = engine.open_group(GROUP_1).unwrap();
    compact_fully(&store);
    let after = dir_size(dir.path());
    assert!(after < before / 20, "{before} bytes before, {after} after");
    assert_survivors(&store);
}

#[test]
fn open_view_pins_space() {
    let dir = tempfile::tempdir().unwrap();
    let mut engine = open(dir.path());
    let mut store = engine.open_group(GROUP_1).unwrap();
    fill(&mut store);
    let before = dir_size(dir.path());
    let view = store.view().unwrap();
    delete_all_but_one(&mut store);
    assert_eq!(compact_fully(&store), (Compacted::Pinned, 0));
    assert_eq!(view_rows(&view).len() as u64, ROWS);
    assert_survivors(&store);
    drop(view);
    assert_eq!(compact_fully(&store).0, Compacted::Nothing);
    let after = dir_size(dir.path());
    assert!(after < before / 20, "{before} bytes before, {after} after");
    // A view opened between compactions also sees all rows.
    let view = store.view().unwrap();
    fill_again(&mut store);
    assert_eq!(view_rows(&view).len(), 2);
    assert_eq!(rows(&store).len() as u64, ROWS + 1);
}

fn fill_again(store: &mut LsmStore) {
    write(store, 2 * ROWS, (0..ROWS).map(|number| put(&key(number), &value(number))));
    store.persister().persist().unwrap();
    compact_fully(store);
}

// Compacting for a few tombstones would cost more than it reclaims.
#[test]
fn few_tombstones_do_not_trigger_compaction() {
    let dir = tempfile::tempdir().unwrap();
    let mut engine = open(dir.path());
    let mut store = engine.open_group(GROUP_1).unwrap();
    fill(&mut store);
    write(&mut store, ROWS, (0..ROWS).step_by(8).map(|number| delete(&key(number))));
    store.persister().persist().unwrap();
    assert_eq!(compact_fully(&store), (Compacted::Nothing, 0));
    // Further deletions cross the threshold.
    write(&mut store, 2 * ROWS, (1..ROWS).step_by(4).map(|number| delete(&key(number))));
    store.persister().persist().unwrap();
    let before = dir_size(dir.path());
    assert!(compact_fully(&store).1 > 0);
    let after = dir_size(dir.path());
    assert!(after < before - before / 4, "{before} bytes before, {after} after");
    assert_eq!(rows(&store).len() as u64, ROWS * 5 / 8);
}

// A view is unaffected by later writes, deletions and compactions.
#[test]
fn compactions_and_views_match_model() {
    let dir = tempfile::tempdir().unwrap();
    let mut engine = open(dir.path());
    let mut store = engine.open_group(GROUP_1).unwrap();
    let (mut random, mut model, mut views) = (SplitMix64::new(7), Rows::new(), Vec::new());
    let mut reclaims = 0;
    for index in 1..=200 {
        let from = random.below(ROWS);
        let range = from..from + random.below(300);
        let is_deletion = index > 150 || random.below(3) == 0;
        let changes: Vec<_> = match is_deletion {
            true => range.map(|number| delete(&key(number))).collect(),
            false => range.map(|number| put(&key(number), &value(number + index))).collect(),
        };
        for (key, row) in &changes {
            match row {
                Some(row) => model.insert(key.clone(), row.clone()),
                None => model.remove(key),
            };
        }
        commit(&mut store, index, &changes);
        if random.below(4) == 0 {
            store.persister().persist().unwrap();
        }
        if random.below(4) == 0 {
            let outcome = store.persister().compact(Effort::Space).unwrap();
            reclaims += usize::from(outcome == Compacted::Reclaimed);
        }
        match random.below(8) {
            0 => views.push((store.view().unwrap(), model.clone())),
            1 | 2 if !views.is_empty() => {
                let (view, expected) = views.swap_remove(random.below(views.len() as u64) as usize);
                assert_eq!(view_rows(&view), expected);
            }
            3 => assert_eq!(rows(&store), model),
            _ => {}
        }
    }
    views.into_iter().for_each(|(view, expected)| assert_eq!(view_rows(&view), expected));
    store.persister().persist().unwrap();
    let (last, more) = compact_fully(&store);
    assert_eq!(last, Compacted::Nothing);
    assert_eq!(rows(&store), model);
    assert!(reclaims + more > 0);
}

const LARGE_ROWS: u64 = 30;

/// Returns a write of an incompressible 100 kB value, whose key lies among the small rows.
fn put_large(number: u64) -> (Bytes, Option<Bytes>) {
    let mut random = SplitMix64::new(number);
    let words: Vec<_> = (0..12_500).map(|_| random.number().to_le_bytes()).collect();
    (bytes(&large_key(number)), Some(words.into_flattened().into()))
}

fn large_key(number: u64) -> String {
    format!("{} large", key(number * 50))
}

/// Opens a state in which less than 1% of the rows take nearly all the space. No commit stalls.
fn open_skewed(path: &Path) -> (LsmEngine, LsmStore) {
    let mut engine = LsmEngine::open(path, LsmConfig::default()).unwrap();
    let mut store = engine.open_group(GROUP_1).unwrap();
    let small = (0..ROWS).map(|number| put(&key(number), "small"));
    write(&mut store, 0, small.chain((0..LARGE_ROWS).map(put_large)));
    store.persister().persist().unwrap();
    compact_fully(&store);
    (engine, store)
}

#[test]
fn few_large_rows_are_reclaimed() {
    for (replacement, restarts) in [(None, false), (None, true), (Some(bytes("shrunk")), false)] {
        let dir = tempfile::tempdir().unwrap();
        let (mut engine, mut store) = open_skewed(dir.path());
        let before = dir_size(dir.path());
        let change = |number| (bytes(&large_key(number)), replacement.clone());
        write(&mut store, 2 * ROWS, (0..LARGE_ROWS).map(change));
        let expected = rows(&store);
        assert!(store.persister().check_space());
        store.persister().persist().unwrap();
        assert!(!store.persister().check_space());
        if restarts {
            drop((store, engine));
            engine = open(dir.path());
            store = engine.open_group(GROUP_1).unwrap();
        }
        compact_fully(&store);
        let after = dir_size(dir.path());
        assert!(after < before / 10, "{before} bytes before, {after} after");
        assert_eq!(rows(&store), expected);
        assert!(engine.counts().reclaims > 0);
    }
}

// Such workloads would otherwise rewrite the state every few seconds.
#[test]
fn churn_at_constant_size_causes_no_extra_writes() {
    let dir = tempfile::tempdir().unwrap();
    let (_engine, mut store) = open_skewed(dir.path());
    write(&mut store, 2 * ROWS, (0..LARGE_ROWS).map(put_large));
    assert!(!store.persister().check_space());
    store.persister().persist().unwrap();
    assert_eq!(compact_fully(&store), (Compacted::Nothing, 0));

    let dir = tempfile::tempdir().unwrap();
    let (_engine, mut store) = open_skewed(dir.path());
    let rotate = |number| [delete(&large_key(number)), put_large(LARGE_ROWS + number)];
    write(&mut store, 2 * ROWS, (0..LARGE_ROWS).flat_map(rotate));
    assert!(!store.persister().check_space());
}

#[test]
fn space_check_finds_deletions_that_a_stall_has_flushed() {
    let dir = tempfile::tempdir().unwrap();
    drop(open_skewed(dir.path()));
    let config = LsmConfig { overlay_bytes: 100, ..LsmConfig::default() };
    let mut engine = LsmEngine::open(dir.path(), config).unwrap();
    let mut store = engine.open_group(GROUP_1).unwrap();
    let deletions: Vec<_> = (0..LARGE_ROWS).map(|number| delete(&large_key(number))).collect();
    commit(&mut store, 2 * ROWS, &deletions);
    assert_eq!(engine.counts().stalls, 1);
    let persister = store.persister();
    assert!(persister.claim_space_check() && !persister.claim_space_check());
    assert!(persister.check_space() && persister.claim_space_check());
}

#[test]
fn space_check_counts_small_rows() {
    let dir = tempfile::tempdir().unwrap();
    let mut engine = open(dir.path());
    let mut store = engine.open_group(GROUP_1).unwrap();
    fill(&mut store);
    for (range, is_due) in [(0..ROWS / 8, false), (ROWS / 8..ROWS / 2, true)] {
        write(&mut store, ROWS + range.start, range.map(|number| delete(&key(number))));
        assert_eq!(store.persister().check_space(), is_due);
    }
}
