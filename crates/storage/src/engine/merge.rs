//! A merging iterator over sorted row sources. For each key, the newest source wins.

use bytes::Bytes;
use kontiki_values::layer::KeyedRow;
use kontiki_values::{Row as Stored, StoreError};

/// A key and its row, or `None` for a tombstone.
pub(super) type Row = (Bytes, Option<Stored>);

/// An iterator over rows in key order.
pub(super) type Source<'a> = Box<dyn Iterator<Item = Result<Row, StoreError>> + 'a>;

/// Converts a layer's rows, which must be in key order.
pub(super) fn source<'a>(rows: impl Iterator<Item = &'a KeyedRow> + 'a) -> Source<'a> {
    Box::new(rows.map(|row| Ok(row.to_pair())))
}

/// An iterator over the merged rows, including tombstones.
pub(crate) struct Merge<'a> {
    sources: Vec<Source<'a>>,
    heads: Vec<Option<Row>>,
}

impl<'a> Merge<'a> {
    /// Merges `sources`, which are ordered newest first.
    pub(super) fn new(mut sources: Vec<Source<'a>>) -> Result<Self, StoreError> {
        let heads = sources.iter_mut().map(|source| source.next().transpose());
        let heads = heads.collect::<Result<Vec<_>, _>>()?;
        Ok(Self { sources, heads })
    }

    fn advance(&mut self, source: usize) -> Result<Option<Row>, StoreError> {
        let next = self.sources[source].next().transpose()?;
        Ok(std::mem::replace(&mut self.heads[source], next))
    }

    fn step(&mut self) -> Result<Option<Row>, StoreError> {
        let mut newest: Option<(usize, &Bytes)> = None;
        for (source, head) in self.heads.iter().enumerate() {
            if let Some((key, _)) = head
                && newest.is_none_or(|(_, smallest)| key < smallest)
            {
                newest = Some((source, key));
            }
        }
        let Some((newest, _)) = newest else { return Ok(None) };
        let row = self.advance(newest)?;
        if let Some((key, _)) = &row {
            for source in newest + 1..self.heads.len() {
                if self.heads[source].as_ref().is_some_and(|(other, _)| other == key) {
                    self.advance(source)?;
                }
            }
        }
        Ok(row)
    }

    /// Returns the first `limit` live rows.
    pub(super) fn collect_live(self, limit: usize) -> Result<Vec<(Bytes, Stored)>, StoreError> {
        let rows = self.filter_map(|row| match row {
            Ok((key, row)) => row.map(|row| Ok((key, row))),
            Err(error) => Some(Err(error)),
        });
        rows.take(limit).collect()
    }

    /// Returns the first `limit` rows or tombstones. The first tombstones do not count, since
    /// stepping over them is cheaper than another seek.
    pub(super) fn collect_with_tombstones(
        mut self,
        mut limit: usize,
    ) -> Result<Vec<Row>, StoreError> {
        const FREE_TOMBSTONES: usize = 256;
        let (mut rows, limit_max) = (Vec::new(), limit.saturating_add(FREE_TOMBSTONES));
        while rows.len() < limit
            && let Some(row) = self.step()?
        {
            limit += usize::from(row.1.is_none() && limit < limit_max);
            rows.push(row);
        }
        Ok(rows)
    }
}

impl Iterator for Merge<'_> {
    type Item = Result<Row, StoreError>;

    fn next(&mut self) -> Option<Self::Item> {
        self.step().transpose()
    }
}
