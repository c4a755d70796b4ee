//! The read path for a tree's tables.
//!
//! `lsm-tree` holds its version lock while it syncs a new version, and client reads must not wait
//! for that. So each version is published once it is durable, and readers use the latest published
//! one.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError, RwLock};
use std::time::Duration;

use lsm_tree::table::filter::standard_bloom::Builder as Filter;
use lsm_tree::{AbstractTree, AnyTree, InternalValue, SeqNo, Slice, Table, TableId};

use kontiki_types::CollectBTree;
use kontiki_values::StoreError;

use super::lookup_cache::VersionId;
use super::row_index::{AbbreviatedKeys, FirstBlock, IndexedTable, Location, RowIndexes};
use super::run_cursor::{RangeRead, RunCursor};
use super::space_sample::{SpaceSample, TableSample};

/// An immutable version of a tree, which keeps its tables alive. A read returns only rows with
/// sequence numbers below the requested `seqno`.
pub(crate) struct Reader {
    version: VersionId,
    row_indexes: Arc<RowIndexes>,
    /// The sorted runs, newest first.
    runs: Vec<Run>,
    /// The number of runs above the bottom level.
    upper_runs: usize,

    /// The total size of the tables.
    pub(crate) disk_bytes: u64,
    /// The number of level 0 runs.
    pub(crate) unmerged_runs: usize,
    has_huge_rows: AtomicBool,
    space_sample: OnceLock<SpaceSample>,
    table_samples: OnceLock<Vec<TableSample>>,
}

/// A sorted run of non-overlapping tables.
struct Run {
    last_keys: AbbreviatedKeys,
    tables: Vec<Arc<IndexedTable>>,
}

impl Run {
    fn new(tables: Vec<Arc<IndexedTable>>) -> Self {
        let ends = AbbreviatedKeys::new(tables.iter().map(|table| table.last_key()));
        Self { last_keys: ends, tables }
    }

    /// Returns the tables that may contain `key`, usually one.
    fn tables(&self, key: &[u8]) -> &[Arc<IndexedTable>] {
        let candidates = self.last_keys.find(key).unwrap_or_else(|| {
            let index = self.tables.partition_point(|place| place.last_key() < key);
            index..(index + 1).min(self.tables.len())
        });
        &self.tables[candidates]
    }
}

fn all_tables(runs: &[Run]) -> impl Iterator<Item = &Arc<IndexedTable>> {
    runs.iter().flat_map(|run| &run.tables)
}

fn any_huge_block(runs: &[Run]) -> bool {
    all_tables(runs).any(|table| table.has_huge_block())
}

impl Reader {
    /// Captures the tree's current version, reusing the table handles that it shares with
    /// `previous`.
    fn capture(tree: &AnyTree, row_indexes: &Arc<RowIndexes>, previous: Option<&Self>) -> Self {
        let tables = tree.current_version();
        let existing = previous.into_iter().flat_map(|previous| all_tables(&previous.runs));
        let existing: BTreeMap<TableId, &Arc<IndexedTable>> =
            existing.map(|indexed| (indexed.table.id(), indexed)).collect_btree();
        let indexed = |table: &Table| match existing.get(&table.id()) {
            Some(&indexed) => Arc::clone(indexed),
            None => Arc::new(IndexedTable::new(tree.id(), table.clone())),
        };
        let run = |tables: &[Table]| Run::new(tables.iter().map(indexed).collect());
        let levels: Vec<Vec<Run>> = tables
            .iter_levels()
            .map(|level| level.iter().map(|run_tables| run(run_tables)).collect())
            .collect();
        let bottom = levels.last().map_or(0, Vec::len);
        let runs: Vec<Run> = levels.into_iter().flatten().collect();
        Self {
            version: row_indexes.lookups.next_version(),
            row_indexes: Arc::clone(row_indexes),
            upper_runs: runs.len() - bottom,
            has_huge_rows: AtomicBool::new(any_huge_block(&runs)),
            runs,

            disk_bytes: tree.disk_space(),
            unmerged_runs: tree.l0_run_count(),
            space_sample: OnceLock::new(),
            table_samples: OnceLock::new(),
        }
    }

    /// Builds the missing row indexes, as far as memory allows. Calls for one tree must not
    /// overlap.
    pub(crate) fn build_row_indexes(&self) {
        let (upper, bottom) = self.runs.split_at(self.upper_runs);
        self.row_indexes.build_missing(all_tables(upper), all_tables(bottom));
        self.has_huge_rows.store(any_huge_block(&self.runs), Ordering::Relaxed);
    }

    /// Returns whether a table that has had a row index holds a row of several megabytes.
    pub(crate) fn has_huge_rows(&self) -> bool {
        self.has_huge_rows.load(Ordering::Relaxed)
    }

    /// Returns this version's sample, which the first call takes. Returns `None` if a table is
    /// unreadable: that is for reads, compactions and the scrubber to report.
    pub(crate) fn space_sample(&self) -> Option<&SpaceSample> {
        self.space_sample.get().or_else(|| {
            let tables: Vec<&IndexedTable> = all_tables(&self.runs).map(Arc::as_ref).collect();
            let sample = SpaceSample::take(&tables, &self.row_indexes).ok()?;
            Some(self.space_sample.get_or_init(|| sample))
        })
    }

    /// Returns a sample of each table, which the first call takes.
    pub(crate) fn table_samples(&self) -> lsm_tree::Result<&[TableSample]> {
        if let Some(samples) = self.table_samples.get() {
            return Ok(samples);
        }
        let mut samples = Vec::new();
        for (run, Run { tables, .. }) in self.runs.iter().enumerate() {
            for table in tables {
                samples.push(TableSample::take(table, &self.row_indexes, |key, is_tombstone| {
                    self.is_obsolete(run, key, is_tombstone)
                })?);
            }
        }
        Ok(self.table_samples.get_or_init(|| samples))
    }

    /// Returns all tables, each with the number of its run. Run 0 is the newest.
    pub(crate) fn tables(&self) -> impl Iterator<Item = (usize, &Table)> {
        let runs = self.runs.iter().enumerate();
        runs.flat_map(|(number, run)| run.tables.iter().map(move |it| (number, &it.table)))
    }

    /// Returns whether this version would read the same without the entry for `key` in the run
    /// `run`: a newer run has the key, or the entry is a tombstone and no older run has it.
    pub(crate) fn is_obsolete(
        &self,
        run: usize,
        key: &[u8],
        is_tombstone: bool,
    ) -> lsm_tree::Result<bool> {
        let hash = Filter::get_hash(key);
        let has_key = |runs: &[Run]| -> lsm_tree::Result<bool> {
            // Bypass the row indexes, whose eviction and latency statistics are for client reads.
            for table in runs.iter().flat_map(|run| run.tables(key)).map(|it| &it.table) {
                if table.metadata.key_range.contains_key(key)
                    && table.get(key, SeqNo::MAX, hash)?.is_some()
                {
                    return Ok(true);
                }
            }
            Ok(false)
        };
        Ok(has_key(&self.runs[..run])? || (is_tombstone && !has_key(&self.runs[run + 1..])?))
    }

    /// Returns the value for `key`.
    ///
    /// # Errors
    /// Fails if a table is corrupt or unreadable.
    pub(crate) fn get(&self, key: &[u8], seqno: SeqNo) -> lsm_tree::Result<Option<Slice>> {
        let item = self.find(key, seqno)?;
        if item.is_none() {
            // Bloom filters answer most lookups of absent keys. Count those as fast reads, or the few
            // false positives would make the workload look disk-bound.
            self.row_indexes.sampler.record(Duration::ZERO);
        }
        Ok(item.filter(|item| !item.is_tombstone()).map(|item| item.value))
    }

    /// Returns the newest value or tombstone for `key`.
    fn find(&self, key: &[u8], seqno: SeqNo) -> lsm_tree::Result<Option<InternalValue>> {
        let hash = Filter::get_hash(key);
        match self.row_indexes.lookups.take(self.version, key, hash) {
            Some(Location::Absent) => return Ok(None),
            Some(Location::Block(table, block)) => {
                if let Some(table) = table.upgrade()
                    && let Some(item) = table.get_from(&self.row_indexes, block, key, seqno)?
                {
                    return Ok(Some(item));
                }
            }
            None => {}
        }
        for table in self.candidate_tables(key) {
            // Newer tables come first, so the first match wins.
            if let Some(item) = table.get(&self.row_indexes, key, seqno, hash)? {
                return Ok(Some(item));
            }
        }
        Ok(None)
    }

    /// Starts readahead of the first block that may contain `key`. Returns whether there is such a
    /// block, which is always `false` without row indexes.
    pub(crate) fn prefetch(&self, key: Vec<u8>) -> bool {
        let hash = Filter::get_hash(&key);
        let (mut location, mut is_conclusive) = (Location::Absent, true);
        for table in self.candidate_tables(&key) {
            match table.first_block(&key, hash) {
                FirstBlock::Absent => {}
                FirstBlock::Unknown => is_conclusive = false,
                FirstBlock::At(block) => {
                    table.readahead(&self.row_indexes, block);
                    location = Location::Block(Arc::downgrade(table), block);
                    break;
                }
            }
        }
        let has_block = matches!(location, Location::Block(..));
        if !has_block {
            self.row_indexes.sampler.record_prefetch(|| false);
        }
        if is_conclusive {
            self.row_indexes.lookups.insert(self.version, key, hash, location);
        }
        has_block
    }

    /// Returns the tables that may contain `key`, newest first.
    fn candidate_tables<'a>(
        &'a self,
        key: &'a [u8],
    ) -> impl Iterator<Item = &'a Arc<IndexedTable>> {
        self.runs.iter().flat_map(|run| run.tables(key))
    }

    /// Opens a cursor on each run, newest first, at the key `from`. The tree's own iterator would step
    /// over any number of tombstones in one call.
    pub(super) fn cursors<'a>(
        &self,
        from: &[u8],
        read: RangeRead<'a>,
    ) -> Result<Vec<RunCursor<'a>>, StoreError> {
        let (read, mut cursors) = (Rc::new(read), Vec::with_capacity(self.runs.len()));
        for Run { tables, .. } in &self.runs {
            let first = tables.partition_point(|it| it.last_key() < from);
            let end = tables.partition_point(|it| *it.table.metadata.key_range.min() < read.to);
            if first < end {
                cursors.push(RunCursor::new(&read, &tables[first..end], from)?);
            }
        }
        Ok(cursors)
    }

    /// Returns the ids of all tables.
    pub(crate) fn table_ids(&self) -> impl Iterator<Item = TableId> {
        all_tables(&self.runs).map(|table| table.table.id())
    }
}

/// The latest published version of a tree.
pub(crate) struct Published {
    row_indexes: Arc<RowIndexes>,
    reader: RwLock<Arc<Reader>>,
    /// Serializes publishing, so that an older version never replaces a newer one.
    publish_lock: Mutex<()>,
}

impl Published {
    pub(crate) fn new(tree: &AnyTree, row_indexes: Arc<RowIndexes>) -> Self {
        let reader = RwLock::new(Arc::new(Reader::capture(tree, &row_indexes, None)));
        Self { row_indexes, reader, publish_lock: Mutex::new(()) }
    }

    /// Publishes and returns the tree's current version. Blocks while a version is being synced.
    pub(crate) fn publish(&self, tree: &AnyTree) -> Arc<Reader> {
        let _guard = self.publish_lock.lock().unwrap_or_else(PoisonError::into_inner);
        let latest = Arc::new(Reader::capture(tree, &self.row_indexes, Some(&self.reader())));
        let mut reader = self.reader.write().unwrap_or_else(PoisonError::into_inner);
        let previous = std::mem::replace(&mut *reader, Arc::clone(&latest));
        drop(reader);
        // Dropping the old version may delete tables, which takes milliseconds, so do it outside
        // the lock.
        drop(previous);
        latest
    }

    pub(crate) fn reader(&self) -> Arc<Reader> {
        Arc::clone(&self.reader.read().unwrap_or_else(PoisonError::into_inner))
    }
}
