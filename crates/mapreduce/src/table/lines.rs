//! Conversion of table rows to lines for streaming mappers.

use serde::{Deserialize, Serialize};

use super::layout::{Layout, Shape, detect};
use super::parser::PartParser;
use super::rows::{TableRow, Values};
use super::splits::FirstLines;
use super::tables::Tables;
use super::{TableOptions, to_nfc};
use crate::api::{Batch, Source};
use crate::error::{TaskError, UserError};
use crate::input::{BatchReader, InputFiles};
use crate::input_plan::{InputError, InputFile, MapTask, Part};

/// The format in which a streaming mapper receives rows.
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
        let whole_file = Part { start: 0, end: part.file_bytes, ..part.clone() };
        let mut head_reader = BatchReader::open_in(files, &whole_file, task, record_bytes_max)?;
        let head = head_reader.next_batch()?.map(|batch| batch.bytes).unwrap_or_default();
        let layout = detect(head, self.columns.as_deref(), &self.hints)
            .map_err(|message| unreadable(part, UserError(message)))?;
        let columns = self.columns.as_deref().unwrap_or_default();
        let parser =
            PartParser::new(part.file, &part.name, part.start, &layout, columns, &self.hints);
        Ok(PartLines {
            reader: BatchReader::open_in(files, part, task, record_bytes_max)?,
            part,
            task,
            layout,
            parser: Some(parser),
            is_json: self.columns.is_none(),
            lines: Vec::new(),
            offset: 0,
        })
    }
}

fn unreadable(part: &Part, error: UserError) -> TaskError {
    let path = String::from_utf8_lossy(&part.name).into_owned();
    TaskError::Input { path, source: std::io::Error::other(error.0) }
}

/// A reader that returns a part's rows as batches of lines.
pub struct PartLines<'a> {
    reader: BatchReader<'a>,
    part: &'a Part,
    task: u32,
    layout: Layout,
    /// The row parser, or `None` after the last row.
    parser: Option<PartParser>,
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
        let first_lines = FirstLines::default();
        while self.lines.is_empty() {
            let Some(mut parser) = self.parser.take() else { return Ok(None) };
            let (lines, layout, is_json) = (&mut self.lines, &self.layout, self.is_json);
            let on_row = |row: TableRow<'_>| write_row(&row, layout, is_json, lines);
            let result = match self.reader.next_batch()? {
                Some(batch) => {
                    let result = parser.feed(batch.bytes, layout, &first_lines, on_row);
                    self.parser = Some(parser);
                    result
                }
                None => parser.finish(layout, &first_lines, on_row),
            };
            result.map_err(|error| unreadable(self.part, error))?;
        }
        let source = Source { name: &self.part.name, number: self.part.file, task: self.task };
        Ok(Some(Batch { bytes: &self.lines, source, offset: self.offset }))
    }
}

/// Writes a row as a line.
fn write_row(
    row: &TableRow<'_>,
    layout: &Layout,
    is_json: bool,
    out: &mut Vec<u8>,
) -> Result<(), UserError> {
    if let (Values::Object { line, .. }, true) = (&row.values, is_json) {
        out.extend_from_slice(line);
        out.push(b'\n');
        return Ok(());
    }
    let (count, names) = match (&layout.shape, &row.values) {
        (Shape::Cells(cells), _) => (cells.places.len(), cells.names.as_slice()),
        (Shape::Json, Values::Object { texts, .. }) => (texts.len(), [].as_slice()),
        (Shape::Json, Values::Cells { .. }) => (0, [].as_slice()),
    };
    for column in 0..count {
        let text =
            std::str::from_utf8(row.cell(column)?).map_err(|_| row.error(super::NOT_UTF8))?;
        let text = to_nfc(text);
        if is_json {
            out.push(if column == 0 { b'{' } else { b',' });
            let name = names.get(column).filter(|name| !name.is_empty());
            let name = name.map_or_else(|| (column + 1).to_string(), String::clone);
            out.extend_from_slice(serde_json::Value::from(name).to_string().as_bytes());
            out.push(b':');
            out.extend_from_slice(serde_json::Value::from(&*text).to_string().as_bytes());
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
