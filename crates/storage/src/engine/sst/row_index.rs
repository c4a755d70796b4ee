//! In-memory row indexes for point lookups.
//!
//! A table's own index and Bloom filter are partitioned into small blocks that are reached through
//! other blocks, and with millions of rows they dominate the cost of a lookup. A row index holds
//! the same data in flat arrays, so a lookup touches little memory and reads one data block. It
//! takes about 2% of the table's size on disk.
//!
//! Row indexes share a memory budget with CLOCK eviction. If the budget is taken up by tables that
//! are being read, the remaining tables use their own index.

use std::fs::File;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock, RwLockReadGuard, Weak};
use std::time::Instant;

use kontiki_platform::file::{readahead, would_block};
use lsm_tree::table::block::decoder::ParsedItem;
use lsm_tree::table::block::{Block, BlockType};
use lsm_tree::table::filter::block::FilterBlock;
use lsm_tree::table::{BlockHandle, BlockOffset, DataBlock, IndexBlock};
use lsm_tree::{
    CompressionType, DescriptorTable, GlobalTableId, InternalValue, SeqNo, Slice, Table,
};

use super::BlockEntry;
use super::large_blocks::{LARGE_BLOCK_BYTES, LargeBlock, LargeBlocks};
use super::latency_sampler::LatencySampler;
use super::lookup_cache::LookupCache;

/// Maximum number of keys with the same abbreviation. Above it, a lookup falls back to comparing
/// full keys.
const TIES_MAX: usize = 4;
/// The bottom level leaves one in this many bytes of the budget to the upper levels, since every
/// read probes all levels.
const UPPER_LEVELS_DIVISOR: u64 = 8;

/// A table and its row index, if it has one.
pub(crate) struct IndexedTable {
    pub(crate) table: Table,
    id: GlobalTableId,
    row_index: RwLock<Option<RowIndex>>,
    /// The CLOCK reference bit: whether the table was read since the hand last passed.
    referenced: AtomicBool,
    /// Set when the row index is first built, and kept when it is evicted.
    has_huge_block: AtomicBool,
}

/// The result of a row index lookup.
enum BlockLookup {
    Absent,
    /// The row may be in this range of blocks.
    Candidates(Range<usize>),
    /// The abbreviated keys are ambiguous.
    Ambiguous,
}

/// The result of a lookup in one version of a tree.
pub(super) enum Location {
    /// No table contains the key.
    Absent,
    /// The first block that may contain the key. The reference is weak, so that an unused entry does
    /// not keep an obsolete table on disk.
    Block(Weak<IndexedTable>, BlockHandle),
}

/// The start of a table's search for a key.
pub(super) enum FirstBlock {
    /// The table does not contain the key.
    Absent,
    /// The first block that may contain the key.
    At(BlockHandle),
    /// Only the table's own index can tell.
    Unknown,
}

/// The block that a range read needs next.
#[derive(Clone, Copy)]
pub(super) enum BlockPosition<'a> {
    /// The first one that may have this key or a later one.
    Key(&'a [u8]),
    Number(usize),
}

/// The result of [`IndexedTable::scan_block`].
pub(super) enum ScannedBlock {
    /// A block with its number.
    Block(usize, DataBlock),
    /// The table has no such block.
    End,
    /// The read must continue with [`IndexedTable::range`].
    Unindexed,
}

struct RowIndex {
    blocks: Blocks,
    large_blocks: LargeBlocks,
    /// The last key of each filter partition.
    filter_last_keys: AbbreviatedKeys,
    filters: Box<[FilterBlock]>,
    _reservation: Reservation,
}

/// The data blocks in key order, which is also their order in the file.
struct Blocks {
    last_keys: AbbreviatedKeys,
    /// Each block's start offset, followed by the end of the last block.
    bounds: Box<[u32]>,
}

/// Sorted keys, abbreviated to a common prefix and the next 16 bytes of each.
pub(crate) struct AbbreviatedKeys {
    /// The keys' common prefix.
    prefix: Box<[u8]>,
    /// Each key's first 16 bytes after the prefix.
    abbreviations: Box<[u128]>,
}

/// The memory budget and eviction state for row indexes, shared by all trees.
pub(crate) struct RowIndexes {
    limit: u64,
    used_bytes: Arc<AtomicU64>,
    descriptors: Arc<DescriptorTable>,
    clock: Mutex<Clock>,
    /// The latency sampler for row reads.
    pub(crate) sampler: LatencySampler,
    /// The lookups of prefetched rows.
    pub(super) lookups: LookupCache<Location>,
}

#[derive(Default)]
struct Clock {
    tables: Vec<Weak<IndexedTable>>,
    hand: usize,
}

/// A row index's share of the budget, released on drop.
struct Reservation {
    used_bytes: Arc<AtomicU64>,
    bytes: u64,
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.used_bytes.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

impl IndexedTable {
    /// Wraps a table of the tree with id `tree`.
    pub(crate) fn new(tree: u64, table: Table) -> Self {
        let id = (tree, table.id()).into();
        let (row_index, referenced, has_huge_block) = Default::default();
        Self { table, id, row_index, referenced, has_huge_block }
    }

    /// Returns whether the table is known to have a row of several megabytes.
    pub(super) fn has_huge_block(&self) -> bool {
        self.has_huge_block.load(Ordering::Relaxed)
    }

    /// Returns the newest value or tombstone for `key` with a sequence number below `seqno`.
    /// `hash` is the key's Bloom filter hash.
    ///
    /// # Errors
    /// Fails if the table is corrupt or unreadable.
    pub(crate) fn get(
        &self,
        row_indexes: &RowIndexes,
        key: &[u8],
        seqno: SeqNo,
        hash: u64,
    ) -> lsm_tree::Result<Option<InternalValue>> {
        let row_index = self.use_row_index();
        let Some(row_index) = &*row_index else { return self.table.get(key, seqno, hash) };
        let blocks = match row_index.lookup(key, hash)? {
            BlockLookup::Absent => return Ok(None),
            BlockLookup::Candidates(blocks) => blocks,
            BlockLookup::Ambiguous => return self.table.get(key, seqno, hash),
        };
        if let Some(block) = row_index.large_blocks.around(key) {
            let is_visible =
                |row: &&InternalValue| row.key.user_key == key && row.key.seqno < seqno;
            return Ok(self.small_rows(row_indexes, block)?.iter().find(is_visible).cloned());
        }
        for block in row_index.blocks.handles(blocks) {
            if let Some(item) = self.get_from(row_indexes, block, key, seqno)? {
                return Ok(Some(item));
            }
        }
        Ok(None)
    }

    /// Like [`IndexedTable::get`], but searches only `block`.
    pub(super) fn get_from(
        &self,
        row_indexes: &RowIndexes,
        block: BlockHandle,
        key: &[u8],
        seqno: SeqNo,
    ) -> lsm_tree::Result<Option<InternalValue>> {
        let file = self.file(&row_indexes.descriptors)?;
        let compression = self.table.metadata.data_block_compression;
        let start = Instant::now();
        let block = DataBlock::new(read_block(&file, block, BlockType::Data, compression)?);
        row_indexes.sampler.record(start.elapsed());
        Ok(block.point_read(key, seqno.saturating_sub(self.table.global_seqno())))
    }

    /// Loads a block for a range read, through the block cache.
    pub(super) fn scan_block(
        &self,
        row_indexes: &RowIndexes,
        position: BlockPosition<'_>,
    ) -> lsm_tree::Result<ScannedBlock> {
        let row_index = self.row_index.read().unwrap_or_else(PoisonError::into_inner);
        let Some(RowIndex { blocks, .. }) = &*row_index else { return Ok(ScannedBlock::Unindexed) };
        let numbers = match position {
            BlockPosition::Key(key) => blocks.last_keys.find(key),
            BlockPosition::Number(number) => Some(number..number + 1),
        };
        let Some(numbers) = numbers else { return Ok(ScannedBlock::Unindexed) };
        let number = numbers.start;
        let Some(handle) = blocks.handles(numbers).next() else { return Ok(ScannedBlock::End) };
        drop(row_index);
        if handle.size() >= LARGE_BLOCK_BYTES {
            return Ok(ScannedBlock::Unindexed);
        }
        let cache = &self.table.cache;
        let block = match cache.get_block(self.id, handle.offset()) {
            Some(block) => block,
            None => {
                let file = self.file(&row_indexes.descriptors)?;
                let compression = self.table.metadata.data_block_compression;
                let block = read_block(&file, handle, BlockType::Data, compression)?;
                cache.insert_block(self.id, handle.offset(), block.clone());
                block
            }
        };
        Ok(ScannedBlock::Block(number, DataBlock::new(block)))
    }

    /// Returns all versions of the keys in `keys`: by key, and then newest first.
    pub(super) fn range(
        &self,
        row_indexes: &RowIndexes,
        keys: Range<Slice>,
    ) -> impl Iterator<Item = lsm_tree::Result<InternalValue>> + use<> {
        let row_index = self.row_index.read().unwrap_or_else(PoisonError::into_inner);
        let block = row_index.as_ref().and_then(|index| index.large_blocks.around(&keys.start));
        let block = block.filter(|block| block.covers(&keys.end));
        // If the block is unreadable, the table's iterator reports that.
        let cached = block.and_then(|block| self.small_rows(row_indexes, block).ok()).map(|rows| {
            rows.iter().filter(|row| keys.contains(&row.key.user_key)).cloned().collect::<Vec<_>>()
        });
        let stored = cached.is_none().then(|| self.table.range(keys));
        cached.into_iter().flatten().map(Ok).chain(stored.into_iter().flatten())
    }

    fn small_rows<'a>(
        &self,
        row_indexes: &RowIndexes,
        block: &'a LargeBlock,
    ) -> lsm_tree::Result<&'a [InternalValue]> {
        block.small_rows(self.table.global_seqno(), |handle| {
            let file = self.file(&row_indexes.descriptors)?;
            let compression = self.table.metadata.data_block_compression;
            read_block(&file, handle, BlockType::Data, compression).map(DataBlock::new)
        })
    }

    /// Returns the block that [`IndexedTable::get`] would read first, without any I/O.
    pub(super) fn first_block(&self, key: &[u8], hash: u64) -> FirstBlock {
        let row_index = self.use_row_index();
        let Some(row_index) = &*row_index else { return FirstBlock::Unknown };
        match row_index.lookup(key, hash) {
            Ok(BlockLookup::Absent) => FirstBlock::Absent,
            Ok(_) if row_index.large_blocks.around(key).is_some() => FirstBlock::Unknown,
            Ok(BlockLookup::Candidates(blocks)) => {
                row_index.blocks.handles(blocks).next().map_or(FirstBlock::Absent, FirstBlock::At)
            }
            Ok(BlockLookup::Ambiguous) | Err(_) => FirstBlock::Unknown,
        }
    }

    /// Starts asynchronous readahead of a block into the page cache.
    pub(super) fn readahead(&self, row_indexes: &RowIndexes, block: BlockHandle) {
        if let Ok(file) = self.file(&row_indexes.descriptors) {
            readahead(&file, *block.offset(), block.size().into());
            // Probe second, or a miss could start the kernel's own, larger readahead.
            row_indexes.sampler.record_prefetch(|| would_block(&file, *block.offset()));
        }
    }

    /// Returns the row index, and sets the reference bit.
    fn use_row_index(&self) -> RwLockReadGuard<'_, Option<RowIndex>> {
        // Write only on a change, to avoid cache line contention between readers.
        if !self.referenced.load(Ordering::Relaxed) {
            self.referenced.store(true, Ordering::Relaxed);
        }
        self.row_index.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the first data block for which `is_before` is false, by a binary search of the table's
    /// own index.
    pub(crate) fn find_block(
        &self,
        row_indexes: &RowIndexes,
        is_before: impl Fn(&BlockEntry) -> bool,
    ) -> lsm_tree::Result<Option<BlockEntry>> {
        let file = self.file(&row_indexes.descriptors)?;
        let first_of = |blocks: Vec<BlockEntry>| blocks.into_iter().find(|block| !is_before(block));
        let top = self.read_index(&file, self.table.regions.tli)?;
        if self.table.regions.index.is_none() {
            return Ok(first_of(top));
        }
        let (mut partitions, mut found) = (&top[..], None);
        while !partitions.is_empty() {
            let middle = partitions.len() / 2;
            match first_of(self.read_index(&file, partitions[middle].1)?) {
                None => partitions = &partitions[middle + 1..],
                block => (partitions, found) = (&partitions[..middle], block),
            }
        }
        Ok(found)
    }

    fn read_index(&self, file: &File, handle: BlockHandle) -> lsm_tree::Result<Vec<BlockEntry>> {
        let compression = self.table.metadata.index_block_compression;
        let block = IndexBlock::new(read_block(file, handle, BlockType::Index, compression)?);
        let entries = block.iter().map(|item| item.materialize(block.as_slice()));
        Ok(entries.map(|entry| (entry.end_key().to_vec(), entry.into_inner())).collect())
    }

    fn file(&self, descriptors: &DescriptorTable) -> lsm_tree::Result<Arc<File>> {
        if let Some(file) = descriptors.access_for_table(&self.id) {
            return Ok(file);
        }
        let file = Arc::new(File::open(&*self.table.path)?);
        descriptors.insert_for_table(self.id, Arc::clone(&file));
        Ok(file)
    }

    /// Returns the table's last key.
    pub(crate) fn last_key(&self) -> &[u8] {
        self.table.metadata.key_range.max()
    }

    fn has_row_index(&self) -> bool {
        self.row_index.read().unwrap_or_else(PoisonError::into_inner).is_some()
    }

    /// Estimates the size of this table's row index.
    fn row_index_bytes(&self) -> u64 {
        let block = size_of::<u128>() + size_of::<u32>();
        let blocks = self.table.metadata.data_block_count * block as u64;
        // Filters have some overhead in memory.
        let filters = u64::from(self.table.filter_size());
        blocks + filters + filters / 16
    }
}

impl RowIndex {
    fn build(
        indexed: &IndexedTable,
        descriptors: &DescriptorTable,
        reservation: Reservation,
    ) -> lsm_tree::Result<Self> {
        let (table, file) = (&indexed.table, indexed.file(descriptors)?);
        let index = |handle| indexed.read_index(&file, handle);
        let mut blocks = index(table.regions.tli)?;
        if table.regions.index.is_some() {
            let parts: lsm_tree::Result<Vec<_>> =
                blocks.into_iter().map(|(_, handle)| index(handle)).collect();
            blocks = parts?.into_iter().flatten().collect();
        }
        let filters = match (table.regions.filter_tli, table.regions.filter) {
            (Some(handle), _) => index(handle)?,
            (None, Some(handle)) => vec![(table.metadata.key_range.max().to_vec(), handle)],
            (None, None) => Vec::new(),
        };
        let filter = |(_, handle): &BlockEntry| {
            read_block(&file, *handle, BlockType::Filter, CompressionType::None)
                .map(FilterBlock::new)
        };
        let filter_blocks: lsm_tree::Result<_> = filters.iter().map(filter).collect();
        Ok(Self {
            blocks: Blocks::new(&blocks)?,
            large_blocks: LargeBlocks::new(&blocks),
            filter_last_keys: ends(&filters),
            filters: filter_blocks?,
            _reservation: reservation,
        })
    }

    fn lookup(&self, key: &[u8], hash: u64) -> lsm_tree::Result<BlockLookup> {
        let Some(filters) = self.filter_last_keys.find(key) else {
            return Ok(BlockLookup::Ambiguous);
        };
        let mut may_contain = self.filters.is_empty();
        for filter in &self.filters[filters] {
            may_contain = may_contain || filter.maybe_contains_hash(hash)?;
        }
        Ok(match may_contain {
            true => self
                .blocks
                .last_keys
                .find(key)
                .map_or(BlockLookup::Ambiguous, BlockLookup::Candidates),
            false => BlockLookup::Absent,
        })
    }
}

fn ends(entries: &[BlockEntry]) -> AbbreviatedKeys {
    AbbreviatedKeys::new(entries.iter().map(|(key, _)| &key[..]))
}

impl Blocks {
    fn new(entries: &[BlockEntry]) -> lsm_tree::Result<Self> {
        let first = entries.first().map_or(0, |(_, handle)| *handle.offset());
        let end_offset = |(_, handle): &BlockEntry| *handle.offset() + u64::from(handle.size());
        let bounds =
            std::iter::once(first).chain(entries.iter().map(end_offset)).map(u32::try_from);
        let bounds: Box<[u32]> = bounds.collect::<Result<_, _>>().map_err(std::io::Error::other)?;
        let mut starts = entries.iter().zip(&bounds);
        if !starts.all(|((_, handle), &start)| *handle.offset() == start.into()) {
            return Err(std::io::Error::other("data blocks are not contiguous").into());
        }
        Ok(Self { last_keys: ends(entries), bounds })
    }

    fn handles(&self, blocks: Range<usize>) -> impl Iterator<Item = BlockHandle> {
        let bounds = self.bounds[blocks.start..].windows(2).take(blocks.len());
        bounds.map(|pair| BlockHandle::new(BlockOffset(pair[0].into()), pair[1] - pair[0]))
    }
}

impl AbbreviatedKeys {
    pub(crate) fn new<'a>(keys: impl DoubleEndedIterator<Item = &'a [u8]> + Clone) -> Self {
        let (first, last) = (keys.clone().next(), keys.clone().next_back());
        let (first, last) = (first.unwrap_or_default(), last.unwrap_or_default());
        let length = first.iter().zip(last).take_while(|(a, b)| a == b).count();
        let marks = keys.map(|key| abbreviate(&key[length..])).collect();
        Self { prefix: first[..length].into(), abbreviations: marks }
    }

    /// Returns the candidate positions of the first key at or after `key`. There are several if
    /// abbreviations tie, and `None` if too many do.
    pub(crate) fn find(&self, key: &[u8]) -> Option<Range<usize>> {
        let length = self.prefix.len().min(key.len());
        let (start, mark) = match key[..length].cmp(&self.prefix) {
            std::cmp::Ordering::Less => (0, 0),
            std::cmp::Ordering::Greater => return Some(0..0),
            std::cmp::Ordering::Equal => {
                let mark = abbreviate(&key[length..]);
                (self.abbreviations.partition_point(|other| *other < mark), mark)
            }
        };
        let following = self.abbreviations[start..].iter().take(TIES_MAX + 1);
        let ties = following.take_while(|other| **other == mark).count();
        (ties <= TIES_MAX).then(|| start..(start + ties + 1).min(self.abbreviations.len()))
    }
}

/// Abbreviates a key to its first 16 bytes, preserving order.
fn abbreviate(key: &[u8]) -> u128 {
    let mut bytes = [0; size_of::<u128>()];
    let length = key.len().min(bytes.len());
    bytes[..length].copy_from_slice(&key[..length]);
    u128::from_be_bytes(bytes)
}

fn read_block(
    file: &File,
    handle: BlockHandle,
    kind: BlockType,
    compression: CompressionType,
) -> lsm_tree::Result<Block> {
    let block = Block::from_file(file, handle, compression)?;
    if block.header.block_type != kind {
        return Err(lsm_tree::Error::InvalidTag(("BlockType", block.header.block_type.into())));
    }
    Ok(block)
}

impl RowIndexes {
    /// Creates a budget of `limit` bytes for all row indexes.
    pub(crate) fn new(limit: u64, descriptors: Arc<DescriptorTable>) -> Self {
        let (used, clock, sampler) = (Arc::default(), Mutex::default(), LatencySampler::default());
        Self { limit, used_bytes: used, descriptors, clock, sampler, lookups: LookupCache::new() }
    }

    /// Returns the total size of the row indexes.
    pub(crate) fn bytes(&self) -> u64 {
        self.used_bytes.load(Ordering::Relaxed)
    }

    /// Builds the missing row indexes of a tree's tables, as far as the budget allows.
    pub(crate) fn build_missing<'a>(
        &self,
        upper: impl Iterator<Item = &'a Arc<IndexedTable>>,
        bottom: impl Iterator<Item = &'a Arc<IndexedTable>>,
    ) {
        self.build_within(upper, self.limit);
        self.build_within(bottom, self.limit - self.limit / UPPER_LEVELS_DIVISOR);
    }

    fn build_within<'a>(&self, tables: impl Iterator<Item = &'a Arc<IndexedTable>>, limit: u64) {
        for indexed in tables.filter(|indexed| !indexed.has_row_index()) {
            let Some(reservation) = self.reserve(indexed.row_index_bytes(), limit) else { return };
            // Skip a table that is unreadable, which a later read reports, or that has 4 GiB or
            // more.
            let Ok(row_index) = RowIndex::build(indexed, &self.descriptors, reservation) else {
                continue;
            };
            indexed
                .has_huge_block
                .store(row_index.large_blocks.has_huge_block(), Ordering::Relaxed);
            *indexed.row_index.write().unwrap_or_else(PoisonError::into_inner) = Some(row_index);
            self.clock().tables.push(Arc::downgrade(indexed));
        }
    }

    fn clock(&self) -> MutexGuard<'_, Clock> {
        self.clock.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Reserves `bytes` of the budget, evicting unused row indexes if necessary.
    fn reserve(&self, bytes: u64, limit: u64) -> Option<Reservation> {
        let mut clock = self.clock();
        let mut steps_left = clock.tables.len();
        while self.bytes() + bytes > limit {
            steps_left = steps_left.checked_sub(1)?;
            clock.step();
        }
        self.used_bytes.fetch_add(bytes, Ordering::Relaxed);
        Some(Reservation { used_bytes: Arc::clone(&self.used_bytes), bytes })
    }
}

#[cfg(test)]
impl RowIndexes {
    /// Returns the number of row indexes.
    pub(crate) fn count(&self) -> usize {
        let clock = self.clock();
        clock
            .tables
            .iter()
            .filter_map(Weak::upgrade)
            .filter(|indexed| indexed.has_row_index())
            .count()
    }
}

impl Clock {
    /// Advances the hand by one table, and evicts its row index unless it was used.
    fn step(&mut self) {
        if self.hand >= self.tables.len() {
            self.hand = 0;
        }
        let Some(indexed) = self.tables.get(self.hand) else { return };
        if let Some(indexed) = indexed.upgrade() {
            // Lookups in this table set the reference bit.
            let is_referenced = indexed.referenced.swap(false, Ordering::Relaxed);
            match indexed.row_index.try_write() {
                Ok(mut row_index) if !is_referenced => *row_index = None,
                _ => {
                    self.hand += 1;
                    return;
                }
            }
        }
        self.tables.swap_remove(self.hand);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn marks(keys: &[Vec<u8>]) -> AbbreviatedKeys {
        AbbreviatedKeys::new(keys.iter().map(|key| &key[..]))
    }

    #[test]
    fn candidates_contain_lower_bound() {
        let mut random = kontiki_types::SplitMix64::new(1);
        let mut unambiguous = 0;
        for round in 0..2000 {
            let mut key = || -> Vec<u8> {
                let length = random.number() % 24;
                let prefix = vec![b'p'; round % 20];
                let rest = (0..length).map(|_| [0, 1, 255][random.number() as usize % 3]);
                prefix.into_iter().chain(rest).collect()
            };
            let mut keys: Vec<_> = (0..=round / 50).map(|_| key()).collect();
            keys.sort();
            let marks = marks(&keys);
            for _ in 0..50 {
                let mut target = key();
                if target.len().is_multiple_of(5) {
                    target.truncate(round % 7);
                }
                let Some(candidates) = marks.find(&target) else { continue };
                unambiguous += 1;
                let expected = keys.partition_point(|key| *key < target);
                let exists = expected < keys.len();
                assert!(
                    !exists || candidates.contains(&expected),
                    "{target:?}: {candidates:?}, {keys:?}"
                );
                assert!(candidates.len() <= TIES_MAX + 1 && candidates.end <= keys.len());
            }
        }
        assert!(unambiguous > 90_000, "{unambiguous}");
    }

    #[test]
    fn abbreviations_skip_common_prefix() {
        let key = |byte: u8, rest: u8| [&[7; 20][..], &[byte; 16], &[rest]].concat();
        let keys = (0..100).map(|byte| key(byte, 0)).chain((0..9).map(|rest| key(200, rest)));
        let marks = marks(&keys.collect::<Vec<_>>());
        assert_eq!(marks.find(&key(30, 1)), Some(30..32));
        assert_eq!(marks.find(&[&[7; 20][..], &[30, 31]].concat()), Some(31..32));
        assert_eq!(marks.find(&key(200, 5)), None);
        assert_eq!(marks.find(&key(201, 0)), Some(109..109));
    }
}
