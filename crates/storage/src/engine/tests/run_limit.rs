//! The limit on sorted runs, in the modes in which no regular compaction runs.

use std::fs;
use std::path::Path;

use kontiki_testkit::form::scaled;

use super::node::{BoundedDisk, Node, Shape};
use super::*;
use crate::engine::manifest::RUNS_MAX;
use crate::engine::sst::run_limit::MERGE_FROM_RUNS;
use crate::engine::sst::tables::{APPLIED_KEY, ROW_PREFIX, encode_applied};
use crate::engine::write_rate::SLOWDOWN_RUNS;

fn runs(engine: &LsmEngine) -> usize {
    engine.meter().usage().runs as usize
}

/// Returns the names and the sizes of the files under `path`.
fn files(path: &Path) -> BTreeMap<PathBuf, u64> {
    let entries = fs::read_dir(path).unwrap().map(|entry| entry.unwrap().path());
    let list = |path: PathBuf| match path.is_dir() {
        true => files(&path),
        false => [(path.clone(), path.metadata().unwrap().len())].into(),
    };
    entries.flat_map(list).collect()
}

/// Returns a few changes to a small set of keys, so that runs cover each other's rows.
fn random_changes(node: &mut Node) -> Vec<(Bytes, Option<Bytes>)> {
    let mut change = |_| {
        let key = bytes(&format!("key {:03}", node.random.below(200)));
        (key, (node.random.below(3) > 0).then(|| node.noise(20)))
    };
    (0..4).map(&mut change).collect::<BTreeMap<_, _>>().into_iter().collect()
}

#[test]
fn flushes_on_a_full_disk_keep_the_runs_bounded() {
    let dir = tempfile::tempdir().unwrap();
    let mut node = Node::new(dir.path(), 1, 1);
    node.fill(Shape::Aged, 8, 16, 8000);
    node.engine.meter().set_space_scarce(true);
    let mut view = None;
    for flush in 1..=scaled(1000, 300) {
        let changes = random_changes(&mut node);
        node.write(0, &changes);
        node.step();
        assert!(runs(&node.engine) <= MERGE_FROM_RUNS, "after {flush} flushes");
        match flush % 100 {
            10 => view = Some((node.stores[0].view().unwrap(), node.models[0].clone())),
            70 => assert!(view.take().is_some_and(|(view, rows)| view_rows(&view) == rows)),
            80 => assert!(files(dir.path()).len() < 2 * MERGE_FROM_RUNS),
            90 => node = node.restart(),
            _ => continue,
        }
        node.assert_matches_model();
    }
}

#[test]
#[ignore = "slow"]
fn flush_at_the_limit_fails_if_no_runs_can_be_merged() {
    let Some(disk) = BoundedDisk::new(8) else { return };
    let mut node = Node::new(&disk.state(), 1, 1);
    node.engine.meter().set_space_scarce(true);
    for _ in 0..RUNS_MAX {
        // That is enough for a flush, but within the margin that a merge leaves.
        disk.leave_free(40 << 10);
        let changes = random_changes(&mut node);
        node.write(0, &changes);
    }
    assert_eq!(runs(&node.engine), RUNS_MAX);
    commit(&mut node.stores[0], node.index + 1, &[put("last", "1")]);
    assert!(node.stores[0].persister().persist().unwrap_err().is_full());
    let mut node = node.restart();
    node.assert_matches_model();
    disk.leave_free(1 << 20);
    node.write(0, &[put("last", "1")]);
    assert!(runs(&node.engine) < RUNS_MAX);
    node.restart().assert_matches_model();
}

// As with deadlines, each row has a second one in an index, so all flushes overlap.
#[test]
fn installation_merges_its_runs() {
    let dir = tempfile::tempdir().unwrap();
    let config = LsmConfig { overlay_bytes: 8 << 10, ..LsmConfig::default() };
    let mut engine = LsmEngine::open(dir.path(), config).unwrap();
    let mut expected = Rows::new();
    for is_finished in [false, true] {
        let mut store = engine.begin_install(GROUP_1).unwrap();
        let flushes = engine.counts().persists + if is_finished { scaled(1000, 300) } else { 40 };
        for number in 0.. {
            let changes = [
                put(&format!("deadline {:05}", number * 7919 % 10_007), "key"),
                put(&format!("key {number:05}"), &"v".repeat(1100)),
            ];
            commit(&mut store, 1, &changes);
            expected.extend(changes.map(|(key, value)| (key, value.unwrap())));
            assert!(runs(&engine) < SLOWDOWN_RUNS);
            if engine.counts().persists >= flushes {
                break;
            }
        }
        if is_finished {
            engine.finish_install(GROUP_1, &store).unwrap();
            assert_eq!(store.persister().write_rate(), None);
        }
        drop((store, engine));
        engine = LsmEngine::open(dir.path(), config).unwrap();
        assert_eq!(engine.groups().len(), usize::from(is_finished));
    }
    assert!(rows(&engine.open_group(GROUP_1).unwrap()) == expected);
}

/// Adds runs without regard to the limit, as releases up to 0.6.0 did.
fn overflow(node: &mut Node, runs: usize) {
    let group = node.engine.meter().budget.live_groups().remove(0);
    let tree = &group.tree.tables().unwrap().tree;
    while lsm_tree::AbstractTree::l0_run_count(tree) < runs {
        node.index += 1;
        let mut ingestion = tree.ingestion().unwrap();
        ingestion.write(APPLIED_KEY, encode_applied(log_id(node.index))).unwrap();
        for (key, value) in random_changes(node) {
            let row_key = [&[ROW_PREFIX], &key[..]].concat();
            match value {
                Some(value) => {
                    ingestion.write(row_key, &value[..]).unwrap();
                    node.models[0].insert(key, value);
                }
                None => {
                    ingestion.write_tombstone(row_key).unwrap();
                    node.models[0].remove(&key);
                }
            }
        }
        ingestion.finish().unwrap();
    }
}

#[test]
fn startup_repairs_a_manifest_with_too_many_runs() {
    let (dir, scratch) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let mut node = Node::new(dir.path(), 1, 1);
    node.fill(Shape::Aged, 8, 16, 8000);
    for count in [RUNS_MAX, RUNS_MAX + 1, 270, 530] {
        overflow(&mut node, count);
        let before = files(dir.path());
        let states = verify_states(dir.path(), scratch.path()).unwrap();
        assert!(states[0].damage.is_empty() && states[0].unread.is_empty(), "{states:?}");
        assert_eq!(states[0].applied, Some(log_id(node.index)));
        assert!(files(dir.path()) == before, "verification has changed the state");

        node = node.restart();
        assert_eq!(node.stores[0].applied(), log_id(node.index));
        node.assert_matches_model();
        let changes = random_changes(&mut node);
        node.write(0, &changes);
        node = node.restart();
        node.assert_matches_model();
    }
    node.engine.meter().set_space_scarce(false);
    let node = node.reclaim(u64::MAX);
    assert!(runs(&node.engine) < SLOWDOWN_RUNS);
    node.assert_matches_model();
}

// Each further page lets the repair fail at a later write, until it succeeds.
#[test]
#[ignore = "slow"]
fn repair_resumes_after_running_out_of_space() {
    let Some(disk) = BoundedDisk::new(32) else { return };
    let mut node = Node::new(&disk.state(), 1, 1);
    node.fill(Shape::Merged, 2, 16, 8000);
    overflow(&mut node, 600);
    let Node { path, models, index, random, stores, engine } = node;
    drop((stores, engine));
    let opens = |free: &u64| {
        disk.leave_free(*free);
        let opened = LsmEngine::open(&path, LsmConfig::default());
        opened.inspect_err(|error| assert!(error.to_string().contains("disk is full"))).is_ok()
    };
    let needed = (0..256 << 10).step_by(4096).find(opens);
    assert!(needed.is_some_and(|bytes| bytes > 0), "{needed:?}");
    Node::open(&path, models, index, random).assert_matches_model();
}
