//! An engine with a model of its rows, and a disk that it can fill.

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
pub(super) const RESERVE_BYTES: u64 = 2 * TABLE_BYTES;

/// Random bytes, from which keys and values are cut.
static NOISE: LazyLock<Bytes> = LazyLock::new(|| {
    let mut random = SplitMix64::new(0);
    let words: Vec<_> = (0..1 << 17).map(|_| random.number().to_le_bytes()).collect();
    words.into_flattened().into()
});

/// An engine, and a model of its rows.
pub(super) struct Node {
    pub(super) path: PathBuf,
    pub(super) engine: LsmEngine,
    pub(super) stores: Vec<LsmStore>,
    pub(super) models: Vec<Rows>,
    pub(super) index: u64,
    pub(super) random: SplitMix64,
}

/// The distribution of a tree's tables over its levels.
#[derive(Clone, Copy, Debug)]
pub(super) enum Shape {
    /// Overlapping runs in level 0.
    Unmerged,
    /// One run in the bottom level.
    Merged,
    /// Several levels, with overwritten rows.
    Aged,
}

/// A choice of rows to delete, by their rank in key order and their number.
pub(super) type Pattern = (&'static str, fn(usize, usize) -> bool);

pub(super) const PATTERNS: [Pattern; 6] = [
    ("all", |_, _| true),
    ("all but the ends", |at, count| at > 0 && at + 1 < count),
    ("the first half", |at, count| at < count / 2),
    ("the last half", |at, count| at >= count / 2),
    ("every other", |at, _| at % 2 == 0),
    ("stripes", |at, _| at / 37 % 3 > 0),
];

impl Node {
    pub(super) fn open(path: &Path, models: Vec<Rows>, index: u64, random: SplitMix64) -> Self {
        let mut engine = LsmEngine::open(path, LsmConfig::default()).unwrap();
        assert!(engine.damaged().is_empty());
        let groups = (1..).take(models.len());
        let stores = groups.map(|group| engine.open_group(GroupId(group)).unwrap()).collect();
        Self { path: path.to_owned(), engine, stores, models, index, random }
    }

    pub(super) fn new(path: &Path, groups: usize, seed: u64) -> Self {
        Self::open(path, vec![Rows::new(); groups], 0, SplitMix64::new(seed))
    }

    pub(super) fn restart(self) -> Self {
        let Self { path, engine, stores, models, index, random } = self;
        let is_scarce = engine.meter().is_space_scarce();
        drop((stores, engine));
        let node = Self::open(&path, models, index, random);
        node.engine.meter().set_space_scarce(is_scarce);
        node
    }

    /// Commits and flushes `changes`.
    pub(super) fn write(&mut self, group: usize, changes: &[(Bytes, Option<Bytes>)]) {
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
    pub(super) fn noise(&mut self, length: usize) -> Bytes {
        let from = self.random.below((NOISE.len() - length) as u64) as usize;
        NOISE.slice(from..from + length)
    }

    /// Writes `tables` tables of new rows to each group. The sizes are those of a key and a value.
    pub(super) fn fill(&mut self, shape: Shape, tables: u64, key_bytes: usize, value_bytes: usize) {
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
    pub(super) fn merge_level_0(&self) {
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
    pub(super) fn delete(&mut self, group: usize, pattern: Pattern, batch: usize) {
        let count = self.models[group].len();
        let keys = self.models[group].keys().enumerate().filter(|(at, _)| pattern.1(*at, count));
        let deletions: Vec<_> = keys.map(|(_, key)| (key.clone(), None)).collect();
        deletions.chunks(batch).for_each(|chunk| self.write(group, chunk));
    }

    /// Runs a compaction step in each group. Returns whether any did something.
    pub(super) fn step(&self) -> bool {
        let step = |store: &LsmStore| store.persister().compact(Effort::Space).unwrap();
        self.stores.iter().map(step).filter(|outcome| *outcome != Compacted::Nothing).count() > 0
    }

    /// Compacts until nothing is due, with a restart after the step `restart_at`.
    pub(super) fn reclaim(mut self, restart_at: u64) -> Self {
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

    pub(super) fn live_bytes(&self) -> u64 {
        self.models.iter().flatten().map(|(key, value)| (key.len() + value.len()) as u64).sum()
    }

    pub(super) fn assert_matches_model(&self) {
        for (store, model) in self.stores.iter().zip(&self.models) {
            assert!(rows(store) == *model, "a scan differs from the model");
            for (key, value) in model.iter().step_by(7) {
                assert!(unwrap_value(store.get(key)).as_ref() == Some(value), "a read differs");
            }
        }
    }
}

/// A small file system. Another file takes all but a chosen amount of it.
pub(super) struct BoundedDisk {
    mount: Mount,
    _dir: tempfile::TempDir,
}

impl BoundedDisk {
    pub(super) fn new(mib: u64) -> Option<Self> {
        let dir = tempfile::tempdir().unwrap();
        Some(Self { mount: Mount::tmpfs(&dir.path().join("disk"), mib)?, _dir: dir })
    }

    pub(super) fn state(&self) -> PathBuf {
        self.mount.path().join("state")
    }

    pub(super) fn free(&self) -> u64 {
        RealDisk.free_space(self.mount.path()).unwrap()
    }

    pub(super) fn leave_free(&self, bytes: u64) {
        let other = self.mount.path().join("other");
        fs::write(&other, []).unwrap();
        fs::write(&other, vec![1; (self.free() - bytes) as usize]).unwrap();
    }
}
