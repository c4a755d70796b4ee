//! The check that each requested JSON key occurs somewhere in the input, so that a misspelt key is
//! not read as null.

use super::json::{self, JsonField};
use super::layout::{Layout, missing_column_error};
use super::location::TablePart;
use super::parser::Projection;
use super::reader::TableReader;
use super::rows::{TableRow, Values};
use crate::error::UserError;
use crate::input::BatchReader;

/// A search for the requested keys, which ends once each has occurred.
pub(super) struct KeySearch<'a> {
    projection: &'a Projection,
    /// The columns that no row has had yet.
    missing: Vec<usize>,
    /// The keys of the first object.
    first_keys: Option<Vec<String>>,
}

impl<'a> KeySearch<'a> {
    pub(super) fn new(projection: &'a Projection) -> Self {
        // A path would be null in every row, which `--fill-rows` must not hide.
        let columns = projection.columns.iter().enumerate();
        let checked =
            columns.filter(|(_, name)| !projection.options.basic.fills_rows || name.contains('.'));
        Self { projection, missing: checked.map(|(index, _)| index).collect(), first_keys: None }
    }

    pub(super) fn is_done(&self) -> bool {
        self.missing.is_empty()
    }

    /// Searches a file or archive. An error ends the whole search, since the job will report it.
    pub(super) fn search(&mut self, batches: BatchReader<'_>, layout: &Layout) {
        if self.read(batches, layout).is_none() {
            self.missing.clear();
        }
    }

    fn read(&mut self, mut batches: BatchReader<'_>, layout: &Layout) -> Option<()> {
        let mut rows = TableReader::new(self.projection.clone(), true);
        while !self.is_done() {
            let mut on_row = |row: &TableRow<'_>| -> Result<(), UserError> {
                self.add(row);
                Ok(())
            };
            let Some(batch) = batches.next_batch().ok()? else {
                return rows.finish(&mut on_row).ok();
            };
            if !rows.continues_with(&batch) {
                rows.finish(&mut on_row).ok()?;
                let name = String::from_utf8_lossy(batch.source.name).into_owned();
                let (file, start) = (batch.source.number, batch.offset);
                rows.start(TablePart { file, name, start, ..TablePart::default() }, layout);
            }
            rows.feed(batch.bytes, &mut on_row).ok()?;
            rows.take_bad_rows();
        }
        Some(())
    }

    fn add(&mut self, row: &TableRow<'_>) {
        // A delimited table has all the columns.
        let Values::Object { line, fields, .. } = &row.values else { return self.missing.clear() };
        let keys = self.first_keys.get_or_insert_with(|| json::keys(line));
        if self.projection.options.basic.fills_rows {
            let parent = |column: usize| self.projection.columns.get(column)?.split('.').next();
            self.missing.retain(|column| keys.iter().any(|key| parent(*column) == Some(key)));
        }
        self.missing.retain(|column| !fields.get(*column).is_some_and(JsonField::is_present));
    }

    /// Returns the error for the first key that no object had.
    pub(super) fn error(&self) -> Option<String> {
        let column = self.projection.columns.get(*self.missing.first()?)?;
        let message = missing_column_error(column, self.first_keys.as_ref()?);
        if column.contains('.') {
            return Some(format!(
                "{message}\nhint: nested keys are not supported; `jq -c '.[\"a.b\"] = .a.b'` \
                 copies one to the top level"
            ));
        }
        Some(format!("{message}\nhint: pass --fill-rows if all files may lack the key"))
    }
}
