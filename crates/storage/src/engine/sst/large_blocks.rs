//! A cache of the small rows that share a data block with a very large one.
//!
//! A block ends with the row that fills it, and can only be read whole. Every lookup or short scan
//! among the rows before a large value would thus read and checksum megabytes, in each sorted run.

use std::sync::OnceLock;

use lsm_tree::table::block::decoder::ParsedItem;
use lsm_tree::table::{BlockHandle, DataBlock};
use lsm_tree::{InternalValue, SeqNo};

use super::BlockEntry;

/// The size of a large block. Its other rows take about a thousandth of that, and are not charged.
pub(super) const LARGE_BLOCK_BYTES: u32 = 2 << 20;

/// The size of a block that takes several milliseconds to read and checksum.
const HUGE_BLOCK_BYTES: u32 = 6 << 20;

/// A table's large blocks, in key order.
pub(super) struct LargeBlocks(Box<[LargeBlock]>);

pub(super) struct LargeBlock {
    /// The last key of the previous block. It may have more versions in this one.
    previous_key: Option<Vec<u8>>,
    last_key: Vec<u8>,
    handle: BlockHandle,
    small_rows: OnceLock<Box<[InternalValue]>>,
}

impl LargeBlocks {
    pub(super) fn new(blocks: &[BlockEntry]) -> Self {
        let large = blocks.iter().enumerate().filter(|(_, it)| it.1.size() >= LARGE_BLOCK_BYTES);
        let block = |(at, (last_key, handle)): (usize, &BlockEntry)| LargeBlock {
            previous_key: at.checked_sub(1).map(|previous| blocks[previous].0.clone()),
            last_key: last_key.clone(),
            handle: *handle,
            small_rows: OnceLock::new(),
        };
        Self(large.map(block).collect())
    }

    pub(super) fn has_huge_block(&self) -> bool {
        self.0.iter().any(|block| block.handle.size() >= HUGE_BLOCK_BYTES)
    }

    /// Returns the block among whose small rows all versions of `key` lie, if there are any.
    #[inline]
    pub(super) fn around(&self, key: &[u8]) -> Option<&LargeBlock> {
        let block = self.0.get(self.0.partition_point(|block| *block.last_key <= *key))?;
        block.previous_key.as_deref().is_none_or(|previous| previous < key).then_some(block)
    }
}

impl LargeBlock {
    /// Returns whether a range with the exclusive end `to` stops before the large row.
    pub(super) fn covers(&self, to: &[u8]) -> bool {
        *to <= *self.last_key
    }

    /// Returns all rows but the last. The first call reads the block with `read`.
    pub(super) fn small_rows(
        &self,
        global_seqno: SeqNo,
        read: impl FnOnce(BlockHandle) -> lsm_tree::Result<DataBlock>,
    ) -> lsm_tree::Result<&[InternalValue]> {
        if let Some(rows) = self.small_rows.get() {
            return Ok(rows);
        }
        let block = read(self.handle)?;
        let rows = block.iter().take(block.len().saturating_sub(1)).map(|item| {
            let InternalValue { key, value } = item.materialize(block.as_slice());
            // Copy the row, since a slice would keep the block alive.
            let seqno = key.seqno + global_seqno;
            InternalValue::from_components(&*key.user_key, &*value, seqno, key.value_type)
        });
        let rows = rows.collect();
        Ok(self.small_rows.get_or_init(|| rows))
    }
}
