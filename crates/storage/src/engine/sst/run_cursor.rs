//! A range read of one sorted run.
//!
//! With a row index, it finds its blocks in memory, and parses them in place. A table's own iterator
//! reads index blocks and allocates each key, so it serves only where that is not possible.

use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;
use std::vec;

use kontiki_values::{RowRef, StoreError};
use lsm_tree::table::DataBlock;
use lsm_tree::table::data_block::DataBlockParsedItem;
use lsm_tree::table::util::SliceIndexes;
use lsm_tree::{InternalValue, SeqNo, Slice};

use super::row_index::{BlockPosition, IndexedTable, RowIndexes, ScannedBlock};
use crate::engine::corruption::RetryDeadline;
use crate::engine::merge::Cursor;

/// The parameters that the cursors of one read share.
pub(super) struct RangeRead<'a> {
    pub(super) row_indexes: &'a RowIndexes,
    /// The exclusive end.
    pub(super) to: Slice,
    /// The sequence number below which rows are visible.
    pub(super) seqno: SeqNo,
    pub(super) describe: Box<dyn Fn(&lsm_tree::Error) -> StoreError + 'a>,
}

/// A cursor over the newest visible value or tombstone of each key, without its prefix of one byte.
pub(super) struct RunCursor<'a> {
    read: Rc<RangeRead<'a>>,
    /// The remaining tables, the current one last.
    tables: Vec<Arc<IndexedTable>>,
    items: Items,
    /// The current key, or the start of the range until there is one.
    key: Vec<u8>,
    value: Value,
    /// The key of the item that was read last.
    candidate: Vec<u8>,
}

/// The unread items of the current table: all versions of its keys, the newest first.
enum Items {
    /// Those from the cursor's key on.
    Unopened,
    Block {
        number: usize,
        block: DataBlock,
        rest: vec::IntoIter<DataBlockParsedItem>,
    },
    Iterator(Box<dyn Iterator<Item = lsm_tree::Result<InternalValue>>>),
}

enum Value {
    /// The cursor has not reached its first key.
    None,
    Tombstone,
    InBlock(Range<usize>),
    Shared(Slice),
}

impl<'a> RunCursor<'a> {
    /// Opens a cursor on the tables of a run that overlap the range.
    pub(super) fn new(
        read: &Rc<RangeRead<'a>>,
        tables: &[Arc<IndexedTable>],
        from: &[u8],
    ) -> Result<Self, StoreError> {
        let mut cursor = Self {
            read: Rc::clone(read),
            tables: tables.iter().rev().cloned().collect(),
            items: Items::Unopened,
            key: from.to_vec(),
            value: Value::None,
            candidate: Vec::new(),
        };
        cursor.advance().map(|()| cursor)
    }

    /// Reads the next item's key into `candidate`, and returns its sequence number and value. Returns
    /// `None` if it has only moved on to another block or table.
    #[inline]
    fn read_item(&mut self) -> lsm_tree::Result<Option<(SeqNo, Value)>> {
        let Some(table) = self.tables.last() else { return Ok(None) };
        self.candidate.clear();
        let position = match &mut self.items {
            Items::Unopened => BlockPosition::Key(&self.key),
            Items::Block { number, block, rest } => match rest.next() {
                Some(item) => {
                    for SliceIndexes(start, end) in item.prefix.into_iter().chain([item.key]) {
                        self.candidate.extend_from_slice(&block.as_slice()[start..end]);
                    }
                    let value = match item.value {
                        _ if item.value_type.is_tombstone() => Value::Tombstone,
                        value => Value::InBlock(value.map_or(0..0, |it| it.0..it.1)),
                    };
                    return Ok(Some((item.seqno + table.table.global_seqno(), value)));
                }
                None => BlockPosition::Number(*number + 1),
            },
            Items::Iterator(items) => {
                let Some(item) = items.next().transpose()? else { return Ok(self.close_table()) };
                self.candidate.extend_from_slice(&item.key.user_key);
                let seqno = item.key.seqno;
                let value =
                    if item.is_tombstone() { Value::Tombstone } else { Value::Shared(item.value) };
                return Ok(Some((seqno, value)));
            }
        };
        let RangeRead { row_indexes, to, .. } = &*self.read;
        self.items = match table.scan_block(row_indexes, position)? {
            ScannedBlock::End => return Ok(self.close_table()),
            ScannedBlock::Unindexed => {
                let keys = self.key[..].into()..to.clone();
                Items::Iterator(Box::new(table.range(row_indexes, keys)))
            }
            ScannedBlock::Block(number, block) => {
                let (mut items, mut rest) = (block.iter(), Vec::with_capacity(block.len()));
                if let BlockPosition::Key(key) = position {
                    items.seek(key);
                }
                rest.extend(items);
                Items::Block { number, block, rest: rest.into_iter() }
            }
        };
        Ok(None)
    }

    fn close_table<T>(&mut self) -> Option<T> {
        self.items = Items::Unopened;
        self.tables.pop();
        None
    }
}

impl Cursor for RunCursor<'_> {
    #[inline]
    fn key(&self) -> Option<&[u8]> {
        self.key.get(1..).filter(|_| !self.tables.is_empty())
    }

    #[inline]
    fn row(&self) -> RowRef<'_> {
        match (&self.value, &self.items) {
            (Value::InBlock(value), Items::Block { block, .. }) => {
                RowRef::Bytes(&block.as_slice()[value.clone()])
            }
            (Value::Shared(value), _) => RowRef::Bytes(value),
            _ => RowRef::Tombstone,
        }
    }

    fn advance(&mut self) -> Result<(), StoreError> {
        let mut deadline = None;
        while !self.tables.is_empty() {
            let (seqno, value) = match self.read_item() {
                Ok(Some(item)) => item,
                Ok(None) => continue,
                Err(error)
                    if deadline.get_or_insert_with(RetryDeadline::new).should_retry(&error) =>
                {
                    // A failed iterator's state is undefined.
                    self.items = Items::Unopened;
                    continue;
                }
                Err(error) => return Err((self.read.describe)(&error)),
            };
            let order = self.candidate.cmp(&self.key);
            let is_next = order.is_gt() || order.is_eq() && matches!(self.value, Value::None);
            if *self.candidate >= *self.read.to {
                self.tables.clear();
            } else if is_next && seqno < self.read.seqno {
                std::mem::swap(&mut self.key, &mut self.candidate);
                self.value = value;
                break;
            }
        }
        Ok(())
    }
}
