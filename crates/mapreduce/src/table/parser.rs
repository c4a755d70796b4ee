//! Incremental parsing of a part into validated data rows.

use super::csv::{Row, RowReader};
use super::json::{self, JsonField};
use super::layout::{Cells, Layout, Shape};
use super::location::{RowLocation, count_newlines};
use super::quotes::QuoteTracker;
use super::rows::{TableRow, Values};
use super::splits::FirstLines;
use super::validation::RowValidator;
use super::{NOT_UTF8, TableOptions};
use crate::error::UserError;

/// The row parser for one part of a file.
pub(super) struct PartParser {
    file: u32,
    name: String,
    /// The part's start offset.
    start: u64,
    /// The offset of the next expected bytes.
    next: u64,
    /// The number of lines before `next`.
    lines: u64,
    /// The first line of the incomplete row at the end of the input so far, if any.
    partial_row_line: Option<u64>,
    reader: RowReader,
    quotes: Option<QuoteTracker>,
    validator: RowValidator,
    /// The columns to extract from JSON objects.
    columns: Vec<String>,
}

impl PartParser {
    /// Creates a parser at the file offset `start`, which must be a row boundary.
    pub(super) fn new(
        file: u32,
        name: &[u8],
        start: u64,
        layout: &Layout,
        columns: &[String],
        hints: &TableOptions,
    ) -> PartParser {
        let validator = RowValidator::new(hints);
        let (separator, has_quotes) = match &layout.shape {
            Shape::Cells(cells) => (cells.separator, !validator.has_no_quotes),
            Shape::Json => (b',', false),
        };
        PartParser {
            file,
            name: String::from_utf8_lossy(name).into_owned(),
            start,
            next: start,
            lines: 0,
            partial_row_line: None,
            reader: RowReader::new(separator, has_quotes),
            quotes: has_quotes.then(|| QuoteTracker::new(Some(separator))),
            validator,
            columns: columns.to_vec(),
        }
    }

    /// Returns the file's number.
    pub(super) fn file(&self) -> u32 {
        self.file
    }

    /// Returns whether the bytes at `offset` in `file` continue this part.
    pub(super) fn continues_at(&self, file: u32, offset: u64) -> bool {
        (self.file, self.next) == (file, offset)
    }

    /// Parses more bytes, and passes each completed row to `on_row`.
    pub(super) fn feed(
        &mut self,
        bytes: &[u8],
        layout: &Layout,
        lines: &FirstLines,
        mut on_row: impl FnMut(TableRow<'_>) -> Result<(), UserError>,
    ) -> Result<(), UserError> {
        let preamble = layout.begin.saturating_sub(self.next);
        let preamble = usize::try_from(preamble).unwrap_or(usize::MAX).min(bytes.len());
        self.next += bytes.len() as u64;
        let (preamble, bytes) = bytes.split_at_checked(preamble).unwrap_or_default();
        self.lines += count_newlines(preamble);
        let first = self.lines;
        self.lines += count_newlines(bytes);
        let Shape::Cells(cells) = &layout.shape else {
            for (line, text) in (first..).zip(bytes.split(|byte| *byte == b'\n')) {
                let location = self.location(lines, line, b"", 0);
                parse_json_row(text, &self.columns, &location, &mut on_row)?;
            }
            return Ok(());
        };
        self.check_quotes(lines, first, bytes)?;
        let mut offset = 0;
        while let Some(rest) = bytes.get(offset..).filter(|rest| !rest.is_empty()) {
            let (read, row) = self.reader.read(rest);
            let location = RowLocation {
                lines,
                file: self.file,
                name: &self.name,
                start: self.start,
                line: self.partial_row_line.unwrap_or(first),
                text: if self.partial_row_line.is_some() { b"" } else { bytes },
                offset,
            };
            match row {
                Some(row) => {
                    if self.validator.has_data(row, cells, &location)? {
                        on_row(table_row(row, cells, self.validator, &location))?;
                    }
                    self.partial_row_line = None;
                }
                None => self.partial_row_line = Some(location.line()),
            }
            offset += read;
        }
        Ok(())
    }

    /// Passes the last row to `on_row` if it has no trailing newline.
    pub(super) fn finish(
        mut self,
        layout: &Layout,
        lines: &FirstLines,
        on_row: impl FnOnce(TableRow<'_>) -> Result<(), UserError>,
    ) -> Result<(), UserError> {
        let Shape::Cells(cells) = &layout.shape else { return Ok(()) };
        let (_, row) = self.reader.read(b"");
        let location = RowLocation {
            lines,
            file: self.file,
            name: &self.name,
            start: self.start,
            line: self.partial_row_line.unwrap_or(self.lines),
            text: b"",
            offset: 0,
        };
        if self.quotes.as_ref().is_some_and(QuoteTracker::is_inside) {
            return Err(location
                .error("unterminated quoted cell\nhint: pass --no-quotes if quotes are literal"));
        }
        match row {
            Some(row) if self.validator.has_data(row, cells, &location)? => {
                on_row(table_row(row, cells, self.validator, &location))
            }
            _ => Ok(()),
        }
    }

    /// Returns the location of the row at `offset` in `text`, which starts after `line` lines of
    /// the part.
    fn location<'a>(
        &'a self,
        lines: &'a FirstLines,
        line: u64,
        text: &'a [u8],
        offset: usize,
    ) -> RowLocation<'a> {
        let (file, name, start) = (self.file, self.name.as_str(), self.start);
        RowLocation { lines, file, name, start, line, text, offset }
    }

    fn check_quotes(
        &mut self,
        lines: &FirstLines,
        first: u64,
        bytes: &[u8],
    ) -> Result<(), UserError> {
        let Some(quotes) = &mut self.quotes else { return Ok(()) };
        let before = quotes.position();
        quotes.scan(bytes);
        let Some(error_offset) = quotes.error_offset() else { return Ok(()) };
        let offset = usize::try_from(error_offset - before).unwrap_or(0);
        Err(self.location(lines, first, bytes, offset).error(
            "text after a closing quote\nhint: double a quote inside a quoted cell, or pass \
             --no-quotes if quotes are literal",
        ))
    }
}

fn table_row<'a>(
    row: Row<'a>,
    cells: &'a Cells,
    validator: RowValidator,
    location: &'a RowLocation<'a>,
) -> TableRow<'a> {
    TableRow { values: Values::Cells { row, indexes: &cells.places, validator }, location }
}

/// Parses a line as a JSON object and passes it to `on_row`. Skips a blank line.
fn parse_json_row(
    line: &[u8],
    columns: &[String],
    location: &RowLocation<'_>,
    on_row: &mut impl FnMut(TableRow<'_>) -> Result<(), UserError>,
) -> Result<(), UserError> {
    let line = line.trim_ascii();
    if line.is_empty() {
        return Ok(());
    }
    let mut fields = vec![JsonField::default(); columns.len()];
    if let Err(error) = json::extract_fields(line, columns, &mut fields) {
        if std::str::from_utf8(line).is_err() {
            return Err(location.error(NOT_UTF8));
        }
        return Err(location.error(&format!("invalid JSON object: {error}")));
    }
    let texts: Vec<_> = fields.iter().map(json::field_text).collect();
    on_row(TableRow { values: Values::Object { line, texts: &texts }, location })
}
