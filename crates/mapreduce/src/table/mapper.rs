//! Row mappers.

use std::sync::Arc;

use super::bad_rows::BadRowFile;
use super::columns::ColumnBatch;
use super::reader::TableReader;
use super::rows::{OnRow, TableRow};
use super::tables::Tables;
use crate::api::{Batch, Emit, Mapper, Record};
use crate::error::UserError;

/// The counterpart of [`Mapper`] for table rows.
pub trait MapRow: Send {
    /// Maps one row.
    ///
    /// # Errors
    /// Same as [`Mapper::map`]. Use [`TableRow::error`] to include the line number.
    fn map<E: Emit>(&mut self, row: &TableRow<'_>, out: &mut E) -> Result<(), UserError>;

    /// Returns whether rows should first be offered to [`MapRow::map_columns`].
    #[doc(hidden)]
    fn takes_columns(&self) -> bool {
        false
    }

    /// Maps some rows of a batch, and returns them. The others follow one by one.
    #[doc(hidden)]
    fn map_columns<E: Emit>(&mut self, _batch: &ColumnBatch<'_>, _out: &mut E) -> u64 {
        0
    }

    /// Runs after the task's last row.
    ///
    /// # Errors
    /// Same as [`Mapper::map`].
    fn finish<E: Emit>(&mut self, _out: &mut E) -> Result<(), UserError> {
        Ok(())
    }
}

/// A row mapper with its output.
struct Mapping<'a, M, E>(&'a mut M, &'a mut E);

impl<M: MapRow, E: Emit> OnRow for Mapping<'_, M, E> {
    fn row(&mut self, row: &TableRow<'_>) -> Result<(), UserError> {
        self.0.map(row, self.1)
    }

    fn takes_columns(&self) -> bool {
        self.0.takes_columns()
    }

    fn columns(&mut self, batch: &ColumnBatch<'_>) -> u64 {
        self.0.map_columns(batch, self.1)
    }
}

/// An adapter that parses input into rows and passes them to `M`.
pub struct Rows<M> {
    tables: Arc<Tables>,
    reader: TableReader,
    /// A record with its newline.
    line: Vec<u8>,
    bad_rows: Option<Arc<BadRowFile>>,
    row_bytes_max: Option<usize>,
    inner: M,
}

impl<M: MapRow> Rows<M> {
    /// Wraps the row mapper `inner` for the given tables.
    pub fn new(tables: Arc<Tables>, inner: M) -> Rows<M> {
        let reader = TableReader::new(tables.projection.clone(), false);
        Rows { tables, reader, line: Vec::new(), bad_rows: None, row_bytes_max: None, inner }
    }

    /// Writes the bad rows to `file`, if the tables' options allow any.
    pub(super) fn with_bad_rows(self, file: Arc<BadRowFile>) -> Self {
        Self { bad_rows: Some(file), ..self }
    }

    fn feed<E: Emit>(&mut self, batch: Batch<'_>, out: &mut E) -> Result<(), UserError> {
        let mut on_row = Mapping(&mut self.inner, out);
        if !self.reader.continues_with(&batch) {
            self.reader.finish(&mut on_row)?;
            let layout = self.tables.layout(batch.source.number);
            self.reader.start(
                self.tables.part(&batch, self.row_bytes_max),
                layout.ok_or("the file was not planned")?,
            );
        }
        self.reader.feed(batch.bytes, &mut on_row)
    }

    /// Prefixes an error with the table's name, or else saves the bad rows collected so far.
    fn conclude(&mut self, result: Result<(), UserError>) -> Result<(), UserError> {
        result.map_err(|UserError(message)| format!("{}: {message}", self.reader.name()))?;
        let rows = self.reader.take_bad_rows();
        self.bad_rows.as_ref().map_or(Ok(()), |file| file.append(&rows))
    }
}

impl<M: MapRow> Mapper for Rows<M> {
    // The row parser handles line breaks in cells and the byte-order mark.
    fn keeps_bytes(&self) -> bool {
        true
    }

    fn separates_members(&self) -> bool {
        true
    }

    fn limit_records(&mut self, bytes_max: usize) {
        self.row_bytes_max = Some(bytes_max);
    }

    fn map<E: Emit>(&mut self, record: Record<'_>, out: &mut E) -> Result<(), UserError> {
        let mut line = std::mem::take(&mut self.line);
        line.clear();
        line.extend_from_slice(record.bytes);
        line.push(b'\n');
        let result = self
            .map_batch(Batch { bytes: &line, source: record.source, offset: record.offset }, out);
        self.line = line;
        result
    }

    fn map_batch<E: Emit>(&mut self, batch: Batch<'_>, out: &mut E) -> Result<(), UserError> {
        let result = self.feed(batch, out);
        self.conclude(result)
    }

    fn finish<E: Emit>(&mut self, out: &mut E) -> Result<(), UserError> {
        let result = self.reader.finish(&mut Mapping(&mut self.inner, out));
        self.conclude(result)?;
        for (group, name, sum) in self.reader.counters().iter() {
            out.count(group, name, sum);
        }
        self.inner.finish(out)
    }
}
