//! The LSM state engine, for data larger than memory: an in-memory overlay on top of fjall's
//! SSTables.
//!
//! The engine uses fjall's tree (the `lsm-tree` crate) without the database layer. The Raft log is
//! the write-ahead log, so there is no second journal to keep consistent (rule "persisted state").
//! The database layer cannot run without its journal: fjall 3.1.13, opened with its journal files
//! deleted, restarts sequence numbers at 0, and older values then shadow newer ones in scans and
//! compactions.
//!
//! A flush writes a sorted run by bulk ingestion, which syncs the tables and then atomically adds
//! them to a synced manifest. The applied position is a row in the same run.
//!
//! Each group has a tree in the directory `g<group>.<number>`, created on its first flush, so a
//! group with few writes has no files. A snapshot is installed into a tree with a higher number.
//! Its applied position is written last, and makes that tree current. At startup, each group keeps
//! its highest-numbered tree with an applied position, and the others are removed.

mod flush;
mod meter;
mod recovery;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak};
use std::time::Instant;

use bytes::Bytes;
use kontiki_types::{CollectBTree, GroupId, LogId};
use kontiki_values::layer::{KeyedRow, Layer, RowHasher};
use kontiki_values::store::{TableLimits, TableUsage};
use kontiki_values::{PageRows, Row, RowVisitor, Store, StoreError, StoreView, WriteSet};
use kontiki_wal::disk::{Disk, RealDisk, RealLock};
use lsm_tree::SeqNo;

use self::recovery::{RecoveredTrees, choose_trees};
use super::budget::Budget;
use super::cache_pool::CachePool;
use super::layout::tree_name;
use super::memtable::deferred_drop;
use super::memtable::overlay::{EngineCounters, EngineCounts, Overlay};
use super::merge::{Merge, Source, source};
use super::sst::reader::Reader;
use super::sst::space_sample::SampledRow;
use super::sst::tables::{OPEN_FILES, ROW_PREFIX, Tables, Tree, Trees};
use super::table_file::TableFile;
use super::write_rate;
use super::{
    Compacted, Effort, Engine, EngineError, GroupStore, Persist, Presence, RestoreOutcome,
    corruption,
};

pub use meter::{EngineMeter, EngineUsage};
pub use recovery::Damage;

/// Maximum row key length: the tree's limit of 65535 minus the prefix, rounded down. Large enough
/// for every row of the longest user key.
const KEY_MAX: usize = 65_500;

/// Memory limits of a [`LsmEngine`].
#[derive(Clone, Copy, Debug)]
pub struct LsmConfig {
    /// Maximum unflushed bytes, across all groups. Above it, a commit stalls and flushes the
    /// largest group. Default 64 MiB.
    pub overlay_bytes: usize,
    /// The total size in bytes of the groups' key tables, which cache rows. Default 64 MiB.
    pub cache_bytes: usize,
    /// Bytes for the block cache and the in-memory row indexes, shared by all groups.
    /// Default 32 MiB.
    pub block_cache_bytes: u64,
}

impl Default for LsmConfig {
    fn default() -> Self {
        Self { overlay_bytes: 64 << 20, cache_bytes: 64 << 20, block_cache_bytes: 32 << 20 }
    }
}

/// The on-disk state engine, with one LSM tree per group in a common directory.
pub struct LsmEngine {
    path: PathBuf,
    config: LsmConfig,
    trees: Arc<Trees>,
    groups: BTreeMap<GroupId, Tree>,
    installing: BTreeMap<GroupId, Tree>,
    /// The highest tree number. Numbers are not reused while the engine is open, so that a late
    /// write to a removed tree cannot reach its successor.
    last_number: u64,
    damaged: BTreeMap<GroupId, Damage>,
    /// States quarantined by earlier startups, and not yet rechecked.
    quarantined: BTreeMap<GroupId, Vec<PathBuf>>,
    budget: Arc<Budget<GroupShared>>,
    cache_pool: Arc<CachePool>,
    counters: Arc<EngineCounters>,
    /// The time until which commits skip flushing, because the disk was full.
    full_until: Arc<Mutex<Option<Instant>>>,
    _lock: RealLock,
}

/// A group's state in a [`LsmEngine`].
pub struct LsmStore {
    shared: Arc<GroupShared>,
}

/// See [`GroupStore::persister`].
#[derive(Clone)]
pub struct LsmPersister {
    shared: Arc<GroupShared>,
}

/// A point-in-time view of a [`LsmStore`].
pub struct LsmView {
    /// The frozen layers, newest first.
    layers: Vec<Arc<Layer>>,
    tree: Tree,
    reader: Option<Arc<Reader>>,
    /// The view's sequence number. It sees only rows with lower ones.
    seqno: SeqNo,
}

pub(super) struct GroupShared {
    group: GroupId,
    pub(super) tree: Tree,
    overlay: Mutex<Overlay>,
    /// Serializes flushes.
    flush_lock: Mutex<()>,
    /// Serializes compactions, which may run concurrently with a flush.
    compaction_lock: Mutex<()>,
    cache_pool: Arc<CachePool>,
    budget: Arc<Budget<GroupShared>>,
    /// The committed bytes that this group has charged to the budget.
    charged_bytes: AtomicUsize,
    /// The state machine's last [`TableUsage`]. Its dirty bytes are charged to the budget too.
    dirty_bytes: AtomicUsize,
    cached_bytes: AtomicUsize,
    /// See [`Overlay::is_fragmented`].
    is_fragmented: AtomicBool,
    /// Whether a snapshot is being installed. Flushes must then omit the applied position.
    installing: AtomicBool,
    /// See [`Persist::claim_space_check`].
    is_space_check_pending: AtomicBool,
    /// Whether a stalled commit has flushed since the last space check. The driver does not know of
    /// such a flush, and so runs no compaction after it.
    has_stall_flushed: AtomicBool,
    counters: Arc<EngineCounters>,
    full_until: Arc<Mutex<Option<Instant>>>,
    /// See [`Store::page_failure`].
    page_failure: OnceLock<StoreError>,
}

/// See [`Store::page_rows`]. The reference is weak, because collections in the overlay hold one and
/// would form a cycle.
struct LsmPages(Weak<GroupShared>);

impl std::fmt::Debug for LsmPages {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("LsmPages")
    }
}

impl PageRows for LsmPages {
    fn get(&self, key: &[u8]) -> Result<Option<Row>, StoreError> {
        let shared = self.0.upgrade().ok_or_else(|| StoreError::new("the state is closed"))?;
        if let Some(row) = shared.overlay().unflushed(key) {
            return Ok(row.to_row());
        }
        let tree = &shared.tree;
        Ok(tree.get(tree.reader().as_deref(), key, SeqNo::MAX)?.map(Row::from))
    }

    fn has_failed(&self, error: StoreError) {
        if let Some(shared) = self.0.upgrade() {
            // Keep only the first error.
            let _ = shared.page_failure.set(error);
        }
    }
}

impl LsmEngine {
    /// Opens or creates the engine in `path`, with only the persisted data. A corrupt state is
    /// quarantined, which leaves its group without a state; see [`LsmEngine::damaged`].
    ///
    /// # Errors
    /// Returns I/O errors and [`EngineError::Locked`]. No state is lost on error.
    pub fn open(path: &Path, config: LsmConfig) -> Result<Self, EngineError> {
        Self::open_with_files(path, config, OPEN_FILES)
    }

    /// Like [`LsmEngine::open`], but keeps at most `open_files` table files open between reads.
    ///
    /// # Errors
    /// See [`LsmEngine::open`].
    pub fn open_with_files(
        path: &Path,
        config: LsmConfig,
        open_files: usize,
    ) -> Result<Self, EngineError> {
        RealDisk.create_dir(path).map_err(io_error("create", path))?;
        let lock_path = path.join("lock");
        let lock = RealDisk.lock(&lock_path).map_err(io_error("lock", &lock_path))?;
        let lock = lock.ok_or_else(|| EngineError::Locked(path.to_path_buf()))?;
        let trees = Arc::new(Trees::new(config.block_cache_bytes, open_files));
        let RecoveredTrees { groups, damaged, quarantined, last_number } =
            choose_trees(path, &trees)?;
        Ok(Self {
            path: path.to_path_buf(),
            config,
            trees,
            groups,
            installing: BTreeMap::new(),
            last_number,
            damaged,
            quarantined,
            budget: Arc::new(Budget::new(config.overlay_bytes)),
            cache_pool: Arc::new(CachePool::new(config.cache_bytes)),
            counters: Arc::default(),
            full_until: Arc::default(),
            _lock: lock,
        })
    }

    /// Deletes the engine's files, so that the next [`LsmEngine::open`] starts empty.
    ///
    /// # Errors
    /// Returns I/O errors.
    pub fn discard(path: &Path) -> Result<(), EngineError> {
        RealDisk.remove_dir(path).map_err(io_error("remove", path))
    }

    /// Returns the engine's directory.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the engine's counters since it was opened.
    pub fn counts(&self) -> EngineCounts {
        self.counters.read()
    }

    /// Returns a handle for reading the engine's metrics.
    pub fn meter(&self) -> EngineMeter {
        EngineMeter {
            config: self.config,
            trees: Arc::clone(&self.trees),
            cache_pool: Arc::clone(&self.cache_pool),
            budget: Arc::clone(&self.budget),
            counters: Arc::clone(&self.counters),
        }
    }

    /// Returns the total size of the tables on disk.
    pub fn disk_bytes(&self) -> u64 {
        self.groups.values().filter_map(Tree::reader).map(|reader| reader.disk_bytes).sum()
    }

    fn open_store(
        &self,
        group: GroupId,
        tree: Tree,
        installing: bool,
    ) -> Result<LsmStore, EngineError> {
        let applied = tree.applied().map_err(|error| match corruption::is_corruption(&error) {
            true => EngineError::Unusable { path: tree.path.clone(), detail: error.to_string() },
            false => engine_error("read", group, &error),
        });
        let applied = applied?.unwrap_or(LogId::ZERO);
        let shared = GroupShared {
            group,
            tree,
            overlay: Mutex::new(Overlay::new(applied)),
            flush_lock: Mutex::new(()),
            compaction_lock: Mutex::new(()),
            cache_pool: Arc::clone(&self.cache_pool),
            budget: Arc::clone(&self.budget),
            charged_bytes: AtomicUsize::new(0),
            dirty_bytes: AtomicUsize::new(0),
            cached_bytes: AtomicUsize::new(0),
            is_fragmented: AtomicBool::new(false),
            installing: AtomicBool::new(installing),
            is_space_check_pending: AtomicBool::new(false),
            has_stall_flushed: AtomicBool::new(false),
            counters: Arc::clone(&self.counters),
            full_until: Arc::clone(&self.full_until),
            page_failure: OnceLock::new(),
        };
        let shared = Arc::new(shared);
        self.budget.register(&shared);
        Ok(LsmStore { shared })
    }

    fn create_tree(&mut self, group: GroupId) -> Tree {
        self.last_number += 1;
        Tree::new(&self.trees, self.path.join(tree_name(group, self.last_number)), self.last_number)
    }

    fn remove_tree(tree: Tree) -> Result<(), EngineError> {
        let path = tree.path.clone();
        tree.remove().map_err(io_error("remove", &path))
    }
}

impl Engine for LsmEngine {
    type Store = LsmStore;

    fn groups(&self) -> Vec<GroupId> {
        self.groups.keys().copied().collect()
    }

    fn table_files(&self) -> Vec<(GroupId, TableFile)> {
        let files = |(group, tree): (&GroupId, &Tree)| {
            let group = *group;
            tree.table_files().into_iter().map(move |file| (group, file))
        };
        self.groups.iter().flat_map(files).collect()
    }

    fn applied(&self) -> BTreeMap<GroupId, LogId> {
        let applied = |(&group, tree): (&GroupId, &Tree)| Some((group, tree.applied().ok()??));
        self.groups.iter().filter_map(applied).collect_btree()
    }

    fn proof_of_damage(&self, group: GroupId) -> Result<Option<String>, EngineError> {
        self.verify_group(group)
    }

    fn put_aside(&mut self, group: GroupId) -> Result<Option<PathBuf>, EngineError> {
        self.quarantine(group)
    }

    fn take_back(
        &mut self,
        group: GroupId,
        fits: impl Fn(LogId) -> bool,
    ) -> Result<RestoreOutcome, EngineError> {
        self.restore_quarantined(group, fits)
    }

    fn forget_aside(&mut self, group: GroupId) -> Result<(), EngineError> {
        self.remove_quarantined(group)
    }

    fn open_group(&mut self, group: GroupId) -> Result<LsmStore, EngineError> {
        let tree = match self.groups.get(&group) {
            Some(tree) => tree.clone(),
            None => {
                let tree = self.create_tree(group);
                self.groups.insert(group, tree.clone());
                tree
            }
        };
        self.open_store(group, tree, false)
    }

    fn drop_group(&mut self, group: GroupId) -> Result<(), EngineError> {
        for tree in [self.installing.remove(&group), self.groups.remove(&group)] {
            tree.map_or(Ok(()), Self::remove_tree)?;
        }
        // A later replica of this group must not inherit a quarantined state.
        self.remove_quarantined(group)
    }

    fn begin_install(&mut self, group: GroupId) -> Result<LsmStore, EngineError> {
        self.installing.remove(&group).map_or(Ok(()), Self::remove_tree)?;
        let tree = self.create_tree(group);
        self.installing.insert(group, tree.clone());
        self.open_store(group, tree, true)
    }

    fn finish_install(&mut self, group: GroupId, store: &LsmStore) -> Result<(), EngineError> {
        store.shared.installing.store(false, Ordering::Release);
        // Write the applied position even if all rows are already flushed.
        if let Err(error) = store.shared.persist(true) {
            // The position may have reached the disk despite the error, and the next startup would
            // then prefer the new tree. Remove it.
            self.installing.remove(&group).map_or(Ok(()), Self::remove_tree)?;
            return Err(error);
        }
        self.installing.remove(&group);
        if let Some(old) = self.groups.insert(group, store.shared.tree.clone()) {
            // The installation has succeeded regardless, and startup removes a leftover tree.
            let _ = Self::remove_tree(old);
        }
        Ok(())
    }
}

impl GroupShared {
    fn overlay(&self) -> MutexGuard<'_, Overlay> {
        self.overlay.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns whether the group should be flushed soon.
    fn is_due(&self) -> bool {
        let bytes = [&self.charged_bytes, &self.dirty_bytes].map(|it| it.load(Ordering::Relaxed));
        self.is_fragmented.load(Ordering::Relaxed) || self.budget.is_due(bytes.iter().sum())
    }

    /// Reports the overlay's unflushed bytes to the budget.
    fn charge_budget(&self, overlay: &Overlay) {
        let bytes = overlay.bytes();
        self.is_fragmented.store(overlay.is_fragmented(), Ordering::Relaxed);
        self.budget.update_usage(self.charged_bytes.swap(bytes, Ordering::Relaxed), bytes);
    }

    /// Returns the number of level 0 runs.
    fn runs(&self) -> usize {
        self.tree.reader().map_or(0, |reader| reader.unmerged_runs)
    }

    /// Runs the compaction step that is due.
    fn compact(&self, effort: Effort) -> Result<Compacted, EngineError> {
        self.compact_with(|tables| self.tree.step(tables, effort))
    }

    /// Runs one compaction step, after any that is in progress on another thread.
    fn compact_with(
        &self,
        step: impl FnOnce(&Tables) -> lsm_tree::Result<Compacted>,
    ) -> Result<Compacted, EngineError> {
        let _guard = self.compaction_lock.lock().unwrap_or_else(PoisonError::into_inner);
        let outcome = match self.tree.with_writer(|| self.tree.compact(step)) {
            Err(_) if self.tree.presence.is_gone() => return Ok(Compacted::Nothing),
            outcome => outcome.map_err(|error| self.compaction_error(&error))?,
        };
        if matches!(outcome, Compacted::Merged | Compacted::Reclaimed) {
            self.counters.compactions.fetch_add(1, Ordering::Relaxed);
            self.record_bytes_written();
        }
        if outcome == Compacted::Reclaimed {
            self.counters.reclaims.fetch_add(1, Ordering::Relaxed);
        }
        Ok(outcome)
    }

    /// See [`Persist::check_space`].
    fn check_space(&self) -> bool {
        // Clear the flag first, so that a commit which this check misses claims another.
        self.is_space_check_pending.store(false, Ordering::SeqCst);
        let has_stall_flushed = self.has_stall_flushed.swap(false, Ordering::Relaxed);
        self.tree.is_worth_reclaiming(|sample| {
            let overlay = self.overlay();
            let is_freed = |row: &&SampledRow| {
                let newer =
                    row.key.strip_prefix(&[ROW_PREFIX]).and_then(|key| overlay.unflushed(key));
                newer.is_some_and(|newer| {
                    row.is_freed_by((!newer.is_tombstone()).then(|| newer.weight()))
                })
            };
            let freed: u64 = sample.live.iter().filter(is_freed).map(|row| row.weight).sum();
            // Count the net gain. A queue or a cache of constant size replaces all its rows, and
            // flushing it early would only add writes.
            match freed.saturating_sub(overlay.live_bytes() as u64) {
                0 if !has_stall_flushed => 0,
                gain => gain + sample.dead_bytes,
            }
        })
    }

    /// Converts a compaction error, which may indicate corrupt input tables.
    fn compaction_error(&self, error: &lsm_tree::Error) -> EngineError {
        let group = self.group;
        match corruption::is_corruption(error) {
            true => {
                let detail =
                    format!("{}: {}", self.tree.path.display(), corruption::describe(error));
                EngineError::Damaged { group, detail }
            }
            false => engine_error("compact", group, error),
        }
    }

    fn record_bytes_written(&self) {
        if let Some(tables) = self.tree.tables.get() {
            self.counters
                .table_bytes_written
                .fetch_add(tables.take_bytes_written(), Ordering::Relaxed);
        }
    }
}

impl Drop for GroupShared {
    fn drop(&mut self) {
        self.budget.update_usage(*self.charged_bytes.get_mut() + *self.dirty_bytes.get_mut(), 0);
        self.cache_pool.update_usage(*self.cached_bytes.get_mut(), 0, 1);
    }
}

fn check_key(key: &[u8]) -> Result<(), StoreError> {
    match key.len() {
        ..=KEY_MAX => Ok(()),
        length => Err(StoreError::new(format!("a key of {length} bytes; at most {KEY_MAX}"))),
    }
}

impl LsmStore {
    /// Passes the rows and tombstones in `from..to` to `collect`.
    fn read_range<T: Default>(
        &self,
        from: &[u8],
        to: &[u8],
        collect: impl FnOnce(Merge<Source<'_>>) -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        if from >= to {
            return Ok(T::default());
        }
        let (mut overlay, tree) = (self.shared.overlay(), &self.shared.tree);
        let mut sources = overlay.sources(from, to);
        sources.push(tree.range(tree.reader().as_deref(), from, to, SeqNo::MAX)?);
        collect(Merge::new(sources)?)
    }

    /// Commits the rows that `insert` adds, and stalls if they exceed the budget.
    fn commit_with(
        &self,
        applied: LogId,
        insert: impl FnOnce(&mut Overlay),
    ) -> Result<(), StoreError> {
        {
            let mut overlay = self.shared.overlay();
            insert(&mut overlay);
            overlay.applied = applied;
            self.shared.charge_budget(&overlay);
        }
        let group_bytes = self.shared.charged_bytes.load(Ordering::Relaxed);
        if self.shared.installing.load(Ordering::Acquire)
            && self.shared.budget.exceeds_install_share(group_bytes)
        {
            // Flush early, so that the installation does not stall the writes of live groups.
            self.shared.flush_installation().map_err(StoreError::new)?;
        }
        if self.shared.budget.is_exceeded() {
            let started = Instant::now();
            self.shared.stall_unless_disk_full().map_err(|error| match error.is_damage() {
                true => StoreError::damage(error),
                false => StoreError::new(error),
            })?;
            let counters = &self.shared.counters;
            counters.stalls.fetch_add(1, Ordering::Relaxed);
            let micros = u64::try_from(started.elapsed().as_micros()).unwrap_or(u64::MAX);
            counters.stall_micros.fetch_add(micros, Ordering::Relaxed);
        }
        Ok(())
    }
}

impl Store for LsmStore {
    type View = LsmView;

    fn get(&self, key: &[u8]) -> Result<Option<Row>, StoreError> {
        let shared = &*self.shared;
        if let Some(row) = shared.overlay().unflushed(key) {
            shared.counters.hits.fetch_add(1, Ordering::Relaxed);
            return Ok(row.to_row());
        }
        shared.counters.misses.fetch_add(1, Ordering::Relaxed);
        Ok(shared.tree.get(shared.tree.reader().as_deref(), key, SeqNo::MAX)?.map(Row::from))
    }

    fn page_rows(&self) -> Option<Arc<dyn PageRows>> {
        Some(Arc::new(LsmPages(Arc::downgrade(&self.shared))))
    }

    fn page_failure(&self) -> Option<StoreError> {
        self.shared.page_failure.get().map(StoreError::again)
    }

    fn prefetch(&self, key: &[u8]) {
        if self.shared.overlay().unflushed(key).is_none() {
            self.shared.tree.prefetch(key);
        }
    }

    fn range(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<(Bytes, Row)>, StoreError> {
        self.read_range(from, to, |rows| rows.collect_live(limit))
    }

    fn scan(
        &self,
        from: &[u8],
        to: &[u8],
        _: usize,
        visit: RowVisitor<'_>,
    ) -> Result<(), StoreError> {
        self.read_range(from, to, |rows| rows.scan(visit))
    }

    fn commit(&mut self, batch: &mut WriteSet, applied: LogId) -> Result<(), StoreError> {
        batch.iter().try_for_each(|(key, _)| check_key(key))?;
        self.commit_with(applied, |overlay| {
            batch.drain(..).for_each(|(key, row)| overlay.insert(KeyedRow::new(&key, row)));
        })
    }

    fn commit_layer(&mut self, layer: Layer, applied: LogId) -> Result<(), StoreError> {
        if layer.longest_key() > KEY_MAX {
            layer.iter().try_for_each(|row| check_key(row.key()))?;
        }
        self.commit_with(applied, |overlay| overlay.insert_layer(layer))
    }

    fn row_hasher(&self) -> RowHasher {
        self.shared.overlay().hasher().clone()
    }

    fn report_usage(&self, usage: TableUsage) -> TableLimits {
        let (shared, TableUsage { dirty_bytes, cached_bytes, hits }) = (&*self.shared, usage);
        let GroupShared { budget, cache_pool, .. } = shared;
        shared.counters.hits.fetch_add(hits, Ordering::Relaxed);
        budget.update_usage(shared.dirty_bytes.swap(dirty_bytes, Ordering::Relaxed), dirty_bytes);
        let cached_before = shared.cached_bytes.swap(cached_bytes, Ordering::Relaxed);
        // While most of the group's bytes are committed, a flush frees enough without the others.
        let is_needed =
            shared.is_due() && dirty_bytes >= shared.charged_bytes.load(Ordering::Relaxed);
        TableLimits {
            may_defer: !is_needed && !budget.is_exceeded(),
            cached_bytes_max: cache_pool.update_usage(
                cached_before,
                cached_bytes,
                budget.group_count(),
            ),
        }
    }

    fn discard(&self, row: KeyedRow) {
        deferred_drop::drop_row(row);
    }

    fn applied(&self) -> LogId {
        self.shared.overlay().applied
    }

    fn view(&self) -> Result<LsmView, StoreError> {
        let mut overlay = self.shared.overlay();
        let mut layers = overlay.freeze();
        layers.reverse();
        // Hold the overlay lock, so that no layer moves into the tables between the two captures.
        let tree = self.shared.tree.clone();
        let reader = tree.reader();
        let seqno = tree.open_view();
        Ok(LsmView { layers, tree, reader, seqno })
    }
}

impl GroupStore for LsmStore {
    type Persister = LsmPersister;

    fn has_huge_rows(&self) -> bool {
        self.shared.tree.reader().is_some_and(|reader| reader.has_huge_rows())
    }

    fn persister(&self) -> LsmPersister {
        LsmPersister { shared: Arc::clone(&self.shared) }
    }
}

impl Persist for LsmPersister {
    fn persist(&self) -> Result<LogId, EngineError> {
        self.shared.persist(false)
    }

    fn is_due(&self) -> bool {
        self.shared.is_due()
    }

    fn write_rate(&self) -> Option<u64> {
        // A full disk stops compactions, and only deletions help.
        let tree =
            Some(&self.shared.tree).filter(|it| !it.trees.is_disk_full.load(Ordering::Relaxed))?;
        write_rate::bytes_per_second(tree.reader()?.unmerged_runs)
    }

    fn claim_space_check(&self) -> bool {
        !self.shared.is_space_check_pending.swap(true, Ordering::SeqCst)
    }

    fn check_space(&self) -> bool {
        self.shared.check_space()
    }

    fn persisted(&self) -> LogId {
        self.shared.overlay().persisted
    }

    fn presence(&self) -> Presence {
        self.shared.tree.presence.clone()
    }

    fn compact(&self, effort: Effort) -> Result<Compacted, EngineError> {
        self.shared.compact(effort)
    }
}

impl StoreView for LsmView {
    fn share(&self) -> Option<Arc<dyn StoreView + Sync>> {
        self.tree.share_view(self.seqno);
        Some(Arc::new(Self {
            layers: self.layers.clone(),
            tree: self.tree.clone(),
            reader: self.reader.clone(),
            seqno: self.seqno,
        }))
    }

    fn get(&self, key: &[u8]) -> Result<Option<Row>, StoreError> {
        if let Some(row) =
            self.layers.iter().find_map(|layer| layer.find(layer.hasher().of_row(key), key))
        {
            return Ok(row.to_row());
        }
        Ok(self.tree.get(self.reader.as_deref(), key, self.seqno)?.map(Row::from))
    }

    fn range(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<(Bytes, Row)>, StoreError> {
        if from >= to {
            return Ok(Vec::new());
        }
        let mut sources: Vec<Source<'_>> =
            self.layers.iter().map(|layer| source(layer.range(from, to))).collect();
        sources.push(self.tree.range(self.reader.as_deref(), from, to, self.seqno)?);
        Merge::new(sources)?.collect_live(limit)
    }
}

impl Drop for LsmView {
    fn drop(&mut self) {
        self.tree.close_view(self.seqno);
    }
}

fn engine_error(action: &'static str, group: GroupId, error: &lsm_tree::Error) -> EngineError {
    let full = corruption::may_succeed_later(error);
    let detail = match error {
        // The caller retries, so omit the operator hint.
        lsm_tree::Error::Io(error) if full => error.to_string(),
        error => corruption::describe(error),
    };
    EngineError::Failed { action, group, detail, full }
}

fn io_error(action: &'static str, path: &Path) -> impl FnOnce(std::io::Error) -> EngineError {
    let path = path.to_path_buf();
    move |source| EngineError::Io { action, path, source }
}
