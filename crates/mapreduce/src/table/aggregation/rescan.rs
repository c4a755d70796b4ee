//! Search of a whole table for evidence that its first rows did not have.
//!
//! `1.234` in one split means 1234 if another split of the same table contains `12,50`. A task that
//! meets such a cell reads the table from its start, up to the first cell that decides. All tasks
//! therefore reach the same decision.

use crate::input::{InputFiles, Part};
use crate::table::cells::evidence::ColumnEvidence;
use crate::table::location::TablePart;
use crate::table::reader::TableReader;
use crate::table::rows::TableRow;
use crate::table::tables::{Tables, open_file, whole_file};

/// A cache of the evidence for the table that is being read.
pub(super) struct Rescanner<'a> {
    tables: &'a Tables,
    files: &'a InputFiles,
    /// A part of each file that may be read.
    parts: &'a [Part],
    table: String,
    /// The evidence by column.
    found: Vec<(usize, ColumnEvidence)>,
}

impl<'a> Rescanner<'a> {
    pub(super) fn new(tables: &'a Tables, files: &'a InputFiles, parts: &'a [Part]) -> Self {
        Self { tables, files, parts, table: String::new(), found: Vec::new() }
    }

    /// Returns the first evidence for a column in the table of `row`.
    pub(super) fn evidence(&mut self, row: &TableRow<'_>, column: usize) -> ColumnEvidence {
        if row.layout.is_job_output() {
            // Its rows may come from tables with different conventions.
            return ColumnEvidence::default();
        }
        let table = row.location.part;
        if self.table != table.name {
            (self.table, self.found) = (table.name.clone(), Vec::new());
        }
        if let Some((_, evidence)) = self.found.iter().find(|(known, _)| *known == column) {
            return *evidence;
        }
        let mut evidence = ColumnEvidence::default();
        // An error ends the search. The task that reads that part of the table reports it.
        self.scan(table, column, &mut evidence);
        self.found.push((column, evidence));
        evidence
    }

    fn scan(&self, table: &TablePart, column: usize, evidence: &mut ColumnEvidence) -> Option<()> {
        let TablePart { file, row_bytes_max, .. } = *table;
        let whole = whole_file(self.parts.iter().find(|part| part.file == file)?);
        let mut batches = open_file(self.files, &whole, row_bytes_max).ok()?;
        let projection = &self.tables.projection;
        let is_compared = projection.typed.contains(&(column, true));
        let mut rows = TableReader::new(projection.clone(), true);
        let mut has_started = false;
        while evidence.mark.is_none() && evidence.date_order.is_none() {
            let batch = batches.next_batch().ok()?;
            let batch = batch.filter(|batch| !has_started || batch.offset > 0);
            let mut on_row = |row: &TableRow<'_>| {
                evidence.add(row.field(column)?, is_compared, &projection.options);
                Ok(())
            };
            let Some(batch) = batch else { return rows.finish(&mut on_row).ok() };
            if String::from_utf8_lossy(batch.source.name) != self.table {
                continue;
            }
            if !std::mem::replace(&mut has_started, true) {
                rows.start(self.tables.part(&batch, row_bytes_max), self.tables.layout(file)?);
            }
            rows.feed(batch.bytes, &mut on_row).ok()?;
            rows.take_bad_rows();
        }
        Some(())
    }
}
