//! Estimation of dead bytes by sampling.
//!
//! Table metadata counts tombstones, but not the size of the rows that they cover. So this module
//! picks data blocks in proportion to their size, and looks for a newer version of each block's last
//! row. That row has filled the block, so a large row is always last, and its key is in the table's
//! index. Large values therefore need not be read, writes keep no statistics, and the estimate needs
//! no state to survive a restart.
//!
//! A row is *dead* if it is deleted or has shrunk to less than half. Other overwrites do not count:
//! they fill the upper levels, which triggers a leveled compaction anyway.

use kontiki_types::SplitMix64;
use lsm_tree::table::filter::standard_bloom::Builder as Filter;
use lsm_tree::{SeqNo, Table, TableId};

use super::BlockEntry;
use super::row_index::{IndexedTable, RowIndexes};
use crate::engine::layout::BLOCK_BYTES;

/// The number of sampled positions. The standard error is at most 4.5% of the tree's size.
const SAMPLES: u64 = 128;
/// The number of sampled positions in a single table.
const SAMPLES_PER_TABLE: u64 = 64;
/// The block size above which an index lookup is cheaper than reading the value.
const LARGE_BLOCK_BYTES: u32 = 32 << 10;

/// A sample of one version of a tree.
#[derive(Default)]
pub(crate) struct SpaceSample {
    /// The estimated size of the rows that newer tables make dead.
    pub(crate) dead_bytes: u64,
    /// The other sampled rows.
    pub(crate) live: Vec<SampledRow>,
}

/// The last row of a sampled block.
pub(crate) struct SampledRow {
    pub(crate) key: Vec<u8>,
    block_bytes: u32,
    /// The bytes of the tree that this row stands for.
    pub(crate) weight: u64,
}

/// A sample of one table.
#[derive(Clone, Copy)]
pub(crate) struct TableSample {
    pub(crate) id: TableId,
    pub(crate) bytes: u64,
    /// The estimated size of the entries that no read needs. If it is not 0, there is such an entry.
    pub(crate) obsolete_bytes: u64,
}

impl SpaceSample {
    /// Samples `tables`, which are ordered from newest to oldest.
    pub(crate) fn take(tables: &[&IndexedTable], indexes: &RowIndexes) -> lsm_tree::Result<Self> {
        let mut sample = Self::default();
        for (age, row) in sample_rows(tables, SAMPLES, indexes)? {
            match row.is_dead_in(&tables[..age], indexes)? {
                true => sample.dead_bytes += row.weight,
                false => sample.live.push(row),
            }
        }
        Ok(sample)
    }
}

impl TableSample {
    /// Samples a table. `is_obsolete` takes a key, and whether its entry is a tombstone.
    pub(crate) fn take(
        indexed: &IndexedTable,
        indexes: &RowIndexes,
        is_obsolete: impl Fn(&[u8], bool) -> lsm_tree::Result<bool>,
    ) -> lsm_tree::Result<Self> {
        let table = &indexed.table;
        let mut obsolete_bytes = 0;
        for (_, row) in sample_rows(&[indexed], SAMPLES_PER_TABLE, indexes)? {
            let is_tombstone = table.metadata.tombstone_count > 0
                && table
                    .get(&row.key, SeqNo::MAX, Filter::get_hash(&row.key))?
                    .is_some_and(|entry| entry.is_tombstone());
            if is_obsolete(&row.key, is_tombstone)? {
                obsolete_bytes += row.weight;
            }
        }
        Ok(Self { id: table.id(), bytes: table.metadata.file_size, obsolete_bytes })
    }

    /// Returns the estimated size of the table without its obsolete entries.
    pub(crate) fn live_bytes(&self) -> u64 {
        self.bytes.saturating_sub(self.obsolete_bytes)
    }
}

/// Returns the rows at `count` positions in `tables`, each with the index of its table.
fn sample_rows(
    tables: &[&IndexedTable],
    count: u64,
    indexes: &RowIndexes,
) -> lsm_tree::Result<Vec<(usize, SampledRow)>> {
    let bytes: u64 = tables.iter().map(|indexed| indexed.table.metadata.file_size).sum();
    let stride = (bytes / count).max(1);
    // The jitter keeps a periodic layout from biasing the sample.
    let mut random = SplitMix64::new(bytes);
    let mut positions = (0..count).map(|at| at * stride + random.below(stride)).peekable();
    let (mut rows, mut start) = (Vec::new(), 0);
    for (age, indexed) in tables.iter().enumerate() {
        let end = start + indexed.table.metadata.file_size;
        while let Some(position) = positions.next_if(|position| *position < end) {
            let block_end =
                |(_, handle): &BlockEntry| start + *handle.offset() + u64::from(handle.size());
            let block = indexed.find_block(indexes, |block| block_end(block) <= position)?;
            let Some(block) = block else { continue };
            let mut weight = stride;
            while positions.next_if(|position| *position < block_end(&block)).is_some() {
                weight += stride;
            }
            rows.push((age, SampledRow { key: block.0, block_bytes: block.1.size(), weight }));
        }
        start = end;
    }
    Ok(rows)
}

impl SampledRow {
    /// Returns whether a newer version of this size, or a tombstone, makes the row dead.
    pub(crate) fn is_freed_by(&self, new_bytes: Option<usize>) -> bool {
        // Allow for the block's other rows and their encoding.
        let own_bytes = self.block_bytes.saturating_sub(2 * BLOCK_BYTES) as usize;
        new_bytes.is_none_or(|bytes| bytes < own_bytes / 2)
    }

    fn is_dead_in(&self, newer: &[&IndexedTable], indexes: &RowIndexes) -> lsm_tree::Result<bool> {
        let (key, hash) = (&self.key, Filter::get_hash(&self.key));
        let covers = |table: &Table| table.metadata.key_range.contains_key(key);
        for indexed in newer.iter().filter(|indexed| covers(&indexed.table)) {
            if self.block_bytes > LARGE_BLOCK_BYTES
                && let Some((last, handle)) = indexed.find_block(indexes, |(last, _)| last < key)?
                && last == *key
            {
                return Ok(self.is_freed_by(Some(handle.size() as usize)));
            }
            // Bypass the row index, whose eviction and latency statistics are for client reads.
            if let Some(item) = indexed.table.get(key, SeqNo::MAX, hash)? {
                return Ok(self.is_freed_by((!item.is_tombstone()).then(|| item.value.len())));
            }
        }
        Ok(false)
    }
}
