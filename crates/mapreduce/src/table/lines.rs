//! Conversion of table rows to lines for streaming mappers.

use std::borrow::Cow;

use serde::{Deserialize, Serialize};

use super::layout::Layout;
use super::location::TablePart;
use super::options::{ReadOptions, TableOptions};
use super::origin::Origin;
use super::parser::Projection;
use super::reader::TableReader;
use super::rows::{TableRow, Values};
use super::tables::{Tables, detect_file, whole_file};
use super::to_nfc;
use crate::api::counters::Counters;
use crate::api::{Batch, Source};
use crate::error::{TaskError, UserError};
use crate::input::{BatchReader, InputFiles};
use crate::input_plan::{InputError, InputFile, MapTask, Part};

/// A [`RowFormat`] with only the basic options.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RowLines {
    /// The columns to pass, separated by tabs. With `None`, each row is a JSON object of all
    /// columns.
    pub columns: Option<Vec<String>>,
    /// The format options for the input files.
    pub hints: TableOptions,
}

impl RowLines {
    /// Checks that all files have the columns, and aligns the splits in `tasks` to row boundaries.
    ///
    /// # Errors
    /// Fails if a file cannot be read or lacks a column.
    pub fn plan(&self, files: &[InputFile], tasks: &mut [MapTask]) -> Result<(), InputError> {
        Tables::detect(self.columns.as_deref(), &self.hints, files, tasks).map(|_| ())
    }
}

/// The format in which a streaming mapper receives rows.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RowFormat {
    columns: Option<Vec<String>>,
    hints: ReadOptions,
}

impl RowFormat {
    /// Passes `columns`, separated by tabs. With `None`, each row is a JSON object of all columns.
    pub fn new(columns: Option<Vec<String>>, options: ReadOptions) -> Self {
        Self { columns, hints: options }
    }

    fn projection(&self) -> Projection {
        Projection::new(self.columns.as_deref(), self.hints.clone())
    }

    /// Checks that all files have the columns, and aligns the splits in `tasks` to row boundaries.
    ///
    /// # Errors
    /// Fails if a file cannot be read or lacks a column.
    pub fn plan(&self, files: &[InputFile], tasks: &mut [MapTask]) -> Result<Tables, InputError> {
        Tables::plan(self.projection(), files, tasks)
    }

    /// Opens a part for reading its rows as lines.
    ///
    /// # Errors
    /// Fails if the file cannot be read.
    pub(crate) fn open<'a>(
        &self,
        files: &InputFiles,
        part: &'a Part,
        task: u32,
        record_bytes_max: usize,
    ) -> Result<PartLines<'a>, TaskError> {
        let mut projection = self.projection();
        projection.options.line_bytes_max = Some(record_bytes_max);
        let layout = Origin::of(files, &part.name)
            .and_then(|origin| Ok(detect_file(files, &whole_file(part), &origin, &projection)?.0));
        let path = || String::from_utf8_lossy(&part.name).into_owned();
        Ok(PartLines {
            layout: layout.map_err(|source| TaskError::Input { path: path(), source })?,
            batches: BatchReader::open_in(files, part, task, record_bytes_max)?
                .separate_members(true),
            part,
            task,
            rows: TableReader::new(projection, false),
            record_bytes_max,
            has_ended: false,
            is_json: self.columns.is_none(),
            lines: Vec::new(),
            offset: 0,
        })
    }
}

/// A reader that returns a part's rows as batches of lines.
pub struct PartLines<'a> {
    batches: BatchReader<'a>,
    part: &'a Part,
    task: u32,
    layout: Layout,
    rows: TableReader,
    record_bytes_max: usize,
    has_ended: bool,
    is_json: bool,
    lines: Vec<u8>,
    offset: u64,
}

impl PartLines<'_> {
    /// Returns the next batch of lines, or `None` at the end.
    ///
    /// # Errors
    /// Fails if the file cannot be read or is malformed.
    pub fn next_batch(&mut self) -> Result<Option<Batch<'_>>, TaskError> {
        self.offset += self.lines.len() as u64;
        self.lines.clear();
        while self.lines.is_empty() {
            if self.has_ended {
                return Ok(None);
            }
            let batch = self.batches.next_batch()?;
            self.has_ended = batch.is_none();
            let mut on_row = |row: &TableRow<'_>| write_row(row, self.is_json, &mut self.lines);
            let mut result = Ok(());
            if !batch.is_some_and(|batch| self.rows.continues_with(&batch)) {
                result = self.rows.finish(&mut on_row);
                if let (Some(batch), Ok(())) = (batch, &result) {
                    self.rows
                        .start(table_part(self.part, &batch, self.record_bytes_max), &self.layout);
                }
            }
            let bytes = batch.map(|batch| batch.bytes).unwrap_or_default();
            result.and_then(|()| self.rows.feed(bytes, &mut on_row)).map_err(
                |UserError(message)| {
                    let path = self.rows.name().to_owned();
                    TaskError::Input { path, source: std::io::Error::other(message) }
                },
            )?;
        }
        let source = Source { name: &self.part.name, number: self.part.file, task: self.task };
        Ok(Some(Batch { bytes: &self.lines, source, offset: self.offset }))
    }

    /// Returns the counts of the lines that were not rows.
    pub(crate) fn counters(&self) -> &Counters {
        self.rows.counters()
    }
}

fn table_part(part: &Part, batch: &Batch<'_>, row_bytes_max: usize) -> TablePart {
    TablePart {
        file: part.file,
        name: String::from_utf8_lossy(batch.source.name).into_owned(),
        start: batch.offset,
        first_line: (batch.offset == 0).then_some(1),
        row_bytes_max: Some(row_bytes_max),
    }
}

fn write_json_string(text: &str, out: &mut Vec<u8>) {
    // Writing to a `Vec` cannot fail.
    let _ = serde_json::to_writer(out, text);
}

/// Writes a row as a line.
fn write_row(row: &TableRow<'_>, is_json: bool, out: &mut Vec<u8>) -> Result<(), UserError> {
    if let (Values::Object { line, .. }, true) = (&row.values, is_json) {
        out.extend_from_slice(line);
        out.push(b'\n');
        return Ok(());
    }
    let count = match &row.values {
        Values::Cells { indexes, .. } => indexes.len(),
        Values::Object { fields, .. } => fields.len(),
    };
    let names = row.layout.cells().map_or(&[][..], |cells| &cells.names);
    for column in 0..count {
        let text =
            std::str::from_utf8(row.cell(column)?).map_err(|_| row.error(super::NOT_UTF8))?;
        let text = to_nfc(text);
        if is_json {
            out.push(if column == 0 { b'{' } else { b',' });
            let name = names.get(column).filter(|name| !name.is_empty());
            let name = name.map_or_else(|| Cow::Owned((column + 1).to_string()), Cow::from);
            write_json_string(&name, out);
            out.push(b':');
            write_json_string(&text, out);
            continue;
        }
        if column > 0 {
            out.push(b'\t');
        }
        for byte in text.bytes() {
            match byte {
                b'\\' => out.extend_from_slice(b"\\\\"),
                b'\t' => out.extend_from_slice(b"\\t"),
                b'\n' => out.extend_from_slice(b"\\n"),
                b'\r' => out.extend_from_slice(b"\\r"),
                byte => out.push(byte),
            }
        }
    }
    out.extend_from_slice(if is_json { b"}\n" } else { b"\n" });
    Ok(())
}
