//! A group's LSM tree and its open views.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use bytes::Bytes;
use kontiki_types::{CollectBTree, Index, LogId, Term};
use kontiki_values::{RowRef, StoreError};
use kontiki_wal::disk::{Disk, RealDisk};
use lsm_tree::config::{BlockSizePolicy, PartitioningPolicy, PinningPolicy};
use lsm_tree::{
    AbstractTree, AnyTree, Cache as BlockCache, Config, DescriptorTable, SeqNo,
    SequenceNumberCounter, Table, TableId,
};

use super::orphans::TableWriters;
use super::paced_io::remove_tree;
use super::reader::{Published, Reader};
use super::row_index::RowIndexes;
use super::run_cursor::{RangeRead, RunCursor};
use super::space_sample::TableSample;
use crate::engine::Presence;
use crate::engine::corruption::{describe, is_corruption, with_retries};
use crate::engine::io_pause::{IoPause, PauseFilterFactory};
use crate::engine::layout::{BLOCK_BYTES, REMOVED_SUFFIX, table_path};
use crate::engine::merge::{Cursor, Merge, Source};
use crate::engine::table_file::TableFile;

/// The key of the applied position.
pub(crate) const APPLIED_KEY: &[u8] = b"a";
/// The key prefix of all other rows.
pub(crate) const ROW_PREFIX: u8 = b'k';
/// The default limit on open table files, across all trees.
pub(crate) const OPEN_FILES: usize = 256;

/// The resources shared by all trees of an engine.
pub(crate) struct Trees {
    pub(crate) cache: Arc<BlockCache>,
    pub(crate) pause: Arc<IoPause>,
    pub(crate) row_indexes: Arc<RowIndexes>,
    /// Whether the disk is full. Compactions then run only to reclaim space.
    pub(crate) is_disk_full: AtomicBool,
    /// The point reads of tables, plus the rows and tombstones that range reads have visited.
    pub(crate) rows_read: AtomicU64,
    descriptors: Arc<DescriptorTable>,
}

/// A group's tree, and the open views that compaction must preserve.
#[derive(Clone)]
pub(crate) struct Tree {
    pub(crate) trees: Arc<Trees>,
    /// Empty until the first flush.
    pub(crate) tables: Arc<OnceLock<Tables>>,
    pub(crate) path: PathBuf,
    pub(crate) number: u64,
    /// The sequence numbers of open views, with reference counts.
    views: Arc<Mutex<BTreeMap<SeqNo, usize>>>,
    /// Whether the tree was removed, which handles may outlive. Locked while the tree is created on
    /// disk.
    pub(crate) presence: Presence,
}

/// The on-disk part of a tree.
pub(crate) struct Tables {
    pub(crate) tree: AnyTree,
    /// The version for readers, which never waits for a sync.
    pub(crate) published: Published,
    writers: TableWriters,
    visible: SequenceNumberCounter,
    /// The tables already counted in the bytes-written metric.
    counted: Mutex<BTreeSet<TableId>>,
    /// The tables that are yet to be [purged](super::purge), the next one last.
    pub(super) purge_queue: Mutex<Vec<TableSample>>,
    /// Whether the last merge failed for lack of space. The free space does not show a quota.
    pub(super) has_merge_failed: AtomicBool,
}

/// A tree's first sequence number. Not 0, which as an instant selects the oldest retained version.
const FIRST_SEQNO: SeqNo = 1;

impl Trees {
    /// Creates the shared resources. At most `open_files` tables stay open.
    ///
    /// The row indexes may use three quarters of `block_cache_bytes`. Point reads bypass the block
    /// cache through them, and the block cache keeps the blocks of deleted tables, so it gets only
    /// the rest.
    pub(crate) fn new(block_cache_bytes: u64, open_files: usize) -> Self {
        let descriptors = Arc::new(DescriptorTable::new(open_files));
        let quarter = block_cache_bytes / 4;
        Self {
            cache: Arc::new(BlockCache::with_capacity_bytes(quarter)),
            row_indexes: Arc::new(RowIndexes::new(
                block_cache_bytes - quarter,
                Arc::clone(&descriptors),
            )),
            descriptors,
            is_disk_full: AtomicBool::new(false),
            rows_read: AtomicU64::new(0),
            pause: Arc::new(IoPause::new()),
        }
    }

    fn open(&self, path: &Path) -> Result<Tables, lsm_tree::Error> {
        let (next, visible) =
            (SequenceNumberCounter::new(FIRST_SEQNO), SequenceNumberCounter::new(FIRST_SEQNO));
        let tree = Config::new(path, next.clone(), visible.clone())
            .use_cache(Arc::clone(&self.cache))
            .use_descriptor_table(Some(Arc::clone(&self.descriptors)))
            .data_block_size_policy(BlockSizePolicy::all(BLOCK_BYTES))
            // Partition the index and filter blocks, and leave them unpinned. They then share the
            // block cache, which bounds memory for any number of rows.
            .index_block_partitioning_policy(PartitioningPolicy::all(true))
            .filter_block_partitioning_policy(PartitioningPolicy::all(true))
            .index_block_pinning_policy(PinningPolicy::all(false))
            .filter_block_pinning_policy(PinningPolicy::all(false))
            .with_compaction_filter_factory(Some(Arc::new(PauseFilterFactory(Arc::clone(
                &self.pause,
            )))))
            .open()?;
        // Higher sequence numbers win, so continue after the highest one in the tables.
        let after = tree.get_highest_persisted_seqno().map_or(FIRST_SEQNO, |highest| highest + 1);
        next.fetch_max(after);
        visible.fetch_max(after);
        let tables = tree.current_version();
        let counted = tables.iter_tables().map(|table| table.metadata.id).collect_btree();
        let published = Published::new(&tree, Arc::clone(&self.row_indexes));
        Ok(Tables {
            tree,
            published,
            writers: TableWriters::default(),
            visible,
            counted: Mutex::new(counted),
            purge_queue: Mutex::default(),
            has_merge_failed: AtomicBool::new(false),
        })
    }
}

impl Tables {
    /// Makes the tree's current version visible to readers.
    pub(crate) fn publish(&self) {
        self.writers.mark_published(self.published.publish(&self.tree).table_ids());
    }

    /// Returns the size of the tables created since the last call.
    pub(crate) fn take_bytes_written(&self) -> u64 {
        let version = self.tree.current_version();
        let mut counted = self.counted.lock().unwrap_or_else(PoisonError::into_inner);
        let mut present = BTreeSet::new();
        let mut bytes = 0;
        for table in version.iter_tables() {
            if !counted.contains(&table.metadata.id) {
                bytes += table.metadata.file_size;
            }
            present.insert(table.metadata.id);
        }
        *counted = present;
        bytes
    }
}

impl Tree {
    pub(crate) fn new(trees: &Arc<Trees>, path: PathBuf, number: u64) -> Self {
        let (tables, views) = (Arc::default(), Arc::default());
        let presence = Presence::default();
        Self { trees: Arc::clone(trees), tables, path, number, views, presence }
    }

    /// Returns the tables, if the tree exists on disk.
    pub(crate) fn tables(&self) -> Option<&Tables> {
        self.tables.get()
    }

    /// Returns the free space on the tree's disk, or `u64::MAX` if it is unknown.
    pub(crate) fn free_bytes(&self) -> u64 {
        // The tree's own directory may not exist yet.
        let engine = self.path.parent().unwrap_or(&self.path);
        RealDisk.free_space(engine).unwrap_or(u64::MAX)
    }

    /// Returns the current table files.
    pub(crate) fn table_files(&self) -> Vec<TableFile> {
        let Some(tables) = self.tables() else { return Vec::new() };
        let version = tables.tree.current_version();
        let file = |table: &Table| TableFile {
            path: table_path(&self.path, table.id()),
            checksum: table.checksum().into_u128(),
        };
        version.iter_tables().map(file).collect()
    }

    /// Returns the tables, durably creating the tree if necessary. Calls must not overlap.
    ///
    /// # Errors
    /// Returns I/O errors, and `NotFound` if the tree was removed.
    pub(crate) fn ensure_created(&self) -> Result<&Tables, lsm_tree::Error> {
        if let Some(tables) = self.tables.get() {
            return Ok(tables);
        }
        let is_gone = self.presence.lock();
        if *is_gone {
            return Err(std::io::Error::from(std::io::ErrorKind::NotFound).into());
        }
        let tables = self.trees.open(&self.path)?;
        // Always sync the parent, since an earlier attempt may have created the directory and then
        // failed.
        if let Some(parent) = self.path.parent() {
            RealDisk.sync_dir(parent)?;
        }
        Ok(self.tables.get_or_init(|| tables))
    }

    /// Opens an existing tree, whose manifest `lsm-tree` can read.
    pub(super) fn open(&self) -> Result<(), lsm_tree::Error> {
        let tables = self.trees.open(&self.path)?;
        self.tables.get_or_init(|| tables);
        Ok(())
    }

    /// Runs `work`, which writes tables. If it fails, its tables are removed.
    pub(crate) fn with_writer<T, E: From<lsm_tree::Error>>(
        &self,
        work: impl FnOnce() -> Result<T, E>,
    ) -> Result<T, E> {
        let Some(tables) = self.tables.get() else { return work() };
        tables.writers.begin(&tables.tree, &self.path).map_err(|error| E::from(error.into()))?;
        let result = work();
        tables.writers.end(&tables.tree, &self.path, result.is_err());
        result
    }

    /// Returns the latest published version, if the tree exists on disk.
    pub(crate) fn reader(&self) -> Option<Arc<Reader>> {
        self.tables.get().map(|tables| tables.published.reader())
    }

    /// Returns the sequence number below which rows are visible.
    pub(crate) fn visible(&self) -> SeqNo {
        self.tables.get().map_or(FIRST_SEQNO, |tables| tables.visible.get())
    }

    fn views(&self) -> MutexGuard<'_, BTreeMap<SeqNo, usize>> {
        self.views.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Pins and returns the current sequence number, which stays readable until the view is closed.
    pub(crate) fn open_view(&self) -> SeqNo {
        let mut views = self.views();
        let seqno = self.visible();
        *views.entry(seqno).or_default() += 1;
        seqno
    }

    /// Adds a reference to an open view.
    pub(crate) fn share_view(&self, seqno: SeqNo) {
        *self.views().entry(seqno).or_default() += 1;
    }

    pub(crate) fn close_view(&self, seqno: SeqNo) {
        let mut views = self.views();
        if let Some(count) = views.get_mut(&seqno) {
            *count -= 1;
            if *count == 0 {
                views.remove(&seqno);
            }
        }
    }

    /// Returns the lowest sequence number of any open or future view.
    pub(crate) fn oldest_view(&self) -> SeqNo {
        let views = self.views();
        views.keys().next().copied().unwrap_or_else(|| self.visible())
    }

    /// Reads a row from a version of the tables.
    pub(crate) fn get(
        &self,
        reader: Option<&Reader>,
        key: &[u8],
        seqno: SeqNo,
    ) -> Result<Option<Bytes>, StoreError> {
        let Some(reader) = reader else { return Ok(None) };
        self.trees.rows_read.fetch_add(1, Ordering::Relaxed);
        let key = row_key(key);
        let row =
            with_retries(|| reader.get(&key, seqno)).map_err(|error| self.read_error(&error))?;
        Ok(row.map(|row| Bytes::copy_from_slice(&row)))
    }

    /// Starts readahead of the block that may contain `key`. Returns whether there is such a block.
    pub(crate) fn prefetch(&self, key: &[u8]) -> bool {
        self.reader().is_some_and(|reader| reader.prefetch(row_key(key)))
    }

    /// Reads the rows and tombstones in `from..to` from a version of the tables.
    pub(crate) fn range(
        &self,
        reader: Option<&Reader>,
        from: &[u8],
        to: &[u8],
        seqno: SeqNo,
    ) -> Result<Source<'_>, StoreError> {
        let read = RangeRead {
            row_indexes: &self.trees.row_indexes,
            to: row_key(to).into(),
            seqno,
            describe: Box::new(|error| self.read_error(error)),
        };
        let runs = reader.map_or(Ok(Vec::new()), |reader| reader.cursors(&row_key(from), read))?;
        let rows = Merge::new(runs)?;
        let count = u64::from(rows.key().is_some());
        Ok(Box::new(Counted { rows, count, total: &self.trees.rows_read }))
    }

    /// Converts a read error into a `StoreError`.
    fn read_error(&self, error: &lsm_tree::Error) -> StoreError {
        let text = format!("{}: {}", self.path.display(), describe(error));
        if is_corruption(error) { StoreError::damage(text) } else { StoreError::new(text) }
    }

    /// Returns the persisted applied position, or `None` if it was never written.
    pub(crate) fn applied(&self) -> Result<Option<LogId>, lsm_tree::Error> {
        let Some(tables) = self.tables.get() else { return Ok(None) };
        let value = with_retries(|| tables.tree.get(APPLIED_KEY, SeqNo::MAX))?;
        value.map(|value| decode_applied(&value)).transpose()
    }

    /// Marks the tree as no longer its group's current state.
    pub(crate) fn mark_gone(&self) {
        self.presence.mark_gone();
    }

    /// Atomically removes the tree's directory. Its space may be reclaimed in the background.
    pub(crate) fn remove(self) -> std::io::Result<()> {
        self.presence.mark_gone();
        let Self { trees, tables, path, .. } = self;
        if tables.get().is_none() {
            return Ok(());
        }
        drop(tables);
        let mut tombstone_path = path.clone().into_os_string();
        tombstone_path.push(REMOVED_SUFFIX);
        fs::rename(&path, &tombstone_path)?;
        if let Some(parent) = path.parent() {
            RealDisk.sync_dir(parent)?;
        }
        remove_tree(tombstone_path.into(), Arc::clone(&trees.pause))
    }
}

/// The merged runs of a range read, which adds its rows to a total.
struct Counted<'a> {
    rows: Merge<RunCursor<'a>>,
    count: u64,
    total: &'a AtomicU64,
}

impl Cursor for Counted<'_> {
    fn key(&self) -> Option<&[u8]> {
        self.rows.key()
    }

    fn row(&self) -> RowRef<'_> {
        self.rows.row()
    }

    fn advance(&mut self) -> Result<(), StoreError> {
        self.rows.advance()?;
        self.count += u64::from(self.key().is_some());
        Ok(())
    }
}

impl Drop for Counted<'_> {
    fn drop(&mut self) {
        self.total.fetch_add(self.count, Ordering::Relaxed);
    }
}

fn row_key(key: &[u8]) -> Vec<u8> {
    let mut prefixed = Vec::with_capacity(key.len() + 1);
    prefixed.push(ROW_PREFIX);
    prefixed.extend_from_slice(key);
    prefixed
}

pub(crate) fn encode_applied(applied: LogId) -> [u8; 16] {
    let mut value = [0; 16];
    value[..8].copy_from_slice(&applied.term.get().to_le_bytes());
    value[8..].copy_from_slice(&applied.index.get().to_le_bytes());
    value
}

fn decode_applied(value: &[u8]) -> Result<LogId, lsm_tree::Error> {
    let damaged = |_| lsm_tree::Error::InvalidHeader("applied position");
    let value: [u8; 16] = value.try_into().map_err(damaged)?;
    let (mut term, mut index) = ([0; 8], [0; 8]);
    term.copy_from_slice(&value[..8]);
    index.copy_from_slice(&value[8..]);
    Ok(LogId::new(Term(u64::from_le_bytes(term)), Index(u64::from_le_bytes(index))))
}
