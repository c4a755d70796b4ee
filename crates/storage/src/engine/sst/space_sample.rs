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
use lsm_tree::{SeqNo, Table};

use super::row_index::{BlockEntry, IndexedTable, RowIndexes};
use crate::engine::layout::BLOCK_BYTES;

/// The number of sampled positions. The standard error is at most 4.5% of the tree's size.
const SAMPLES: u64 = 128;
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

impl SpaceSample {
    /// Samples `tables`, which are ordered from newest to oldest.
    pub(crate) fn take(tables: &[&IndexedTable], indexes: &RowIndexes) -> lsm_tree::Result<Self> {
        let bytes: u64 = tables.iter().map(|indexed| indexed.table.metadata.file_size).sum();
        let stride = bytes / SAMPLES;
        // The jitter keeps a periodic layout from biasing the sample.
        let mut random = SplitMix64::new(bytes);
        let mut positions = (0..SAMPLES).map(|at| at * stride + random.below(stride)).peekable();
        let (mut sample, mut start) = (Self::default(), 0);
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
                let row = SampledRow { key: block.0, block_bytes: block.1.size(), weight };
                match row.is_dead_in(&tables[..age], indexes)? {
                    true => sample.dead_bytes += weight,
                    false => sample.live.push(row),
                }
            }
            start = end;
        }
        Ok(sample)
    }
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
