//! Row mappers.

use std::sync::Arc;

use super::parser::PartParser;
use super::rows::TableRow;
use super::tables::Tables;
use crate::api::{Batch, Emit, Mapper, Record, Source};
use crate::error::UserError;

/// The counterpart of [`Mapper`] for table rows.
pub trait MapRow: Send {
    /// Maps one row.
    ///
    /// # Errors
    /// Same as [`Mapper::map`]. Use [`TableRow::error`] to include the line number.
    fn map<E: Emit>(&mut self, row: &TableRow<'_>, out: &mut E) -> Result<(), UserError>;

    /// Runs after the task's last row.
    ///
    /// # Errors
    /// Same as [`Mapper::map`].
    fn finish<E: Emit>(&mut self, _out: &mut E) -> Result<(), UserError> {
        Ok(())
    }
}

/// An adapter that parses input into rows and passes them to `M`.
pub struct Rows<M> {
    tables: Arc<Tables>,
    parser: Option<PartParser>,
    inner: M,
}

impl<M: MapRow> Rows<M> {
    /// Wraps the row mapper `inner` for the given tables.
    pub fn new(tables: Arc<Tables>, inner: M) -> Rows<M> {
        Rows { tables, parser: None, inner }
    }

    /// Starts a new part unless `offset` continues the current one.
    fn start_part<E: Emit>(
        &mut self,
        source: Source<'_>,
        offset: u64,
        out: &mut E,
    ) -> Result<(), UserError> {
        if self.parser.as_ref().is_some_and(|part| part.continues_at(source.number, offset)) {
            return Ok(());
        }
        self.finish_part(out)?;
        let Tables { columns, hints, .. } = &*self.tables;
        let layout = self.tables.layout(source.number);
        let layout = layout.ok_or_else(|| UserError("the file was not planned".into()))?;
        self.parser =
            Some(PartParser::new(source.number, source.name, offset, layout, columns, hints));
        Ok(())
    }

    fn finish_part<E: Emit>(&mut self, out: &mut E) -> Result<(), UserError> {
        let Some(parser) = self.parser.take() else { return Ok(()) };
        let Some(layout) = self.tables.layout(parser.file()) else { return Ok(()) };
        parser.finish(layout, &self.tables.lines, |row| self.inner.map(&row, out))
    }

    fn feed<E: Emit>(
        &mut self,
        bytes: &[u8],
        source: Source<'_>,
        offset: u64,
        out: &mut E,
    ) -> Result<(), UserError> {
        self.start_part(source, offset, out)?;
        match (&mut self.parser, self.tables.layout(source.number)) {
            (Some(parser), Some(layout)) => {
                parser.feed(bytes, layout, &self.tables.lines, |row| self.inner.map(&row, out))
            }
            _ => Ok(()),
        }
    }
}

impl<M: MapRow> Mapper for Rows<M> {
    // The row parser handles line breaks in cells and the byte-order mark.
    fn keeps_bytes(&self) -> bool {
        true
    }

    fn map<E: Emit>(&mut self, record: Record<'_>, out: &mut E) -> Result<(), UserError> {
        self.feed(record.bytes, record.source, record.offset, out)?;
        self.feed(b"\n", record.source, record.offset + record.bytes.len() as u64, out)
    }

    fn map_batch<E: Emit>(&mut self, batch: Batch<'_>, out: &mut E) -> Result<(), UserError> {
        self.feed(batch.bytes, batch.source, batch.offset, out)
    }

    fn finish<E: Emit>(&mut self, out: &mut E) -> Result<(), UserError> {
        self.finish_part(out)?;
        self.inner.finish(out)
    }
}
