//! The interface between a group's state machine and its storage engine.

use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;
use kontiki_types::LogId;

use crate::layer::{KeyedRow, Layer, RowHasher};
use crate::layout::successor;
use crate::{Row, RowRef};

/// The row changes of one commit, where `None` is a deletion. Each key occurs at most once.
pub type WriteSet = Vec<(Bytes, Option<Row>)>;

/// The callback of [`Store::scan`], which gets each row with its key.
pub type RowVisitor<'a> = &'a mut dyn FnMut(&[u8], RowRef<'_>) -> ControlFlow<()>;

/// One group's keyspace in a state engine: an ordered map of rows with atomic commits.
pub trait Store {
    /// A point-in-time view, unaffected by later commits.
    type View: StoreView;

    /// Returns the row under `key`.
    ///
    /// # Errors
    /// See [`StoreError`].
    fn get(&self, key: &[u8]) -> Result<Option<Row>, StoreError>;

    /// Hints that the row under `key` is about to be read, so that the engine can start its disk
    /// I/O. The engine may ignore the hint.
    fn prefetch(&self, key: &[u8]) {
        let _ = key;
    }

    /// Offers the decoded form of the row just read under `key`. The engine may cache it in place
    /// of the bytes.
    fn unfolded(&self, key: &[u8], row: &Row) {
        let _ = (key, row);
    }

    /// Returns a handle for loading collection pages lazily, or `None` if the engine requires
    /// loading them all at once.
    fn page_rows(&self) -> Option<Arc<dyn PageRows>> {
        None
    }

    /// Returns the error of a failed read through [`Store::page_rows`], if there ever was one.
    /// In-memory collections then lack that page, so no result is valid until the store is
    /// reopened.
    fn page_failure(&self) -> Option<StoreError> {
        None
    }

    /// Returns up to `limit` rows with `from <= key < to`, in key order.
    ///
    /// # Errors
    /// See [`StoreError`].
    fn range(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<(Bytes, Row)>, StoreError>;

    /// Calls `visit` with the rows in `from..to` in key order, until it breaks. It also gets the
    /// tombstones that the engine steps over, so that it can bound the work. It must not use the
    /// store. `expected` estimates the number of rows that it will take.
    ///
    /// # Errors
    /// See [`StoreError`].
    fn scan(
        &self,
        from: &[u8],
        to: &[u8],
        expected: usize,
        visit: RowVisitor<'_>,
    ) -> Result<(), StoreError> {
        let (mut from, mut limit) = (from.to_vec(), expected.max(1));
        loop {
            let rows = self.range(&from, to, limit)?;
            let flow = rows.iter().try_for_each(|(key, row)| visit(key, RowRef::Shared(row)));
            match rows.get(limit - 1).filter(|_| flow.is_continue()) {
                Some((last, _)) => from = successor(last),
                None => return Ok(()),
            }
            if rows.iter().map(|(key, row)| key.len() + row.weight()).sum::<usize>() < 16 << 10 {
                limit *= 2;
            }
        }
    }

    /// Atomically applies the changes in `batch` together with `applied`, and drains `batch`.
    ///
    /// The commit is not durable on return. A crash may lose the latest commits, but only whole
    /// ones, and [`Store::applied`] always matches the surviving state.
    ///
    /// # Errors
    /// See [`StoreError`].
    fn commit(&mut self, batch: &mut WriteSet, applied: LogId) -> Result<(), StoreError>;

    /// Like [`Store::commit`]. The engine may keep the layer as it is.
    ///
    /// # Errors
    /// See [`StoreError`].
    fn commit_layer(&mut self, layer: Layer, applied: LogId) -> Result<(), StoreError> {
        self.commit(&mut layer.sorted().map(KeyedRow::to_pair).collect(), applied)
    }

    /// Returns the hash function for layers. An engine that grants [`TableLimits`] to a server must
    /// give it a random key.
    fn row_hasher(&self) -> RowHasher {
        RowHasher::default()
    }

    /// Reports the rows that the state machine has in memory, and returns the limits on them. By
    /// default, it may keep none.
    fn report_usage(&self, usage: TableUsage) -> TableLimits {
        let _ = usage;
        TableLimits::default()
    }

    /// Frees a row, perhaps in the background.
    fn discard(&self, row: KeyedRow) {
        drop(row);
    }

    /// Returns the log id of the last commit, or [`LogId::ZERO`] before the first.
    fn applied(&self) -> LogId;

    /// Returns a view of the state as of the last commit.
    ///
    /// # Errors
    /// See [`StoreError`].
    fn view(&self) -> Result<Self::View, StoreError>;
}

/// The rows that a state machine has in memory; see [`Store::report_usage`].
#[derive(Clone, Copy, Debug, Default)]
pub struct TableUsage {
    /// The size of the uncommitted changes.
    pub dirty_bytes: usize,
    /// The size of the key table.
    pub cached_bytes: usize,
    /// The reads that were served from memory since the last report.
    pub hits: u64,
}

/// An engine's limits on a [`TableUsage`].
#[derive(Clone, Copy, Debug, Default)]
pub struct TableLimits {
    /// Whether the changes may stay uncommitted.
    pub may_defer: bool,
    /// The maximum size of the key table.
    pub cached_bytes_max: usize,
}

/// A handle to the latest committed rows of a [`Store`], for lazy page loads. Does not keep the
/// store open.
pub trait PageRows: std::fmt::Debug + Send + Sync {
    /// Returns the row under `key`.
    ///
    /// # Errors
    /// See [`StoreError`].
    fn get(&self, key: &[u8]) -> Result<Option<Row>, StoreError>;

    /// Reports an unreadable or corrupt page. See [`Store::page_failure`].
    fn has_failed(&self, error: StoreError);
}

/// A consistent view of a [`Store`], readable from another thread concurrently with commits.
pub trait StoreView: Send {
    /// Returns another handle to this view. Without one, a collection's pages are all loaded at once.
    fn share(&self) -> Option<Arc<dyn StoreView + Sync>> {
        None
    }

    /// Returns the row under `key`.
    ///
    /// # Errors
    /// See [`StoreError`].
    fn get(&self, key: &[u8]) -> Result<Option<Row>, StoreError>;

    /// Returns up to `limit` rows with `from <= key < to`, in key order.
    ///
    /// # Errors
    /// See [`StoreError`].
    fn range(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<(Bytes, Row)>, StoreError>;
}

/// A state engine error. The outcome of a failed commit is unknown, so the replica must stop and
/// reopen the store.
#[derive(Debug, thiserror::Error)]
#[error("state engine: {source}")]
pub struct StoreError {
    source: Box<dyn std::error::Error + Send + Sync>,
    is_damage: bool,
}

impl StoreError {
    /// Wraps an engine error.
    pub fn new(source: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> Self {
        Self { source: source.into(), is_damage: false }
    }

    /// Wraps an error that indicates corrupt data.
    pub fn damage(source: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> Self {
        Self { source: source.into(), is_damage: true }
    }

    /// Duplicates the error, to report it to another caller.
    #[must_use]
    pub fn again(&self) -> Self {
        Self { source: self.source.to_string().into(), is_damage: self.is_damage }
    }

    /// Returns whether the stored data is corrupt, so that the state must be rebuilt from another
    /// source.
    pub fn is_damage(&self) -> bool {
        self.is_damage
    }
}
