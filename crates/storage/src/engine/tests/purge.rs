//! Space reclamation on a full disk, over generated trees and deletions.

use std::fs;
use std::path::Path;
use std::sync::LazyLock;

use kontiki_testkit::root::Mount;
use kontiki_types::SplitMix64;
use kontiki_wal::disk::{Disk, RealDisk};
use lsm_tree::AbstractTree;
use lsm_tree::compaction::Leveled;

use super::*;

/// The size of a flush and of a merged table. It stands for the 64 MiB of a node.
const TABLE_BYTES: u64 = 256 << 10;
/// The free space that stands for the released reserve.
const RESERVE_BYTES: u64 = 2 * TABLE_BYTES;

/// Random bytes, from which keys and values are cut.
static NOISE: LazyLock<Bytes> = LazyLock::new(|| {
    let mut random = SplitMix64::new(0);
    let words: Vec<_> = (0..1 << 17).map(|_| random.number().to_le_bytes()).collect();
    words.into_flattened().into()
});

/// An engine, and a model of its rows.
struct Node {
    path: PathBuf,
    engine: FjallEngine,
    stores: Vec<FjallStore>,
    models: Vec<Rows>,
    index: u64,
    random: SplitMix64,
}

/// The distribution of a tree's tables over its levels.
#[derive(Clone, Copy, Debug)]
enum Shape {
    /// Overlapping runs in level 0.
    Unmerged,
    /// One run in the bottom level.
    Merged,
    /// Several levels, with overwritten rows.
    Aged,
}

/// A choice of rows to delete, by their rank in key order and their number.
type Pattern = (&'static str, fn(usize, usize) -> bool);

const PATTERNS: [Pattern; 6] = [
    ("all", |_, _| true),
    ("all but the ends", |at, count| at > 0 && at + 1 < count),
    ("the first half", |at, count| at < count / 2),
    ("the last half", |at, count| at >= count / 2),
    ("every other", |at, _| at % 2 == 0),
    ("stripes", |at, _| at / 37 % 3 > 0),
];

impl Node {
    fn open(path: &Path, models: Vec<Rows>, index: u64, random: SplitMix64) -> Self {
        let mut engine = FjallEngine::open(path, FjallConfig::default()).unwrap();
        assert!(engine.damaged().is_empty());
        let groups = (1..).take(models.len());
        let stores = groups.map(|group| engine.open_group(GroupId(group)).unwrap()).collect();
        Self { path: path.to_owned(), engine, stores, models, index, random }
    }

    fn new(path: &Path, groups: usize, seed: u64) -> Self {
        Self::open(path, vec![Rows::new(); groups], 0, SplitMix64::new(seed))
    }

    fn restart(self) -> Self {
        let Self { path, engine, stores, models, index, random } = self;
        let is_scarce = engine.meter().is_space_scarce();
        drop((stores, engine));
        let node = Self::open(&path, models, index, random);
        node.engine.meter().set_space_scarce(is_scarce);
        node
    }

    /// Commits and flushes `changes`.
    fn write(&mut self, group: usize, changes: &[(Bytes, Option<Bytes>)]) {
        for (key, value) in changes {
            match value {
                Some(value) => self.models[group].insert(key.clone(), value.clone()),
                None => self.models[group].remove(key),
            };
        }
        self.index += 1;
        commit(&mut self.stores[group], self.index, changes);
        self.stores[group].persister().persist().unwrap();
    }

    /// Returns `length` incompressible bytes.
    fn noise(&mut self, length: usize) -> Bytes {
        let from = self.random.below((NOISE.len() - length) as u64) as usize;
        NOISE.slice(from..from + length)
    }

    /// Writes `tables` tables of new rows to each group. The sizes are those of a key and a value.
    fn fill(&mut self, shape: Shape, tables: u64, (key_bytes, value_bytes): (usize, usize)) {
        let rows_per_table = TABLE_BYTES as usize / (key_bytes + value_bytes);
        for table in 1..=tables {
            for group in 0..self.stores.len() {
                let mut keys: Vec<_> = (0..rows_per_table).map(|_| self.noise(key_bytes)).collect();
                if matches!(shape, Shape::Aged) {
                    let old = self.models[group].keys().step_by(table as usize * 8);
                    keys.iter_mut().zip(old).for_each(|(key, old)| *key = old.clone());
                }
                let changes: Vec<_> =
                    keys.into_iter().map(|key| (key, Some(self.noise(value_bytes)))).collect();
                self.write(group, &changes);
            }
            match shape {
                Shape::Merged if table == tables => self.merge_level_0(),
                Shape::Aged if table == tables / 2 || table == tables * 3 / 4 => {
                    self.merge_level_0();
                }
                _ => {}
            }
        }
    }

    /// Merges level 0 into a new level, with tables of the test's size.
    fn merge_level_0(&self) {
        for group in self.engine.meter().budget.live_groups() {
            let tables = group.tree.tables().unwrap();
            // The bottom level is over the limit that this implies, and so gets no new tables.
            let leveled =
                Leveled::default().with_l0_threshold(1).with_table_target_size(TABLE_BYTES);
            tables.tree.compact(Arc::new(leveled), u64::MAX).unwrap();
            tables.publish();
        }
    }

    /// Deletes rows in key order, as the garbage collector does, with a flush per `batch` rows.
    fn delete(&mut self, group: usize, pattern: Pattern, batch: usize) {
        let count = self.models[group].len();
        let keys = self.models[group].keys().enumerate().filter(|(at, _)| pattern.1(*at, count));
        let deletions: Vec<_> = keys.map(|(_, key)| (key.clone(), None)).collect();
        deletions.chunks(batch).for_each(|chunk| self.write(group, chunk));
    }

    /// Runs a compaction step in each group. Returns whether any did something.
    fn step(&self) -> bool {
        let step = |store: &FjallStore| store.persister().compact(Effort::Space).unwrap();
        self.stores.iter().map(step).filter(|outcome| *outcome != Compacted::Nothing).count() > 0
    }

    /// Compacts until nothing is due, with a restart after the step `restart_at`.
    fn reclaim(mut self, restart_at: u64) -> Self {
        for step in 0..1000 {
            if !self.step() {
                return self;
            }
            if step == restart_at {
                self = self.restart();
            }
        }
        panic!("compaction does not terminate");
    }

    fn live_bytes(&self) -> u64 {
        self.models.iter().flatten().map(|(key, value)| (key.len() + value.len()) as u64).sum()
    }

    fn assert_matches_model(&self) {
        for (store, model) in self.stores.iter().zip(&self.models) {
            assert!(rows(store) == *model, "a scan differs from the model");
            for (key, value) in model.iter().step_by(7) {
                assert!(unwrap_value(store.get(key)).as_ref() == Some(value), "a read differs");
            }
        }
    }
}

/// A small file system. Another file takes all but a chosen amount of it.
struct BoundedDisk {
    mount: Mount,
    _dir: tempfile::TempDir,
}

impl BoundedDisk {
    fn new(mib: u64) -> Option<Self> {
        let dir = tempfile::tempdir().unwrap();
        Some(Self { mount: Mount::tmpfs(&dir.path().join("disk"), mib)?, _dir: dir })
    }

    fn state(&self) -> PathBuf {
        self.mount.path().join("state")
    }

    fn free(&self) -> u64 {
        RealDisk.free_space(self.mount.path()).unwrap()
    }

    fn leave_free(&self, bytes: u64) {
        let other = self.mount.path().join("other");
        fs::write(&other, []).unwrap();
        fs::write(&other, vec![1; (self.free() - bytes) as usize]).unwrap();
    }
}

/// Deletes by `pattern` on a disk with only the reserve left, and checks what that frees.
fn check_reclaims(seed: u64, shape: Shape, pattern: Pattern) {
    let Some(disk) = BoundedDisk::new(40) else { return };
    let mut random = SplitMix64::new(seed);
    let groups = 1 + random.below(2) as usize;
    let value_bytes = [3000, 8000, 60_000][random.below(3) as usize];
    // A disk that is not yet full has as little room for a merge.
    let is_scarce = random.below(4) > 0;
    println!("seed {seed}: {shape:?}, {}, {groups} groups, {value_bytes}, {is_scarce}", pattern.0);
    let mut node = Node::new(&disk.state(), groups, seed);
    node.fill(shape, 24, (16, value_bytes));
    disk.leave_free(RESERVE_BYTES);
    node.engine.meter().set_space_scarce(is_scarce);
    let before = node.live_bytes();
    (0..groups).for_each(|group| node.delete(group, pattern, usize::MAX));
    let deleted = before - node.live_bytes();
    // Stop where the node would accept writes again: merges may then resume, and may not fit.
    let restart_at = random.below(3);
    for step in 0.. {
        if disk.free() >= RESERVE_BYTES + deleted * if is_scarce { 3 } else { 1 } / 4 {
            break;
        }
        assert!(node.step() && step < 1000, "{} free, {deleted} deleted", disk.free());
        if step == restart_at {
            node = node.restart();
        }
    }
    node.assert_matches_model();
    node.restart().assert_matches_model();
}

#[test]
#[ignore = "slow"]
fn deletions_free_a_full_disk() {
    let mut seeds = 0..;
    for shape in [Shape::Unmerged, Shape::Merged, Shape::Aged] {
        for (pattern, seed) in PATTERNS.into_iter().zip(&mut seeds) {
            check_reclaims(seed, shape, pattern);
        }
    }
}

// No compaction thread runs here, so the flushes must make their own room, in any group.
#[test]
#[ignore = "slow"]
fn tombstones_do_not_exhaust_the_reserve() {
    let Some(disk) = BoundedDisk::new(40) else { return };
    let mut node = Node::new(&disk.state(), 2, 1);
    node.fill(Shape::Merged, 32, (1000, 3000));
    disk.leave_free(3 * RESERVE_BYTES);
    node.engine.meter().set_space_scarce(true);
    // The tombstones are larger than the free space.
    (0..2).for_each(|group| node.delete(group, PATTERNS[5], 100));
    node.assert_matches_model();
}

#[test]
#[ignore = "slow"]
fn thinly_spread_deletions_are_reclaimed_before_their_tombstones_fill_the_disk() {
    let Some(disk) = BoundedDisk::new(96) else { return };
    let mut node = Node::new(&disk.state(), 1, 1);
    node.fill(Shape::Merged, 80, (1000, 8));
    disk.leave_free(7 * RESERVE_BYTES);
    node.engine.meter().set_space_scarce(true);
    node.delete(0, ("few", |at, _| at % 18 == 0), usize::MAX);
    let node = node.reclaim(u64::MAX);
    assert!(disk.free() > 7 * RESERVE_BYTES, "{} free", disk.free());
    node.assert_matches_model();
}

// The node releases its reserve on this error.
#[test]
#[ignore = "slow"]
fn purge_without_room_fails_as_full_and_leaves_no_file() {
    let Some(disk) = BoundedDisk::new(10) else { return };
    let mut node = Node::new(&disk.state(), 1, 1);
    node.fill(Shape::Merged, 16, (16, 3000));
    node.delete(0, PATTERNS[4], usize::MAX);
    node.engine.meter().set_space_scarce(true);
    // Each further page lets the step fail at a later write, until it succeeds.
    for free in (0..RESERVE_BYTES).step_by(4096) {
        disk.leave_free(free);
        let Err(error) = node.stores[0].persister().compact(Effort::Space) else { break };
        assert!(error.is_full(), "{error}");
        assert!(disk.free() + (16 << 10) >= free, "{} of {free} bytes are left", disk.free());
    }
    assert_eq!(node.engine.counts().reclaims, 1);
    node.assert_matches_model();
    disk.leave_free(RESERVE_BYTES);
    let node = node.reclaim(0);
    assert!(disk.free() > node.live_bytes() * 3 / 4, "{} free", disk.free());
    node.assert_matches_model();
}

// Above all, a purged tombstone must not uncover a row.
#[test]
fn purges_match_model() {
    for seed in 0..2 {
        let dir = tempfile::tempdir().unwrap();
        let mut node = Node::new(dir.path(), 1, seed);
        node.fill(Shape::Aged, 8, (16, 8000));
        let keys: Vec<Bytes> = node.models[0].keys().cloned().collect();
        let (mut view, mut purges) = (None, 0);
        for _ in 0..24 {
            let (from, step) = (node.random.below(100) as usize, 1 + node.random.below(2) as usize);
            let is_deletion = node.random.below(2) == 0;
            let change = |key: &Bytes| (key.clone(), (!is_deletion).then(|| node.noise(8000)));
            let changes: Vec<_> = keys[from..from + 120].iter().step_by(step).map(change).collect();
            node.write(0, &changes);
            // A view makes a merge keep several versions of a key in one table.
            if let Some((view, expected)) = view.take_if(|_| node.random.below(2) == 0) {
                assert!(view_rows(&view) == expected, "seed {seed}: a view has changed");
            } else if view.is_none() && node.random.below(4) == 0 {
                view = Some((node.stores[0].view().unwrap(), node.models[0].clone()));
            }
            let is_scarce = node.random.below(4) > 0;
            node.engine.meter().set_space_scarce(is_scarce);
            let outcome = node.stores[0].persister().compact(Effort::Reads).unwrap();
            purges += usize::from(is_scarce && outcome == Compacted::Reclaimed);
            if view.is_none() && node.random.below(6) == 0 {
                node = node.restart();
            }
            node.assert_matches_model();
        }
        assert!(purges > 0, "seed {seed}");
        assert_eq!(node.engine.proof_of_damage(GROUP_1).unwrap(), None);
    }
}

#[test]
fn flushes_during_purges_are_kept() {
    let dir = tempfile::tempdir().unwrap();
    let mut node = Node::new(dir.path(), 1, 1);
    node.engine.meter().set_space_scarce(true);
    let persister = node.stores[0].persister();
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            for round in 0..20 {
                let value = node.noise(400_000);
                node.write(0, &[put(&format!("kept {round}"), "1"), (bytes("large"), Some(value))]);
            }
        });
        while !writer.is_finished() {
            persister.compact(Effort::Space).unwrap();
            std::thread::yield_now();
        }
    });
    drop(persister);
    let node = node.reclaim(u64::MAX);
    assert!(node.engine.disk_bytes() < 2 << 20);
    // Only the current manifest remains.
    let tree = fs::read_dir(dir.path().join("g1.1")).unwrap();
    assert_eq!(tree.count(), ["current", "tables", "manifest"].len());
    node.restart().assert_matches_model();
}
