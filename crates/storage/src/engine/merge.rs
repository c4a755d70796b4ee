//! A merge of sorted row sources. For each key, the newest source wins.

use std::cmp::Ordering;

use bytes::Bytes;
use kontiki_values::encoding::copy_bytes;
use kontiki_values::layer::KeyedRow;
use kontiki_values::{Row, RowRef, RowVisitor, StoreError};

/// A position among rows and tombstones in key order, which starts at the first. It lends them, so
/// that only those are copied that a caller keeps.
pub(crate) trait Cursor {
    /// Returns the current key, or `None` at the end.
    fn key(&self) -> Option<&[u8]>;

    /// Returns the current key's row.
    fn row(&self) -> RowRef<'_>;

    /// Moves to the next key. After an error, the cursor must not be used.
    fn advance(&mut self) -> Result<(), StoreError>;
}

/// A cursor of any kind.
pub(crate) type Source<'a> = Box<dyn Cursor + 'a>;

impl Cursor for Source<'_> {
    fn key(&self) -> Option<&[u8]> {
        (**self).key()
    }

    fn row(&self) -> RowRef<'_> {
        (**self).row()
    }

    fn advance(&mut self) -> Result<(), StoreError> {
        (**self).advance()
    }
}

struct LayerCursor<'a, I> {
    current: Option<&'a KeyedRow>,
    rest: I,
}

impl<'a, I: Iterator<Item = &'a KeyedRow>> Cursor for LayerCursor<'a, I> {
    fn key(&self) -> Option<&[u8]> {
        self.current.map(KeyedRow::key)
    }

    fn row(&self) -> RowRef<'_> {
        self.current.map_or(RowRef::Tombstone, KeyedRow::row)
    }

    fn advance(&mut self) -> Result<(), StoreError> {
        self.current = self.rest.next();
        Ok(())
    }
}

/// Converts a layer's rows, which must be in key order.
pub(super) fn source<'a>(mut rows: impl Iterator<Item = &'a KeyedRow> + 'a) -> Source<'a> {
    Box::new(LayerCursor { current: rows.next(), rest: rows })
}

/// A cursor over the merged rows, including tombstones.
pub(crate) struct Merge<C> {
    sources: Vec<C>,
    /// The source of the current row, which is out of bounds at the end.
    current: usize,
}

impl<C: Cursor> Merge<C> {
    /// Merges `sources`, which are ordered newest first.
    pub(crate) fn new(mut sources: Vec<C>) -> Result<Self, StoreError> {
        sources.retain(|source| source.key().is_some());
        let mut merge = Self { sources, current: 0 };
        merge.select().map(|()| merge)
    }

    /// Selects the newest source with the smallest key, and skips the rows that it hides.
    fn select(&mut self) -> Result<(), StoreError> {
        let mut smallest: Option<&[u8]> = None;
        self.current = self.sources.len();
        for (number, source) in self.sources.iter_mut().enumerate() {
            match source.key().map(|key| smallest.map_or(Ordering::Less, |it| key.cmp(it))) {
                Some(Ordering::Less) => (self.current, smallest) = (number, C::key(source)),
                Some(Ordering::Equal) => source.advance()?,
                Some(Ordering::Greater) | None => {}
            }
        }
        Ok(())
    }

    /// Calls `visit` with each row or tombstone, until it breaks.
    pub(super) fn scan(mut self, visit: RowVisitor<'_>) -> Result<(), StoreError> {
        while self.key().is_some_and(|key| visit(key, self.row()).is_continue()) {
            self.advance()?;
        }
        Ok(())
    }

    /// Returns the first `limit` live rows.
    pub(super) fn collect_live(mut self, limit: usize) -> Result<Vec<(Bytes, Row)>, StoreError> {
        let mut rows = Vec::new();
        while let Some(key) = self.key().filter(|_| rows.len() < limit) {
            rows.extend(self.row().to_row().map(|row| (copy_bytes(key), row)));
            if rows.len() < limit {
                self.advance()?;
            }
        }
        Ok(rows)
    }
}

impl<C: Cursor> Cursor for Merge<C> {
    #[inline]
    fn key(&self) -> Option<&[u8]> {
        self.sources.get(self.current)?.key()
    }

    #[inline]
    fn row(&self) -> RowRef<'_> {
        self.sources.get(self.current).map_or(RowRef::Tombstone, C::row)
    }

    fn advance(&mut self) -> Result<(), StoreError> {
        self.sources.get_mut(self.current).map_or(Ok(()), C::advance)?;
        self.select()
    }
}
